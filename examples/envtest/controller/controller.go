// Package controller has a controller that gives each Widget one ConfigMap, in a wrong and a correct version.
package controller

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

const (
	// OwnerLabel of a ConfigMap has the name of its Widget.
	OwnerLabel = "example.com/widget"
	// Finalizer keeps a Widget until its ConfigMap is deleted.
	Finalizer = "example.com/children"
	// TrustsCacheLabel selects the wrong version of the controller for a Widget.
	TrustsCacheLabel = "example.com/trusts-cache"
)

// NewWidget returns a Widget. A real project has a generated type for it.
func NewWidget(namespace, name string) *unstructured.Unstructured {
	widget := &unstructured.Unstructured{}
	widget.SetAPIVersion("example.com/v1")
	widget.SetKind("Widget")
	widget.SetNamespace(namespace)
	widget.SetName(name)
	return widget
}

// Add adds the controller to a manager.
func Add(m manager.Manager) error {
	return builder.ControllerManagedBy(m).For(NewWidget("", "")).Owns(&corev1.ConfigMap{}).Complete(reconciler{m})
}

type reconciler struct{ manager manager.Manager }

// Reconcile creates the ConfigMap, and then sets status.observedGeneration.
func (r reconciler) Reconcile(ctx context.Context, request reconcile.Request) (reconcile.Result, error) {
	return reconcile.Result{}, client.IgnoreNotFound(r.reconcile(ctx, request))
}

func (r reconciler) reconcile(ctx context.Context, request reconcile.Request) error {
	api, cache := r.manager.GetClient(), r.manager.GetCache()
	widget := NewWidget("", "")
	if err := cache.Get(ctx, request.NamespacedName, widget); err != nil {
		return err
	}
	namespace, owned := client.InNamespace(request.Namespace), client.MatchingLabels{OwnerLabel: request.Name}
	if widget.GetDeletionTimestamp() != nil {
		if err := api.DeleteAllOf(ctx, &corev1.ConfigMap{}, namespace, owned); err != nil {
			return err
		}
		controllerutil.RemoveFinalizer(widget, Finalizer)
		return api.Update(ctx, widget)
	}
	if controllerutil.AddFinalizer(widget, Finalizer) {
		// The update causes the next reconcile.
		return api.Update(ctx, widget)
	}

	var children corev1.ConfigMapList
	if err := cache.List(ctx, &children, namespace, owned); err != nil {
		return err
	}
	if len(children.Items) == 0 {
		child := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: request.Namespace, Labels: owned}}
		if widget.GetLabels()[TrustsCacheLabel] == "true" {
			// Wrong: the cache may lack the child of the last reconcile, and this creates another one.
			child.GenerateName = request.Name + "-"
		} else {
			// Correct: the API server refuses a second object with the same name.
			child.Name = request.Name
		}
		if err := controllerutil.SetControllerReference(widget, child, api.Scheme()); err != nil {
			return err
		}
		if err := client.IgnoreAlreadyExists(api.Create(ctx, child)); err != nil {
			return err
		}
	}
	widget.Object["status"] = map[string]any{"observedGeneration": widget.GetGeneration()}
	return api.Status().Update(ctx, widget)
}
