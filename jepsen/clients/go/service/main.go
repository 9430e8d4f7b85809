// Service is one replica of an application that uses the common recipes of etcd's Go client at a steady pace.
// It runs until it is killed. ci/faults/twins_symptoms.py describes its output.
//
//	service SEED URL...
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	callTimeout = 3 * time.Second
	interval    = 200 * time.Millisecond
)

// An activity is one use of the store, which reports its outcomes under this name.
type activity string

func (a activity) report(kind string, detail any) {
	fmt.Printf("%d\t%s\t%s\t%v\n", time.Now().UnixMilli(), a, kind, detail)
}

func (a activity) outcome(err error) {
	if err != nil {
		a.report("error", err)
	} else {
		a.report("ok", "")
	}
}

func withTimeout(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return call(ctx)
}

// repeat makes one call after another, at a fixed rate, so that a faster server does not get more load.
func (a activity) repeat(call func(context.Context) error) {
	for range time.Tick(interval) {
		a.outcome(withTimeout(call))
	}
}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: service SEED URL...")
	}
	seed, err := strconv.ParseInt(os.Args[1], 10, 64)
	if err != nil {
		log.Fatal(err)
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            os.Args[2:],
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: callTimeout,
		Logger:               zap.NewNop(),
	})
	if err != nil {
		log.Fatal(err)
	}
	go writeObjects("put", client, rand.New(rand.NewSource(seed)))
	go transfer("stm", client, rand.New(rand.NewSource(seed)))
	go read("get", client)
	go read("serializable get", client, clientv3.WithSerializable())
	go cacheObjects("cache", client)
	go withSessions("mutex", client, lock)
	withSessions("election", client, lead)
}
