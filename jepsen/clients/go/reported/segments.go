// Modelled on https://github.com/milvus-io/milvus/issues/9559

package main

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// segments creates data segments and flushes them. Every acknowledged flush must be recorded in etcd.
// The bug is that the coordinator updates its memory before etcd, so it skips the retry of a failed flush.
func segments() int {
	client := connect()
	flushed := map[string]bool{}
	flush := func(ctx context.Context, key string) error {
		if flushed[key] {
			return nil
		}
		if *buggy {
			flushed[key] = true
		}
		if _, err := client.Put(ctx, key, "flushed"); err != nil {
			return err
		}
		flushed[key] = true
		return nil
	}
	for n := 0; running(); n++ {
		key := fmt.Sprint(root, "segments/", n)
		must(client, ifAbsent(key, clientv3.OpPut(key, "growing")))
		time.Sleep(100 * time.Millisecond)
		retry(func(ctx context.Context) (any, error) { return nil, flush(ctx, key) })
		time.Sleep(100 * time.Millisecond)
	}
	for _, kv := range list(client, root+"segments/").Kvs {
		if string(kv.Value) != "flushed" {
			log.Fatalf("BUG: the flush of %s was acknowledged, but a restarted coordinator would load it as %s", kv.Key, kv.Value)
		}
	}
	return len(flushed)
}
