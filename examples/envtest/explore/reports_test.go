package explore

// These tests check Explore itself. A suite of your own needs none of them. `go test -run TestExplore` runs
// only these, without the slow ones. The rules of its verdicts have unit tests in the package.

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"k8s.io/utils/ptr"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"example.com/envtest/controller"
	"kvorum/controlplane"
)

var allPlans = flag.Bool("all-plans", false, "run all plans in the tests that need only one")

// failure turns a failure of the test into a panic with its text.
type failure struct{ *testing.T }

func (failure) Fatalf(format string, arguments ...any) { panic(fmt.Sprintf(format, arguments...)) }

// waitBriefly suits a controller that has no timer.
func waitBriefly(t *testing.T) {
	plane.RepairTimeout = 300 * time.Millisecond
	t.Cleanup(func() { plane.RepairTimeout = 0 })
}

func failsWith(t *testing.T, test func(controlplane.T), texts ...string) {
	t.Helper()
	defer func() {
		output := fmt.Sprint(recover())
		for _, text := range texts {
			if !strings.Contains(output, text) {
				t.Errorf("%q is missing in:\n%s", text, output)
			}
		}
	}()
	test(failure{t})
}

func only(t *testing.T, plan string) {
	if !*allPlans {
		t.Setenv("KVORUM_PLAN", plan)
	}
}

func TestExploreFindsAChildThatIsCreatedTwice(t *testing.T) {
	only(t, "1/create/configmaps/1/stale-cache")
	waitBriefly(t)
	failsWith(t, func(t controlplane.T) { exploreChild(t, true) },
		"1 bug was found.", "ConfigMap default/lamp-* was created twice", "1/create/configmaps/1/stale-cache")
}

func TestExploreFindsASkippedWrite(t *testing.T) {
	only(t, "1/create/configmaps/1/lose-response")
	waitBriefly(t)
	failsWith(t, func(t controlplane.T) { exploreRollout(t, true) },
		"1 bug was found.", "create configmaps default/lamp (",
		`Deployment default/lamp .spec.template.metadata.annotations.size is missing, and "large" after a clean run`,
		"KVORUM_PLAN=1/create/configmaps/1/lose-response go test -run '^"+t.Name()+"$'")
}

func TestSlowExploreFindsASkippedCleanup(t *testing.T) {
	only(t, "1/create/configmaps/1/restart")
	waitBriefly(t)
	failsWith(t, func(t controlplane.T) { exploreCleanup(t, true) },
		"1 bug was found.", "after step 2", "ConfigMap kube-public/lamp exists, but not after a clean run")
}

// This controller is correct. It chooses names and values at random, and repeats a failed write only after a second.
func TestExploreAcceptsRandomValuesAndALateRepair(t *testing.T) {
	only(t, "1/create/secrets/1/fail-request")
	startManager(t, func(m manager.Manager) error {
		return forWidgets(m, reconcile.Func(func(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
			var secrets corev1.SecretList
			err := errors.Join(m.GetAPIReader().Get(ctx, request.NamespacedName, controller.NewWidget("", "")),
				m.GetAPIReader().List(ctx, &secrets, client.InNamespace(request.Namespace)))
			if err != nil || len(secrets.Items) > 0 {
				return reconcile.Result{}, client.IgnoreNotFound(err)
			}
			secret := &corev1.Secret{
				ObjectMeta: metav1.ObjectMeta{Namespace: request.Namespace, Name: strings.ToLower(rand.Text())},
				StringData: map[string]string{"password": rand.Text(), rand.Text(): "key"},
			}
			if m.GetClient().Create(ctx, secret) != nil {
				return reconcile.Result{RequeueAfter: time.Second}, nil
			}
			return reconcile.Result{}, nil
		}))
	})
	plane.Explore(t, createWidget)
}

func createSecret(ctx context.Context, m manager.Manager, name string) error {
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name}}
	return client.IgnoreAlreadyExists(m.GetClient().Create(ctx, secret))
}

func TestExploreFailsAReadThatFollowsATimer(t *testing.T) {
	t.Setenv("KVORUM_PLAN", "1/get/widgets.example.com/1/fail-read")
	plane.RepairTimeout = time.Second
	defer func() { plane.RepairTimeout = 0 }()
	var failures atomic.Int32
	startManager(t, func(m manager.Manager) error {
		hasWaited := false
		return forWidgets(m, reconcile.Func(func(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
			if !hasWaited {
				hasWaited = true
				return reconcile.Result{RequeueAfter: 500 * time.Millisecond}, nil
			}
			if err := m.GetAPIReader().Get(ctx, request.NamespacedName, controller.NewWidget("", "")); client.IgnoreNotFound(err) != nil {
				failures.Add(1)
				return reconcile.Result{}, err
			}
			return reconcile.Result{}, createSecret(ctx, m, "late")
		}))
	})
	plane.Explore(t, createWidget)
	if failures.Load() != 1 {
		t.Errorf("%d reads have failed", failures.Load())
	}
}

