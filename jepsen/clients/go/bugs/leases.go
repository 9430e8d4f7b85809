package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// inSessions calls work with one session after another.
func inSessions(client *clientv3.Client, work func(*concurrency.Session), options ...concurrency.SessionOption) {
	for ; ; time.Sleep(interval) {
		session, err := concurrency.NewSession(client, options...)
		if err != nil {
			continue
		}
		work(session)
		session.Orphan()
		retry(func(ctx context.Context) (any, error) {
			if _, err := client.Revoke(ctx, session.Lease()); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return nil, err
			}
			return nil, nil
		})
	}
}

func lockWithOwnClients() func() error {
	return invoices(connect, 100*time.Millisecond, concurrency.WithTTL(3))
}

func lockWithSharedClient() func() error {
	return invoices(sync.OnceValue(connect), 100*time.Millisecond)
}

// lockWithHeartbeats hides the rare writes under the lock among frequent other writes.
func lockWithHeartbeats() func() error {
	return invoices(func() *clientv3.Client {
		client := connect()
		go func() {
			for ; ; time.Sleep(3 * interval) {
				put(client, "heartbeat", "up")
			}
		}()
		return client
	}, 1500*time.Millisecond)
}

// invoices lets three workers issue unique numbers under a mutex.
func invoices(client func() *clientv3.Client, work time.Duration, options ...concurrency.SessionOption) func() error {
	var issued sync.Map
	var count atomic.Int64
	for worker := range 3 {
		go inSessions(client(), func(session *concurrency.Session) {
			mutex := concurrency.NewMutex(session, "locks/invoices")
			for mutex.Lock(session.Ctx()) == nil {
				number, err := issue(session.Client(), mutex, work)
				if err != nil {
					log.Printf("worker %d: %v", worker, err)
					return
				}
				if other, exists := issued.LoadOrStore(number, worker); exists {
					log.Fatalf("BUG: workers %d and %d have both issued invoice %d", other, worker, number)
				}
				count.Add(1)
				if mutex.Unlock(session.Ctx()) != nil {
					return
				}
			}
		}, options...)
	}
	return func() error {
		for before, began := count.Load(), time.Now(); count.Load() == before; time.Sleep(interval) {
			if time.Since(began) > 90*time.Second {
				panic("the workers make no progress")
			}
		}
		return nil
	}
}

// issue takes the next number. The bug is a write that does not check whether the worker still holds the mutex.
func issue(client *clientv3.Client, mutex *concurrency.Mutex, work time.Duration) (int, error) {
	number := 0
	for _, kv := range get(client, "invoice").Kvs {
		number, _ = strconv.Atoi(string(kv.Value))
	}
	number++
	time.Sleep(work)
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	write := clientv3.OpPut("invoice", strconv.Itoa(number))
	if *buggy {
		_, err := client.Do(ctx, write)
		return number, err
	}
	reply, err := client.Txn(ctx).If(mutex.IsOwner()).Then(write).Commit()
	if err == nil && !reply.Succeeded {
		err = errors.New("the lock was lost")
	}
	return number, err
}

// leader elects one of three candidates. The bug is a leader that keeps working after its session has ended.
func leader() func() error {
	var leaders atomic.Int64
	for candidate := range 3 {
		go inSessions(connect(), func(session *concurrency.Session) {
			if concurrency.NewElection(session, "scheduler").Campaign(session.Ctx(), strconv.Itoa(candidate)) != nil {
				return
			}
			log.Printf("candidate %d leads", candidate)
			leaders.Add(1)
			defer leaders.Add(-1)
			if *buggy {
				select {}
			}
			<-session.Done()
		})
	}
	return func() error {
		// A successor may be just about to take over.
		time.Sleep(time.Second)
		if count := leaders.Load(); count != 1 {
			return fmt.Errorf("%d candidates are working as the leader", count)
		}
		return nil
	}
}

// registration announces a service. The bug is that it does not register again after its lease is lost.
func registration() func() error {
	client := connect()
	go inSessions(client, func(session *concurrency.Session) {
		if _, err := client.Put(session.Ctx(), "services/orders", "up", clientv3.WithLease(session.Lease())); err != nil {
			return
		}
		if *buggy {
			select {}
		}
		<-session.Done()
	})
	return func() error {
		if get(client, "services/orders").Count == 0 {
			return errors.New("the service is running, but is not registered")
		}
		return nil
	}
}
