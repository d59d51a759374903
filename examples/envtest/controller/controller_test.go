package controller

import (
	"context"
	"flag"
	"strconv"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

var trustsCache = flag.Bool("trusts-cache", false, "test the wrong version of the controller")

// With -trusts-cache, this test fails every time.
func TestAStaleCacheCausesNoSecondChild(t *testing.T) {
	plane.Reset(t)
	plane.Fault(t, "hold-watch", "configmaps")

	widget := NewWidget("default", "lamp")
	widget.SetLabels(map[string]string{TrustsCacheLabel: strconv.FormatBool(*trustsCache)})
	must(t, plane.api.Create(t.Context(), widget))
	plane.waitForController(t, widget)
	must(t, plane.api.Patch(t.Context(), widget, client.RawPatch(types.MergePatchType, []byte(`{"spec":{"size":2}}`))))
	plane.waitForController(t, widget)

	plane.Heal(t)
	var children corev1.ConfigMapList
	must(t, plane.api.List(t.Context(), &children, client.MatchingLabels{OwnerLabel: "lamp"}))
	if len(children.Items) != 1 {
		t.Errorf("the Widget has %d children", len(children.Items))
	}
}

// waitForController waits until the controller has reconciled the current spec.
func (s *suite) waitForController(t testing.TB, widget *unstructured.Unstructured) {
	t.Helper()
	eventually(t, func() bool {
		must(t, s.api.Get(t.Context(), client.ObjectKeyFromObject(widget), widget))
		observed, _, _ := unstructured.NestedInt64(widget.Object, "status", "observedGeneration")
		return observed == widget.GetGeneration()
	})
}

func eventually(t testing.TB, condition func() bool) {
	t.Helper()
	check := func(context.Context) (bool, error) { return condition(), nil }
	must(t, wait.PollUntilContextTimeout(t.Context(), 5*time.Millisecond, time.Minute, true, check))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
