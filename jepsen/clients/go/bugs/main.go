// Bugs is a collection of small applications. Each has a common bug with -buggy, and is correct without it.
// ci/apps/chaos_power.py measures how often the default faults find each bug.
//
//	quorate dev --chaos -- go run ./bugs -buggy lock
package main

import (
	"context"
	"flag"
	"log"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	callTimeout = time.Second
	interval    = 200 * time.Millisecond
)

var (
	buggy    = flag.Bool("buggy", false, "run the version with the bug")
	duration = flag.Duration("duration", 30*time.Second, "how long to run under faults")
)

// An application starts its goroutines, and returns a check that must soon pass once the faults have stopped.
var applications = map[string]func() (check func() error){
	"lock":             lockWithOwnClients,
	"lock-shared":      lockWithSharedClient,
	"lock-slow":        lockWithHeartbeats,
	"leader":           leader,
	"registration":     registration,
	"watch-now":        func() func() error { return mirror((*cache).restartFromNow, false) },
	"watch-compacted":  func() func() error { return mirror((*cache).retrySameRevision, false) },
	"watch-leaderless": func() func() error { return mirror((*cache).reload, true) },
	"stale-read":       staleRead,
}

func main() {
	flag.Parse()
	log.SetFlags(0)
	start, url := applications[flag.Arg(0)], os.Getenv("QUORATE_DEV_URL")
	if start == nil || flag.NArg() != 1 || url == "" {
		names := strings.Join(slices.Sorted(maps.Keys(applications)), "|")
		log.Fatalf("usage: quorate dev --chaos -- bugs [-buggy] [-duration 30s] %s", names)
	}
	check := start()
	time.Sleep(*duration)
	response, err := (&http.Client{Timeout: 3 * time.Minute}).Post(url+"/playground/faults/random/stop", "", nil)
	if err != nil || response.StatusCode != http.StatusOK {
		log.Fatalf("cannot stop the faults: %v %v", response, err)
	}
	// If its connection broke, a default session notices the loss of its lease only at its next renewal, up to 20 s later.
	for began := time.Now(); ; time.Sleep(interval) {
		if err := check(); err == nil {
			break
		} else if time.Since(began) > 25*time.Second {
			log.Fatalf("BUG: %v", err)
		}
	}
	log.Print("ok")
}

func connect() *clientv3.Client {
	endpoints := strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// retry repeats an idempotent call until it succeeds.
func retry[T any](call func(context.Context) (T, error)) T {
	for began := time.Now(); ; time.Sleep(interval / 4) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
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

func get(client *clientv3.Client, key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	return retry(func(ctx context.Context) (*clientv3.GetResponse, error) { return client.Get(ctx, key, options...) })
}

func put(client *clientv3.Client, key, value string) {
	retry(func(ctx context.Context) (*clientv3.PutResponse, error) { return client.Put(ctx, key, value) })
}
