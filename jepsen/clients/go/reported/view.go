package main

import (
	"log"
	"maps"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// A view is a local copy of the set of keys under a prefix.
type view struct {
	prefix string
	mu     sync.Mutex
	keys   map[string]bool
}

// load replaces the view with the keys in etcd, and returns the revision from which to watch.
func (v *view) load(client *clientv3.Client) int64 {
	reply := list(client, v.prefix)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.keys = map[string]bool{}
	for _, kv := range reply.Kvs {
		v.keys[string(kv.Key)] = true
	}
	return reply.Header.Revision + 1
}

func (v *view) set(key []byte, exists bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if exists {
		v.keys[string(key)] = true
	} else {
		delete(v.keys, string(key))
	}
}

func (v *view) snapshot() map[string]bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.keys)
}

// await writes a marker key until the view contains it. A correct view then reflects all earlier writes.
func (v *view) await(client *clientv3.Client, marker string) {
	for key := v.prefix + marker; !v.snapshot()[key]; time.Sleep(200 * time.Millisecond) {
		must(client, clientv3.OpPut(key, ""))
	}
}

// check waits for the view to catch up, and exits if it differs from etcd. The writer must have stopped.
func (v *view) check(client *clientv3.Client) {
	v.await(client, "end")
	keys := v.snapshot()
	for _, kv := range list(client, v.prefix).Kvs {
		if !keys[string(kv.Key)] {
			log.Fatalf("BUG: the watcher has caught up, but never received %s", kv.Key)
		}
		delete(keys, string(kv.Key))
	}
	for key := range keys {
		log.Fatalf("BUG: the watcher has caught up, but still has the deleted key %s", key)
	}
}
