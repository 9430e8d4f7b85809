// Modelled on https://github.com/hashicorp/vault/pull/2526

package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// standby restarts two servers that take turns as the active server. A stopped server must not keep the lock.
func standby() int {
	var servers sync.WaitGroup
	var terms atomic.Int64
	for server := range 2 {
		servers.Go(func() {
			client := connect()
			for ; running(); time.Sleep(200 * time.Millisecond) {
				session := openSession(client, 5)
				if serve(session, fmt.Sprint("server-", server)) == nil {
					terms.Add(1)
				}
				closeSession(session)
			}
		})
	}
	servers.Wait()
	if held := list(connect(), root+"active/"); held.Count != 0 {
		log.Fatalf("BUG: all servers have stopped and their leases are gone, but %s still holds the lock", held.Kvs[0].Value)
	}
	return int(terms.Load())
}

// serve holds the lock for one term. After an error it stops without unlocking, as a crashed server would.
// The bug is that it stores its name in the lock key without the lease, so the key no longer expires.
func serve(session *concurrency.Session, name string) error {
	client := session.Client()
	mutex := concurrency.NewMutex(session, root+"active")
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	var options []clientv3.OpOption
	if !*buggy {
		options = append(options, clientv3.WithLease(session.Lease()))
	}
	advertise := clientv3.OpPut(mutex.Key(), name, options...)
	reply, err := once(client, clientv3.OpTxn([]clientv3.Cmp{mutex.IsOwner()}, []clientv3.Op{advertise}, nil))
	if err != nil {
		return err
	}
	if !reply.Txn().Succeeded {
		return concurrency.ErrSessionExpired
	}
	select {
	case <-session.Done():
		return concurrency.ErrSessionExpired
	case <-time.After(time.Second):
	}
	ctx, cancel = context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return mutex.Unlock(ctx)
}
