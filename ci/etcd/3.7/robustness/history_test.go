package robustness

import (
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

// history holds the calls and the watches of one scenario.
type history struct {
	// The clients that made the traffic.
	clients []report.ClientReport
	// One client per member, which watched all keys from the first revision on.
	observers []report.ClientReport
}

func (h history) reports() []report.ClientReport { return slices.Concat(h.clients, h.observers) }

// inferLog returns a substitute for the requests in etcd's log, with one transaction for the events of each revision.
// It fails if no watch has seen some revision.
func (h history) inferLog() ([]model.EtcdRequest, error) {
	// A watch on a prefix may see only a part of a revision, so the longest list counts.
	events := map[int64][]model.WatchEvent{}
	for _, response := range responses(h.reports()) {
		inResponse := map[int64][]model.WatchEvent{}
		for _, event := range response.Events {
			inResponse[event.Revision] = append(inResponse[event.Revision], event)
		}
		for revision, list := range inResponse {
			if len(list) > len(events[revision]) {
				events[revision] = list
			}
		}
	}

	var log []model.EtcdRequest
	// An empty store is at revision 1.
	for revision, last := int64(2), report.OperationsMaxRevision(h.clients); revision <= last; revision++ {
		if events[revision] == nil {
			return nil, fmt.Errorf("no watch has seen revision %d", revision)
		}
		log = append(log, transaction(events[revision]))
	}
	// Watches do not show compactions. The validator would assume that a failed one had no effect unless the log has it.
	// At the end of the log, it puts no limit on the time of any other call.
	for _, client := range h.clients {
		for _, call := range client.KeyValue {
			request := call.Input.(model.EtcdRequest)
			if request.Type == model.Compact && call.Output.(model.MaybeEtcdResponse).Error != "" {
				log = append(log, request)
			}
		}
	}
	return log, nil
}

// observerMetCompaction reports whether a compaction has overtaken the watch of an observer, which then misses revisions.
func (h history) observerMetCompaction() bool {
	return slices.ContainsFunc(responses(h.observers), func(response model.WatchResponse) bool {
		return strings.Contains(response.Error, "compacted")
	})
}

func responses(clients []report.ClientReport) (all []model.WatchResponse) {
	for _, client := range clients {
		for _, watch := range client.Watch {
			all = append(all, watch.Responses...)
		}
	}
	return all
}

// transaction returns a request that causes exactly these events.
func transaction(events []model.WatchEvent) model.EtcdRequest {
	writes := make([]model.EtcdOperation, len(events))
	for i, event := range events {
		writes[i].Type = event.Type
		switch event.Type {
		case model.PutOperation:
			writes[i].Put = model.PutOptions{Key: event.Key, Value: event.Value}
		case model.DeleteOperation:
			writes[i].Delete.Key = event.Key
		}
	}
	return model.EtcdRequest{Type: model.Txn, Txn: &model.TxnRequest{OperationsOnSuccess: writes}}
}
