package model

import (
	"slices"
	"sync"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
)

// history records the calls and watches of concurrent clients.
type history struct {
	mutex   sync.Mutex
	calls   []correctness.Operation
	watches []correctness.WatchOperation
}

func (h *history) addCall(call correctness.Operation) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.calls = append(h.calls, call)
}

func (h *history) addWatch(watched correctness.WatchOperation) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.watches = append(h.watches, watched)
}

// check fails the test unless the calls are linearizable, and all past reads and watches agree with that order.
func (h *history) check(t *testing.T) {
	versioner := storage.APIObjectVersioner{}
	empty := correctness.NewEmptyModel(keyPrefix, newPod, newPodList, versioner)
	replay, err := correctness.NewReplay(empty, h.linearize(t, empty))
	require.NoError(t, err)
	for _, call := range h.calls {
		require.NoError(t, replay.Validate(call.Request, call.Response))
	}

	validator := correctness.NewWatchValidator(versioner, replay, podKey)
	events := map[watch.EventType]int{}
	complete := 0
	for _, watched := range h.watches {
		require.NoError(t, validator.ValidateWatch(watched.Request, watched.Response))
		for _, event := range watched.Response.Events {
			events[event.Type]++
			require.NotEqual(t, watch.Error, event.Type, "a watch failed: %v", event.Object)
		}
		if slices.ContainsFunc(watched.Response.Events, isLast) {
			complete++
		}
	}
	require.Positive(t, complete, "no watch delivered the last pod")
	t.Logf("checked %d calls, %d revisions and %d watches, of which %d are complete; events: %v",
		len(h.calls), replay.ResourceVersion(), len(h.watches), complete, events)
}

// linearize returns the calls in an order that respects their times, and that the model accepts.
func (h *history) linearize(t *testing.T, empty *correctness.Model) []correctness.Operation {
	model := porcupine.Model{
		Init: func() any { return empty },
		Step: func(state, index, _ any) (bool, any) {
			call := h.calls[index.(int)]
			isAccepted, next, _ := state.(*correctness.Model).Step(call.Request, call.Response)
			return isAccepted, next
		},
		Equal: func(left, right any) bool { return left.(*correctness.Model).Equal(right.(*correctness.Model)) },
	}
	// Differences between times use the monotonic clock.
	origin := h.calls[0].Start
	var timed []porcupine.Operation
	for index, call := range h.calls {
		start := call.Start.Sub(origin).Nanoseconds()
		end := call.End.Sub(origin).Nanoseconds()
		timed = append(timed, porcupine.Operation{ClientId: call.ClientID, Input: index, Call: start, Return: end})
	}
	verdict, details := porcupine.CheckOperationsVerbose(model, timed, timeout)

	var longest []int
	for _, order := range details.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	if verdict != porcupine.Ok {
		h.logFailure(t, longest)
		t.Fatalf("only %d of %d calls were linearized: %s", len(longest), len(h.calls), verdict)
	}
	var ordered []correctness.Operation
	for _, index := range longest {
		ordered = append(ordered, h.calls[index])
	}
	return ordered
}

// logFailure logs the end of the longest order that the model accepts, and each client's next call.
func (h *history) logFailure(t *testing.T, accepted []int) {
	for _, index := range accepted[max(0, len(accepted)-2*clients):] {
		call := h.calls[index]
		t.Logf("accepted, client %d: %s", call.ClientID, call.Request.Describe(call.Response))
	}
	isLogged := map[int]bool{}
	for index, call := range h.calls {
		if !isLogged[call.ClientID] && !slices.Contains(accepted, index) {
			isLogged[call.ClientID] = true
			t.Logf("next, client %d: %s", call.ClientID, call.Request.Describe(call.Response))
		}
	}
}
