package envtest

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/discovery"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"
)

var etcd = flag.String("etcd", "", "the etcd that the benchmarks compare with")

// The objects of one round, and how often it lists them.
const objects, lists = 500, 100

// BenchmarkAPIServer starts a control plane on each store in each round, and sends one request after the
// other. It reports the time until the control plane is ready, the time of each kind of request, and the share
// of that time for which the API server has waited for the store.
func BenchmarkAPIServer(b *testing.B) {
	log.SetLogger(log.Log.WithSink(log.NullLogSink{}))
	stores := namedStores()
	sums := map[string]map[string]float64{"etcd": {}, "kvorum": {}}
	for b.Loop() {
		for _, store := range stores {
			round(b, store[1], sums[store[0]])
		}
		slices.Reverse(stores)
	}
	for store, ofStore := range sums {
		for unit, sum := range ofStore {
			b.ReportMetric(sum/float64(b.N), unit+"/"+store)
		}
	}
}

// namedStores returns the name and the program of each store that was given.
func namedStores() [][2]string {
	stores := [][2]string{{"etcd", *etcd}, {"kvorum", os.Getenv("TEST_ASSET_ETCD")}}
	return slices.DeleteFunc(stores, func(store [2]string) bool { return store[1] == "" })
}

func must(b testing.TB, err error) {
	if err != nil {
		b.Helper()
		b.Fatal(err)
	}
}

func round(b *testing.B, store string, sums map[string]float64) {
	kubernetes := envtest.Environment{ControlPlane: envtest.ControlPlane{Etcd: &envtest.Etcd{Path: store}}}
	began := time.Now()
	config, err := kubernetes.Start()
	must(b, err)
	defer func() { must(b, kubernetes.Stop()) }()
	sums["ready-ms"] += time.Since(began).Seconds() * 1e3

	// The client must not limit its own rate.
	config.QPS = -1
	api, err := client.New(config, client.Options{})
	must(b, err)
	raw, err := discovery.NewDiscoveryClientForConfig(config)
	must(b, err)
	// The time that the API server has waited for the store with requests for ConfigMaps.
	waitedSeconds := func() (sum float64) {
		metrics, err := raw.RESTClient().Get().AbsPath("/metrics").DoRaw(b.Context())
		must(b, err)
		for line := range strings.Lines(string(metrics)) {
			if strings.HasPrefix(line, "etcd_request_duration_seconds_sum") && strings.Contains(line, "configmaps") {
				seconds, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndex(line, " "):]), 64)
				must(b, err)
				sum += seconds
			}
		}
		return sum
	}
	measure := func(name string, count int, request func(int) error) {
		waited, began := waitedSeconds(), time.Now()
		for number := range count {
			must(b, request(number))
		}
		seconds := time.Since(began).Seconds()
		sums[name+"-µs"] += seconds * 1e6 / float64(count)
		sums[name+"-store-%"] += 100 * (waitedSeconds() - waited) / seconds
	}

	maps, ctx := make([]corev1.ConfigMap, objects), b.Context()
	measure("create", objects, func(number int) error {
		maps[number].ObjectMeta = metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("map-", number)}
		maps[number].Data = map[string]string{"text": strings.Repeat("a", 1024)}
		return api.Create(ctx, &maps[number])
	})
	measure("update", objects, func(number int) error {
		maps[number].Data["text"] = strings.Repeat("b", 1024)
		return api.Update(ctx, &maps[number])
	})
	measure("get", objects, func(number int) error {
		return api.Get(ctx, client.ObjectKeyFromObject(&maps[number]), &maps[number])
	})
	measure("list", lists, func(int) error {
		return api.List(ctx, &corev1.ConfigMapList{}, client.InNamespace("default"), client.Limit(objects))
	})
	measure("delete", objects, func(number int) error { return api.Delete(ctx, &maps[number]) })

	// The list waits until the watch of Secrets has reached the revision of the ConfigMap. No event tells it so.
	began = time.Now()
	for range lists {
		must(b, api.Create(ctx, &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", GenerateName: "map-"}}))
		must(b, api.List(ctx, &corev1.SecretList{}))
	}
	sums["create-and-list-ms"] += time.Since(began).Seconds() * 1e3 / lists
}
