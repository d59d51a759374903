package controlplane

// This file waits for the work of the garbage collector and of the namespace controller.

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
)

const (
	collectionPoll = 10 * time.Millisecond
	namespacePoll  = 100 * time.Millisecond
	// The namespace controller begins after 5 seconds, and looks at remaining objects again after 8. A namespace that
	// still terminates after this time has an object that nobody releases.
	terminationMax = 30 * time.Second
	probeName      = "kvorum-garbage"
)

var (
	// No webhook or admission policy can refuse an object of this resource, and one without webhooks has no effect.
	probes     = schema.GroupVersionResource{Group: "admissionregistration.k8s.io", Version: "v1", Resource: "validatingwebhookconfigurations"}
	namespaces = schema.GroupVersionResource{Version: "v1", Resource: "namespaces"}
)

// waitForCollector creates an object whose owner does not exist, and waits until it is gone. The garbage
// collector has then listed all kinds, and has begun with all that was in its queue.
func (p *Plane) waitForCollector(ctx context.Context) error {
	api, err := dynamic.NewForConfig(p.environment.Config)
	if err != nil {
		return err
	}
	probe := &unstructured.Unstructured{}
	probe.SetGroupVersionKind(probes.GroupVersion().WithKind("ValidatingWebhookConfiguration"))
	probe.SetName(probeName)
	probe.SetOwnerReferences([]metav1.OwnerReference{
		{APIVersion: probe.GetAPIVersion(), Kind: probe.GetKind(), Name: probeName + "-owner", UID: types.UID(rand.Text())},
	})
	// Requests are retried, because the store can have the faults of `kvorum run`.
	var failure error
	for isCreated := false; ctx.Err() == nil; time.Sleep(collectionPoll) {
		if !isCreated {
			_, err = api.Resource(probes).Create(ctx, probe, metav1.CreateOptions{})
			isCreated = err == nil || apierrors.IsAlreadyExists(err)
		} else if _, err = api.Resource(probes).Get(ctx, probeName, metav1.GetOptions{}); apierrors.IsNotFound(err) {
			return nil
		}
		if ctx.Err() == nil {
			failure = err
		}
	}
	return fmt.Errorf("the garbage collector has not deleted an object without an owner: %w", cmp.Or(failure, context.Cause(ctx)))
}

// terminatingNamespaces returns the time at which each was deleted.
func (p *Plane) terminatingNamespaces(ctx context.Context) (since []time.Time, err error) {
	api, err := dynamic.NewForConfig(p.environment.Config)
	if err != nil {
		return nil, err
	}
	list, err := api.Resource(namespaces).List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, fmt.Errorf("cannot list the namespaces: %w", err)
	}
	for _, namespace := range list.Items {
		if deleted := namespace.GetDeletionTimestamp(); deleted != nil {
			since = append(since, deleted.Time)
		}
	}
	return since, nil
}

// waitForCollection waits until no namespace is terminating, and the garbage collector has caught up. The dependents
// of what that has just deleted can follow moments later. It returns true if it has waited for a namespace.
func (p *Plane) waitForCollection(ctx context.Context) (hasWaited bool, err error) {
	if err := p.controllersFailure(); err != nil || p.controllers == nil || p.controllers.process == nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, terminationMax+controllersStartMax)
	defer cancel()
	defer context.AfterFunc(p.controllers.process.life, cancel)()
	// An exit explains any other error.
	defer func() { err = cmp.Or(p.controllersFailure(), err) }()
	for ; ; time.Sleep(namespacePoll) {
		since, err := p.terminatingNamespaces(ctx)
		if err != nil {
			return hasWaited, err
		}
		if !slices.ContainsFunc(since, func(deleted time.Time) bool { return time.Since(deleted) < terminationMax }) {
			return hasWaited, p.waitForCollector(ctx)
		}
		hasWaited = true
	}
}
