// Load repeats one operation with etcd's Go client over mutual TLS. `quorate-load production` runs it:
//
//	load [FLAGS] HOST:PORT...
//
// It prints "started" when the measurement begins. Its second line has six numbers: successful calls, failed calls, and
// then in microseconds the duration, the median and p99 latency, and its own CPU time.
package main

import (
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The number of keys that puts and gets choose from, and the number of keys in a list.
	keyCount, listCount = 10_000, 500
	// etcd's default limit on the operations in a transaction.
	txnOperations = 128
	// The unmeasured load that opens the connections and grows their flow-control windows.
	warmUp = 200 * time.Millisecond
	// How much longer than the measurement the program may run.
	timeout = time.Minute
)

var (
	op         = flag.String("op", "put", "the operation: put, get or list")
	clients    = flag.Int("clients", 1, "the number of concurrent calls")
	valueBytes = flag.Int("value-bytes", 256, "the size of each value")
	duration   = flag.Duration("duration", 3*time.Second, "the duration of the measurement")
	caFile     = flag.String("cacert", "", "the certificate of the servers' CA")
	certFile   = flag.String("cert", "", "the client's certificate")
	keyFile    = flag.String("key", "", "the client's private key")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	time.AfterFunc(*duration+timeout, func() { log.Fatal("timed out waiting for the servers") })
	// The live heap is tiny, so the garbage collector would run constantly on the cores that the servers need. This
	// allocation is never touched, and makes it run as rarely as in a program with a real heap.
	ballast := make([]byte, 64<<20)
	defer runtime.KeepAlive(ballast)

	call := prepare(connect())
	repeat(call, warmUp)
	fmt.Println("started")
	began, cpuBefore := time.Now(), cpuTime()
	latencies, failed := repeat(call, *duration)
	elapsed, cpu := time.Since(began), cpuTime()-cpuBefore
	if len(latencies) == 0 {
		log.Fatal("no call succeeded")
	}
	slices.Sort(latencies)
	percentile := func(p int) int64 { return latencies[len(latencies)*p/100].Microseconds() }
	fmt.Println(len(latencies), failed, elapsed.Microseconds(), percentile(50), percentile(99), cpu.Microseconds())
}

// connect returns a client with the default settings. It has one connection to each member, and uses them in turn.
func connect() *clientv3.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(*caFile)))
	certificate := must(tls.LoadX509KeyPair(*certFile, *keyFile))
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{certificate}}
	return must(clientv3.New(clientv3.Config{Endpoints: flag.Args(), TLS: config}))
}

// prepare writes the keys that the operation reads, and returns a function that performs the operation once.
func prepare(client *clientv3.Client) func() error {
	ctx, value := context.Background(), values()
	prefix, count := "/registry/"+*op+"/", keyCount
	if *op == "list" {
		count = listCount
	}
	keys := make([]string, count)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s%08d", prefix, i)
	}
	read := func(key string, expected int, options ...clientv3.OpOption) error {
		response, err := client.Get(ctx, key, options...)
		if err == nil && len(response.Kvs) != expected {
			log.Fatalf("a read of %s returned %d keys instead of %d", key, len(response.Kvs), expected)
		}
		return err
	}
	switch *op {
	case "put":
		return func() error {
			_, err := client.Put(ctx, keys[rand.IntN(count)], value())
			return err
		}
	case "get":
		fill(client, keys, value)
		return func() error { return read(keys[rand.IntN(count)], 1) }
	case "list":
		fill(client, keys, value)
		return func() error { return read(prefix, count, clientv3.WithPrefix()) }
	}
	log.Fatalf("-op must be put, get or list, not %q", *op)
	return nil
}

// values returns a source of incompressible values. They are slices of one string, so they need no allocation.
func values() func() string {
	const offsets = 1 << 20
	random := make([]byte, offsets+*valueBytes)
	must(crand.Read(random))
	text := string(random)
	return func() string { return text[rand.IntN(offsets):][:*valueBytes] }
}

// fill writes all keys in concurrent transactions.
func fill(client *clientv3.Client, keys []string, value func() string) {
	var group sync.WaitGroup
	for chunk := range slices.Chunk(keys, txnOperations) {
		group.Go(func() {
			var puts []clientv3.Op
			for _, key := range chunk {
				puts = append(puts, clientv3.OpPut(key, value()))
			}
			must(client.Txn(context.Background()).Then(puts...).Commit())
		})
	}
	group.Wait()
}

// repeat lets each client make one call after another. It returns the latencies of the successful calls, and the number
// of failed calls.
func repeat(call func() error, duration time.Duration) (latencies []time.Duration, failed int) {
	var group sync.WaitGroup
	var mutex sync.Mutex
	end := time.Now().Add(duration)
	for range *clients {
		group.Go(func() {
			for began := time.Now(); began.Before(end); {
				err := call()
				now := time.Now()
				mutex.Lock()
				if err == nil {
					latencies = append(latencies, now.Sub(began))
				} else {
					failed++
				}
				mutex.Unlock()
				began = now
			}
		})
	}
	group.Wait()
	return latencies, failed
}

// cpuTime returns the user and system time that this process has used.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		log.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
