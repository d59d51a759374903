package controlplane

// This file runs a scenario once, and records the state after each step.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

// The objects are compared again after this time.
const comparePoll = 50 * time.Millisecond

var errDeadline = errors.New("the test's deadline is near")

// trial is a run in progress.
type trial struct {
	*exploration
	// It says which run is wanted, and gets the result.
	record run
	*interceptor
	// The value of requeues.unlogged before the first step.
	unloggedBefore float64
}

// run resets the control plane and runs the steps.
func (r *trial) run() (err error) {
	if r.ctx.Err() != nil {
		return errDeadline
	}
	if err := r.restore(); err != nil {
		return err
	}
	r.results.runs++
	r.record.before, r.unloggedBefore = r.plane.requeues.list(), r.plane.requeues.unlogged()
	r.interceptor = newInterceptor(r.plane, r.newManager, r.record.plan, r.planner.futile)
	defer func() {
		if err = cmp.Or(r.end(), err); r.ctx.Err() != nil {
			err = errDeadline
		}
	}()
	for at := range cmp.Or(r.record.lastStep, len(r.steps)) {
		if goesOn, err := r.runStep(at + 1); err != nil || !goesOn {
			return err
		}
	}
	return nil
}

// restore gives the run the saved objects, and if possible a manager with an empty memory.
func (r *trial) restore() error {
	if err := r.plane.StopManager(); err != nil {
		return err
	}
	if err := r.plane.reset(r.t); err != nil || r.newManager == nil {
		return err
	}
	return r.plane.startManager(r.newManager, true)
}

// runStep goes on after a difference, because a harmless one must not hide a bug in a later step.
func (r *trial) runStep(step int) (goesOn bool, err error) {
	r.enter(step)
	r.record.steps = append(r.record.steps, observation{})
	got, isClean := &r.record.steps[step-1], r.record.plan == plan{}
	ctx, cancel := context.WithTimeout(r.ctx, timeout+cmp.Or(r.plane.RepairTimeout, repairMax))
	defer cancel()
	if err := r.steps[step-1](ctx); err != nil && isClean {
		return false, fmt.Errorf("step %d fails: %w", step, err)
	} else if err != nil {
		got.failure = err.Error()
		r.record.hasMet, r.record.object = r.met()
		// The webhooks of a manager are down during its restart, and a late repair can conflict with an update of the step.
		// Such a run says nothing about the controller. The errors of InterceptGomegaFailure are only text.
		says := func(text string) bool { return strings.Contains(got.failure, text) }
		if apierrors.IsConflict(err) || says("the object has been modified") || says("failed calling webhook") {
			r.record.hasMet = false
		}
		return false, nil
	}
	if err := r.watch(step, isClean); err != nil {
		return false, err
	}
	if got.isBusy && isClean {
		return false, errBusy
	}
	// The fault cannot come after its step.
	return !got.isBusy && (isClean || step < r.record.plan.step || r.record.hasMet), nil
}

// watch observes the run until the judge has seen enough. It leaves the last observation in the record.
func (r *trial) watch(step int, isClean bool) error {
	got := &r.record.steps[step-1]
	var began, changed time.Time
	for ; r.ctx.Err() == nil; time.Sleep(comparePoll) {
		last, lastSymptoms := *got, r.judge.symptoms(r.record, step)
		if err := r.observe(got, isClean); err != nil {
			return err
		}
		if step == 1 {
			r.record.resources = len(r.resources)
		}
		// Only the first clean run must take each change for progress. The others know which ones do not count.
		hasChanged := !maps.Equal(lastSymptoms, r.judge.symptoms(r.record, step)) ||
			len(r.judge.clean[step-1]) == 0 && len(compare([]snapshot{last.objects}, got.objects)) > 0
		if began.IsZero() {
			began, changed, hasChanged = got.at, got.at, true
		}
		if hasChanged {
			got.pause, changed = max(got.pause, got.at.Sub(changed)), got.at
			r.plane.requeues.resetRepeats()
			for at := range got.requeues {
				got.requeues[at].repeats = 0
			}
		}
		got.waited, got.unchanged = got.at.Sub(began), got.at.Sub(changed)
		if got.isBusy && isClean || r.judge.isStepOver(r.record) {
			return nil
		}
	}
	return errDeadline
}

// observe lists the objects last, so that they include the work of each reconcile that counts as done.
func (r *trial) observe(got *observation, isClean bool) (err error) {
	err = r.waitForAll()
	if got.isBusy = errors.Is(err, errBusy); err != nil && !got.isBusy {
		return err
	}
	r.record.hasMet, r.record.object = r.met()
	got.at, got.requeues, got.refusals = time.Now(), r.plane.requeues.list(), r.refused()
	got.hasUnknownTimer = r.plane.requeues.unlogged() > r.unloggedBefore || r.record.isPatient && r.plane.requeues.hasLeftover()
	if isClean && !r.record.isPatient {
		r.addResources(r.recorded())
	}
	got.objects, err = takeSnapshot(r.api, r.resources, r.plane.Ignore)
	return err
}

// waitForAll waits for the manager, and for the controllers of UseControllers. Otherwise the moment at which they
// delete an object would decide whether a run has it.
func (r *trial) waitForAll() error {
	for began := time.Now(); time.Since(began) < terminationMax+busyMax; {
		if err := r.waitForQuiet(r.ctx); err != nil {
			return err
		}
		// The manager reacts to what a namespace has taken with it.
		if hasWaited, err := r.plane.waitForCollection(r.ctx); err != nil || !hasWaited {
			return err
		}
	}
	return errBusy
}
