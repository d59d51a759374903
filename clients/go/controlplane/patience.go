package controlplane

// This file decides how long a run waits after a step. It has no clock and sends no request.

import (
	"cmp"
	"slices"
	"time"
)

// Each of these times counts from the last change of the objects.
const (
	// A clean run waits for late writes: the first time always, and up to the second for a timer of a work queue.
	// It waits for a reconcile that has failed as a patient run does.
	lateWriteMin, lateWriteMax = 1200 * time.Millisecond, 6 * time.Second
	// A run of a plan that is not patient waits this long, and for the late writes of the clean runs.
	briefWait = 500 * time.Millisecond
	// A patient run waits for a repair in the same way. The second is longer than the usual RequeueAfter of a minute.
	repairMin, repairMax = 5 * time.Second, 65 * time.Second
	// A reconcile that was repeated so often, and for so long, is not expected to change anything.
	repeatsMax, repeatingMax = 3, 15 * time.Second
	// Objects that keep changing prolong a wait by at most this time.
	changingMax = 15 * time.Second
)

// isStepOver says whether a run has waited long enough after the last of its steps so far.
func (j *judge) isStepOver(r run) bool {
	step := len(r.steps)
	got, clean := r.steps[step-1], j.clean[step-1]
	lateLimit, repairLimit := cmp.Or(j.repairTimeout, lateWriteMax), cmp.Or(j.repairTimeout, repairMax)
	failed := got.only(func(one requeue) bool { return one.failure != "" })
	noLateWrite := j.hasWaited(got, min(lateWriteMin, lateLimit), lateLimit) && j.hasWaited(failed, 0, repairLimit)
	noRepair := j.hasWaited(got, cmp.Or(j.repairTimeout, repairMin), repairLimit)
	found := j.differencesAfter(r, step)
	switch {
	case len(clean) == 0:
		return noLateWrite
	case step == r.lastStep:
		return noRepair
	case !r.hasMet:
		// If the objects keep changing, this run ends early, and so shows which fields do that.
		return len(found) == 0 || noLateWrite || j.keepsChanging(clean[0])
	case r.isPatient && !j.areReported(found):
		return noRepair
	case got.isBusy:
		return true
	}
	// A retry can repair a difference, and it can also cause one.
	retries := got.only(func(one requeue) bool {
		return one.repeats < repeatsMax && !slices.ContainsFunc(clean[0].requeues, one.isLike)
	})
	brief := briefWait + clean[0].pause*3/2
	return j.hasWaited(retries, 0, repairLimit) && (len(found) == 0 || j.hasWaited(got, brief, brief))
}

// only returns the observation without the other timers.
func (o observation) only(isKept func(requeue) bool) observation {
	o.hasUnknownTimer = false
	o.requeues = slices.DeleteFunc(slices.Clone(o.requeues), func(one requeue) bool { return !isKept(one) })
	return o
}

// isLike is true if a requeue of a clean run explains this one. A random part can make it shorter or longer.
func (r requeue) isLike(clean requeue) bool {
	return (r.failure == "") == (clean.failure == "") && r.after >= clean.after/2 && r.after <= clean.after*2
}

// hasWaited is true if nothing has changed for the least time, and no reconcile that can change something is
// expected within the limit.
func (j *judge) hasWaited(o observation, least, limit time.Duration) bool {
	isExpected := func(one requeue) bool {
		isFutile := j.repairTimeout == 0 && one.repeats >= repeatsMax && o.unchanged >= repeatingMax
		return !isFutile && o.unchanged+one.due.Sub(o.at) <= limit
	}
	return o.unchanged >= limit || o.waited >= limit+changingMax ||
		o.unchanged >= least && !o.isBusy && !o.hasUnknownTimer && !slices.ContainsFunc(o.requeues, isExpected)
}

// keepsChanging is true if only changingMax has ended the wait of a clean run.
func (j *judge) keepsChanging(clean observation) bool {
	limit := cmp.Or(j.repairTimeout, lateWriteMax)
	return clean.hasTimer() && clean.unchanged < limit && clean.waited >= limit+changingMax
}
