package explore

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"example.com/envtest/controller"
)

// Cleanup gives each Widget a ConfigMap in another namespace, and deletes it with the Widget.
type Cleanup struct {
	client.Client
	IsWrong bool
	// The Widgets for which this process has tried to create a ConfigMap.
	Created map[string]bool
}

// Reconcile creates or deletes the ConfigMap.
func (r *Cleanup) Reconcile(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
	widget := controller.NewWidget("", "")
	if err := r.Get(ctx, request.NamespacedName, widget); err != nil {
		return reconcile.Result{}, client.IgnoreNotFound(err)
	}
	entry := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: "kube-public", Name: request.Name}}
	switch {
	case widget.GetDeletionTimestamp() != nil:
		// The wrong version asks its memory, which is empty after a restart.
		if !r.IsWrong || r.Created[request.Name] {
			if err := r.Delete(ctx, entry); client.IgnoreNotFound(err) != nil {
				return reconcile.Result{}, err
			}
		}
		controllerutil.RemoveFinalizer(widget, controller.Finalizer)
		return reconcile.Result{}, r.Update(ctx, widget)
	case controllerutil.AddFinalizer(widget, controller.Finalizer):
		return reconcile.Result{}, r.Update(ctx, widget)
	case r.Get(ctx, client.ObjectKeyFromObject(entry), entry) == nil:
		return reconcile.Result{}, nil
	}
	r.Created[request.Name] = true
	return reconcile.Result{}, client.IgnoreAlreadyExists(r.Create(ctx, entry))
}
