package envtest

import (
	"slices"
	"testing"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"example.com/envtest/controller"
	"kvorum/controlplane"
)

// BenchmarkFirstCustomObject measures the time until environment.Start returns and until a Widget exists: with plain
// envtest on the etcd of -etcd, with the package on kvorum, and with UseControllers. It reports the medians.
func BenchmarkFirstCustomObject(b *testing.B) {
	log.SetLogger(log.Log.WithSink(log.NullLogSink{}))
	ways := []string{"kvorum", "controllers"}
	if *etcd != "" {
		ways = append(ways, "etcd")
	}
	times := map[string][]time.Duration{}
	for b.Loop() {
		for _, way := range ways {
			started, created := createFirstWidget(b, way)
			times["start-ms/"+way] = append(times["start-ms/"+way], started)
			times["object-ms/"+way] = append(times["object-ms/"+way], created)
		}
		slices.Reverse(ways)
	}
	for unit, all := range times {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2].Seconds()*1e3, unit)
	}
}

func createFirstWidget(b *testing.B, way string) (started, created time.Duration) {
	environment := &envtest.Environment{CRDDirectoryPaths: []string{"controller/widget.yaml"}}
	began := time.Now()
	switch way {
	case "etcd":
		environment.ControlPlane.Etcd = &envtest.Etcd{Path: *etcd}
	case "kvorum":
		controlplane.New(environment)
	default:
		must(b, controlplane.New(environment).UseControllers())
	}
	config, err := environment.Start()
	defer func() { must(b, environment.Stop()) }()
	must(b, err)
	started = time.Since(began)
	api, err := client.New(config, client.Options{})
	must(b, err)
	must(b, api.Create(b.Context(), controller.NewWidget("default", "lamp")))
	return started, time.Since(began)
}
