package controlplane

import (
	"fmt"
	"math"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

func TestTheFirstTwoAndTheLastRequestsGetPlansAndReadsComeLast(t *testing.T) {
	p := planner{futile: map[attempt]int{}}
	requests := []attempt{{point: point{1, call{verb: "get", resource: createSecrets.resource}, 1}}, {point: planAt(0, 1).point}}
	for number := range 4 {
		requests = append(requests, attempt{point: planAt(1, number+1).point})
	}
	p.add(requests, nil)
	for only, want := range map[string]string{
		"": "[1/create/secrets/1/lose-response 1/create/secrets/1/fail-request 1/create/secrets/2/lose-response " +
			"1/create/secrets/2/fail-request 1/create/secrets/4/lose-response 1/create/secrets/4/fail-request 1/get/secrets/1/fail-read]",
		"1/create/secrets/3/fail-request": "[1/create/secrets/3/fail-request]",
		"1/create/secrets/1/fail-read":    "[]",
	} {
		got, err := p.plans(only, false, func(schema.GroupResource) bool { return false })
		if fmt.Sprint(got) != want || (err != nil) != (len(got) == 0) {
			t.Errorf("%q selects %v, with the error %v", only, got, err)
		}
	}
}

// A timer can repeat a create of an existing object any number of times before the next write.
func TestFailRequestSkipsAnObjectWhoseWritesHadNoEffect(t *testing.T) {
	p := planner{futile: map[attempt]int{}}
	existing, next := attempt{planAt(1, 2).point, "a"}, attempt{planAt(1, 2).point, "b"}
	p.add([]attempt{next}, map[attempt]int{existing: 2, next: 2})
	p.add([]attempt{next}, map[attempt]int{existing: 3, next: 1})
	if p.futile[existing] != math.MaxInt || p.futile[next] != 1 {
		t.Errorf("these attempts pass: %v", p.futile)
	}
}
