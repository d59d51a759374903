package envtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

// The restore has no flags for Kubernetes. An informer must still drop the objects that the backup lacks.
func TestInformersFollowARestore(t *testing.T) {
	for name, restartsAPIServer := range map[string]bool{"running": false, "restarted": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			restoreUnderAnInformer(t, restartsAPIServer)
		})
	}
}

func restoreUnderAnInformer(t *testing.T, restartsAPIServer bool) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	kvorum := func(arguments ...string) {
		t.Helper()
		if output, err := exec.Command(os.Getenv("TEST_ASSET_ETCD"), arguments...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	directory := t.TempDir()
	data, backup := filepath.Join(directory, "data"), filepath.Join(directory, "backup.db")
	store, apiServer := &envtest.Etcd{DataDir: data}, &envtest.APIServer{CertDir: directory}
	// Otherwise the informer's watch delays the stop of the API server for a minute.
	apiServer.Configure().Set("shutdown-watch-termination-grace-period", "1s")
	environment := envtest.Environment{ControlPlane: envtest.ControlPlane{Etcd: store, APIServer: apiServer}}
	config, err := environment.Start()
	must(err)
	defer func() { must(environment.Stop()) }()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	api := kubernetes.NewForConfigOrDie(config).CoreV1()

	objects, informer := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: cache.NewListWatchFromClient(api.RESTClient(), "configmaps", "default", fields.Everything()),
		ObjectType:    &corev1.ConfigMap{},
		Handler:       cache.ResourceEventHandlerFuncs{},
	})
	go informer.RunWithContext(ctx)
	create := func(name string) {
		t.Helper()
		object := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name}}
		_, err := api.ConfigMaps("default").Create(ctx, object, metav1.CreateOptions{})
		must(err)
	}
	expect := func(keys ...string) {
		t.Helper()
		hasKeys := func(context.Context) (bool, error) {
			return slices.Equal(slices.Sorted(slices.Values(objects.ListKeys())), keys), nil
		}
		if wait.PollUntilContextTimeout(ctx, 50*time.Millisecond, 2*time.Minute, true, hasKeys) != nil {
			t.Fatalf("the informer has %v, and the store has %v", objects.ListKeys(), keys)
		}
	}

	create("kept")
	kvorum("snapshot", "save", backup, "--endpoints", store.URL.String())
	keys := []string{"default/kept"}
	for number := range 9 {
		create(fmt.Sprint("lost-", number))
		keys = append(keys, fmt.Sprint("default/lost-", number))
	}
	expect(keys...)

	if restartsAPIServer {
		must(apiServer.Stop())
	}
	must(store.Stop())
	must(os.RemoveAll(data))
	kvorum("snapshot", "restore", backup, "--data-dir", data)
	must(store.Start())
	if restartsAPIServer {
		must(apiServer.Start())
	}
	// The API server fills its cache before anybody writes, as in a quiet cluster.
	must(wait.PollUntilContextTimeout(ctx, 50*time.Millisecond, 2*time.Minute, true, func(context.Context) (bool, error) {
		cached, err := api.ConfigMaps("default").List(ctx, metav1.ListOptions{ResourceVersion: "0"})
		return err == nil && len(cached.Items) == 1, nil
	}))
	create("later")
	expect("default/kept", "default/later")
}
