package kvorum

// This file fails a test whose fault has had no effect, because it has then not tested that fault.

import (
	"strings"
	"sync"
)

type faultChecks struct {
	// The test of StartCluster. All faults are checked at its end.
	owner T
	// The names of the tests that allow such faults.
	allowed sync.Map
}

// AllowFaultsWithoutEffect lets this test pass although one of its faults affects nothing.
func (c *Cluster) AllowFaultsWithoutEffect(t T) {
	c.faults.allowed.Store(nameOf(t), true)
}

// fault applies a fault of requests, watchers or leases. If tests share the cluster, each checks its own faults.
func (c *Cluster) fault(t T, words ...string) {
	t.Helper()
	check(t, c.Do(words...))
	if c.faults.owner == nil || nameOf(t) != nameOf(c.faults.owner) {
		t.Cleanup(func() {
			t.Helper()
			c.checkFaults(t, words)
		})
	}
}

// checkFaults checks the fault with these words, or else all.
func (c *Cluster) checkFaults(t T, words []string) {
	t.Helper()
	// In an attached cluster, the faults of `kvorum run` can keep those of the test from their requests.
	if c.process == nil || c.isEnded.Load() {
		return
	}
	var answer struct{ Faults []string }
	check(t, c.ask("POST", "/faults-without-effect"+pathOf(words), &answer))
	if _, isAllowed := c.faults.allowed.Load(nameOf(t)); len(answer.Faults) > 0 && !isAllowed && !hasEndedEarly(t) {
		t.Fatalf("%s\nIf the test expects that, call AllowFaultsWithoutEffect.", strings.Join(answer.Faults, "\n"))
	}
}

// nameOf identifies a test. Each call of GinkgoT() returns another value.
func nameOf(t T) any {
	if named, hasName := t.(interface{ Name() string }); hasName {
		return named.Name()
	}
	return t
}

func hasEndedEarly(t T) bool {
	test, has := t.(interface {
		Failed() bool
		Skipped() bool
	})
	return has && (test.Failed() || test.Skipped())
}
