package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	prefix     = "/registry/pods/"
	namespaces = 200
	// This key is written after the others, so a member that serves it has all the data.
	markerKey = "marker"
	// The time limit for all rows of one server. It also covers every call.
	runTimeout = time.Hour
)

var ctx = context.Background()

// A run takes one store through all rows.
type run struct {
	*server
	*member
	// The number of updates and of concurrent gets. Other rows make a fraction of this many calls.
	calls int
	// The revisions after the fill and after the updates.
	filled, updated int64
}

func measure(s *server) {
	defer time.AfterFunc(runTimeout, func() { log.Fatalf("timed out waiting for %s", s.name) }).Stop()
	r := run{server: s, member: must(start(s.binary, original, false)), calls: min(*keyCount*6, 60_000)}
	r.writes()
	r.reads()
	r.backups()
	r.memory()
	r.starts()
	r.time("physical compaction", r.compact)
	r.time("defragment", r.defragment)
	r.coordination()
	r.time("delete half of the namespaces", func() {
		for i := 0; i < namespaces; i += 2 {
			must(r.Delete(ctx, namespace(i), clientv3.WithPrefix()))
		}
	})
	r.time("compact and defragment after that", func() { r.compact(); r.defragment() })
	r.kill()
}

func (r *run) writes() {
	batches := slices.Collect(slices.Chunk(rand.Perm(*keyCount), 20))
	r.time("fill, 20 keys per transaction", func() {
		share(32, len(batches), func(batch int) {
			var puts []clientv3.Op
			for _, i := range batches[batch] {
				puts = append(puts, clientv3.OpPut(key(i), value()))
			}
			must(r.Txn(ctx).Then(puts...).Commit())
		})
	})
	r.filled = must(r.Get(ctx, markerKey)).Header.Revision
	r.time("guarded updates under a watch with prev_kv", func() {
		var watcher sync.WaitGroup
		watcher.Go(func() { r.receive(r.filled+1, r.calls) })
		share(128, r.calls, func(int) {
			k := key(rand.IntN(*keyCount))
			exists := clientv3.Compare(clientv3.ModRevision(k), ">", 0)
			must(r.Txn(ctx).If(exists).Then(clientv3.OpPut(k, value())).Else(clientv3.OpGet(k)).Commit())
		})
		watcher.Wait()
	})
	r.updated = r.mark()
	r.record("written to disk so far, MB", r.statistic("io", "write_bytes:")/1e6)
	r.record("directory, MB", original.diskBytes()/1e6)
}

func (r *run) reads() {
	get := func(int) { expect("keys in a get", len(must(r.Get(ctx, key(rand.IntN(*keyCount)))).Kvs), 1) }
	r.time("random gets, 64 clients", func() { share(64, r.calls, get) })
	r.time("random gets, one client", func() { share(1, r.calls/12, get) })
	r.time("list everything in pages", func() { r.list() })
	r.time("list at an old revision", func() { r.list(clientv3.WithRev(r.filled)) })
	r.time("list keys only", func() { r.list(clientv3.WithKeysOnly()) })
	r.time("list each namespace, 8 clients", func() {
		var listed atomic.Int64
		share(8, namespaces, func(i int) {
			listed.Add(int64(len(must(r.Get(ctx, namespace(i), clientv3.WithPrefix())).Kvs)))
		})
		expect("keys in the namespaces", int(listed.Load()), *keyCount)
	})
	events := r.calls / 6
	r.time(fmt.Sprintf("replay %d events from history", events), func() { r.receive(r.updated-int64(events), events) })
	r.time("HashKV", func() { must(r.HashKV(ctx, original.endpoint(), 0)) })
}

