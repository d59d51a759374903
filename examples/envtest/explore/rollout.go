// Package explore has controllers with usual bugs, each with a correct twin. Its tests have no assertions.
package explore

import (
	"context"
	"fmt"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"example.com/envtest/controller"
)

// Rollout writes the size of a Widget to a ConfigMap, and restarts the pods of the Deployment with its name.
type Rollout struct {
	client.Client
	IsWrong bool
}

// Reconcile makes two writes.
func (r *Rollout) Reconcile(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
	widget := controller.NewWidget("", "")
	if err := r.Get(ctx, request.NamespacedName, widget); err != nil {
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	size := fmt.Sprint(widget.Object["size"])
	names := metav1.ObjectMeta{Namespace: request.Namespace, Name: request.Name}
	settings := &corev1.ConfigMap{ObjectMeta: names}
	result, err := controllerutil.CreateOrUpdate(ctx, r, settings, func() error {
		settings.Data = map[string]string{"size": size}
		return nil
	})
	if err != nil {
		return reconcile.Result{}, err
	}
	if r.IsWrong && result == controllerutil.OperationResultNone {
		// Wrong: an earlier reconcile may have made the first write, and not the second.
		return reconcile.Result{}, nil
	}
	patch := fmt.Appendf(nil, `{"spec":{"template":{"metadata":{"annotations":{"size":%q}}}}}`, size)
	return reconcile.Result{}, r.Patch(ctx, &appsv1.Deployment{ObjectMeta: names}, client.RawPatch(types.MergePatchType, patch))
}
