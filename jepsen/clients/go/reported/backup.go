// Modelled on https://github.com/loft-sh/vcluster/pull/3423

package main

import (
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// backup exports manifests between deployments. Each deployment is atomic, so an export must contain a single release.
func backup() (exports int) {
	deployer, exporter := connect(), connect()
	deploy := func(release int) {
		var writes []clientv3.Op
		for manifest := range 20 {
			writes = append(writes, clientv3.OpPut(fmt.Sprint(root, manifest), fmt.Sprint(release)))
		}
		must(deployer, clientv3.OpTxn(nil, writes, nil))
	}
	deploy(0)
	for release := 1; running(); release++ {
		var deployment sync.WaitGroup
		deployment.Go(func() {
			time.Sleep(1500 * time.Millisecond)
			deploy(release)
		})
		if releases, err := export(exporter); err == nil {
			if len(releases) != 1 {
				log.Fatalf("BUG: a backup mixes releases: %v", releases)
			}
			exports++
		}
		deployment.Wait()
	}
	return exports
}

// export returns the number of manifests per release. The bug is that it reads each page at the latest revision.
func export(client *clientv3.Client) (map[string]int, error) {
	releases, end := map[string]int{}, clientv3.GetPrefixRangeEnd(root)
	for from, revision := root, int64(0); ; {
		reply, err := once(client, clientv3.OpGet(from, clientv3.WithRange(end), clientv3.WithLimit(4), clientv3.WithRev(revision)))
		if err != nil {
			return nil, err
		}
		page := reply.Get()
		if revision == 0 && !*buggy {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			releases[string(kv.Value)]++
			from = string(kv.Key) + "\x00"
		}
		if !page.More {
			return releases, nil
		}
	}
}
