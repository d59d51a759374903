package controlplane

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// resultsOf treats all differences of each observation as the bugs of a plan of its own.
func resultsOf(clean observation, all ...observation) results {
	r := results{plans: len(all)}
	for at, got := range all {
		one := faulty(got)
		one.plan = planAt(1, at+1)
		r.verdicts = append(r.verdicts, verdict{run: one, bugs: judgeOf(clean).differences(one)})
	}
	return r
}

func TestEachDifferenceIsPrintedOnceWithItsOwnPlans(t *testing.T) {
	got := resultsOf(state("a=1", "b", "c"), state("a=2", "b", "c"), state("a=2").after(5), state("a=2"), state("a=1", "b", "c"))
	want := `bug 1: other-data ConfigMap a .data.size
  request:   create secrets (number 1 of these in step 1)
  fault:     the write fails without an effect
  result:    0s after step 1:
             ConfigMap a .data.size is 2, and 1 after a clean run
  repeat:    KVORUM_PLAN=1/create/secrets/1/fail-request go test
  also with: 1/create/secrets/2/fail-request
             1/create/secrets/3/fail-request

bug 2: other-data ConfigMap b
  request:   create secrets (number 2 of these in step 1)
  fault:     the write fails without an effect
  result:    5s after step 1:
             ConfigMap b is missing
             ConfigMap c is missing
  repeat:    KVORUM_PLAN=1/create/secrets/2/fail-request go test
  also with: 1/create/secrets/3/fail-request

If the controller repairs a difference later, raise plane.RepairTimeout. If it is intended, add it to plane.Ignore.

2 bugs were found. Plans: 4 tried (3 with a bug, 1 passed), 0 without effect, 0 not tried. Runs: 0 in 0.0 s.`
	if got.String() != want || !got.hasFailed() {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestManyDifferencesDoNotPushOneOutOfABug(t *testing.T) {
	var clean, got []string
	for number := range 100 {
		clean, got = append(clean, fmt.Sprintf("a%d=1", number)), append(got, fmt.Sprintf("a%d=2", number))
	}
	if text := resultsOf(state(append(clean, "z")...), state(got...)).String(); !strings.Contains(text, "ConfigMap z is missing") {
		t.Error(text)
	}
}

func TestOnlyStrictFailsForWhatIsUndecidedOrLeft(t *testing.T) {
	passed := resultsOf(state(), state())
	left, unfinished, noted := passed, passed, passed
	left.plans, left.isOverBudget = 4, true
	unfinished.unfinished, noted.notes = []string{"undecided: a refusal"}, []string{"note: a timer"}
	undecided := resultsOf(state("a"), state())
	undecided.verdicts[0] = verdict{run: undecided.verdicts[0].run, undecided: undecided.verdicts[0].bugs, reason: "a timer"}
	for start, one := range map[string]results{
		"no bug was found in the plans that were tried": left,
		"undecided: a refusal":                          unfinished,
		"undecided, in 1 plan: a timer":                 undecided,
		"note: a timer":                                 noted,
		"no bug was found. ":                            passed,
	} {
		if !strings.HasPrefix(one.String(), start) || one.hasFailed() {
			t.Errorf("want a passed test with %q, got:\n%s", start, one)
		}
		isOpen := strings.HasSuffix(start, "tried") || strings.HasPrefix(start, "undecided")
		if strings.Contains(one.warning(), start) != isOpen {
			t.Errorf("%q has the warning %q", start, one.warning())
		}
		if one.isStrict = true; one.hasFailed() != isOpen {
			t.Errorf("Strict has the wrong effect:\n%s", one)
		}
	}
}

func TestPlansThatTheDeadlineLeavesFailTheTest(t *testing.T) {
	late := resultsOf(state(), state())
	late.plans, late.duration, late.isLate = 4, time.Minute, true
	text := late.String()
	if !late.hasFailed() || !strings.HasPrefix(text, "incomplete: 3 of 4 plans not tried; -timeout=6m is probably enough.") ||
		!strings.Contains(text, "the exploration is incomplete. Plans: 1 tried (1 passed), 0 without effect, 3 not tried.") {
		t.Error(text)
	}
}

func TestPlansThatAnErrorLeavesDoNotAskForMoreTime(t *testing.T) {
	if got := (results{plans: 4}).String(); strings.Contains(got, "-timeout") || !strings.Contains(got, "4 not tried") {
		t.Error(got)
	}
}
