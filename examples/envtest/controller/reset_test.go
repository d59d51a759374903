package controller

// These tests check the reset itself. A suite of your own needs none of them.

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/watch"
	toolscache "k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/yaml"
)

var (
	rounds = flag.Int("rounds", 10, "the number of tests with the same names")
	keys   = flag.Int("keys", 200, "the number of changed keys in the largest reset")
	etcd   = flag.String("etcd", "", "the etcd that BenchmarkSuite compares with")
)

// Each test creates these. It fails if one exists, or if the address or the port is still allocated.
var sameNames = []string{
	`{apiVersion: v1, kind: Namespace, metadata: {name: shop}}`,
	`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: gadgets.example.com},
	  spec: {group: example.com, scope: Namespaced, names: {kind: Gadget, plural: gadgets},
	         versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}`,
	`{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop},
	  spec: {type: NodePort, clusterIP: 10.0.0.77, ports: [{port: 80, nodePort: 30080}]}}`,
	`{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: reader, namespace: shop},
	  rules: [{apiGroups: [""], resources: [services], verbs: [get]}]}`,
	`{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: reader, namespace: shop},
	  roleRef: {kind: Role, name: reader}, subjects: [{kind: User, name: ann}]}`,
	`{apiVersion: example.com/v1, kind: Widget, metadata: {name: lamp, namespace: shop}}`,
}

const (
	gadget = `{apiVersion: example.com/v1, kind: Gadget, metadata: {name: clock, namespace: shop, finalizers: [example.com/never]}}`
	access = `{apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview,
	           spec: {user: ann, resourceAttributes: {namespace: shop, resource: services, verb: get}}}`
	configMap = `{apiVersion: v1, kind: ConfigMap, metadata: {name: settings, namespace: default}}`
)

func object(t testing.TB, text string) *unstructured.Unstructured {
	parsed := &unstructured.Unstructured{}
	must(t, yaml.Unmarshal([]byte(strings.ReplaceAll(text, "\t", " ")), &parsed.Object))
	return parsed
}

// useSameNames is one test. It leaves a namespace and a custom resource that never finish deleting.
func (s *suite) useSameNames(t testing.TB) {
	isAllowed := func() bool {
		review := object(t, access)
		must(t, s.api.Create(t.Context(), review))
		allowed, _, _ := unstructured.NestedBool(review.Object, "status", "allowed")
		return allowed
	}
	if isAllowed() {
		t.Fatal("the role of an earlier test has an effect")
	}
	for _, text := range sameNames {
		created := object(t, text)
		// The API server delays a create by 2 seconds if its CRD is new, but not an apply.
		if created.GetKind() == "Widget" {
			s.applyNew(t, created)
			s.waitForController(t, created)
		} else {
			must(t, s.api.Create(t.Context(), created))
		}
	}
	eventually(t, isAllowed)
	s.applyNew(t, object(t, gadget))
	must(t, s.api.Delete(t.Context(), object(t, gadget)))
	must(t, s.api.Delete(t.Context(), object(t, sameNames[0])))
}

// applyNew creates a custom resource as soon as its CRD is established.
func (s *suite) applyNew(t testing.TB, created *unstructured.Unstructured) {
	eventually(t, func() bool {
		return s.api.Apply(t.Context(), client.ApplyConfigurationFromUnstructured(created)) == nil
	})
	if created.GetGeneration() != 1 || created.GetDeletionTimestamp() != nil || created.Object["status"] != nil {
		t.Fatalf("this is the object of an earlier test: %v", created)
	}
}

