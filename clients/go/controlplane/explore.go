package controlplane

// This file chooses the plans of Explore, and decides which of them show a bug.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

// The faults of plans.
const (
	loseResponse = "lose-response"
	failRequest  = "fail-request"
	staleCache   = "stale-cache"
	restart      = "restart"
)

const (
	// This variable selects one plan.
	planVariable = "KVORUM_PLAN"
	// Plans are compared with at least so many clean runs.
	cleanRunsMin = 2
	// So many clean runs are tried. One that writes a new resource makes the earlier ones useless.
	cleanRunsMax = 8
	// Before a report, so many clean runs are added, up to this total. A value can vary among few choices.
	cleanRunsMore, cleanRunsTotal = 4, 12
	// Of similar writes in a step, so many of the first get faults, and the last.
	similarMax = 2
	plansMax   = 500
	// A suspicious plan is repeated at most so often, until two runs in a row share a symptom.
	repeatsMax = 2
	// The first run of a plan waits this long for the clean state. Only a repetition waits for RepairTimeout.
	firstPatience = 500 * time.Millisecond
	// The defaults of RepairTimeout. The second is longer than the usual RequeueAfter of a minute.
	repairDefault, laterRepairDefault = 5 * time.Second, 65 * time.Second
)

// Step changes objects as a user does, with the test's own client. It need not wait for the controller.
type Step = func(context.Context) error

// plan is one fault at one write.
type plan struct {
	point
	fault string
	// So many similar writes without an effect come directly before it.
	futile int
}

// String returns a text such as "1/create/configmaps/2/restart".
func (p plan) String() string { return fmt.Sprintf("%d/%s/%d/%s", p.step, p.call, p.number, p.fault) }

type exploration struct {
	t     T
	plane *Plane
	steps []Step
	api   dynamic.Interface
	// It is nil if the user has started the manager.
	newManager NewManager
	// The objects of the resources that the manager has written are compared.
	resources []schema.GroupVersionResource
	// For each step, the snapshot of each clean run.
	clean [][]snapshot
	// The writes of all clean runs.
	points []point
	// For each of them, the least trial.futile of these runs.
	futile map[point]int
	// It is true if one of the clean runs has waited for late writes.
	hasSlowRun bool
	results
}

// Explore finds bugs of the controllers without assertions. It runs the steps of a scenario without a fault,
// and then again with one fault at each write of the manager. It fails the test if the objects after a step
// do not become those of the clean runs. Each run begins with a reset.
func (p *Plane) Explore(t T, steps ...Step) {
	t.Helper()
	p.Heal(t)
	e := &exploration{t: t, plane: p, steps: steps, futile: map[point]int{}}
	if err := e.explore(); err != nil {
		t.Fatalf("%scannot explore: %v", e.render(t, 0), err)
	}
	if len(e.reports) > 0 {
		t.Fatalf("%s%s", e.render(t, 0), e.summary())
	}
	t.Logf("%s", e.summary())
}

func (e *exploration) explore() (err error) {
	switch {
	case len(e.steps) == 0:
		return errors.New("the scenario is empty; give at least one step")
	case !e.plane.traffic.hasManager():
		return errNoManager
	case e.plane.manager != nil:
		e.newManager = e.plane.manager.create
		// After an error, the next test needs a manager too.
		defer func() {
			if e.plane.manager == nil {
				err = cmp.Or(err, e.plane.StartManager(e.newManager))
			}
		}()
	}
	if e.api, err = dynamic.NewForConfig(e.plane.environment.Config); err != nil {
		return err
	}
	if err := e.learn(false); err != nil {
		return err
	}
	plans, err := e.plans()
	if err != nil {
		return err
	}
	began := time.Now()
	for _, one := range plans {
		known := len(e.reports)
		if err := e.judge(one); err != nil {
			return fmt.Errorf("plan %s: %w", one, err)
		}
		if len(e.reports) > known {
			// The test may time out before its end.
			e.t.Logf("%s", e.render(e.t, known))
		}
	}
	if e.duration = time.Since(began); e.tried == 0 {
		return fmt.Errorf("no plan has tested the controller: %s; let the scenario cause the same writes in each run", e.summary())
	}
	return nil
}

// learn adds clean runs: at least one, and until there are enough. A slow one waits after each step for
// writes that come late.
func (e *exploration) learn(isSlow bool) error {
	for range cleanRunsMax {
		run := &trial{exploration: e}
		var snapshots []snapshot
		err := run.run(func(step int) (bool, error) {
			err := run.waitForQuiet()
			if isSlow && err == nil {
				pause := time.Second
				if run.hasAskedForLater() {
					pause = e.repairTimeout(true)
				}
				time.Sleep(pause)
				err = run.waitForQuiet()
			}
			if e.addResources(run.recorded()) && step > 0 {
				// The snapshots of the earlier steps lack a resource.
				snapshots = nil
			}
			got, errList := e.snapshot()
			snapshots = append(snapshots, got)
			return true, cmp.Or(err, errList)
		})
		if err != nil {
			return fmt.Errorf("without a fault, %w", err)
		}
		for _, write := range run.recorded() {
			futile := run.futileBefore(write)
			if least, isKnown := e.futile[write]; isKnown {
				e.futile[write] = min(least, futile)
			} else if write.step > 0 {
				e.points, e.futile[write] = append(e.points, write), futile
			}
		}
		if len(e.resources) == 0 {
			return errors.New("the manager writes nothing in this scenario; let a step create an object of its controller, " +
				"and wait in the step if the controller reacts late")
		}
		if len(snapshots) == len(e.steps) {
			for step, got := range snapshots {
				e.clean[step] = append(e.clean[step], got)
			}
			e.hasSlowRun, isSlow = e.hasSlowRun || isSlow, false
		}
		if len(e.clean[0]) >= cleanRunsMin {
			return nil
		}
	}
	return errors.New("the manager writes other resources in each run; let the scenario cause the same writes")
}

