// Modelled on https://github.com/smallnest/rpcx/issues/420

package main

import (
	"context"
	"errors"
	"log"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// registry keeps a service registered while a consumer looks it up. A lost registration must come back.
// The bug is that the service registers again with its original lease, even if that lease has expired.
func registry() int {
	const ttl, maxMisses = 5, 20
	service, consumer := connect(), connect()
	key := root + "services/billing"
	session := openSession(service, ttl)
	refresh := func(ctx context.Context) (any, error) {
		if found, err := service.Get(ctx, key); err != nil || found.Count != 0 {
			return nil, err
		}
		_, err := service.Put(ctx, key, "billing-1", clientv3.WithLease(session.Lease()))
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			if *buggy {
				return nil, nil // The next refresh tries again.
			}
			session.Orphan()
			session = openSession(service, ttl)
		}
		return nil, err
	}
	// The check counts completed refreshes instead of time, so an outage or a pause cannot fail it.
	lookups := 0
	for misses := 0; running() || misses > 0; time.Sleep(250 * time.Millisecond) {
		retry(refresh)
		lookups++
		if list(consumer, key).Count != 0 {
			misses = 0
		} else if misses++; misses == maxMisses {
			log.Fatalf("BUG: the service is running, but is still unregistered after %d refreshes", misses)
		}
	}
	closeSession(session)
	return lookups
}
