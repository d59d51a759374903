package controlplane

// This file decides what recorded runs show. It has no clock and sends no request.

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

const (
	// A difference must remain after so many clean runs, because a value can vary among few choices.
	cleanRunsForBug = 7
	// A plan runs at most so often, because its fault can have no effect in a repetition.
	planRunsMax = 5
)

// The keys of the differences that are not about an object. They are also the kinds of their bugs.
const (
	hang        = "hang"
	lateFailure = "late-failure"
)

// observation is the state of a run after one step.
type observation struct {
	objects snapshot
	// The run ends if the step has failed with this error, or if the manager is busy.
	failure string
	isBusy  bool
	// The reconciles that will be repeated. Their repeats count from the last change of the objects.
	requeues []requeue
	// It is true if a work queue has got a delayed item that is not among these.
	hasUnknownTimer bool
	// The message of the API server for each kind of write whose last attempt it has refused.
	refusals map[call]string
	// The time of the observation.
	at time.Time
	// The time since the end of the step, since the last change, and the longest time before a change.
	waited, unchanged, pause time.Duration
	// It is true for a clean run that has waited as long as a plan does before it counts as a bug.
	isPatient bool
}

// run is the record of a run. That of a clean run has no plan.
type run struct {
	plan plan
	// A patient run waits for a repair. A clean one does that only after its last step.
	isPatient bool
	lastStep  int
	// It is true if the fault has affected a request, which was for this object.
	hasMet bool
	object string
	// The reconciles that were to be repeated before the first step.
	before []requeue
	steps  []observation
	// So many resources were compared.
	resources int
}

// difference is something that a run has after a step, and did not have after the step before.
type difference struct {
	step      int
	key, text string
}

// judge has all that a decision needs, beside the runs of the plan.
type judge struct {
	// For each step, its observations in the clean runs. The first has waited for late writes.
	clean [][]observation
	// The differences that are known to be bugs.
	reported map[difference]bool
	// The value of Plane.RepairTimeout.
	repairTimeout time.Duration
}

// verdict is what the runs of a plan show. The plan has passed if it is empty.
type verdict struct {
	// The run that the output describes.
	run             run
	bugs, undecided []difference
	// The cause of the undecided differences.
	reason        string
	isNotRepeated bool
}

// symptoms returns all that distinguishes a step of a run from the clean runs.
func (j *judge) symptoms(r run, step int) symptoms {
	if step == 0 || len(j.clean[step-1]) == 0 {
		return nil
	}
	switch got := r.steps[step-1]; {
	case got.failure != "":
		return symptoms{lateFailure: "the step fails: " + got.failure}
	case got.isBusy:
		return symptoms{hang: "the manager is still busy"}
	default:
		var clean []snapshot
		for _, one := range j.clean[step-1] {
			clean = append(clean, one.objects)
		}
		return compare(clean, got.objects)
	}
}

func (j *judge) differencesAfter(r run, step int) (found []difference) {
	before := j.symptoms(r, step-1)
	for key, text := range j.symptoms(r, step) {
		if before[key] != text {
			found = append(found, difference{step, key, text})
		}
	}
	slices.SortFunc(found, func(a, b difference) int { return strings.Compare(a.text, b.text) })
	return found
}

// differences leaves out the steps before the fault, because it cannot have caused their differences.
func (j *judge) differences(r run) (found []difference) {
	for step := r.plan.step; step <= len(r.steps); step++ {
		found = append(found, j.differencesAfter(r, step)...)
	}
	return found
}

func (j *judge) areReported(found []difference) bool {
	return !slices.ContainsFunc(found, func(one difference) bool { return !j.reported[one] })
}

// isIn ignores the text, because a wrong value can be another one in each run.
func (d difference) isIn(found []difference) bool {
	return slices.ContainsFunc(found, func(other difference) bool { return other.step == d.step && other.key == d.key })
}

// decide returns the verdict of a plan that has run at least once. If it needs another run for that, it also
// returns which one, and the verdict is the one that holds if there is no time for it.
//
// A bug is a difference that remains in a patient run, and that the next run shows too.
func (j *judge) decide(runs []run) (_ verdict, next *run) {
	first := j.differences(runs[0])
	if !runs[0].hasMet {
		return verdict{run: runs[0]}, nil
	} else if j.areReported(first) {
		return verdict{run: runs[0], bugs: first}, nil
	}
	met := slices.DeleteFunc(slices.Clone(runs), func(one run) bool { return !one.hasMet })
	latest := met[min(1, len(met)-1)]
	found := j.differences(latest)
	result := verdict{run: latest}
	needs := func(next run) (verdict, *run) {
		for _, one := range found {
			if j.reported[one] {
				result.bugs = append(result.bugs, one)
			} else {
				result.undecided = append(result.undecided, one)
			}
		}
		if next.plan != (plan{}) && len(runs) >= planRunsMax {
			result.reason = "the fault had no effect when the plan was repeated"
			return result, nil
		}
		result.reason = "the test's deadline has left no time to confirm this difference"
		return result, &next
	}
	switch {
	case len(j.clean[0]) < cleanRunsForBug:
		return needs(run{})
	case len(met) == 1:
		return needs(run{plan: latest.plan, isPatient: true})
	case len(found) == 0:
		// If the patient run has needed more time, then the first one has only ended before the repair.
		at := first[0].step - 1
		result.isNotRepeated = latest.steps[at].waited <= runs[0].steps[at].waited
		return result, nil
	}

	// A later step can differ only because the controller was not yet done with an earlier one.
	var reason string
	var suspects, undecided []difference
	for _, one := range found {
		if j.reported[one] {
			continue
		}
		clean := j.clean[one.step-1]
		patient := slices.IndexFunc(clean, func(o observation) bool { return o.isPatient })
		reason = cmp.Or(reason, j.outstanding(latest.steps[one.step-1]))
		if reason == "" && j.repairTimeout == 0 && clean[0].hasTimer() {
			// The fault can have caused early what a clean run does late.
			if patient < 0 {
				return needs(run{isPatient: true, lastStep: one.step})
			}
			reason = j.outstanding(clean[patient])
		}
		if reason == "" {
			suspects = append(suspects, one)
		} else {
			undecided = append(undecided, one)
		}
	}
	if len(suspects) > 0 && len(met) == 2 {
		// A difference that needs time to appear needs it again.
		isLate := slices.ContainsFunc(suspects, func(one difference) bool { return !one.isIn(first) })
		return needs(run{plan: latest.plan, isPatient: isLate})
	}
	last := j.differences(met[len(met)-1])
	for _, one := range found {
		if j.reported[one] || slices.Contains(suspects, one) && one.isIn(last) {
			result.bugs = append(result.bugs, one)
		} else if slices.Contains(suspects, one) {
			result.isNotRepeated = true
		}
	}
	result.undecided, result.reason = undecided, reason
	return result, nil
}

// outstanding describes a reconcile that a patient run has not waited for. It is empty if there is none, or if
// the user has said how long a repair may take.
func (j *judge) outstanding(o observation) string {
	for _, one := range o.requeues {
		if one.repeats == 0 && j.repairTimeout == 0 {
			return one.String() + ", and the next one may change the objects; set plane.RepairTimeout to the time that a repair may take"
		}
	}
	return ""
}

func (o observation) hasTimer() bool { return len(o.requeues) > 0 || o.hasUnknownTimer }
