package controlplane

// This file groups and prints what Explore has found, in the words of `kvorum explore`.

import (
	"flag"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var faultTexts = map[string]string{
	loseResponse: "the write is applied, but the manager gets an error",
	failRequest:  "the write fails without an effect",
	staleCache:   "the write is applied, but the manager's cache of that resource stays behind for a moment",
	restart:      "the write is applied, and the manager restarts before it gets the response",
	failRead:     "the read fails",
}

type results struct {
	// The number of all plans, and the verdicts of those that have run.
	plans    int
	verdicts []verdict
	// The undecided results and the notes of the clean runs, as text.
	unfinished, notes []string
	isStrict          bool
	// They say whether the test's deadline or the Budget has ended Explore. An error leaves plans too.
	isLate, isOverBudget bool
	// The flag of `go test` that runs only this test.
	selection string
	runs      int
	// The time of Explore, and that of the process before it.
	duration, earlier time.Duration
}

// group has the differences that exactly the same plans show. So each difference is printed once, and a
// harmless one that many plans share cannot hide another.
type group struct {
	differences []difference
	// The positions of the plans in results.verdicts.
	plans []int
}

func (r results) groups(of func(verdict) []difference) (groups []group) {
	var all []difference
	plans := map[difference][]int{}
	for at, one := range r.verdicts {
		for _, found := range of(one) {
			if plans[found] = append(plans[found], at); len(plans[found]) == 1 {
				all = append(all, found)
			}
		}
	}
	for _, found := range all {
		at := slices.IndexFunc(groups, func(one group) bool { return slices.Equal(one.plans, plans[found]) })
		if at < 0 {
			at, groups = len(groups), append(groups, group{plans: plans[found]})
		}
		groups[at].differences = append(groups[at].differences, found)
	}
	return groups
}

func (r results) bugs() []group {
	return r.groups(func(one verdict) []difference { return one.bugs })
}

func (r results) undecided() []group {
	return r.groups(func(one verdict) []difference { return one.undecided })
}

// outcome returns the word for a plan in the summary.
func (v verdict) outcome() string {
	switch {
	case !v.run.hasMet:
		return "without effect"
	case len(v.bugs) > 0:
		return "with a bug"
	case len(v.undecided) > 0:
		return "undecided"
	case v.isNotRepeated:
		return "not repeated"
	default:
		return "passed"
	}
}

func (r results) count(outcome string) (count int) {
	for _, one := range r.verdicts {
		if one.outcome() == outcome {
			count++
		}
	}
	return count
}

func (r results) tried() int { return len(r.verdicts) - r.count("without effect") }

func (r results) left() int { return r.plans - len(r.verdicts) }

func (r results) hasUndecided() bool { return len(r.unfinished)+len(r.undecided()) > 0 }

func (r results) isOpen() bool { return r.hasUndecided() || r.left() > 0 }

func (r results) isIncomplete() bool { return r.left() > 0 && !r.isOverBudget }

func (r results) hasFailed() bool {
	return len(r.bugs()) > 0 || r.isIncomplete() || r.isStrict && r.isOpen()
}

// warning returns what the user must see although the test passes.
func (r results) warning() string {
	if !r.isOpen() {
		return ""
	}
	return fmt.Sprintf("\nExplore has not decided everything in `go test%s`:\n%s\n", r.selection, r)
}

// String returns the bugs, the notes, the undecided plans and the summary.
func (r results) String() string {
	var sections []string
	if r.left() > 0 && r.isLate {
		needed := r.duration.Minutes() * float64(r.plans) / float64(max(1, len(r.verdicts)))
		sections = append(sections, fmt.Sprintf("incomplete: %d of %d plans not tried; -timeout=%.0fm is probably enough. To accept fewer plans, set plane.Budget.\n",
			r.left(), r.plans, math.Ceil(r.earlier.Minutes()+needed/deadlinePart)))
	}
	for at, one := range r.bugs() {
		kind := one.differences[0].key
		if kind != hang && kind != lateFailure {
			kind = "other-data " + kind
		}
		sections = append(sections, section(fmt.Sprintf("bug %d: %s", at+1, kind), r.parts(one)...))
	}
	if len(r.bugs()) > 0 {
		sections = append(sections, "If the controller repairs a difference later, raise plane.RepairTimeout. If it is intended, add it to plane.Ignore.\n")
	}
	sections = append(sections, r.notes...)
	var notRepeated []string
	for _, one := range r.verdicts {
		if one.isNotRepeated {
			notRepeated = append(notRepeated, one.run.plan.String())
		}
	}
	if len(notRepeated) > 0 {
		sections = append(sections, section("note: a difference did not appear again when its plan was repeated", part{"plans", notRepeated}))
	}
	sections = append(sections, r.unfinished...)
	for _, one := range r.undecided() {
		title := fmt.Sprintf("undecided, in %s: %s", counted(len(one.plans), "plan"), r.verdicts[one.plans[0]].reason)
		sections = append(sections, section(title, r.parts(one)...))
	}
	return strings.Join(append(sections, r.summary()), "\n")
}

// parts describes the first plan of a group, and names the others.
func (r results) parts(g group) []part {
	first := r.verdicts[g.plans[0]].run
	var result, others []string
	for at, one := range g.differences {
		if at == 0 || one.step != g.differences[at-1].step {
			result = append(result, fmt.Sprintf("%v after step %d:", first.steps[one.step-1].waited.Round(time.Second), one.step))
		}
		result = append(result, one.text)
	}
	for _, at := range g.plans[1:] {
		others = append(others, r.verdicts[at].run.plan.String())
	}
	request := strings.TrimSpace(first.plan.words() + " " + first.object)
	return []part{
		{"request", []string{fmt.Sprintf("%s (number %d of these in step %d)", request, first.plan.number, first.plan.step)}},
		{"fault", []string{faultTexts[first.plan.fault]}},
		{"result", result},
		{"repeat", []string{fmt.Sprintf("%s=%s go test%s", planVariable, first.plan, r.selection)}},
		{"also with", others},
	}
}

func (r results) summary() string {
	found := "no bug was found"
	switch {
	case len(r.bugs()) == 1:
		found = "1 bug was found"
	case len(r.bugs()) > 1:
		found = fmt.Sprint(len(r.bugs()), " bugs were found")
	case r.tried() == 0:
		found = "nothing was tested"
	case r.isIncomplete():
		found = "the exploration is incomplete"
	case r.hasFailed():
		found += ", but plane.Strict allows nothing that is undecided or not tried"
	case r.hasUndecided():
		found += ", but read what is undecided"
	case r.left() > 0:
		found += " in the plans that were tried"
	}
	var outcomes []string
	for _, outcome := range []string{"with a bug", "passed", "undecided", "not repeated"} {
		if count := r.count(outcome); count > 0 {
			outcomes = append(outcomes, fmt.Sprint(count, " ", outcome))
		}
	}
	tried := strings.TrimSuffix(fmt.Sprintf("%d tried (%s)", r.tried(), strings.Join(outcomes, ", ")), " ()")
	return fmt.Sprintf("%s. Plans: %s, %d without effect, %d not tried. Runs: %d in %.1f s.",
		found, tried, r.count("without effect"), r.left(), r.runs, r.duration.Seconds())
}

// part has the lines of a section that share a label.
type part struct {
	label string
	lines []string
}

func section(title string, parts ...part) string {
	text := title + "\n"
	for _, one := range parts {
		if len(one.lines) > 0 {
			text += fmt.Sprintf("  %-11s%s\n", one.label+":", strings.Join(one.lines, "\n             "))
		}
	}
	return text
}

func counted(count int, noun string) string {
	if count != 1 {
		noun += "s"
	}
	return fmt.Sprint(count, " ", noun)
}

// selection returns the flag of `go test` that runs only this test.
func selection(t T) string {
	named, hasName := t.(interface{ Name() string })
	if !hasName {
		return ""
	}
	name, pattern := "-ginkgo.focus", regexp.QuoteMeta(named.Name())
	if _, isPlain := t.(*testing.T); isPlain || flag.Lookup("ginkgo.focus") == nil {
		name, pattern = "-run", "^"+strings.ReplaceAll(pattern, "/", "$/^")+"$"
	}
	return fmt.Sprintf(" %s '%s'", name, strings.ReplaceAll(pattern, "'", `'\''`))
}
