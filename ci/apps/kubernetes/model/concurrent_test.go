package model

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
)

const (
	clients = 6
	// A client stops after this many calls, or after maxDuration.
	maxCalls                = 500
	maxDuration             = 8 * time.Second
	callsPerWatch           = 100
	callsPerProgressRequest = 25
	// The pod with this name is created after all other calls, and ends the watches.
	lastPod = "last"
	// This is the only object of the other resource.
	otherKey = "/others/default/counter"
)

// TestConcurrent lets several clients write, read and watch a few pods at random. Another resource is written meanwhile,
// so the cacher needs progress notifications to serve consistent reads.
func TestConcurrent(t *testing.T) {
	onEachLayer(t, func(t *testing.T, pods storage.Interface) {
		ctx, cancel := context.WithTimeout(t.Context(), maxDuration+timeout)
		defer cancel()
		load := &workload{t: t, pods: pods, others: openStorage(t, "others")}
		var running sync.WaitGroup
		for client := range clients {
			running.Go(func() { load.runClient(ctx, client) })
		}
		running.Wait()
		last := load.call(ctx, 0, create("default", lastPod))
		load.watching.Wait()
		require.NoError(t, last.Err)
		load.history.check(t)
	})
}

type workload struct {
	t        *testing.T
	pods     storage.Interface
	others   storage.Interface
	watching sync.WaitGroup
	history  history
}

func (w *workload) runClient(ctx context.Context, client int) {
	deadline := time.Now().Add(maxDuration)
	// A new cluster is at revision 1.
	seenVersion := "1"
	for number := 0; number < maxCalls && time.Now().Before(deadline); number++ {
		if number%callsPerWatch == 0 {
			w.startWatch(ctx, seenVersion)
		}
		if number%callsPerProgressRequest == 0 {
			w.requestProgress(ctx)
		}
		response := w.call(ctx, client, randomRequest(seenVersion))
		if object, err := meta.CommonAccessor(response.Object); err == nil {
			seenVersion = object.GetResourceVersion()
		}
	}
}

func randomRequest(seenVersion string) correctness.Request {
	namespace := pick("team", "team-2")
	name := pick("web", "web-2")
	key := fmt.Sprintf("/pods/%s/%s", namespace, name)
	switch rand.N(8) {
	case 0:
		return create(namespace, name)
	case 1:
		return update(key, false)
	case 2:
		return correctness.Request{Op: correctness.OpDelete, Key: key}
	case 3, 4:
		return update(otherKey, true)
	case 5:
		options := storage.GetOptions{ResourceVersion: pick("", "", seenVersion)}
		return correctness.Request{Op: correctness.OpGet, Key: key, Get: correctness.GetRequest{Options: options}}
	default:
		return list(pick("/pods", "/pods/"+namespace), pick("", "", seenVersion))
	}
}

func pick[T any](choices ...T) T {
	return choices[rand.N(len(choices))]
}

func create(namespace, name string) correctness.Request {
	pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name}}
	key := fmt.Sprintf("/pods/%s/%s", namespace, name)
	return correctness.Request{Op: correctness.OpCreate, Key: key, Create: correctness.CreateRequest{Object: pod}}
}

// update increments a counter in the object, so that a lost update changes all later results.
func update(key string, mayCreate bool) correctness.Request {
	increment := func(object runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
		pod := object.(*example.Pod).DeepCopy()
		pod.Generation++
		return pod, nil, nil
	}
	options := correctness.UpdateRequest{UpdateFunc: increment, IgnoreNotFound: mayCreate}
	return correctness.Request{Op: correctness.OpUpdate, Key: key, Update: options}
}

// list returns a request for a consistent list if resourceVersion is empty.
func list(key, resourceVersion string) correctness.Request {
	options := storage.ListOptions{Recursive: true, Predicate: storage.Everything, ResourceVersion: resourceVersion}
	options.Predicate.Limit = pick[int64](0, 0, 2)
	if resourceVersion != "" {
		options.ResourceVersionMatch = pick(metav1.ResourceVersionMatchExact, metav1.ResourceVersionMatchNotOlderThan)
	}
	return correctness.Request{Op: correctness.OpList, Key: key, List: correctness.ListRequest{Options: options}}
}

// call sends a request, and adds it to the history.
func (w *workload) call(ctx context.Context, client int, request correctness.Request) correctness.Response {
	store := w.pods
	if request.Key == otherKey {
		store = w.others
	}
	start := time.Now()
	response := send(ctx, store, request)
	w.history.addCall(correctness.Operation{ClientID: client, Request: request, Response: response, Start: start, End: time.Now()})
	return response
}

func send(ctx context.Context, store storage.Interface, request correctness.Request) correctness.Response {
	result := newPod()
	var err error
	switch request.Op {
	case correctness.OpCreate:
		err = store.Create(ctx, request.Key, request.Create.Object.DeepCopyObject(), result, 0)
	case correctness.OpUpdate:
		err = store.GuaranteedUpdate(ctx, request.Key, result, request.Update.IgnoreNotFound, nil, request.Update.UpdateFunc, nil)
	case correctness.OpDelete:
		err = store.Delete(ctx, request.Key, result, nil, storage.ValidateAllObjectFunc, nil, storage.DeleteOptions{})
	case correctness.OpGet:
		err = store.Get(ctx, request.Key, request.Get.Options, result)
	case correctness.OpList:
		result = newPodList()
		err = store.GetList(ctx, request.Key, request.List.Options, result)
	default:
		panic("unknown operation " + request.Op)
	}
	if err != nil {
		return correctness.Response{Err: err}
	}
	return correctness.Response{Object: result}
}

// startWatch watches all pods until the last one is created. The watch begins after seenVersion, or with a list.
func (w *workload) startWatch(ctx context.Context, seenVersion string) {
	options := storage.ListOptions{Recursive: true, Predicate: storage.Everything, ResourceVersion: seenVersion, ProgressNotify: true}
	options.Predicate.AllowWatchBookmarks = true
	if rand.N(3) == 0 {
		options.SendInitialEvents = new(true)
		options.ResourceVersionMatch = metav1.ResourceVersionMatchNotOlderThan
	}
	request := correctness.WatchRequest{Key: "/pods", Options: options}
	watcher, err := w.pods.Watch(ctx, request.Key, request.Options)
	if err != nil {
		w.t.Errorf("a watch from version %s failed: %v", seenVersion, err)
		return
	}
	w.watching.Go(func() {
		defer watcher.Stop()
		events := receive(watcher)
		if ctx.Err() != nil {
			w.t.Errorf("a watch from version %s stalled after %d events", seenVersion, len(events))
		}
		w.history.addWatch(correctness.WatchOperation{Request: request, Response: correctness.WatchResponse{Events: events}})
	})
}

// receive returns a watch's events. The cacher may close a slow watch before the last pod is created.
func receive(watcher watch.Interface) []watch.Event {
	var events []watch.Event
	for event := range watcher.ResultChan() {
		if cached, isCached := event.Object.(runtime.CacheableObject); isCached {
			event.Object = cached.GetObject()
		}
		events = append(events, event)
		if isLast(event) {
			break
		}
	}
	return events
}

// requestProgress asks for progress notifications on the pods' watch stream, which the etcd3 storage turns into bookmarks.
func (w *workload) requestProgress(ctx context.Context) {
	if err := w.pods.RequestWatchProgress(ctx); err != nil {
		w.t.Errorf("a progress request failed: %v", err)
	}
}

func isLast(event watch.Event) bool {
	pod, isPod := event.Object.(*example.Pod)
	return isPod && pod.Name == lastPod
}
