package controlplane

// This file fails a test that has shown nothing: its fault had no effect, or its manager had ended.

import (
	"os"
	"strings"
)

// AllowFaultsWithoutEffect lets this test pass although one of its faults affects nothing.
func (p *Plane) AllowFaultsWithoutEffect(t T) { p.allowsFaultsWithoutEffect.Store(nameOf(t), true) }

// AllowManagerFailure lets this test pass although the manager of StartManager ends with an error, as it does after
// it has lost its leadership. The next test gets a new manager in any case.
func (p *Plane) AllowManagerFailure(t T) { p.allowsManagerFailure.Store(nameOf(t), true) }

// nameOf identifies a test. Each call of GinkgoT() returns another value.
func nameOf(t T) any {
	if named, hasName := t.(interface{ Name() string }); hasName {
		return named.Name()
	}
	return t
}

func (p *Plane) checkStoreFaults(t T) {
	t.Helper()
	// The faults of `kvorum run` can keep those of the test from their requests.
	if os.Getenv("KVORUM_TEST_ENDPOINTS") != "" {
		return
	}
	var answer struct{ Faults []string }
	if err := p.ask("POST", "/faults-without-effect", &answer); err != nil {
		t.Fatalf("cannot check the faults: %v", err)
	}
	if len(answer.Faults) > 0 {
		p.failForFaults(t, strings.Join(answer.Faults, "\n"))
	}
}

func (p *Plane) failForFaults(t T, text string) {
	t.Helper()
	skippable, canSkip := t.(interface{ Skipped() bool })
	hasEndedEarly := t.Failed() || canSkip && skippable.Skipped()
	if _, isAllowed := p.allowsFaultsWithoutEffect.Load(nameOf(t)); !isAllowed && !hasEndedEarly {
		t.Fatalf("%s\nIf the test expects that, call AllowFaultsWithoutEffect.", text)
	}
}

// checkManager replaces a manager that has ended by itself.
func (p *Plane) checkManager(t T) {
	t.Helper()
	running := p.manager
	if running == nil || !running.hasEnded.Load() {
		return
	}
	failure := p.StopManager()
	if err := p.startManager(running.create, true); err != nil {
		t.Fatalf("cannot replace the manager, which has stopped (%v): %v", failure, err)
	}
	p.failForManager(t, failure)
}

func (p *Plane) failForManager(t T, failure error) {
	t.Helper()
	if _, isAllowed := p.allowsManagerFailure.Load(nameOf(t)); failure != nil && !isAllowed {
		t.Fatalf("%v\nIf the test expects that, call AllowManagerFailure.", failure)
	}
}