// informers starts an informer for each kind of the tests. The returned function compares them, and those
// of the manager, with new lists. The test fails if a watch ends with an error, or an update changes a UID.
func informers(t *testing.T) func(*testing.T) {
	report := func(ctx context.Context, _ *toolscache.Reflector, err error) {
		if ctx.Err() == nil {
			t.Errorf("a watch has failed: %v", err)
		}
	}
	observed := func(source toolscache.ListerWatcher, example runtime.Object, resync time.Duration, indexers toolscache.Indexers) toolscache.SharedIndexInformer {
		inner := *source.(*toolscache.ListWatch)
		outer := inner
		outer.WatchFuncWithContext = func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			events, err := inner.WatchWithContext(ctx, options)
			if err != nil {
				return nil, err
			}
			return watch.Filter(events, func(event watch.Event) (watch.Event, bool) {
				if event.Type == watch.Error {
					report(ctx, nil, fmt.Errorf("%v", event.Object))
				}
				return event, true
			}), nil
		}
		return plane.NewInformer(&outer, example, resync, indexers)
	}
	own, err := cache.New(plane.environment.Config, cache.Options{NewInformer: observed, DefaultWatchErrorHandler: report})
	must(t, err)
	kinds := append([]string{configMap}, sameNames...)
	for _, text := range kinds {
		informer, err := own.GetInformer(t.Context(), object(t, text))
		must(t, err)
		_, err = informer.AddEventHandler(toolscache.ResourceEventHandlerFuncs{UpdateFunc: func(old, updated any) {
			if old.(client.Object).GetUID() != updated.(client.Object).GetUID() {
				t.Errorf("an update has changed the UID of %v", updated)
			}
		}})
		must(t, err)
	}
	var running sync.WaitGroup
	running.Add(1)
	go func() {
		defer running.Done()
		_ = own.Start(t.Context())
	}()
	t.Cleanup(running.Wait)
	own.WaitForCacheSync(t.Context())

	return func(t *testing.T) {
		t.Helper()
		versions := func(reader client.Reader, text string) map[string]string {
			var list unstructured.UnstructuredList
			list.SetAPIVersion(object(t, text).GetAPIVersion())
			list.SetKind(object(t, text).GetKind() + "List")
			must(t, reader.List(t.Context(), &list))
			found := map[string]string{}
			for _, item := range list.Items {
				found[item.GetNamespace()+"/"+item.GetName()] = item.GetResourceVersion()
			}
			return found
		}
		for _, text := range kinds {
			readers := []client.Reader{own}
			if object(t, text).GetKind() == "Widget" {
				readers = append(readers, plane.manager.GetCache())
			}
			for _, reader := range readers {
				// The cache is read first, so that it has no time to catch up.
				if cached, fresh := versions(reader, text), versions(plane.api, text); !maps.Equal(cached, fresh) {
					t.Fatalf("an informer has %v, and the API server has %v", cached, fresh)
				}
			}
		}
	}
}

func TestTestsUseTheSameNames(t *testing.T) {
	compare := informers(t)
	for round := range *rounds {
		passed := t.Run(fmt.Sprint(round), func(t *testing.T) {
			plane.Reset(t)
			compare(t)
			plane.useSameNames(t)
		})
		if !passed {
			break
		}
	}
}

func TestManyChangedKeysAreReset(t *testing.T) {
	count := *keys / 2
	create := func(prefix string) {
		for number := range count {
			created := object(t, configMap)
			created.SetName(fmt.Sprint(prefix, number))
			created.SetLabels(map[string]string{"from": prefix})
			must(t, plane.api.Create(t.Context(), created))
		}
	}
	// The other tests continue with the first state.
	plane.Reset(t)
	t.Cleanup(func() {
		must(t, plane.api.DeleteAllOf(context.Background(), &corev1.ConfigMap{}, client.InNamespace("default")))
		must(t, plane.Save())
	})
	create("saved")
	must(t, plane.Save())
	compare := informers(t)
	var saved, after corev1.ConfigMapList
	must(t, plane.api.List(t.Context(), &saved))

	must(t, plane.api.DeleteAllOf(t.Context(), &corev1.ConfigMap{}, client.InNamespace("default")))
	create("saved")
	create("added")
	if changes, err := plane.Diff(); strings.Count(changes, "(ConfigMap default/") != 2*count {
		t.Fatalf("the diff is %v:\n%s", err, changes)
	}
	plane.Reset(t)
	compare(t)
	must(t, plane.api.List(t.Context(), &after))
	uids := func(list corev1.ConfigMapList) (all string) {
		for _, item := range list.Items {
			all += string(item.UID)
		}
		return all
	}
	if uids(after) != uids(saved) {
		t.Errorf("%d objects were saved, and %d others exist", len(saved.Items), len(after.Items))
	}
}

