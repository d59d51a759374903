package controlplane

// This file makes the runs that the judge asks for, until it has decided all plans or the time is over.

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

const (
	// Plans are compared with at least so many clean runs.
	cleanRunsMin = 2
	// So many clean runs are tried for these. One that writes a new resource makes the earlier ones useless.
	cleanRunsMax = 8
	// The decision of one plan can take so many runs, with the clean ones.
	decisionRunsMax = 64
	// Explore takes at most this part of the time until the test's deadline.
	deadlinePart = 0.75
)

// The timeouts of `go test` and Ginkgo count from about this time.
var processStart = time.Now()

// Step changes objects as a user does, with the test's own client. It need not wait for the controller.
type Step = func(context.Context) error

type exploration struct {
	// It ends before the test's deadline.
	ctx   context.Context
	t     T
	plane *Plane
	steps []Step
	api   dynamic.Interface
	// It is nil if the user has started the manager.
	newManager NewManager
	// The objects of the resources that the manager has written are compared.
	resources []schema.GroupVersionResource
	planner   planner
	judge     judge
	results   results
}

// Explore finds bugs of the controllers without assertions. It runs the steps of a scenario without a fault,
// and then repeats them, each time with one fault at a write or an uncached read of the manager. It fails the
// test if the objects after a step do not become those of the runs without a fault. Each run begins with a reset.
//
// Events, Leases, access reviews, dry runs and repeated writes that change nothing get no faults. A plan whose
// fault has no effect does not count as tried. The test fails if no plan was tried, or if a reconcile keeps
// failing after every step even without a fault.
//
// The comparison ignores UIDs, versions, generations, times, generated names, the order of lists, and whatever
// differs between the clean runs. Of observedGeneration, it compares only whether it is up to date. The output
// hides the values of Secrets.
//
// Explore cannot read the results of reconciles with ManagerConfig, another logger than that of StartManager, a
// LogConstructor that does not use that logger, or your own type of request. It then waits the longest time
// whenever a work queue has a delayed item, and calls any remaining difference a bug. A reconcile that keeps
// failing then gets only a note.
//
// It ends before the test's deadline. If plans are left then, the test fails. To accept that, set Budget.
func (p *Plane) Explore(t T, steps ...Step) {
	t.Helper()
	p.Heal(t)
	began := time.Now()
	e := &exploration{ctx: context.Background(), t: t, plane: p, steps: steps}
	e.planner.futile = map[attempt]int{}
	e.judge = judge{make([][]observation, len(steps)), map[difference]bool{}, p.RepairTimeout}
	e.results = results{isStrict: p.Strict, selection: selection(t)}
	if deadline := deadlineOf(t); !deadline.IsZero() {
		var cancel func()
		e.ctx, cancel = context.WithTimeout(e.ctx, time.Duration(deadlinePart*float64(time.Until(deadline))))
		defer cancel()
	}
	if p.Budget > 0 {
		var cancel func()
		e.ctx, cancel = context.WithTimeoutCause(e.ctx, p.Budget, errBudget)
		defer cancel()
	}
	err := e.explore()
	e.results.duration, e.results.earlier = time.Since(began), began.Sub(processStart)
	e.results.isOverBudget = errors.Is(context.Cause(e.ctx), errBudget)
	e.results.isLate = e.ctx.Err() != nil && !e.results.isOverBudget
	switch {
	case err != nil:
		t.Fatalf("\n%s\ncannot explore: %v", e.results, err)
	case e.results.hasFailed():
		t.Fatalf("\n%s", e.results)
	default:
		t.Logf("\n%s", e.results)
		// The log of a test that passes is hidden, and that of Ginkgo even with `go test -v`.
		if _, isPlain := t.(*testing.T); !isPlain || !testing.Verbose() {
			fmt.Fprint(os.Stderr, e.results.warning())
		}
	}
}

var errBudget = errors.New("the budget is used up")

// deadlineOf returns the time at which the test is aborted, or the zero time.
func deadlineOf(t T) (deadline time.Time) {
	if test, has := t.(interface{ Deadline() (time.Time, bool) }); has {
		deadline, _ = test.Deadline()
		return deadline
	}
	// The T of Ginkgo has no such method.
	for _, name := range []string{"test.timeout", "ginkgo.timeout"} {
		if set := flag.Lookup(name); set != nil {
			limit, _ := time.ParseDuration(set.Value.String())
			if end := processStart.Add(limit); limit > 0 && (deadline.IsZero() || end.Before(deadline)) {
				deadline = end
			}
		}
	}
	return deadline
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
				err = cmp.Or(err, e.plane.startManager(e.newManager, true))
			}
		}()
	}
	if e.api, err = dynamic.NewForConfig(e.plane.environment.Config); err != nil {
		return err
	}
	if err := e.learn(); errors.Is(err, errDeadline) {
		return e.noTimeFor("the clean runs")
	} else if err != nil {
		return err
	}
	plans, err := e.planner.plans(os.Getenv(planVariable), e.newManager != nil, e.plane.traffic.isWatched)
	if err != nil {
		return err
	}
	e.results.plans = len(plans)
	if err := e.tryAll(plans); err != nil && !errors.Is(err, errDeadline) {
		return err
	}
	switch {
	case e.results.tried() > 0:
		return nil
	case e.results.left() > 0:
		return e.noTimeFor("the plans")
	default:
		return errors.New("no plan has tested the controller; let the scenario cause the same writes in each run")
	}
}