func TestExploreDoesNotWaitForTheLeaseOfAnEndedManager(t *testing.T) {
	only(t, "1/create/configmaps/1/restart")
	waitBriefly(t)
	err := plane.StartManager(func(config *rest.Config, options manager.Options) (manager.Manager, error) {
		options.LeaderElection, options.LeaderElectionNamespace, options.LeaderElectionID = true, "default", "widgets"
		options.LeaseDuration = ptr.To(time.Hour)
		m, err := manager.New(config, options)
		if err != nil {
			return nil, err
		}
		return m, controller.Add(m)
	})
	if err != nil {
		t.Fatal(err)
	}
	plane.Explore(t, createWidget)
	if err := plane.StopManager(); err != nil {
		t.Fatal(err)
	}
	// This removes the Lease.
	plane.Reset(t)
}

func TestExploreFailsNoRequestThatChangesNothing(t *testing.T) {
	t.Setenv("KVORUM_PLAN", "1/patch/widgets.example.com/2/fail-request")
	waitBriefly(t)
	var failed atomic.Value
	startManager(t, func(m manager.Manager) error {
		return forWidgets(m, reconcile.Func(func(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
			widget := controller.NewWidget("", "")
			if err := m.GetAPIReader().Get(ctx, request.NamespacedName, widget); err != nil || widget.GetLabels()["a"] == "last" {
				return reconcile.Result{}, client.IgnoreNotFound(err)
			}
			for _, value := range []string{"first", "first", "last"} {
				patch := fmt.Appendf(nil, `{"metadata":{"labels":{"a":%q}}}`, value)
				if err := m.GetClient().Patch(ctx, widget, client.RawPatch(types.MergePatchType, patch)); err != nil {
					failed.Store(value)
					return reconcile.Result{}, err
				}
			}
			return reconcile.Result{}, nil
		}))
	})
	plane.Explore(t, createWidget)
	if failed.Load() != "last" {
		t.Errorf("the fault has affected the patch %v", failed.Load())
	}
}

func TestExploreCanResetAfterAFailedManager(t *testing.T) {
	err := plane.StartManager(func(config *rest.Config, options manager.Options) (manager.Manager, error) {
		m, err := manager.New(config, options)
		if err == nil {
			_, err = m.GetCache().GetInformer(t.Context(), &corev1.ConfigMap{})
		}
		return nil, errors.Join(err, errors.ErrUnsupported)
	})
	if !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("the error is %v", err)
	}
	plane.Reset(t)
}

// This manager is not of StartManager, so it gets no restarts. Its bug shows only in the ignored field.
func TestExploreTakesTheUsersManagerAndIgnoresAField(t *testing.T) {
	var options manager.Options
	options.Cache.NewInformer, options.Metrics.BindAddress = plane.NewInformer, "0"
	options.Controller.SkipNameValidation = ptr.To(true)
	m, err := manager.New(plane.ManagerConfig(), options)
	if err == nil {
		err = errors.Join(plane.StopManager(), forWidgets(m, &Rollout{m.GetClient(), true}))
	}
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error)
	go func() { ended <- m.Start(t.Context()) }()
	t.Cleanup(func() { <-ended })
	<-m.Elected()
	plane.Ignore = []string{"Deployment.spec.template.metadata"}
	defer func() { plane.Ignore = nil }()
	waitBriefly(t)
	only(t, "1/create/configmaps/1/lose-response")
	plane.Explore(t, func(ctx context.Context) error { return errors.Join(createDeployment(ctx), createWidget(ctx)) })
}

func TestExploreFailsIfItTestsNothing(t *testing.T) {
	waitBriefly(t)
	startManager(t, controller.Add)
	failsWith(t, func(t controlplane.T) { plane.Explore(t, createDeployment) }, "the manager writes nothing")
	failsWith(t, func(t controlplane.T) { plane.Explore(t, deleteWidget) }, "without a fault, step 1 fails")

	// Only the two clean runs have a write.
	t.Setenv("KVORUM_PLAN", "1/create/configmaps/1/fail-request")
	runs := 0
	failsWith(t, func(t controlplane.T) {
		plane.Explore(t, func(ctx context.Context) error {
			if runs++; runs > 2 {
				return nil
			}
			return createWidget(ctx)
		})
	}, "Plans: 0 tried, 1 without effect")
}

func TestExploreFailsIfTheControllerNeverSucceeds(t *testing.T) {
	waitBriefly(t)
	startManager(t, func(m manager.Manager) error {
		return forWidgets(m, reconcile.Func(func(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
			return reconcile.Result{}, errors.Join(createSecret(ctx, m, "valid"), createSecret(ctx, m, "INVALID"))
		}))
	})
	failsWith(t, func(t controlplane.T) { plane.Explore(t, createWidget) },
		"still fails after each step", `refused "create secrets": Secret "INVALID" is invalid`)
}

type withDeadline struct {
	controlplane.T
	deadline time.Time
}

func (t withDeadline) Deadline() (time.Time, bool) { return t.deadline, true }

func TestExploreEndsAStepAtTheDeadline(t *testing.T) {
	startManager(t, controller.Add)
	failsWith(t, func(t controlplane.T) {
		plane.Explore(withDeadline{t, time.Now().Add(time.Second)}, func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
	}, "the test's deadline leaves no time")
}
