// Modelled on https://github.com/shubhamranjan/dotnet-etcd/pull/310

package main

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// feed publishes orders to a subscriber that manages its own gRPC watch stream. Every order must arrive.
func feed() int {
	publisher, subscriber := connect(), connect()
	inbox := &view{prefix: root + "orders/"}
	go func() {
		for next := inbox.load(subscriber); ; time.Sleep(500 * time.Millisecond) {
			next = subscribe(subscriber, inbox, next)
		}
	}()
	// The initial load can deliver the first marker, so a second marker confirms that the watch is open.
	inbox.await(publisher, "loaded")
	inbox.await(publisher, "subscribed")
	orders := 0
	for ; running(); orders++ {
		must(publisher, clientv3.OpPut(fmt.Sprint(inbox.prefix, orders), "new"))
		time.Sleep(200 * time.Millisecond)
	}
	inbox.check(publisher)
	return orders
}

// subscribe reads one watch stream until it breaks, and returns the revision from which to resume.
// The bug is that the request has no start revision, so writes between two streams are lost.
func subscribe(client *clientv3.Client, inbox *view, next int64) int64 {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
	defer cancel()
	request := &pb.WatchCreateRequest{Key: []byte(inbox.prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(inbox.prefix))}
	if !*buggy {
		request.StartRevision = next
	}
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	if err != nil || stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: request}}) != nil {
		return next
	}
	for {
		reply, err := stream.Recv()
		switch {
		case err != nil:
			return next
		case reply.CompactRevision != 0:
			return inbox.load(client)
		case reply.Canceled:
			return next
		}
		for _, event := range reply.Events {
			inbox.set(event.Kv.Key, true)
			next = event.Kv.ModRevision + 1
		}
	}
}
