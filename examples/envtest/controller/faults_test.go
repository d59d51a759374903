package controller

// These tests check the faults and the processes themselves. A suite of your own needs none of them.

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/client/config"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"kvorum/controlplane"
)

var members = flag.Bool("members", false, "also test a store of three members, which starts another control plane")

func settings(name string) *corev1.ConfigMap {
	return &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: name}}
}

func (s *suite) exists(t *testing.T, reader client.Reader, name string) bool {
	err := reader.Get(t.Context(), client.ObjectKeyFromObject(settings(name)), settings(name))
	must(t, client.IgnoreNotFound(err))
	return err == nil
}

func TestAManagerFaultGivesTheErrorOfTheStoreAndSparesTheTest(t *testing.T) {
	for action, ofStore := range map[string]string{"lose-response": "lose-response", "fail-request": "fail-request request-timed-out"} {
		plane.Reset(t)
		plane.Fault(t, ofStore, "configmaps")
		expected := plane.api.Create(t.Context(), settings("real"))
		plane.ManagerFault(t, action+" --count 2", "configmaps")
		must(t, plane.api.Create(t.Context(), settings("test")))
		for _, name := range []string{"first", "second"} {
			err := plane.manager.GetClient().Create(t.Context(), settings(name))
			if err == nil || fmt.Sprintf("%#v", err) != fmt.Sprintf("%#v", expected) {
				t.Errorf("%s gives %#v, and the API server gives %#v", action, err, expected)
			}
			if plane.exists(t, plane.api, name) != plane.exists(t, plane.api, "real") {
				t.Errorf("%s has another effect than in the store", action)
			}
		}
		must(t, plane.manager.GetClient().Create(t.Context(), settings("third")))
	}
}

func TestAConflictMeetsOnlyAWriteWithAVersion(t *testing.T) {
	plane.Reset(t)
	plane.ManagerFault(t, "conflict --count 2", "")
	api, written := plane.manager.GetClient(), settings("lamp")
	must(t, api.Create(t.Context(), written))
	must(t, api.Patch(t.Context(), written, client.RawPatch(types.MergePatchType, []byte(`{"data":{"a":"b"}}`))))
	locked := client.MergeFromWithOptions(written.DeepCopy(), client.MergeFromWithOptimisticLock{})
	for _, err := range []error{api.Update(t.Context(), written), api.Patch(t.Context(), written, locked)} {
		if !apierrors.IsConflict(err) {
			t.Errorf("the error is %v", err)
		}
	}
	must(t, api.Update(t.Context(), written))
}

func TestNoFaultMeetsADryRun(t *testing.T) {
	plane.Reset(t)
	plane.AllowFaultsWithoutEffect(t)
	// The options are protobuf for a ConfigMap, and JSON for a Widget.
	for resource, object := range map[string]client.Object{"configmaps": settings("dry"), "widgets": NewWidget("default", "lamp")} {
		must(t, plane.api.Create(t.Context(), object))
		plane.ManagerFault(t, "fail-request --count 100", resource)
		must(t, plane.manager.GetClient().Delete(t.Context(), object, client.DryRunAll))
		plane.Heal(t)
	}
}

func TestTheClientWaitsAfterTooManyRequests(t *testing.T) {
	plane.Reset(t)
	plane.ManagerFault(t, "too-many-requests", "configmaps")
	began := time.Now()
	must(t, plane.manager.GetClient().Create(t.Context(), settings("lamp")))
	if waited := time.Since(began); waited < time.Second {
		t.Errorf("the create took %v", waited)
	}
}

func TestAHeldWatchOfTheManagerContinuesAfterHeal(t *testing.T) {
	plane.Reset(t)
	plane.ManagerFault(t, "hold-watch", "configmaps")
	widget := NewWidget("default", "lamp")
	must(t, plane.api.Create(t.Context(), widget))
	plane.waitForController(t, widget)
	if !plane.exists(t, plane.api, "lamp") || plane.exists(t, plane.manager.GetCache(), "lamp") {
		t.Error("the cache is not stale")
	}
	plane.Heal(t)
	eventually(t, func() bool { return plane.exists(t, plane.manager.GetCache(), "lamp") })
}

// refusal turns a failure of the test into a panic with its text.
type refusal struct{ *testing.T }

func (refusal) Fatalf(format string, arguments ...any) { panic(fmt.Sprintf(format, arguments...)) }

