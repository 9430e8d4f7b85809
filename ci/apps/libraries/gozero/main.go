// Checks that a subscriber of go-zero still discovers new servers after faults.
//
// Version 1.4.4 retries its watch at a compacted revision forever: https://github.com/zeromicro/go-zero/issues/3364
package main

import (
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeromicro/go-zero/core/discov"
	"github.com/zeromicro/go-zero/core/logx"

	"quorate/libraries/chaos"
)

func main() {
	log.SetFlags(0)
	logx.Disable()
	endpoints := strings.Split(os.Getenv("ETCD_ENDPOINTS"), ",")

	chaos.Fault("stop", "random")
	subscriber, err := discov.NewSubscriber(endpoints, "orders")
	if err != nil {
		log.Fatal(err)
	}
	discovers := func(server string) bool {
		if err := discov.NewPublisher(endpoints, "orders", server).KeepAlive(); err != nil {
			log.Fatal(err)
		}
		return chaos.Eventually(func() bool { return slices.Contains(subscriber.Values(), server) })
	}
	if !discovers("first:8080") {
		log.Fatal("discovery does not work even without faults")
	}

	chaos.Fault("start", "random")
	time.Sleep(chaos.Duration)
	chaos.Fault("stop", "random")

	if !discovers("second:8080") {
		log.Fatal("BUG: the subscriber does not see a new server")
	}
	log.Print("ok: the subscriber sees a new server")
}