func (r *run) backups() {
	path := filepath.Join(*dir, "backup.db")
	snapshot := func(verb string, flags ...string) {
		output, err := command(r.tool, append([]string{"snapshot", verb, path}, flags...)...).CombinedOutput()
		if err != nil {
			log.Fatalf("%s snapshot %s: %v\n%s", r.tool, verb, err, output)
		}
	}
	r.time("snapshot save", func() {
		file, stream := must(os.Create(path)), must(r.SnapshotWithVersion(ctx)).Snapshot
		defer stream.Close()
		must(io.Copy(file, stream))
		check(file.Close())
	})
	r.time("snapshot status", func() { snapshot("status") })
	var m *member
	r.time("snapshot restore and first start", func() {
		snapshot("restore", restored.identity()...)
		m = must(start(r.binary, restored, true))
		must(m.Get(ctx, markerKey))
	})
	expect("restored keys", int(must(m.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count), *keyCount)
	m.kill()
	check(os.RemoveAll(restored.dataDir()))
	check(os.Remove(path))
}

func (r *run) memory() {
	megabytes := func() float64 { return r.statistic("status", "RssAnon:") * 1024 / 1e6 }
	r.record("anonymous memory, MB", megabytes())
	if *idleMB == 0 || r.server.name != "Quorate" {
		return
	}
	for deadline := time.Now().Add(2 * time.Minute); megabytes() > *idleMB; time.Sleep(time.Second) {
		if time.Now().After(deadline) {
			log.Fatalf("the idle member has %.0f MB of anonymous memory, more than --idle-mb", megabytes())
		}
	}
}

func (r *run) starts() {
	r.time("serve after kill -9", func() {
		r.kill()
		r.member = must(start(r.binary, original, true))
	})
	id := must(r.MemberAddAsLearner(ctx, []string{learner.peerURL()})).Member.ID
	var m *member
	var err error
	cost := seconds(func() { m, err = start(r.binary, learner, true, "--initial-cluster-state", "existing") })
	if err != nil {
		// A new member of etcd 3.7.5 sometimes takes minutes to publish its URLs. The other rows are still valid.
		log.Print(err)
		cost = math.Inf(1)
	} else {
		m.kill()
	}
	r.record("a new member catches up, s", cost)
	must(r.MemberRemove(ctx, id))
}

func (r *run) coordination() {
	r.time("grant, renew and revoke leases", func() {
		share(64, r.calls/6, func(int) {
			id := must(r.Grant(ctx, 60)).ID
			must(r.KeepAliveOnce(ctx, id))
			must(r.Revoke(ctx, id))
		})
	})
	r.time("pass a lock among 20 clients", func() {
		share(20, 20, func(int) {
			session := must(concurrency.NewSession(r.Client))
			lock := concurrency.NewMutex(session, "/lock")
			for range 40 {
				check(lock.Lock(ctx))
				check(lock.Unlock(ctx))
			}
			check(session.Close())
		})
	})
}

func (r *run) time(row string, work func()) { r.record(row+", s", seconds(work)) }

// mark writes markerKey, and returns the new revision.
func (r *run) mark() int64 { return must(r.Put(ctx, markerKey, "")).Header.Revision }
func (r *run) compact()    { must(r.Compact(ctx, r.mark(), clientv3.WithCompactPhysical())) }
func (r *run) defragment() { must(r.Defragment(ctx, original.endpoint())) }

// list reads all keys in pages.
func (r *run) list(options ...clientv3.OpOption) {
	options = append(options, clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix)), clientv3.WithLimit(5000))
	page := must(r.Get(ctx, prefix, options...))
	listed := len(page.Kvs)
	for page.More {
		page = must(r.Get(ctx, string(page.Kvs[len(page.Kvs)-1].Key)+"\x00", options...))
		listed += len(page.Kvs)
	}
	expect("listed keys", listed, *keyCount)
}

// receive watches all keys from a revision until this many events have arrived.
func (r *run) receive(from int64, events int) {
	watch, cancel := context.WithCancel(ctx)
	defer cancel()
	received := 0
	for response := range r.Watch(watch, prefix, clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithPrevKV()) {
		check(response.Err())
		if received += len(response.Events); received >= events {
			break
		}
	}
	expect("events", received, events)
}

func namespace(i int) string { return fmt.Sprintf("%snamespace-%03d/", prefix, i) }
func key(i int) string       { return fmt.Sprintf("%sworkload-%08d", namespace(i%namespaces), i) }

// value returns a value that is half random and half compressible.
func value() string {
	const filler = `"f:metadata":{"f:labels":{}},`
	text := bytes.Repeat([]byte(filler), *valueBytes/len(filler)+1)
	for i := range *valueBytes / 2 {
		text[i] = byte(rand.Uint32())
	}
	return string(text[:*valueBytes])
}

// seconds returns the duration of work. It flushes the page cache first, so that earlier writes are not measured.
func seconds(work func()) float64 {
	syscall.Sync()
	began := time.Now()
	work()
	return time.Since(began).Seconds()
}

// share divides the calls numbered from 0 to count-1 among concurrent clients.
func share(clients, count int, call func(int)) {
	var taken atomic.Int64
	var group sync.WaitGroup
	for range clients {
		group.Go(func() {
			for n := int(taken.Add(1)); n <= count; n = int(taken.Add(1)) {
				call(n - 1)
			}
		})
	}
	group.Wait()
}

func expect(what string, found, expected int) {
	if found != expected {
		log.Fatalf("found %d %s instead of %d", found, what, expected)
	}
}