func (e *exploration) noTimeFor(runs string) error {
	if errors.Is(context.Cause(e.ctx), errBudget) {
		return fmt.Errorf("plane.Budget leaves no time for %s; raise it", runs)
	}
	return fmt.Errorf("the test's deadline leaves no time for %s; raise the -timeout of go test", runs)
}

// tryAll runs each plan once before it repeats any, because a repetition can wait for a minute.
func (e *exploration) tryAll(plans []plan) (err error) {
	var suspicious []run
	for _, one := range plans {
		var first run
		if first, err = e.try(run{plan: one}); err != nil {
			break
		}
		if result, next := e.judge.decide([]run{first}); next == nil {
			e.add(result)
		} else {
			suspicious = append(suspicious, first)
		}
	}
	for _, first := range suspicious {
		if err != nil && !errors.Is(err, errDeadline) {
			break
		}
		err = e.confirm(first)
	}
	return err
}

// confirm makes the runs that decide a suspicious plan. After the deadline, it adds what is known so far.
func (e *exploration) confirm(first run) (err error) {
	runs := []run{first}
	var result verdict
	for range decisionRunsMax {
		runs = slices.DeleteFunc(runs, func(one run) bool { return one.resources != len(e.resources) })
		next := &run{plan: first.plan}
		if len(runs) > 0 && len(e.judge.clean[0]) >= cleanRunsMin {
			result, next = e.judge.decide(runs)
		}
		switch {
		case next == nil:
			e.add(result)
			return nil
		case next.plan == first.plan:
			var record run
			record, err = e.try(*next)
			runs = append(runs, record)
		case next.isPatient:
			err = e.learnPatiently(*next)
		default:
			err = e.learn()
		}
		if errors.Is(err, errDeadline) && result.run.hasMet {
			e.add(result)
		}
		if err != nil {
			return err
		}
	}
	return fmt.Errorf("plan %s is not decided after %d runs; let the scenario cause the same writes in each run", first.plan, decisionRunsMax)
}

func (e *exploration) add(result verdict) {
	e.results.verdicts = append(e.results.verdicts, result)
	if at := slices.IndexFunc(result.bugs, func(one difference) bool { return !e.judge.reported[one] }); at >= 0 {
		// With `go test -v`, this shows the progress.
		e.t.Logf("plan %s shows a bug: %s", result.run.plan, result.bugs[at].text)
	}
	for _, bug := range result.bugs {
		e.judge.reported[bug] = true
	}
}

// try runs a plan once.
func (e *exploration) try(wanted run) (run, error) {
	one := &trial{exploration: e, record: wanted}
	err := one.run()
	if err == nil && e.addResources(one.recorded()) {
		// The fault has made the manager write a resource that this run and the clean ones have not compared.
		if err = e.learn(); err == nil {
			// This ends, because the API server has a limited number of resources.
			return e.try(wanted)
		}
	}
	if err != nil {
		err = fmt.Errorf("plan %s: %w", wanted.plan, err)
	}
	return one.record, err
}

// learn adds clean runs: at least one, and until there are enough.
func (e *exploration) learn() error {
	for range cleanRunsMax {
		one, err := e.runClean(run{})
		if err != nil {
			return err
		}
		if len(e.resources) == 0 {
			return errors.New(section("the manager writes nothing in this scenario; let a step create an object of its controller, "+
				"and wait in the step if the controller reacts late", part{"result", one.record.steps[len(e.steps)-1].failures()}))
		}
		if one.record.resources != len(e.resources) {
			// The snapshots of its first steps lack a resource.
			continue
		}
		for at, got := range one.record.steps {
			e.judge.clean[at] = append(e.judge.clean[at], got)
		}
		requests, futile := one.recorded(), one.recordedFutile()
		if len(e.judge.clean[0]) == 1 {
			// Only this run has waited for the timers, and a plan would not affect the reads that they cause.
			requests = slices.DeleteFunc(requests, attempt.isRead)
			if e.results.unfinished, e.results.notes, err = e.judge.reviewCleanRun(one.record); err != nil {
				return err
			}
		}
		if e.planner.add(requests, futile); len(e.judge.clean[0]) >= cleanRunsMin {
			return nil
		}
	}
	return errors.New("the manager writes other resources in each run; let the scenario cause the same writes")
}

// learnPatiently adds the last step of a patient clean run, so that what changes late does not count.
func (e *exploration) learnPatiently(wanted run) error {
	one, err := e.runClean(wanted)
	if err == nil {
		at := wanted.lastStep - 1
		one.record.steps[at].isPatient = true
		e.judge.clean[at] = append(e.judge.clean[at], one.record.steps[at])
	}
	return err
}

func (e *exploration) runClean(wanted run) (*trial, error) {
	one := &trial{exploration: e, record: wanted}
	if err := one.run(); err != nil {
		return nil, fmt.Errorf("without a fault, %w", err)
	}
	return one, nil
}

// addResources returns true if one of the writes has a new one. It then forgets the clean runs, which lack it.
func (e *exploration) addResources(requests []attempt) (isNew bool) {
	for _, one := range requests {
		isSame := func(known schema.GroupVersionResource) bool {
			return known.GroupResource() == one.resource.GroupResource()
		}
		if !one.isRead() && !slices.ContainsFunc(e.resources, isSame) {
			e.resources, isNew = append(e.resources, one.resource), true
			clear(e.judge.clean)
		}
	}
	return isNew
}
