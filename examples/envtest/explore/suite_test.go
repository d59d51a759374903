package explore

import (
	"errors"
	"log"
	"testing"

	"github.com/go-logr/logr"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	ctrllog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"example.com/envtest/controller"
	"kvorum/controlplane"
)

var (
	plane *controlplane.Plane
	// The client of the tests. No fault affects it.
	api client.Client
)

func TestMain(m *testing.M) {
	ctrllog.SetLogger(logr.Discard())
	environment := &envtest.Environment{CRDDirectoryPaths: []string{"../controller/widget.yaml"}}
	plane = controlplane.New(environment)
	config, err := environment.Start()
	if err != nil {
		log.Fatal(err)
	}
	if api, err = client.New(config, client.Options{}); err == nil {
		if err = plane.Save(); err == nil {
			m.Run()
		}
	}
	if err = errors.Join(err, plane.StopManager(), environment.Stop()); err != nil {
		log.Fatal(err)
	}
}

// startManager replaces the manager, because each test has another controller.
func startManager(t controlplane.T, add func(manager.Manager) error) {
	t.Helper()
	err := plane.StartManager(func(config *rest.Config, options manager.Options) (manager.Manager, error) {
		m, err := manager.New(config, options)
		if err != nil {
			return nil, err
		}
		return m, add(m)
	})
	if err != nil {
		t.Fatalf("%v", err)
	}
}

func forWidgets(m manager.Manager, reconciler reconcile.Reconciler) error {
	return builder.ControllerManagedBy(m).For(controller.NewWidget("", "")).Complete(reconciler)
}
