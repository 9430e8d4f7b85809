package main

import (
	"context"
	"fmt"
	"math/rand"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const objects = "objects/"

// writeObjects serves requests that arrive regardless of earlier ones. Each updates up to three objects in parallel,
// with values of 32 bytes to 4 KiB.
func writeObjects(a activity, client *clientv3.Client, random *rand.Rand) {
	for {
		for range 1 + random.Intn(3) {
			key, value := fmt.Sprint(objects, random.Intn(100)), make([]byte, 32<<random.Intn(8))
			random.Read(value)
			go func() {
				a.outcome(withTimeout(func(ctx context.Context) error {
					reply, err := client.Put(ctx, key, string(value))
					if err == nil {
						a.report("wrote", reply.Header.Revision)
					}
					return err
				}))
			}()
		}
		time.Sleep(interval/2 + time.Duration(random.Int63n(int64(interval))))
	}
}

func read(a activity, client *clientv3.Client, options ...clientv3.OpOption) {
	a.repeat(func(ctx context.Context) error {
		began := time.Now().UnixMilli()
		reply, err := client.Get(ctx, objects+"0", options...)
		if err == nil {
			a.report("read", fmt.Sprint(reply.Header.Revision, began))
		}
		return err
	})
}

// transfer moves money between accounts in software transactions.
func transfer(a activity, client *clientv3.Client, random *rand.Rand) {
	a.repeat(func(ctx context.Context) error {
		accounts := random.Perm(50)
		_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
			for i, amount := range []int{-1, 1} {
				key := fmt.Sprint("accounts/", accounts[i])
				balance, _ := strconv.Atoi(stm.Get(key)) // A new account is empty.
				stm.Put(key, strconv.Itoa(balance+amount))
			}
			return nil
		}, concurrency.WithAbortContext(ctx))
		return err
	})
}

// cacheObjects lists the objects and then watches them, with the watch options of Kubernetes. If the watch ends, it
// lists them again.
func cacheObjects(a activity, client *clientv3.Client) {
	for ; ; time.Sleep(interval) {
		var list *clientv3.GetResponse
		err := withTimeout(func(ctx context.Context) (err error) {
			list, err = client.Get(ctx, objects, clientv3.WithPrefix())
			return err
		})
		a.outcome(err)
		if err == nil {
			a.report("ended watch", follow(a, client, list))
		}
	}
}

// follow applies the changes after the list, and returns the error that ends the watch.
func follow(a activity, client *clientv3.Client, list *clientv3.GetResponse) error {
	versions := map[string]int64{}
	for _, kv := range list.Kvs {
		versions[string(kv.Key)] = kv.Version
	}
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	start := clientv3.WithRev(list.Header.Revision + 1)
	for response := range client.Watch(ctx, objects, clientv3.WithPrefix(), clientv3.WithPrevKV(), start) {
		if err := response.Err(); err != nil {
			return err
		}
		for i, event := range response.Events {
			key := string(event.Kv.Key)
			if event.Type == clientv3.EventTypePut && event.Kv.Version != versions[key]+1 {
				a.report("missed event", "")
			}
			// Libraries that read one event per response would lose this one.
			if i > 0 && event.Kv.ModRevision != response.Events[i-1].Kv.ModRevision {
				a.report("joined revision", "")
			}
			versions[key] = event.Kv.Version
		}
		a.outcome(nil)
	}
	return fmt.Errorf("closed without an error")
}
