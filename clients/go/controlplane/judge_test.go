package controlplane

// The tests of this package need no API server. The module has no requirements, so run them from one that has:
// `go test -C examples/envtest kvorum/controlplane`.

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

var createSecrets = call{verb: "create", resource: schema.GroupVersionResource{Version: "v1", Resource: "secrets"}}

func planAt(step, number int) plan { return plan{point{step, createSecrets, number}, failRequest} }

// state returns an observation with ConfigMaps such as "a" and "b=large".
func state(objects ...string) observation {
	o := observation{objects: snapshot{}}
	for _, one := range objects {
		name, value, _ := strings.Cut(one, "=")
		o.objects.add(identity{"ConfigMap", name}, fields{"": {""}, ".data.size": {value}})
	}
	return o
}

func (o observation) with(requeues ...requeue) observation {
	o.requeues = requeues
	return o
}

// after returns the observation after so many seconds without a change.
func (o observation) after(seconds float64) observation {
	o.waited = time.Duration(seconds * float64(time.Second))
	o.unchanged, o.at = o.waited, time.Time{}.Add(o.waited)
	return o
}

// timer returns a RequeueAfter that began with the wait, and has been repeated so often.
func timer(after time.Duration, repeats int) requeue {
	return requeue{name: "widget lamp", after: after, due: time.Time{}.Add(after * time.Duration(repeats+1)), repeats: repeats}
}

func retry(repeats int) requeue { return requeue{name: "widget lamp", failure: "no", repeats: repeats} }

// judgeOf returns a judge with two clean runs that have these steps.
func judgeOf(steps ...observation) *judge {
	j := &judge{reported: map[difference]bool{}}
	for _, step := range steps {
		j.clean = append(j.clean, []observation{step, step})
	}
	return j
}

func faulty(steps ...observation) run { return run{plan: planAt(1, 1), hasMet: true, steps: steps} }

// recording has the runs that the judge gets when it asks. The last of each list repeats.
type recording struct {
	plan, clean []run
	patient     observation
}

// play returns the verdict, and a letter for each further run: clean, patient clean, brief or patient.
func (r recording) play(t *testing.T, j *judge) (verdict, string) {
	t.Helper()
	runs, asked := []run{r.plan[0]}, ""
	for range decisionRunsMax {
		result, next := j.decide(runs)
		switch {
		case next == nil:
			return result, asked
		case next.plan != plan{}:
			asked += map[bool]string{false: "b", true: "P"}[next.isPatient]
			runs = append(runs, r.plan[min(len(runs), len(r.plan)-1)])
		case next.isPatient:
			asked += "C"
			r.patient.isPatient = true
			j.clean[next.lastStep-1] = append(j.clean[next.lastStep-1], r.patient)
		default:
			for at := range j.clean {
				got := j.clean[at][0]
				if len(r.clean) > 0 {
					got = r.clean[min(len(asked), len(r.clean)-1)].steps[at]
				}
				j.clean[at] = append(j.clean[at], got)
			}
			asked += "c"
		}
	}
	t.Fatalf("there is no verdict after %s", asked)
	return verdict{}, ""
}

func describe(v verdict) string {
	text := v.outcome()
	for _, one := range slices.Concat(v.bugs, v.undecided) {
		text += fmt.Sprintf("; %d %s", one.step, strings.TrimPrefix(one.key, "ConfigMap "))
	}
	return text
}

