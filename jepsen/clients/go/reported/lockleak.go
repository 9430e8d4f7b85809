// Modelled on https://github.com/projecteru2/core/issues/399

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

// lockLeak runs tasks under a mutex, with one session per task. The mutex must be free after the last task.
func lockLeak() int {
	var workers sync.WaitGroup
	var tasks atomic.Int64
	client := connect()
	for worker := range 2 {
		workers.Go(func() {
			for ; running(); time.Sleep(300 * time.Millisecond) {
				if lockedTask(client, worker) == nil {
					tasks.Add(1)
				}
			}
		})
	}
	workers.Wait()
	if held := list(client, root+"lock/"); held.Count != 0 {
		log.Fatalf("BUG: all tasks have finished, but lease %x still holds the mutex", held.Kvs[0].Lease)
	}
	return int(tasks.Load())
}

// lockedTask writes under the mutex. The bug is that it keeps the session alive if Lock fails.
func lockedTask(client *clientv3.Client, worker int) error {
	session := openSession(client, 10)
	mutex := concurrency.NewMutex(session, root+"lock")
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	if err := mutex.Lock(ctx); err != nil {
		if !*buggy {
			closeSession(session)
		}
		return err
	}
	defer closeSession(session)
	_, err := client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut(root+"last-worker", fmt.Sprint(worker))).Commit()
	return err
}
