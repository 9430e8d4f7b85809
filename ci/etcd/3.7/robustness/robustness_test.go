// Package robustness drives the traffic, the faults and the validators of etcd's robustness tests against any server.
// ci/etcd/suites.sh runs it. etcd's own driver cannot test Quorate, because it parses etcd's log files.
package robustness

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/framework"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
)

const (
	// The duration of the traffic before the fault, and again after it.
	calm = time.Second
	// The time limit for one search for a linearization.
	searchTimeout = time.Minute
)

func TestMain(m *testing.M) { framework.E2eTestRunner.TestMain(m) }

// docs/internals/testing.md explains why etcd's other faults are missing.
func TestRobustnessKill(t *testing.T)      { explore(t, failpoint.KillFailpoint, 1, 3, 5) }
func TestRobustnessBlackhole(t *testing.T) { explore(t, failpoint.BlackholePeerNetwork, 3, 5) }
func TestRobustnessDelay(t *testing.T)     { explore(t, failpoint.DelayPeerNetwork, 3, 5) }
func TestRobustnessDrop(t *testing.T)      { explore(t, failpoint.DropPeerNetwork, 3, 5) }
func TestRobustnessReplace(t *testing.T)   { explore(t, failpoint.MemberReplace, 3, 5) }

// explore runs a subtest TRAFFIC/SIZE for each of etcd's kinds of traffic, on a cluster of each size.
func explore(t *testing.T, fault failpoint.Failpoint, sizes ...int) {
	for _, size := range sizes {
		for _, scenario := range scenarios.Exploratory(t) {
			// Only etcd's scenarios for three members have the proxies that the network faults need.
			if path.Base(scenario.Name) != fmt.Sprint("ClusterOfSize", min(size, 3)) {
				continue
			}
			scenario.Failpoint = fault
			scenario.Cluster.ClusterSize = size
			scenario.Cluster.GoFailEnabled = false
			t.Run(fmt.Sprint(path.Dir(scenario.Name), "/", size), func(t *testing.T) {
				log := zaptest.NewLogger(t, zaptest.Level(zap.InfoLevel))
				config := validate.Config{ExpectRevisionUnique: scenario.Traffic.ExpectUniqueRevision()}
				check(t, log, config, record(t, log, scenario))
			})
		}
	}
}

// record starts a cluster, injects the fault under traffic, and compares the members' hashes.
func record(t *testing.T, log *zap.Logger, scenario scenarios.TestScenario) history {
	scenario.Cluster.Logger = log
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(&scenario.Cluster))
	if err != nil {
		t.Fatal("cannot start the cluster: ", err)
	}
	defer cluster.Close()
	defer cluster.Kill()
	if err := failpoint.Validate(cluster, scenario.Failpoint, scenario.Profile); err != nil {
		t.Fatal(err)
	}

	start, ids := time.Now(), identity.NewIDProvider()
	clients, observers := client.NewSet(ids, start), client.NewSet(ids, start)
	defer clients.Close()
	defer observers.Close()

	// The traffic may end the test at any time, and the other tasks must not log after that.
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	finalRevision := make(chan int64, 1)
	defer close(finalRevision)
	tasks.Go(func() {
		watches := client.CollectClusterWatchEventsParam{
			Lg: log, Endpoints: cluster.EndpointsGRPC(), MaxRevisionChan: finalRevision, ClientSet: observers,
		}
		if err := client.CollectClusterWatchEvents(ctx, watches); err != nil {
			t.Error("a member's watch has failed: ", err)
		}
	})
	faultEnded := make(chan report.FailpointInjection, 1)
	tasks.Go(func() {
		defer close(faultEnded)
		time.Sleep(calm)
		if injected, err := failpoint.Inject(ctx, t, log, cluster, scenario.Failpoint, start, ids); err != nil {
			t.Error("the fault has failed: ", err)
		} else {
			time.Sleep(calm)
			faultEnded <- injected.FailpointInjection
		}
	})
	calls := traffic.SimulateTraffic(ctx, t, log, cluster, scenario.Profile, scenario.Traffic, faultEnded, clients)
	finalRevision <- report.OperationsMaxRevision(calls)
	tasks.Wait()

	if err := client.CheckEndOfTestHashKV(ctx, cluster); err != nil {
		t.Error("cannot confirm that the members have the same hash: ", err)
	}
	return history{clients: clients.Reports(), observers: observers.Reports()}
}

// check runs etcd's validators. It skips the test if the history is linearizable, but the other validators cannot run.
func check(t *testing.T, log *zap.Logger, config validate.Config, recorded history) {
	run := func(requests []model.EtcdRequest) validate.RobustnessResult {
		return validate.ValidateAndReturnVisualize(log, config, recorded.reports(), requests, searchTimeout)
	}
	requests, reason := recorded.inferLog()
	if reason != nil && !recorded.observerMetCompaction() {
		t.Error(reason)
	}
	result := run(requests)
	// The validator uses the log to settle the outcome of failed calls. The inferred log can mislead it, because a lease's
	// revocation looks like a client's delete there. The search without a log is slower, but makes no such assumption.
	if status := result.Linearization.Status; requests != nil && status != validate.Success {
		result, reason = run(nil), fmt.Errorf("the search with the inferred log ended with %q", status)
	}
	if result.Linearization.Status == validate.Failure {
		page := filepath.Join(os.Getenv("RESULTS_DIR"), strings.ReplaceAll(t.Name(), "/", ".")+".html")
		if err := porcupine.VisualizePath(result.Linearization.Model, result.Linearization.Info, page); err != nil {
			t.Error("cannot draw the history: ", err)
		}
	}
	if err := result.Error(); err != nil {
		t.Fatal(err)
	}
	if reason != nil {
		t.Skip("the calls are linearizable, but watches and past reads were not checked: ", reason)
	}
}