func TestAPlanGetsItsVerdictWithTheFewestRuns(t *testing.T) {
	type runs = []run
	both, lost := state("a", "b"), state("a")
	periodic, rare := both.with(timer(2*time.Second, 3)), both.with(timer(time.Hour, 0))
	for _, test := range []struct {
		name  string
		judge *judge
		recording
		want, asked string
	}{
		{"the clean state", judgeOf(both), recording{plan: runs{faulty(both)}}, "passed", ""},
		{"a fault that has no effect", judgeOf(both), recording{plan: runs{{plan: planAt(1, 1), steps: []observation{lost}}}}, "without effect", ""},
		{"a lost object", judgeOf(both), recording{plan: runs{faulty(lost)}}, "with a bug; 1 b", "cccccPb"},
		{"a late repair", judgeOf(both), recording{plan: runs{faulty(lost.after(0.5)), faulty(both.after(10))}}, "passed", "cccccP"},
		{"a difference in one run", judgeOf(both), recording{plan: runs{faulty(lost.after(0.5)), faulty(both)}}, "not repeated", "cccccP"},
		{"a difference in two runs", judgeOf(both), recording{plan: runs{faulty(lost), faulty(lost), faulty(both)}}, "not repeated", "cccccPb"},
		{"a value with few choices", judgeOf(state("a=1")),
			recording{plan: runs{faulty(state("a=2"))}, clean: runs{faulty(state("a=1")), faulty(state("a=2"))}}, "passed", "cc"},
		{"another wrong value in each run", judgeOf(state("a=1")),
			recording{plan: runs{faulty(state("a=2")), faulty(state("a=3")), faulty(state("a=4"))}}, "with a bug; 1 a .data.size", "cccccPb"},
		{"a difference that needs time", judgeOf(both),
			recording{plan: runs{faulty(lost), faulty(state("a", "b", "c"))}}, "with a bug; 1 c", "cccccPP"},
		{"a retry that has not come", judgeOf(both), recording{plan: runs{faulty(lost.with(retry(0)))}}, "undecided; 1 b", "cccccP"},
		{"retries that keep failing", judgeOf(both), recording{plan: runs{faulty(lost.with(retry(5)))}}, "with a bug; 1 b", "cccccPb"},
		{"a timer that has not come", judgeOf(rare), recording{plan: runs{faulty(lost.with(rare.requeues...))}}, "undecided; 1 b", "cccccP"},
		{"a timer that repairs nothing", judgeOf(periodic),
			recording{plan: runs{faulty(lost.with(periodic.requeues...))}, patient: periodic}, "with a bug; 1 b", "cccccPCb"},
		{"work that a clean run does later", judgeOf(lost.with(timer(time.Minute, 0))),
			recording{plan: runs{faulty(both)}, patient: both}, "passed", "cccccPC"},
		{"work that a clean run may do much later", judgeOf(lost.with(rare.requeues...)),
			recording{plan: runs{faulty(both)}, patient: lost.with(rare.requeues...)}, "undecided; 1 b", "cccccPC"},
		{"a bug in the step after another difference", judgeOf(state("a=1", "b"), state("a=1")),
			recording{plan: runs{faulty(state("a=2", "b"), state("a=2", "b"))}}, "with a bug; 1 a .data.size; 2 b", "cccccPb"},
		{"a step after an undecided one", judgeOf(both, state()),
			recording{plan: runs{faulty(lost.with(retry(0)), observation{failure: "b is missing"})}}, "undecided; 1 b; 2 late-failure", "cccccP"},
		{"a difference before the fault", judgeOf(both, both),
			recording{plan: runs{{plan: planAt(2, 1), hasMet: true, steps: []observation{lost, lost}}}}, "passed", ""},
		{"a busy manager", judgeOf(both), recording{plan: runs{faulty(observation{isBusy: true})}}, "with a bug; 1 hang", "cccccPb"},
		{"repetitions that have no effect", judgeOf(both), recording{plan: runs{faulty(lost), {plan: planAt(1, 1)}}}, "undecided; 1 b", "cccccPPPP"},
	} {
		if got, asked := test.play(t, test.judge); describe(got) != test.want || asked != test.asked {
			t.Errorf("%s: got %q after the runs %q, want %q after %q", test.name, describe(got), asked, test.want, test.asked)
		}
	}
}

func TestRepairTimeoutDecidesAPlanWhoseTimerHasNotCome(t *testing.T) {
	j := judgeOf(state("a").with(timer(time.Hour, 0)))
	j.repairTimeout = time.Second
	if got, _ := (recording{plan: []run{faulty(state().with(timer(time.Hour, 0)))}}).play(t, j); describe(got) != "with a bug; 1 a" {
		t.Error(describe(got))
	}
}

func TestOnlyAPlanWithoutANewDifferenceIsNotRepeated(t *testing.T) {
	j := judgeOf(state("a=1", "b"))
	j.reported[j.differences(faulty(state("a=2", "b")))[0]] = true
	for _, test := range []struct {
		got         observation
		want, asked string
	}{
		{state("a=2", "b"), "with a bug; 1 a .data.size", ""},
		{state("a=2"), "with a bug; 1 a .data.size; 1 b", "cccccPb"},
		{state("a=3", "b"), "with a bug; 1 a .data.size", "Pb"},
	} {
		if got, asked := (recording{plan: []run{faulty(test.got)}}).play(t, j); describe(got) != test.want || asked != test.asked {
			t.Errorf("got %q after the runs %q, want %q after %q", describe(got), asked, test.want, test.asked)
		}
	}
}

func TestADifferenceIsUndecidedIfTheDeadlinePreventsItsRepetition(t *testing.T) {
	got, next := judgeOf(state("a")).decide([]run{faulty(state())})
	if next == nil || describe(got) != "undecided; 1 a" || !strings.Contains(got.reason, "deadline") {
		t.Errorf("got %q because %q", describe(got), got.reason)
	}
}

