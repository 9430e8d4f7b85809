// Modelled on https://github.com/tikv/pd/pull/11033

package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// routes replaces backends one at a time while a router caches them. The cache must end up equal to etcd.
func routes() int {
	const backends = 10
	deployer, router := connect(), connect()
	cache := &view{prefix: root + "backends/"}
	go followRoutes(router, cache, cache.load(router))
	step := 0
	for ; running(); step++ {
		// The record of the step prevents a late duplicate from restoring a retired backend.
		record := fmt.Sprint(root, "steps/", step)
		must(deployer, ifAbsent(record,
			clientv3.OpPut(record, ""),
			clientv3.OpPut(fmt.Sprint(cache.prefix, step), "up"),
			clientv3.OpDelete(fmt.Sprint(cache.prefix, step-backends))))
		time.Sleep(200 * time.Millisecond)
	}
	cache.check(deployer)
	return step
}

// followRoutes keeps the cache current. The bug is that it skips compacted history without reloading the cache.
func followRoutes(client *clientv3.Client, cache *view, next int64) {
	for ; ; time.Sleep(200 * time.Millisecond) {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		for reply := range client.Watch(ctx, cache.prefix, clientv3.WithPrefix(), clientv3.WithRev(next)) {
			if reply.CompactRevision != 0 {
				if *buggy {
					next = reply.CompactRevision
				} else {
					next = cache.load(client)
				}
				break
			}
			for _, event := range reply.Events {
				cache.set(event.Kv.Key, event.Type == clientv3.EventTypePut)
				next = event.Kv.ModRevision + 1
			}
		}
		cancel()
	}
}
