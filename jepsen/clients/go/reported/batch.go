// Modelled on https://github.com/etcd-cpp-apiv3/etcd-cpp-apiv3/pull/302

package main

import (
	"context"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// batch submits numbered jobs in order, and a dispatcher must skip none of them.
// The bug is that the dispatcher handles only one event per watch response.
func batch() int {
	producer, dispatcher := connect(), connect()
	var dispatched atomic.Int64
	revision := list(dispatcher, root).Header.Revision
	go func() {
		for ; ; time.Sleep(100 * time.Millisecond) {
			ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
			for reply := range dispatcher.Watch(ctx, root, clientv3.WithPrefix(), clientv3.WithRev(revision+1)) {
				for _, event := range reply.Events {
					job, _ := strconv.ParseInt(string(event.Kv.Value), 10, 64)
					// A lower number is a duplicate from a retried put.
					if next := dispatched.Load(); job > next {
						log.Fatalf("BUG: the dispatcher has skipped job %d", next)
					} else if job == next {
						dispatched.Add(1)
					}
					if *buggy {
						break
					}
				}
			}
			cancel()
			jobs := list(dispatcher, root)
			dispatched.Store(jobs.Count)
			revision = jobs.Header.Revision
		}
	}()
	for job := 0; running(); job++ {
		must(producer, clientv3.OpPut(root+strconv.Itoa(job), strconv.Itoa(job)))
		time.Sleep(250 * time.Millisecond)
	}
	return int(dispatched.Load())
}
