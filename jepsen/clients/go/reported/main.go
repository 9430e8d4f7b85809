// Reported contains twelve applications. Each has a publicly reported bug with -buggy, and is correct without it.
// The exit code is 1 for a broken invariant, and 2 for a usage error or a run that could not finish.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const callTimeout = 2 * time.Second

var (
	buggy    = flag.Bool("buggy", false, "run the version with the bug")
	duration = flag.Duration("duration", 15*time.Second, "how long to start new work")
	started  = time.Now()
	// root is a unique key prefix, so runs can share a cluster.
	root = "reported/" + rand.Text() + "/"
)

// Each application returns the number of operations that it has completed.
var applications = map[string]func() int{
	"defaults": defaults, "backup": backup, "batch": batch, "lock-leak": lockLeak, "subnet": subnet, "index": index,
	"registry": registry, "tokens": tokens, "segments": segments, "routes": routes, "feed": feed, "standby": standby,
}

func main() {
	flag.Parse()
	log.SetFlags(0)
	run := applications[flag.Arg(0)]
	if run == nil || flag.NArg() != 1 || os.Getenv("ETCD_ENDPOINTS") == "" {
		names := strings.Join(slices.Sorted(maps.Keys(applications)), "|")
		log.Printf("usage: ETCD_ENDPOINTS=host:port,... reported [-buggy] [-duration 15s] %s", names)
		os.Exit(2)
	}
	time.AfterFunc(*duration+5*time.Minute, func() {
		log.Print("inconclusive: the run did not finish within five minutes after -duration")
		os.Exit(2)
	})
	log.Printf("ok: %d operations", run())
}

func running() bool { return time.Since(started) < *duration }

func connect() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv("ETCD_ENDPOINTS"), ","),
		Logger:    zap.NewNop(),
		// Without pings, a watch could wait forever on a dead connection.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
	})
	if err != nil {
		log.Print(err)
		os.Exit(2)
	}
	return client
}

// once makes one call with a timeout.
func once(client *clientv3.Client, op clientv3.Op) (clientv3.OpResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return client.Do(ctx, op)
}

// retry repeats a call until it succeeds.
func retry[T any](call func(context.Context) (T, error)) T {
	for timeout := callTimeout; ; timeout += time.Second / 2 {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		reply, err := call(ctx)
		cancel()
		if err == nil {
			return reply
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// must retries an operation that is safe to apply late or more than once.
func must(client *clientv3.Client, op clientv3.Op) clientv3.OpResponse {
	return retry(func(ctx context.Context) (clientv3.OpResponse, error) { return client.Do(ctx, op) })
}

func list(client *clientv3.Client, prefix string) *clientv3.GetResponse {
	return must(client, clientv3.OpGet(prefix, clientv3.WithPrefix())).Get()
}

// ifAbsent returns a transaction that applies ops only if key does not exist.
func ifAbsent(key string, ops ...clientv3.Op) clientv3.Op {
	return clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(key), "=", 0)}, ops, nil)
}

func openSession(client *clientv3.Client, ttl int64) *concurrency.Session {
	return retry(func(ctx context.Context) (*concurrency.Session, error) {
		lease, err := client.Grant(ctx, ttl)
		if err != nil {
			return nil, err
		}
		return concurrency.NewSession(client, concurrency.WithLease(lease.ID))
	})
}

// closeSession returns once the session's lease no longer exists.
func closeSession(session *concurrency.Session) {
	session.Orphan()
	retry(func(ctx context.Context) (any, error) {
		_, err := session.Client().Revoke(ctx, session.Lease())
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			err = nil
		}
		return nil, err
	})
}
