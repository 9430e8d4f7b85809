// Modelled on https://github.com/criticalstack/e2d/issues/5

package main

import (
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// index inserts users into a table. An insert may fail, but each stored row must have an entry in the email index.
func index() (inserts int) {
	client := connect()
	for user := 0; running(); user++ {
		if insert(client, user) == nil {
			inserts++
		}
		time.Sleep(100 * time.Millisecond)
	}
	keysPerUser := map[string]int{}
	for _, kv := range list(client, root).Kvs {
		keysPerUser[string(kv.Value)]++
	}
	for user, keys := range keysPerUser {
		if keys != 2 {
			log.Fatalf("BUG: the table and its index disagree about user %s", user)
		}
	}
	return inserts
}

// insert stores a row and its index entry. The bug is that it uses two separate writes.
func insert(client *clientv3.Client, user int) error {
	id := fmt.Sprint(user)
	writes := []clientv3.Op{clientv3.OpPut(root+"rows/"+id, id), clientv3.OpPut(root+"email/"+id+"@example.com", id)}
	if !*buggy {
		writes = []clientv3.Op{clientv3.OpTxn(nil, writes, nil)}
	}
	for _, write := range writes {
		if _, err := once(client, write); err != nil {
			return err
		}
	}
	return nil
}