func TestAnImpossibleFaultIsRefused(t *testing.T) {
	plane.Reset(t)
	for _, test := range []struct {
		cause                    func(controlplane.T, string, string)
		action, resource, remedy string
	}{
		{plane.Fault, "kill-leader", "", "UseMembers(3)"},
		{plane.Fault, "isolate m1", "", "UseMembers(3)"},
		{plane.Fault, "kill leader", "pods", `give "" as the resource`},
		{plane.Fault, "remove-member m1", "", "cannot undo"},
		{plane.Fault, "Advance Clock 2h", "", "cannot undo"},
		{plane.Fault, "expire-lease all", "", "cannot undo"},
		{plane.Fault, "", "", "is empty"},
		{plane.ManagerFault, "kill leader", "", "use lose-response"},
		{plane.ManagerFault, "conflict --count 0", "", "from 1 on"},
		{plane.ManagerFault, "conflict", "gizmos", "kubectl api-resources"},
	} {
		func() {
			defer func() {
				if text := fmt.Sprint(recover()); !strings.Contains(text, test.remedy) {
					t.Errorf("%q gives %s", test.action, text)
				}
			}()
			test.cause(refusal{t}, test.action, test.resource)
		}()
	}
}

// ending keeps the failures and the clean-ups of a test.
type ending struct {
	*testing.T
	failures string
	cleanups []func()
}

func (e *ending) Cleanup(f func())               { e.cleanups = append(e.cleanups, f) }
func (e *ending) Fatalf(format string, a ...any) { e.failures += fmt.Sprintf(format, a...) }

func (e *ending) end() string {
	for _, cleanup := range slices.Backward(e.cleanups) {
		cleanup()
	}
	return e.failures
}

func TestAFaultWithoutEffectFailsTheTest(t *testing.T) {
	plane.Reset(t)
	test := &ending{T: t}
	plane.Fault(test, "lose-response", "secrets")
	plane.ManagerFault(test, "conflict", "secrets")
	plane.ManagerFault(test, "hold-watch", "secrets")
	if failures := test.end(); strings.Count(failures, "had no effect") != 3 {
		t.Error(failures)
	}
}

func TestAManagerThatEndsFailsTheTestAndIsReplaced(t *testing.T) {
	test := &ending{T: t}
	plane.Reset(test)
	first := plane.manager
	must(t, first.Add(manager.RunnableFunc(func(context.Context) error { return errors.New("on purpose") })))
	eventually(t, func() bool { return test.end() != "" })
	if !strings.Contains(test.failures, "the manager has failed: on purpose") || plane.manager == first {
		t.Error(test.failures)
	}
}

func TestCodeThatLooksForAClusterFindsNone(t *testing.T) {
	found, err := config.GetConfig()
	must(t, err)
	if found.Host != "http://kvorum-hides-your-cluster.invalid" {
		t.Errorf("the server is %s", found.Host)
	}
}

func TestFaultsOfMembersAreHealed(t *testing.T) {
	if !*members {
		t.Skip("it needs -members")
	}
	cluster, err := start(&envtest.Environment{ControlPlaneStartTimeout: time.Minute}, func(p *controlplane.Plane) error { return p.UseMembers(3) })
	t.Cleanup(func() { must(t, cluster.stop()) })
	must(t, err)
	must(t, cluster.Save())
	cluster.Fault(t, "kill-leader", "")
	cluster.Reset(t)
	// If the first member were still down, this would leave no majority.
	cluster.Fault(t, "kill leader", "")
	widget := NewWidget("default", "lamp")
	eventually(t, func() bool { return client.IgnoreAlreadyExists(cluster.api.Create(t.Context(), widget)) == nil })
	cluster.waitForController(t, widget)
}

func TestSettleUndoesALateWrite(t *testing.T) {
	plane.Settle = 3 * time.Second
	defer func() { plane.Settle = 0 }()
	marker := settings("marker")
	must(t, plane.api.Create(t.Context(), marker))
	written := make(chan error, 1)
	go func() {
		// The write comes after the reset has deleted the marker.
		for plane.api.Get(t.Context(), client.ObjectKeyFromObject(marker), marker) == nil {
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(plane.Settle / 6)
		written <- plane.api.Create(t.Context(), settings("late"))
	}()
	plane.Reset(t)
	must(t, <-written)
	if plane.exists(t, plane.api, "late") {
		t.Error("the late write has stayed")
	}
}

func TestNoProcessStaysAfterAPanic(t *testing.T) {
	const role = "KVORUM_TEST_PANICS"
	if os.Getenv(role) != "" {
		panic(fmt.Sprintf("listening: %s %s", plane.environment.Config.Host, plane.environment.ControlPlane.Etcd.URL))
	}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run="+t.Name())
	child.Env = append(os.Environ(), role+"=1", "TMPDIR="+t.TempDir())
	output, _ := child.CombinedOutput()
	found := regexp.MustCompile(`listening: https://([\d.:]+)/? http://([\d.:]+)`).FindStringSubmatch(string(output))
	if found == nil {
		t.Fatalf("the child has not started:\n%s", output)
	}
	for _, address := range found[1:] {
		eventually(t, func() bool {
			connection, err := net.Dial("tcp", address)
			return err != nil || connection.Close() != nil
		})
	}
}
