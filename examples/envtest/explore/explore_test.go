package explore

import (
	"context"
	"errors"
	"flag"
	"strconv"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"example.com/envtest/controller"
	"kvorum/controlplane"
)

// With -wrong, each of these tests fails with a bug.
var wrong = flag.Bool("wrong", false, "test the wrong versions of the controllers")

func TestChild(t *testing.T)   { exploreChild(t, *wrong) }
func TestRollout(t *testing.T) { exploreRollout(t, *wrong) }
func TestCleanup(t *testing.T) { exploreCleanup(t, *wrong) }

// The wrong version creates a child twice.
func exploreChild(t controlplane.T, isWrong bool) {
	startManager(t, controller.Add)
	plane.Explore(t, func(ctx context.Context) error {
		widget := controller.NewWidget("default", "lamp")
		widget.SetLabels(map[string]string{controller.TrustsCacheLabel: strconv.FormatBool(isWrong)})
		return api.Create(ctx, widget)
	})
}

// The wrong version makes its second write only if the first one has reported a change.
func exploreRollout(t controlplane.T, isWrong bool) {
	startManager(t, func(m manager.Manager) error { return forWidgets(m, &Rollout{m.GetClient(), isWrong}) })
	plane.Explore(t, func(ctx context.Context) error { return errors.Join(createDeployment(ctx), createWidget(ctx)) })
}

// The wrong version skips its cleanup after a restart.
func exploreCleanup(t controlplane.T, isWrong bool) {
	startManager(t, func(m manager.Manager) error {
		return forWidgets(m, &Cleanup{m.GetClient(), isWrong, map[string]bool{}})
	})
	plane.Explore(t, createWidget, deleteWidget)
}

func createWidget(ctx context.Context) error {
	widget := controller.NewWidget("default", "lamp")
	widget.Object["size"] = "large"
	return api.Create(ctx, widget)
}

func deleteWidget(ctx context.Context) error {
	return api.Delete(ctx, controller.NewWidget("default", "lamp"))
}

func createDeployment(ctx context.Context) error {
	labels := map[string]string{"app": "lamp"}
	deployment := &appsv1.Deployment{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "lamp"}}
	deployment.Spec.Selector = &metav1.LabelSelector{MatchLabels: labels}
	deployment.Spec.Template.Labels = labels
	deployment.Spec.Template.Spec.Containers = []corev1.Container{{Name: "lamp", Image: "lamp"}}
	return api.Create(ctx, deployment)
}
