// Modelled on https://github.com/gravitational/teleport/pull/16941

package main

import (
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// tokens issues login tokens, which their users present a moment later. Every issued token must be accepted.
// The bug is that the lookup is serializable, so a lagging member can answer it.
func tokens() int {
	client := connect()
	var options []clientv3.OpOption
	if *buggy {
		options = append(options, clientv3.WithSerializable())
	}
	issued := 0
	for ; running(); issued++ {
		key := fmt.Sprint(root, "tokens/", issued)
		must(client, ifAbsent(key, clientv3.OpPut(key, "user")))
		time.Sleep(50 * time.Millisecond) // The browser follows a redirect.
		if must(client, clientv3.OpGet(key, options...)).Get().Count == 0 {
			log.Fatalf("BUG: token %d was issued, but the login did not find it", issued)
		}
		time.Sleep(100 * time.Millisecond)
	}
	return issued
}
