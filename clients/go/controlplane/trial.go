package controlplane

// This file runs a scenario once: it records the manager's writes, and causes the fault of a plan.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
)

const (
	// A stale cache lasts until the manager is idle, or this long.
	staleMax = 2 * time.Second
	// The objects are compared again after this time.
	comparePoll = 50 * time.Millisecond
	// A run can have so many writes.
	writesMax = 10_000
)

// point is a write with an effect: the one with this number among the similar ones of a step. Both count from 1.
type point struct {
	step int
	call
	number int
}

// trial is one run. A clean run has no plan.
type trial struct {
	*exploration
	plan plan
	// The value of laterReconciles at the start.
	laterBefore float64

	mutex  sync.Mutex
	step   int
	writes []point
	// The number of writes with an effect, for points without a number.
	counts map[point]int
	// The number of similar writes without an effect directly before each point.
	futile map[point]int
	seen   map[object]bool
	// It is true from the fault on. The name of its object is empty if the write was not sent.
	hasFired bool
	object   string
	held     *hold
	// It is closed when the fault has ended. It is nil before the fault.
	ended chan struct{}
	err   error
}

// errDisturbed means that a fault has met the scenario itself, so that the run says nothing about the controller.
var errDisturbed = errors.New("the fault has disturbed the scenario")

// stepError is an error of the scenario.
type stepError struct {
	error
	step int
}

// run resets the control plane and runs the steps. It calls after when a step and its fault have ended, and
// continues if that returns true.
func (r *trial) run(after func(step int) (bool, error)) (err error) {
	if err := r.restore(); err != nil {
		return err
	}
	r.counts, r.futile, r.seen, r.laterBefore = map[point]int{}, map[point]int{}, map[object]bool{}, laterReconciles()
	var record hook = r.write
	r.plane.traffic.explorer.Store(&record)
	defer func() {
		r.plane.traffic.explorer.Store(nil)
		r.enter(0)
		err = cmp.Or(r.waitForFault(), err)
		r.plane.traffic.heal()
	}()
	for at, step := range r.steps {
		r.enter(at + 1)
		ctx, cancel := context.WithTimeout(context.Background(), timeout+r.repairTimeout(true))
		err := step(ctx)
		cancel()
		// The webhooks of a manager are down during its restart, and a late repair can meet an update of the step.
		// The errors of InterceptGomegaFailure are only text.
		says := func(text string) bool { return strings.Contains(err.Error(), text) }
		if err != nil && r.hasMet() && (apierrors.IsConflict(err) || says("the object has been modified") || says("failed calling webhook")) {
			return errDisturbed
		} else if err != nil {
			return stepError{fmt.Errorf("step %d fails: %w", at+1, err), at + 1}
		}
		if goesOn, err := after(at); err != nil || !goesOn {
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
	return r.plane.StartManager(r.newManager)
}

// enter begins a step. No fault begins in step 0.
func (r *trial) enter(step int) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.step = step
}

// write is the hook of the run.
func (r *trial) write(c call, send func() (*http.Response, error)) (*http.Response, error) {
	r.mutex.Lock()
	similar := point{step: r.step, call: c}
	fault := ""
	next := point{r.step, c, r.counts[similar] + 1}
	// A request that fails cannot show whether it has an effect, so as many pass first as had none in the clean runs.
	isDue := r.plan.fault != failRequest || r.futile[next] >= r.plan.futile
	if !r.hasFired && r.plan.point == next && isDue {
		// Until it is clear whether this write has an effect, no other one gets the fault.
		fault, r.hasFired = r.plan.fault, true
	}
	r.mutex.Unlock()
	var held *hold
	switch fault {
	case failRequest:
		return timedOut()
	case staleCache:
		held = r.plane.traffic.hold(c.resource.GroupResource())
	}

	response, err := send()
	var written object
	hasEffect := hasSucceeded(response, err)
	if hasEffect {
		if written, err = readObject(response); err != nil {
			response, hasEffect = nil, false
		}
	}
	r.mutex.Lock()
	defer r.mutex.Unlock()
	// An update that changes nothing returns the version that the object had. So does one that ends a deletion.
	hasEffect = hasEffect && (written == object{} || written.isDeleted || c.verb == "delete" || !r.seen[written])
	if hasEffect && len(r.writes) < writesMax {
		r.seen[written] = true
		r.counts[similar]++
		r.writes = append(r.writes, point{similar.step, c, r.counts[similar]})
	} else if !hasEffect {
		r.futile[next]++
	}
	if fault == "" {
		return response, err
	}
	if r.hasFired = hasEffect && r.step != 0; !r.hasFired {
		if held != nil {
			held.release()
		}
		return response, err
	}
	r.object, r.held = written.name, held
	switch fault {
	case loseResponse:
		return timedOut()
	case restart:
		r.plane.traffic.kill()
		r.endFault(func() error { return r.plane.StartManager(r.newManager) })
		return nil, errKilled
	default:
		r.endFault(func() error {
			ctx, cancel := context.WithTimeout(context.Background(), staleMax)
			defer cancel()
			r.plane.waitForIdle(ctx, shortQuiet)
			held.release()
			return nil
		})
		return response, nil
	}
}

// endFault runs in the background, because the step may be waiting for the controller.
func (r *trial) endFault(end func() error) {
	ended := make(chan struct{})
	r.ended = ended
	go func() {
		defer close(ended)
		r.err = end()
	}()
}

func (r *trial) waitForFault() error {
	r.mutex.Lock()
	ended := r.ended
	r.mutex.Unlock()
	if ended == nil {
		return nil
	}
	<-ended
	return r.err
}

func (r *trial) hasMet() bool {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.hasFired && (r.held == nil || r.held.hasMet.Load())
}

func (r *trial) recorded() []point {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return slices.Clone(r.writes)
}

func (r *trial) futileBefore(write point) int {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.futile[write]
}

// hasAskedForLater is true if a reconcile of this run has returned RequeueAfter.
func (r *trial) hasAskedForLater() bool { return laterReconciles() > r.laterBefore }

// waitForQuiet waits until the fault has ended and the manager is quiet.
func (r *trial) waitForQuiet() error {
	r.mutex.Lock()
	endedBefore := r.ended
	r.mutex.Unlock()
	if err := r.waitForFault(); err != nil {
		return err
	}
	err := r.plane.waitForQuiet(shortQuiet)
	r.mutex.Lock()
	hasBegun := r.ended != endedBefore
	r.mutex.Unlock()
	if hasBegun {
		// A run has only one fault, so this happens once.
		return r.waitForQuiet()
	}
	return err
}

// waitForCleanState returns the differences that are left after the patience.
func (r *trial) waitForCleanState(step int, patience func() time.Duration) (symptoms, error) {
	var began time.Time
	for ; ; time.Sleep(comparePoll) {
		if err := r.waitForQuiet(); errors.Is(err, errBusy) {
			return symptoms{"busy": fmt.Sprintf("the manager is still busy after %v", busyMax)}, nil
		} else if err != nil {
			return nil, err
		}
		got, err := r.snapshot()
		if err != nil {
			return nil, err
		}
		if began.IsZero() {
			began = time.Now()
		}
		if found := compare(r.clean[step], got); len(found) == 0 || time.Since(began) >= patience() {
			return found, nil
		}
	}
}
