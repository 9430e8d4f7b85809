// Cache keeps a local copy of some keys with a watch, and checks that the copy receives every write.
// It is an example for docs/guides/chaos.md. With -buggy, the watch is not resumed after a compaction.
//
//	quorate dev --chaos --seeds 0..20 -- go run ./cache -buggy
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	prefix         = "services/"
	backoff        = 50 * time.Millisecond
	catchUpTimeout = 20 * time.Second
)

type cache struct {
	client *clientv3.Client
	mutex  sync.Mutex
	values map[string]string
}

// followBuggy relies on the client to resume the watch. The client does so after a broken connection, but it closes the
// channel if the next revision has been compacted.
func (c *cache) followBuggy() {
	c.watch(c.load() + 1)
}

// follow loads all keys again whenever the watch ends, because the missed events may no longer exist.
func (c *cache) follow() {
	for {
		c.watch(c.load() + 1)
		time.Sleep(backoff)
	}
}

// load replaces the cache with the current keys, and returns their revision.
func (c *cache) load() int64 {
	reply := retry(func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.client.Get(ctx, prefix, clientv3.WithPrefix())
	})
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.values = map[string]string{}
	for _, kv := range reply.Kvs {
		c.values[string(kv.Key)] = string(kv.Value)
	}
	return reply.Header.Revision
}

// watch applies the events from the given revision on, until the watch ends.
func (c *cache) watch(revision int64) {
	for reply := range c.client.Watch(context.Background(), prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		c.mutex.Lock()
		for _, event := range reply.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(c.values, string(event.Kv.Key))
			} else {
				c.values[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
		c.mutex.Unlock()
	}
}

func (c *cache) size() int {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return len(c.values)
}

// retry repeats an idempotent call until it succeeds. It exits the program after a minute.
func retry[T any](call func(context.Context) (T, error)) T {
	for began := time.Now(); ; time.Sleep(backoff) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		reply, err := call(ctx)
		cancel()
		if err == nil {
			return reply
		}
		if time.Since(began) > time.Minute {
			log.Fatalf("the cluster is unavailable: %v", err)
		}
	}
}

func connect() *clientv3.Client {
	endpoints := os.Getenv("ETCD_ENDPOINTS")
	if endpoints == "" {
		log.Fatal("ETCD_ENDPOINTS is not set: run this program with 'quorate dev --'")
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(endpoints, ","), Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func main() {
	buggy := flag.Bool("buggy", false, "do not resume the watch after a compaction")
	duration := flag.Duration("duration", 15*time.Second, "how long to write")
	flag.Parse()
	log.SetFlags(0)

	services, writer := &cache{client: connect()}, connect()
	if *buggy {
		go services.followBuggy()
	} else {
		go services.follow()
	}

	written := 0
	for began := time.Now(); time.Since(began) < *duration; written++ {
		retry(func(ctx context.Context) (*clientv3.PutResponse, error) {
			return writer.Put(ctx, fmt.Sprint(prefix, written), "up")
		})
		time.Sleep(100 * time.Millisecond)
	}
	for began := time.Now(); services.size() != written; time.Sleep(backoff) {
		if time.Since(began) > catchUpTimeout {
			log.Fatalf("BUG: the cache has %d of %d keys", services.size(), written)
		}
	}
	fmt.Printf("ok: the cache has all %d keys\n", written)
}
