// Checks that a running service of GoFrame is still registered after faults.
//
// Version 2.7.2 does not register it again when its lease has expired: https://github.com/gogf/gf/issues/3683
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/gogf/gf/contrib/registry/etcd/v2"
	"github.com/gogf/gf/v2/net/gsvc"

	"quorate/libraries/chaos"
)

func main() {
	log.SetFlags(0)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()

	chaos.Fault("stop", "random")
	registry := etcd.New(os.Getenv("ETCD_ENDPOINTS"), etcd.Option{KeepaliveTTL: 5 * time.Second})
	service := &gsvc.LocalService{Name: "orders", Endpoints: gsvc.NewEndpoints("orders:8080")}
	if _, err := registry.Register(ctx, service); err != nil {
		log.Fatal(err)
	}
	isRegistered := func() bool {
		found, err := registry.Search(ctx, gsvc.SearchInput{Prefix: service.GetPrefix()})
		if err != nil {
			log.Fatal(err)
		}
		return len(found) > 0
	}
	if !isRegistered() {
		log.Fatal("registration does not work even without faults")
	}

	chaos.Fault("start", "random")
	time.Sleep(chaos.Duration)
	chaos.Fault("stop", "random")

	if !chaos.Eventually(isRegistered) {
		log.Fatal("BUG: the service is running, but is no longer registered")
	}
	log.Print("ok: the service is registered")
}
