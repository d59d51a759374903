package controlplane

// This file waits until the caches and the controllers of managers have caught up with the store.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/controller-runtime/pkg/metrics"
)

const (
	poll = time.Millisecond
	// After this time an informer is compared with a new list, because a controller may have written.
	listAge = 100 * time.Millisecond
)

type informer struct {
	cache.SharedIndexInformer
	lister cache.ListerWithContext
	kind   string
	// It is true if its manager is of StartManager.
	isManaged bool
	// So many informers were created before it.
	number int
}

// list has what an informer must contain: the resourceVersion of each object.
type list struct {
	informer informer
	// It is nil if the resource does not exist, because its CRD was deleted, or if the test of the informer has ended.
	versions map[string]string
}

// NewInformer is client-go's NewSharedIndexInformer, for an informer that Reset waits for. Use it as
// cache.Options.NewInformer of a manager.
func (p *Plane) NewInformer(source cache.ListerWatcher, example runtime.Object, resync time.Duration, indexers cache.Indexers) cache.SharedIndexInformer {
	return p.newInformer(false, source, example, resync, indexers)
}

func (p *Plane) newManagedInformer(source cache.ListerWatcher, example runtime.Object, resync time.Duration, indexers cache.Indexers) cache.SharedIndexInformer {
	return p.newInformer(true, source, example, resync, indexers)
}

func (p *Plane) newInformer(isManaged bool, source cache.ListerWatcher, example runtime.Object, resync time.Duration, indexers cache.Indexers) cache.SharedIndexInformer {
	created := cache.NewSharedIndexInformer(source, example, resync, indexers)
	kind := example.GetObjectKind().GroupVersionKind().Kind
	if kind == "" {
		kind = fmt.Sprintf("%T", example)
	}
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.informers = append(p.informers, informer{created, cache.ToListerWithContext(source), kind, isManaged, p.informerCount})
	p.informerCount++
	return created
}

// dropManagedInformers is needed because an informer that has never run does not count as stopped.
func (p *Plane) dropManagedInformers() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.informers = slices.DeleteFunc(p.informers, func(one informer) bool { return one.isManaged })
}

func (p *Plane) informersSoFar() int {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.informerCount
}

// dropUnstartedInformers is for the managers that a test has created and not started. It keeps the informers that
// existed before the test.
func (p *Plane) dropUnstartedInformers(countBefore int) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.informers = slices.DeleteFunc(p.informers, func(one informer) bool {
		starter, canTell := one.SharedIndexInformer.(interface{ HasStarted() bool })
		return one.number >= countBefore && canTell && !starter.HasStarted()
	})
}

// catchUp waits until each informer equals a new list, and returns the lists.
func (p *Plane) catchUp(ctx context.Context) ([]list, error) {
	p.mutex.Lock()
	p.informers = slices.DeleteFunc(p.informers, informer.IsStopped)
	informers := slices.Clone(p.informers)
	p.mutex.Unlock()
	lists, errs := make([]list, len(informers)), make([]error, len(informers))
	var group sync.WaitGroup
	for at, one := range informers {
		group.Add(1)
		go func() {
			defer group.Done()
			lists[at], errs[at] = one.catchUp(ctx)
		}()
	}
	group.Wait()
	return lists, errors.Join(errs...)
}

func (i informer) catchUp(ctx context.Context) (list, error) {
	var cause error
	for ctx.Err() == nil {
		listed, err := i.list(ctx)
		if err == nil || ctx.Err() == nil {
			cause = err
		}
		for end := time.Now().Add(listAge); time.Now().Before(end); time.Sleep(poll) {
			if err == nil {
				if cause = behind([]list{listed}); cause == nil {
					return listed, nil
				}
			}
		}
	}
	return list{}, fmt.Errorf("the informer of %s does not catch up; start its manager before Reset, or create that manager after Reset: %w", i.kind, errors.Join(cause, ctx.Err()))
}

func (i informer) list(ctx context.Context) (list, error) {
	objects, err := i.lister.ListWithContext(ctx, metav1.ListOptions{})
	if apierrors.IsNotFound(err) || errors.Is(err, errTestEnded) {
		return list{informer: i}, nil
	} else if err != nil {
		return list{}, err
	}
	listed := list{i, map[string]string{}}
	return listed, meta.EachListItem(objects, func(object runtime.Object) error {
		return addVersion(listed.versions, object)
	})
}

func addVersion(versions map[string]string, object any) error {
	metadata, err := meta.Accessor(object)
	if err == nil {
		versions[metadata.GetNamespace()+"/"+metadata.GetName()] = metadata.GetResourceVersion()
	}
	return err
}

// behind returns nil if all informers equal their lists.
func behind(lists []list) error {
	for _, listed := range lists {
		if listed.versions == nil || listed.informer.IsStopped() {
			continue
		}
		cached := map[string]string{}
		for _, object := range listed.informer.GetStore().List() {
			if err := addVersion(cached, object); err != nil {
				return err
			}
		}
		if !listed.informer.HasSynced() || !maps.Equal(cached, listed.versions) {
			return fmt.Errorf("its %d objects differ from the %d of the API server", len(cached), len(listed.versions))
		}
	}
	return nil
}

// waitForWorkers waits until no reconcile of this process runs, because it may have read an earlier state.
// It returns false if one still runs after the timeout.
func waitForWorkers(timeout time.Duration) bool {
	for end := time.Now().Add(timeout); time.Now().Before(end); time.Sleep(poll) {
		if activeWorkers() == 0 {
			return true
		}
	}
	return false
}

func activeWorkers() float64 { return metric("controller_runtime_active_workers") }

// metric returns the sum of a gauge or counter for all controllers.
func metric(name string) (sum float64) {
	// After an error, the other metrics are returned.
	families, _ := metrics.Registry.Gather()
	for _, family := range families {
		if family.GetName() == name {
			for _, one := range family.GetMetric() {
				// A controller that starts sets its gauges to 0, also while an earlier one with its name still reconciles.
				sum += max(0, one.GetGauge().GetValue()) + one.GetCounter().GetValue()
			}
		}
	}
	return sum
}
