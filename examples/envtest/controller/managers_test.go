package controller

// These tests check suites with a manager for each test. A suite of your own needs none of them.

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/handler"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"kvorum/controlplane"
)

// keeping returns a manager that creates a ConfigMap whenever it is missing, and so undoes a reset.
func keeping(name string) controlplane.NewManager {
	return func(config *rest.Config, options manager.Options) (manager.Manager, error) {
		m, err := manager.New(config, options)
		if err != nil {
			return nil, err
		}
		create := func(ctx context.Context, _ reconcile.Request) (reconcile.Result, error) {
			return reconcile.Result{}, client.IgnoreAlreadyExists(m.GetClient().Create(ctx, settings(name)))
		}
		return m, builder.ControllerManagedBy(m).For(&corev1.Namespace{}).
			Watches(&corev1.ConfigMap{}, &handler.EnqueueRequestForObject{}).Complete(reconcile.Func(create))
	}
}

// ownManager creates a manager as a suite does that has no use for StartManager.
func ownManager(t *testing.T, config *rest.Config, create controlplane.NewManager) manager.Manager {
	var options manager.Options
	options.Cache.NewInformer = plane.NewInformer
	options.Metrics.BindAddress = "0"
	options.Controller.SkipNameValidation = ptr.To(true)
	m, err := create(config, options)
	must(t, err)
	return m
}

// runUntilEnd runs a manager until the end of this test.
func runUntilEnd(t *testing.T, m manager.Manager) {
	var running sync.WaitGroup
	running.Add(1)
	go func() {
		defer running.Done()
		_ = m.Start(t.Context())
	}()
	t.Cleanup(running.Wait)
}

// runSpecs runs tests that begin with this function. Each must see the object of its own manager, and no other.
func runSpecs(t *testing.T, begin func(t *testing.T, name string)) {
	for number := range 3 {
		t.Run(fmt.Sprint(number), func(t *testing.T) {
			name := fmt.Sprint("kept-", number)
			begin(t, name)
			eventually(t, func() bool { return plane.exists(t, plane.api, name) })
			if earlier := fmt.Sprint("kept-", number-1); plane.exists(t, plane.api, earlier) {
				t.Errorf("%s exists", earlier)
			}
		})
	}
}

// withoutManager stops the manager of the suite for the time of this test.
func withoutManager(t *testing.T) {
	must(t, plane.StopManager())
	t.Cleanup(func() { must(t, plane.StartManager(plane.newManager)) })
}

func TestEachTestCanStartAManagerAfterReset(t *testing.T) {
	withoutManager(t)
	runSpecs(t, func(t *testing.T, name string) {
		plane.Reset(t)
		must(t, plane.StartManager(keeping(name)))
	})
}

func TestEachTestCanStartAManagerBeforeReset(t *testing.T) {
	withoutManager(t)
	runSpecs(t, func(t *testing.T, name string) {
		must(t, plane.StartManager(keeping(name)))
		plane.Reset(t)
	})
	must(t, plane.StartManager(plane.newManager))
	harmless := plane.manager
	if plane.Reset(t); plane.manager != harmless {
		t.Error("Reset has restarted a manager that does not undo it")
	}
}

func TestTheManagerOfTheSuiteReturnsAfterThatOfATest(t *testing.T) {
	runSpecs(t, func(t *testing.T, name string) {
		plane.Reset(t)
		must(t, plane.StartManager(keeping(name)))
	})
	t.Run("stops its own", func(t *testing.T) {
		plane.Reset(t)
		must(t, plane.StartManager(keeping("kept")))
		must(t, plane.StopManager())
	})
	plane.Reset(t)
	widget := NewWidget("default", "lamp")
	must(t, plane.api.Create(t.Context(), widget))
	plane.waitForController(t, widget)
}

func TestAManagerThatATestDoesNotStopCannotUndoAReset(t *testing.T) {
	whole := t
	runSpecs(t, func(t *testing.T, name string) {
		plane.Reset(t)
		runUntilEnd(whole, ownManager(t, plane.ManagerConfig(), keeping(name)))
	})
}

func TestResetDoesNotWaitForAManagerThatHasNeverStarted(t *testing.T) {
	t.Run("creates it", func(t *testing.T) {
		plane.Reset(t)
		// An index does the same.
		_, err := ownManager(t, plane.environment.Config, keeping("kept")).GetCache().GetInformer(t.Context(), &corev1.Secret{})
		must(t, err)
	})
	plane.Reset(t)
}

// logging keeps the log of a test.
type logging struct {
	*testing.T
	text string
}

func (l *logging) Logf(format string, a ...any) { l.text += fmt.Sprintf(format, a...) }

// A controller sets its number of workers to 0 when it starts, and an earlier one with its name then makes that -1.
func TestAReconcileCanOutlastTheStartOfTheNextManager(t *testing.T) {
	t.Run("overlaps", func(t *testing.T) {
		for range 2 {
			var hasBegun atomic.Bool
			block := func(ctx context.Context, _ reconcile.Request) (reconcile.Result, error) {
				hasBegun.Store(true)
				<-ctx.Done()
				return reconcile.Result{}, nil
			}
			m := ownManager(t, plane.environment.Config, manager.New)
			must(t, builder.ControllerManagedBy(m).For(&corev1.Namespace{}).Complete(reconcile.Func(block)))
			runUntilEnd(t, m)
			eventually(t, hasBegun.Load)
		}
	})
	test := &logging{T: t}
	if plane.Reset(test); test.text != "" {
		t.Error(test.text)
	}
}