// addResources returns true if one of them is new. It then forgets the clean runs, which lack it.
func (e *exploration) addResources(writes []point) (isNew bool) {
	for _, write := range writes {
		isSame := func(known schema.GroupVersionResource) bool {
			return known.GroupResource() == write.resource.GroupResource()
		}
		if !slices.ContainsFunc(e.resources, isSame) {
			e.resources, isNew = append(e.resources, write.resource), true
			e.clean, e.hasSlowRun = make([][]snapshot, len(e.steps)), false
		}
	}
	return isNew
}

func (e *exploration) snapshot() (snapshot, error) {
	return takeSnapshot(e.api, e.resources, e.plane.Ignore)
}

func (e *exploration) repairTimeout(hasAskedForLater bool) time.Duration {
	if hasAskedForLater {
		return cmp.Or(e.plane.RepairTimeout, laterRepairDefault)
	}
	return cmp.Or(e.plane.RepairTimeout, repairDefault)
}

func (e *exploration) plans() (plans []plan, err error) {
	only := os.Getenv(planVariable)
	for _, at := range e.points {
		isLast := !slices.Contains(e.points, point{at.step, at.call, at.number + 1})
		for _, fault := range []string{loseResponse, failRequest, staleCache, restart} {
			switch one := (plan{at, fault, e.futile[at]}); {
			case fault == staleCache && !e.plane.traffic.isWatched(at.resource.GroupResource()):
			case fault == restart && e.newManager == nil:
			case only == one.String() || only == "" && (at.number <= similarMax || isLast):
				plans = append(plans, one)
			}
		}
	}
	switch {
	case only != "" && len(plans) == 0:
		return nil, fmt.Errorf("this scenario has no plan %q; unset %s, or run only the test of its report", only, planVariable)
	case len(plans) > plansMax:
		return nil, fmt.Errorf("there are %d plans, and the limit is %d; split the scenario", len(plans), plansMax)
	}
	return plans, nil
}

// judge runs a plan, and repeats it if it is suspicious.
func (e *exploration) judge(one plan) error {
	last, err := e.try(one, false)
	if err != nil {
		return err
	}
	if !last.hasMet {
		e.missed++
		return nil
	}
	e.tried++
	for repeats := 0; len(last.symptoms) > 0 || last.isIncomplete; repeats++ {
		if !last.isIncomplete && e.addIfKnown(last) {
			return nil
		}
		if repeats == repeatsMax {
			break
		}
		if err := e.learn(!e.hasSlowRun); err != nil {
			return err
		}
		next, err := e.try(one, true)
		if err == nil && next.hasMet && next.symptoms.sharesOneWith(last.symptoms) {
			last = next
			next, err = e.confirm(one)
		}
		if err != nil {
			return err
		}
		if next.hasMet && next.symptoms.sharesOneWith(last.symptoms) {
			e.add(next)
			return nil
		}
		if next.hasMet {
			last = next
		}
	}
	if len(last.symptoms) > 0 {
		e.unconfirmed = append(e.unconfirmed, one.String())
	}
	return nil
}

// confirm runs a plan once more, after more clean runs.
func (e *exploration) confirm(one plan) (outcome, error) {
	for range min(cleanRunsMore, cleanRunsTotal-len(e.clean[0])) {
		if err := e.learn(false); err != nil {
			return outcome{}, err
		}
	}
	return e.try(one, true)
}

// try runs a plan once, up to the first step that leaves a difference.
func (e *exploration) try(one plan, isPatient bool) (result outcome, err error) {
	run := &trial{exploration: e, plan: one}
	result.plan = one
	patience := func() time.Duration {
		result.waited = firstPatience
		if isPatient {
			result.waited = e.repairTimeout(run.hasAskedForLater())
		}
		return result.waited
	}
	err = run.run(func(step int) (_ bool, err error) {
		result.step = step + 1
		result.symptoms, err = run.waitForCleanState(step, patience)
		// The fault cannot come after its step.
		return len(result.symptoms) == 0 && (step+1 < one.step || run.hasMet()), err
	})
	result.hasMet, result.object = run.hasMet(), run.object
	if failure := (stepError{}); errors.As(err, &failure) {
		result.symptoms, result.waited, err = symptoms{fmt.Sprint("step ", failure.step): failure.Error()}, 0, nil
	} else if errors.Is(err, errDisturbed) {
		result.hasMet, err = false, nil
	}
	if err == nil && e.addResources(run.recorded()) {
		result.isIncomplete = true
		err = e.learn(false)
	}
	return result, err
}