func TestTheDiffNamesObjectsAndHidesSecrets(t *testing.T) {
	plane.Reset(t)
	secret := object(t, `{apiVersion: v1, kind: Secret, metadata: {name: login, namespace: default}}`)
	must(t, plane.api.Create(t.Context(), secret))
	t.Cleanup(func() {
		must(t, plane.api.Delete(context.Background(), secret))
		must(t, plane.Save())
	})
	must(t, plane.Save())
	secret.Object["stringData"] = map[string]any{"password": "swordfish"}
	secret.SetAnnotations(map[string]string{"copy": "swordfish"})
	must(t, plane.api.Update(t.Context(), secret, client.FieldOwner("editor")))
	changes, err := plane.Diff()
	must(t, err)
	expected := "~ /registry/secrets/default/login (Secret default/login)\n" +
		"    .data.password: (none) -> (hidden)\n    .metadata.annotations.copy: (none) -> (hidden)\n"
	if changes != expected {
		t.Errorf("the diff is:\n%s", changes)
	}
}

func TestFaultsMeetTheKeysOfTheirResource(t *testing.T) {
	plane.Reset(t)
	for at, resource := range []string{"ns", "crd", "services", "role", "rolebindings.rbac.authorization.k8s.io", "widgets.example.com"} {
		plane.Fault(t, "lose-response", resource)
		created := object(t, sameNames[at])
		if err := plane.api.Create(t.Context(), created); err == nil || !strings.Contains(err.Error(), "timed out") {
			t.Errorf("a create of %s returns %v", resource, err)
		}
		must(t, plane.api.Get(t.Context(), client.ObjectKeyFromObject(created), created))
	}
}

func TestAFailedRequestHasNoEffect(t *testing.T) {
	plane.Reset(t)
	plane.Fault(t, "fail-request too-many-requests", "configmaps")
	if plane.api.Create(t.Context(), object(t, configMap)) == nil {
		t.Error("the first create succeeds")
	}
	must(t, plane.api.Create(t.Context(), object(t, configMap)))
}

func TestAControlPlaneStartsFromASnapshot(t *testing.T) {
	plane.Reset(t)
	must(t, plane.api.Create(t.Context(), object(t, configMap)))
	file := filepath.Join(t.TempDir(), "fixtures.db")
	must(t, plane.SaveSnapshot(file))

	t.Setenv("ETCD_INITIAL_SNAPSHOT", file)
	other, err := start(&envtest.Environment{})
	defer func() { must(t, other.stop()) }()
	must(t, err)
	must(t, other.api.Get(t.Context(), client.ObjectKey{Namespace: "default", Name: "settings"}, &corev1.ConfigMap{}))
	other.useSameNames(t)
}

// BenchmarkSuite measures one test with its reset, or with the start and stop of its own control plane.
func BenchmarkSuite(b *testing.B) {
	for _, store := range [][2]string{{"kvorum", os.Getenv("KVORUM")}, {"etcd", *etcd}} {
		if store[0] == "etcd" && *etcd == "" {
			continue
		}
		with := func(b *testing.B, use func(*suite)) {
			s, err := start(&envtest.Environment{ControlPlane: envtest.ControlPlane{Etcd: &envtest.Etcd{Path: store[1]}}})
			defer func() { must(b, s.stop()) }()
			must(b, err)
			use(s)
		}
		b.Run(store[0]+"/reset", func(b *testing.B) {
			with(b, func(s *suite) {
				must(b, s.Save())
				for b.Loop() {
					s.Reset(b)
					s.useSameNames(b)
				}
			})
		})
		b.Run(store[0]+"/restart", func(b *testing.B) {
			for b.Loop() {
				with(b, func(s *suite) { s.useSameNames(b) })
			}
		})
	}
}
