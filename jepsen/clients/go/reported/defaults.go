// Modelled on https://github.com/deis/deis/issues/1210

package main

import (
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// defaults starts a service repeatedly. Startup must preserve the setting that an operator has changed.
func defaults() (starts int) {
	operator := connect()
	must(operator, clientv3.OpPut(root+"workers", "custom"))
	for ; running(); time.Sleep(time.Second) {
		service := connect()
		for _, name := range []string{"port", "workers", "compression", "log-level"} {
			seed(service, root+name)
		}
		service.Close()
		if kvs := list(operator, root+"workers").Kvs; len(kvs) != 1 || string(kvs[0].Value) != "custom" {
			log.Fatal("BUG: startup has overwritten the operator's setting")
		}
		starts++
	}
	return starts
}

// seed gives a missing setting its default. The bug is that it treats a failed read as a missing key.
func seed(client *clientv3.Client, key string) {
	write := clientv3.OpPut(key, "default")
	if !*buggy {
		must(client, ifAbsent(key, write))
	} else if reply, err := once(client, clientv3.OpGet(key)); err != nil || reply.Get().Count == 0 {
		must(client, write)
	}
}
