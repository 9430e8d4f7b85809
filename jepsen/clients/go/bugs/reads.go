package main

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix = "routes/"
	// A fresh cache must not miss a key while the cluster acknowledges more than this many later writes, over this time.
	lagWritesMax = 5
	lagMax       = 6 * time.Second
)

// A cache holds the names of all keys with the prefix.
type cache struct {
	client *clientv3.Client
	keys   sync.Map
}

// restartFromNow misses the events between two watches.
func (c *cache) restartFromNow() {
	for revision := c.load() + 1; ; time.Sleep(interval) {
		c.watch(context.Background(), revision)
		revision = 0
	}
}

// retrySameRevision never gets past a compaction.
func (c *cache) retrySameRevision() {
	for revision := c.load() + 1; ; time.Sleep(interval) {
		revision = c.watch(context.Background(), revision)
	}
}

// reload loads the keys again after each watch. It misses no key, but stays on a member that has lost its leader.
func (c *cache) reload() {
	for ; ; time.Sleep(interval) {
		c.watch(context.Background(), c.load()+1)
	}
}

// stayFresh reloads, and requires a leader. It also limits the time of each watch, because a stalled connection cannot
// report that the leader is lost.
func (c *cache) stayFresh() {
	for ; ; time.Sleep(interval / 4) {
		revision := c.load() + 1
		ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), lagMax/3)
		c.watch(ctx, revision)
		cancel()
	}
}

// load adds the current keys, and returns their revision.
func (c *cache) load() int64 {
	reply := get(c.client, prefix, clientv3.WithPrefix())
	for _, kv := range reply.Kvs {
		c.keys.Store(string(kv.Key), true)
	}
	return reply.Header.Revision
}

// watch applies events until the watch ends, and returns the next revision.
func (c *cache) watch(ctx context.Context, revision int64) int64 {
	for reply := range c.client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		for _, event := range reply.Events {
			c.keys.Store(string(event.Kv.Key), true)
			revision = event.Kv.ModRevision + 1
		}
	}
	return revision
}

// firstMissing returns the number of the first key that the cache lacks.
func (c *cache) firstMissing() int {
	for number := 0; ; number++ {
		if _, exists := c.keys.Load(fmt.Sprint(prefix, number)); !exists {
			return number
		}
	}
}

// mirror writes keys, and requires that a cache on the same client receives all of them.
func mirror(followBuggy func(*cache), mustBeFresh bool) func() error {
	routes := &cache{client: connect()}
	switch {
	case *buggy:
		go followBuggy(routes)
	case mustBeFresh:
		go routes.stayFresh()
	default:
		go routes.reload()
	}
	var written []time.Time
	var writer sync.WaitGroup
	writer.Go(func() {
		for began := time.Now(); time.Since(began) < *duration; time.Sleep(interval) {
			missed := written[min(routes.firstMissing(), len(written)):]
			if mustBeFresh && len(missed) > lagWritesMax+1 && missed[len(missed)-1].Sub(missed[0]) > lagMax {
				log.Fatalf("BUG: the cache has missed %d writes for more than %v", len(missed), lagMax)
			}
			put(routes.client, fmt.Sprint(prefix, len(written)), "up")
			written = append(written, time.Now())
		}
	})
	return func() error {
		writer.Wait()
		if missing := routes.firstMissing(); missing < len(written) {
			return fmt.Errorf("the cache lacks key %d of %d", missing, len(written))
		}
		return nil
	}
}

// staleRead revokes tokens, and checks each one a little later. The bug is a serializable read for that check.
func staleRead() func() error {
	admin, gate := connect(), connect()
	var options []clientv3.OpOption
	if *buggy {
		options = append(options, clientv3.WithSerializable())
	}
	go func() {
		for token := 0; ; token++ {
			key := fmt.Sprint("revoked/", token)
			put(admin, key, "")
			time.Sleep(interval)
			if get(gate, key, options...).Count == 0 {
				log.Fatalf("BUG: token %d was accepted after its revocation", token)
			}
		}
	}()
	return func() error { return nil }
}
