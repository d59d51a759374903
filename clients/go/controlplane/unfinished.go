package controlplane

// This file says what the controller leaves unfinished without a fault, and so what no plan tests.

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// reviewCleanRun returns the undecided results and the notes of the first clean run. It also returns an error if
// the controller succeeds in no step.
func (j *judge) reviewCleanRun(clean run) (undecided, notes []string, err error) {
	// An object that fails before the first step is not the subject of the scenario.
	isNewFailure := func(one requeue) bool {
		isSame := func(old requeue) bool { return old.name == one.name && old.failure != "" }
		hasRetried := one.repeats >= repeatsMax || j.repairTimeout > 0
		return one.failure != "" && hasRetried && !slices.ContainsFunc(clean.before, isSame)
	}
	neverSucceeds := true
	for at, got := range clean.steps {
		neverSucceeds = neverSucceeds && slices.ContainsFunc(got.requeues, isNewFailure)
		if failures := got.failures(); len(failures) > 0 {
			title := fmt.Sprintf("undecided: without a fault, the controller does not finish step %d, so the rest of its work gets no faults", at+1)
			undecided = append(undecided, section(title, part{"result", failures}))
		}
		var causes []string
		for _, one := range got.requeues {
			if one.failure == "" {
				causes = append(causes, one.String())
			}
		}
		if got.hasUnknownTimer {
			causes = append(causes, "a work queue has got a delayed item")
		}
		if j.keepsChanging(got) {
			causes = append(causes, "the objects keep changing")
		}
		if len(causes) > 0 {
			title := fmt.Sprintf("note: writes that come more than %v after step %d get no faults; plane.RepairTimeout sets a longer wait",
				got.waited.Round(time.Second), at+1)
			notes = append(notes, section(title, part{"cause", causes}))
		}
	}
	if neverSucceeds {
		err = errors.New("without a fault, a reconcile still fails after each step; " +
			"give the controller what it lacks, such as a webhook, a CRD or a ready pod, or add a step after which it succeeds")
	}
	return undecided, notes, err
}

// failures describes the reconciles and the writes whose last attempt has failed.
func (o observation) failures() (texts []string) {
	for _, one := range o.requeues {
		if one.failure != "" {
			texts = append(texts, one.String())
		}
	}
	for write, message := range o.refusals {
		texts = append(texts, fmt.Sprintf("the API server has refused %q: %s", write.words(), message))
	}
	slices.Sort(texts)
	return texts
}
