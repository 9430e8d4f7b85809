package main

import (
	"context"
	"errors"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const sessionTTL = 5

// withSessions repeats the work, and opens a new session whenever the lease is lost.
func withSessions(a activity, client *clientv3.Client, work func(*concurrency.Session) error) {
	for ; ; time.Sleep(interval) {
		var session *concurrency.Session
		err := withTimeout(func(ctx context.Context) error {
			lease, err := client.Grant(ctx, sessionTTL)
			if err == nil {
				session, err = concurrency.NewSession(client, concurrency.WithLease(lease.ID))
			}
			return err
		})
		if err != nil {
			a.outcome(err)
			continue
		}
		for tick := time.Tick(3 * interval); session.Ctx().Err() == nil; <-tick {
			// A call is cancelled only if the lease is lost, which is reported below.
			if err := work(session); !errors.Is(err, context.Canceled) {
				a.outcome(err)
			}
		}
		a.report("lost lease", "")
	}
}

// lock writes a key while it holds the mutex. After an error, the next call takes over the session's place in the queue.
func lock(session *concurrency.Session) error {
	mutex := concurrency.NewMutex(session, "mutex")
	if err := mutex.Lock(session.Ctx()); err != nil {
		return err
	}
	return withTimeout(func(ctx context.Context) error {
		reply, err := session.Client().Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpPut("owner", mutex.Key())).Commit()
		if err != nil {
			return err
		}
		if !reply.Succeeded {
			return concurrency.ErrSessionExpired
		}
		return mutex.Unlock(ctx)
	})
}

// lead wins the election, publishes a few values and resigns.
func lead(session *concurrency.Session) error {
	election := concurrency.NewElection(session, "election")
	if err := election.Campaign(session.Ctx(), "elected"); err != nil {
		return err
	}
	for step := range 2 {
		time.Sleep(interval / 2)
		if err := withTimeout(func(ctx context.Context) error { return election.Proclaim(ctx, strconv.Itoa(step)) }); err != nil {
			return err
		}
	}
	return withTimeout(election.Resign)
}
