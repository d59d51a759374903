package controlplane

// This file groups and prints what Explore has found.

import (
	"flag"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// A report shows so many differences.
const symptomsMax = 10

var faultTexts = map[string]string{
	loseResponse: "is applied, but the manager gets an error",
	failRequest:  "fails without an effect",
	staleCache:   "is applied, but the manager's cache of that resource stays behind for a moment",
	restart:      "is applied, and the manager restarts before it gets the response",
}

// outcome is the result of one run of a plan.
type outcome struct {
	plan   plan
	object string
	hasMet bool
	// It is true if the manager has written a resource that was not compared.
	isIncomplete bool
	// The differences after this step, and after so much time.
	symptoms symptoms
	step     int
	waited   time.Duration
}

// report has the plans that probably have one cause.
type report struct {
	// That of the first plan.
	outcome
	others []string
	// Those of all its plans.
	all symptoms
}

type results struct {
	reports       []*report
	tried, missed int
	unconfirmed   []string
	duration      time.Duration
}

// addIfKnown adds a plan to a report that has all its symptoms.
func (r *results) addIfKnown(found outcome) bool {
	for _, known := range r.reports {
		if len(keysOf(known.all, found.symptoms)) == len(known.all) {
			known.others = append(known.others, found.plan.String())
			return true
		}
	}
	return false
}

// add adds a plan to a report with one of its symptoms, or with its fault at a similar write, or to a new one.
func (r *results) add(found outcome) {
	for _, known := range r.reports {
		if known.all.sharesOneWith(found.symptoms) || known.plan.call == found.plan.call && known.plan.fault == found.plan.fault {
			known.others = append(known.others, found.plan.String())
			maps.Copy(known.all, found.symptoms)
			return
		}
	}
	r.reports = append(r.reports, &report{outcome: found, all: maps.Clone(found.symptoms)})
}

func (r *results) summary() string {
	each := r.duration / time.Duration(max(1, r.tried+r.missed))
	text := fmt.Sprintf("reports: %d, plans tried: %d, plans that met nothing: %d, time for each plan: %v",
		len(r.reports), r.tried, r.missed, each.Round(10*time.Millisecond))
	if len(r.unconfirmed) > 0 {
		text += "\nThese plans showed a difference that did not repeat: " + strings.Join(r.unconfirmed, " ")
	}
	return text
}

// render returns the reports without the first ones.
func (r *results) render(t T, skipped int) string {
	var text strings.Builder
	line := func(format string, arguments ...any) { fmt.Fprintf(&text, format+"\n", arguments...) }
	for at, one := range r.reports[skipped:] {
		write := strings.TrimSpace(strings.Replace(one.plan.call.String(), "/", " ", 1) + " " + one.object)
		line("\nReport %d: %s", skipped+at+1, one.plan.fault)
		line("  In step %d, the write %q (number %d of these) %s.", one.plan.step, write, one.plan.number, faultTexts[one.plan.fault])
		if one.waited > 0 {
			line("  %v after step %d:", one.waited, one.step)
		}
		differences := slices.Sorted(maps.Values(one.symptoms))
		for _, difference := range differences[:min(len(differences), symptomsMax)] {
			line("    %s", difference)
		}
		if len(differences) > symptomsMax {
			line("    and %d more", len(differences)-symptomsMax)
		}
		if len(one.others) > 0 {
			line("  Also after: %s", strings.Join(one.others, " "))
		}
		line("  Run only this plan: %s=%s go test%s", planVariable, one.plan, selection(t))
	}
	if len(r.reports) > 0 {
		line("\nIf the controller repairs this later, raise plane.RepairTimeout. If it is intended, add it to plane.Ignore.")
	}
	return text.String()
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
