// Package model checks a real cluster against Kubernetes' model of a store, through the API server's own storage code.
// The model must see every revision, so each subtest needs a new cluster. ci/apps/kubernetes_model.sh starts them.
package model

import (
	"context"
	"flag"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/registry/generic"
	"k8s.io/apiserver/pkg/registry/generic/registry"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
)

const (
	keyPrefix    = "/registry"
	timeout      = time.Minute
	pollInterval = 20 * time.Millisecond
)

var (
	endpoints    = flag.String("endpoints", "", "the client URLs of a new cluster, separated by commas")
	certificates = flag.String("certificates", ".", "the directory with ca.crt, tls.crt and tls.key")
)

func newPod() runtime.Object { return &example.Pod{} }

func newPodList() runtime.Object { return &example.PodList{} }

func podKey(pod runtime.Object) (string, error) { return storage.NamespaceKeyFunc("/pods/", pod) }

func transportConfig(t *testing.T) storagebackend.TransportConfig {
	require.NotEmpty(t, *endpoints, "-endpoints must name a cluster; use ci/apps/kubernetes_model.sh")
	config := storagebackend.NewDefaultConfig(keyPrefix, nil).Transport
	config.ServerList = strings.Split(*endpoints, ",")
	config.TrustedCAFile = filepath.Join(*certificates, "ca.crt")
	config.CertFile = filepath.Join(*certificates, "tls.crt")
	config.KeyFile = filepath.Join(*certificates, "tls.key")
	return config
}

func newCodec(t *testing.T) runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	require.NoError(t, example.AddToScheme(scheme))
	require.NoError(t, examplev1.AddToScheme(scheme))
	return serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
}

// openStorage returns the etcd3 storage of one resource. It has its own connections, as in the API server.
func openStorage(t *testing.T, resource string) storage.Interface {
	config := storagebackend.NewDefaultConfig(keyPrefix, newCodec(t))
	config.Transport = transportConfig(t)
	// A periodic compaction would write a revision that the model does not know. An interval of 0 is no option,
	// because the storage would then not notice the test's compactions either.
	config.CompactionInterval = time.Hour
	prefix := "/" + resource
	parseKey := registry.NamespaceReverseKeyFunc(prefix)
	store, destroy, err := generic.NewRawStorage(config.ForResource(example.Resource(resource)), newPod, newPodList, parseKey, prefix)
	require.NoError(t, err)
	t.Cleanup(destroy)
	// The storage finds this out in the background. Until then, consistent reads would bypass a cacher.
	require.Eventually(t, delegator.ConsistentReadSupported, timeout, pollInterval, "progress requests are not supported")
	return store
}

// withCacher puts the API server's cache in front of the storage of pods.
func withCacher(t *testing.T, pods storage.Interface) storage.Interface {
	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage:             pods,
		Versioner:           pods.Versioner(),
		Codec:               newCodec(t),
		GroupResource:       example.Resource("pods"),
		ResourcePrefix:      "/pods",
		KeyFunc:             podKey,
		GetAttrsFunc:        storage.DefaultNamespaceScopedAttr,
		NewFunc:             newPod,
		NewListFunc:         newPodList,
		EventsHistoryWindow: storagebackend.DefaultEventsHistoryWindow,
		CompactorPollPeriod: pollInterval,
	})
	require.NoError(t, err)
	t.Cleanup(cache.Stop)
	cached := cacher.NewCacheDelegator(cache, pods)
	t.Cleanup(cached.Stop)
	require.Eventually(t, cache.Ready, timeout, pollInterval, "the cacher did not become ready")
	return cached
}

// onEachLayer runs a test on the etcd3 storage alone, and behind the API server's cache.
func onEachLayer(t *testing.T, test func(t *testing.T, pods storage.Interface)) {
	t.Run("etcd3", func(t *testing.T) {
		test(t, openStorage(t, "pods"))
	})
	t.Run("cacher", func(t *testing.T) {
		test(t, withCacher(t, openStorage(t, "pods")))
	})
}

func newClient(t *testing.T) *clientv3.Client {
	config := transportConfig(t)
	files := transport.TLSInfo{TrustedCAFile: config.TrustedCAFile, CertFile: config.CertFile, KeyFile: config.KeyFile}
	tls, err := files.ClientConfig()
	require.NoError(t, err)
	client, err := clientv3.New(clientv3.Config{Endpoints: config.ServerList, TLS: tls})
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// TestScripted runs the model's own sequence of writes, compactions, reads and watches.
func TestScripted(t *testing.T) {
	onEachLayer(t, func(t *testing.T, pods storage.Interface) {
		client := newClient(t)
		var compactions int64
		compact := func(ctx context.Context, t *testing.T, resourceVersion string) {
			revision, err := strconv.ParseInt(resourceVersion, 10, 64)
			require.NoError(t, err)
			compactions, _, _, err = etcd3.Compact(ctx, client, compactions, revision)
			require.NoError(t, err)
			isNoticed := func() bool { return pods.CompactRevision() >= revision }
			require.Eventually(t, isNoticed, timeout, pollInterval, "the storage did not notice the compaction")
		}
		correctness.RunTestCorrectness(t.Context(), t, pods, keyPrefix, podKey, compact)
	})
}
