package controlplane

// This file chooses the plans of Explore from the requests of the clean runs.

import (
	"fmt"
	"math"
	"slices"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

// The faults of plans.
const (
	loseResponse = "lose-response"
	failRequest  = "fail-request"
	staleCache   = "stale-cache"
	restart      = "restart"
	failRead     = "fail-read"
)

const (
	// This variable selects one plan.
	planVariable = "KVORUM_PLAN"
	// Of similar requests in a step, so many of the first get faults, and the last.
	similarMax = 2
	// The writes of a scenario can have so many plans.
	plansMax = 500
)

// point is a read, or a write with an effect: the one with this number among the similar ones of a step. Both
// count from 1.
type point struct {
	step int
	call
	number int
}

// attempt is a request for an object at a time when the point is the next one.
type attempt struct {
	point
	object string
}

// plan is one fault at one request.
type plan struct {
	point
	fault string
}

// String returns a text such as "1/create/configmaps/2/restart".
func (p plan) String() string { return fmt.Sprintf("%d/%s/%d/%s", p.step, p.call, p.number, p.fault) }

// planner collects the requests of the clean runs.
type planner struct {
	points []point
	// A request that fails cannot show whether it would have had an effect. So this many attempts pass before
	// fail-request: as many as had no effect in each clean run.
	futile map[attempt]int
}

// add takes the reads and the writes with an effect of a clean run, and the numbers of its other writes.
func (p *planner) add(requests []attempt, futile map[attempt]int) {
	for one := range futile {
		if _, isKnown := p.futile[one]; !isKnown {
			p.futile[one] = math.MaxInt
		}
	}
	for _, one := range requests {
		if least, isKnown := p.futile[one]; !isKnown || futile[one] < least {
			p.futile[one] = futile[one]
		}
		if one.step > 0 && !slices.Contains(p.points, one.point) {
			p.points = append(p.points, one.point)
		}
	}
}

// plans returns the plan with the name only, or all if that is empty. Those of writes come first, because they
// find more bugs.
func (p *planner) plans(only string, canRestart bool, isWatched func(schema.GroupResource) bool) ([]plan, error) {
	var writes, reads []plan
	for _, at := range p.points {
		isLast := !slices.Contains(p.points, point{at.step, at.call, at.number + 1})
		for _, fault := range []string{loseResponse, failRequest, staleCache, restart, failRead} {
			switch one := (plan{at, fault}); {
			case only != one.String() && (only != "" || at.number > similarMax && !isLast):
			case at.isRead() != (fault == failRead):
			case fault == staleCache && !isWatched(at.resource.GroupResource()):
			case fault == restart && !canRestart:
			case fault == failRead:
				reads = append(reads, one)
			default:
				writes = append(writes, one)
			}
		}
	}
	switch {
	case only != "" && len(writes)+len(reads) == 0:
		return nil, fmt.Errorf("this scenario has no plan %q; unset %s, or run only the test that printed it", only, planVariable)
	case len(writes) > plansMax:
		return nil, fmt.Errorf("the writes have %d plans, and the limit is %d; split the scenario", len(writes), plansMax)
	}
	return append(writes, reads...), nil
}
