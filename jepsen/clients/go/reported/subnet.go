// Modelled on https://github.com/flannel-io/flannel/issues/1289

package main

import (
	"fmt"
	"log"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// subnet leases subnets to two permanent hosts and a series of temporary hosts. No host may displace another host.
func subnet() int {
	var claims atomic.Int64
	for host := range 2 {
		go func() {
			for client, previous := connect(), ""; ; time.Sleep(500 * time.Millisecond) {
				session := openSession(client, 5)
				if key, err := claim(client, session.Lease(), fmt.Sprint("permanent-", host), previous); err == nil {
					previous = key
					claims.Add(1)
					<-session.Done()
				}
				closeSession(session)
			}
		}()
	}
	for client, host := connect(), 0; running(); host++ {
		session := openSession(client, 5)
		if _, err := claim(client, session.Lease(), fmt.Sprint("temporary-", host), ""); err == nil {
			claims.Add(1)
		}
		time.Sleep(500 * time.Millisecond)
		closeSession(session)
	}
	return int(claims.Load())
}

// claim returns the key of the host's previous subnet, or of the lowest free subnet.
// The bug is that it takes the previous subnet without checking for a new owner.
func claim(client *clientv3.Client, lease clientv3.LeaseID, host, previous string) (string, error) {
	for attempt, key := 0, previous; ; attempt, key = attempt+1, fmt.Sprint(root, attempt) {
		if key == "" {
			continue
		}
		write := clientv3.OpPut(key, host, clientv3.WithLease(lease), clientv3.WithPrevKV())
		txn := ifAbsent(key, write)
		if *buggy && key == previous {
			txn = clientv3.OpTxn(nil, []clientv3.Op{write}, nil)
		}
		reply, err := once(client, txn)
		if err != nil {
			return "", err
		}
		if !reply.Txn().Succeeded {
			continue
		}
		if old := reply.Txn().Responses[0].GetResponsePut().PrevKv; old != nil && string(old.Value) != host {
			log.Fatalf("BUG: %s has taken a subnet that is leased to %s", host, old.Value)
		}
		return key, nil
	}
}