func TestARunWaitsForWhatCanChangeItsResultAndNoLonger(t *testing.T) {
	both, lost := state("a", "b"), state("a")
	late, unknown := both, lost
	late.pause, unknown.hasUnknownTimer = 3*time.Second, true
	// These return the observation after so many seconds.
	type course = func(seconds float64) observation
	stays := func(o observation) course { return o.after }
	every := func(o observation, period time.Duration) course {
		return func(seconds float64) observation {
			return o.after(seconds).with(timer(period, int(seconds/period.Seconds())))
		}
	}
	fails := func(o observation, period float64) course {
		return func(seconds float64) observation { return o.after(seconds).with(retry(int(seconds / period))) }
	}
	changes := func(seconds float64) observation {
		o := every(both, time.Second)(seconds)
		o.unchanged = 0
		return o
	}
	first := &judge{clean: make([][]observation, 1)}
	clean, brief, patient := run{}, run{hasMet: true}, run{hasMet: true, isPatient: true}
	limited := judgeOf(both)
	limited.repairTimeout = 100 * time.Second
	for _, test := range []struct {
		name  string
		judge *judge
		run   run
		course
		seconds float64
	}{
		{"the first clean run", first, clean, stays(both), 1.2},
		{"the first clean run with a short timer", first, clean, every(both, time.Second), 6},
		{"the first clean run with a long timer", first, clean, every(both, time.Minute), 1.2},
		{"the first clean run with an unknown timer", first, clean, stays(unknown), 6},
		{"the first clean run with retries", first, clean, fails(both, 10), 30},
		{"the first clean run with changes that never end", first, clean, changes, 21},
		{"a later clean run", judgeOf(both.with(timer(time.Second, 6))), clean, every(both, time.Second), 0},
		{"a later clean run before the late writes", judgeOf(late), clean, every(lost, time.Second), 6},
		{"a clean run after changes that never end", judgeOf(changes(21)), clean, every(lost, time.Second), 0},
		{"a patient clean run", judgeOf(both), run{isPatient: true, lastStep: 1}, every(both, time.Minute), 60},
		{"the clean state", judgeOf(both), brief, stays(both), 0},
		{"the clean state with the usual timer", judgeOf(both.with(timer(2*time.Second, 3))), brief, every(both, 2*time.Second), 0},
		{"the clean state with a shorter timer", judgeOf(both.with(timer(time.Minute, 0))), brief, every(both, time.Second), 3},
		{"the clean state before a retry", judgeOf(both), brief, fails(both, 10), 30},
		{"a difference", judgeOf(both), brief, stays(lost), 0.5},
		{"a difference before the late writes", judgeOf(late), brief, stays(lost), 5},
		{"no requeue", judgeOf(both), patient, stays(lost), 5},
		{"a short timer", judgeOf(both), patient, every(lost, 2*time.Second), 15},
		{"a timer of a minute", judgeOf(both), patient, every(lost, time.Minute), 60},
		{"a timer of an hour", judgeOf(both), patient, every(lost, time.Hour), 5},
		{"a slow rate limiter", judgeOf(both), patient, fails(lost, 600), 65},
		{"an unknown timer", judgeOf(both), patient, stays(unknown), 65},
		{"a busy manager", judgeOf(both), patient, stays(observation{isBusy: true}), 65},
		{"RepairTimeout", limited, patient, every(lost, 2*time.Second), 100},
	} {
		tenths := 0
		for ; tenths < 2000; tenths++ {
			if test.run.steps = []observation{test.course(float64(tenths) / 10)}; test.judge.isStepOver(test.run) {
				break
			}
		}
		if got := float64(tenths) / 10; got != test.seconds {
			t.Errorf("%s: the run waits for %v seconds, want %v", test.name, got, test.seconds)
		}
	}
}

func TestACleanRunSaysWhatItLeavesUnfinished(t *testing.T) {
	failing, refused := state().with(retry(5)), state()
	refused.refusals = map[call]string{createSecrets: "it is invalid"}
	for _, test := range []struct {
		name             string
		clean            run
		undecided, notes string
		fails            bool
	}{
		{"nothing", faulty(state()), "", "", false},
		{"a timer", faulty(state().with(timer(time.Minute, 0))), "", "RequeueAfter 1m0s", false},
		{"a failure after each step", faulty(failing, failing), "widget lamp has failed: no", "", true},
		{"a failure after one step", faulty(failing, state()), "does not finish step 1", "", false},
		{"a retry that has not come", faulty(state().with(retry(0))), "does not finish step 1", "", false},
		{"a failure before the scenario", run{before: failing.requeues, steps: []observation{failing}}, "has failed", "", false},
		{"a dropped error", faulty(refused), `refused "create secrets": it is invalid`, "", false},
	} {
		undecided, notes, err := (&judge{}).reviewCleanRun(test.clean)
		has := func(texts []string, want string) bool {
			return (len(texts) == 0) == (want == "") && strings.Contains(strings.Join(texts, ""), want)
		}
		if !has(undecided, test.undecided) || !has(notes, test.notes) || (err != nil) != test.fails {
			t.Errorf("%s: got %q, %q and %v", test.name, undecided, notes, err)
		}
	}
}
