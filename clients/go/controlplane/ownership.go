package controlplane

// This file ends the managers that a test has started, so that they cannot undo the next reset.

import "sync/atomic"

// ownManagers gives the test the managers that it starts from now on.
func (p *Plane) ownManagers(t T) {
	t.Helper()
	before, starts, informers := p.manager, p.starts, p.informersSoFar()
	hasEnded := new(atomic.Bool)
	outer := p.testHasEnded.Swap(hasEnded)
	t.Cleanup(func() {
		t.Helper()
		hasEnded.Store(true)
		p.testHasEnded.CompareAndSwap(hasEnded, outer)
		p.dropUnstartedInformers(informers)
		if p.starts == starts {
			return
		}
		p.starts = starts
		if p.manager != nil && before == nil {
			t.Logf("the manager ends with this test, which has started it after Reset; start it before Reset if later tests need it")
		}
		failure := p.StopManager()
		if before != nil {
			if err := p.startManager(before.create, true); err != nil {
				t.Fatalf("cannot start the manager that ran before this test: %v", err)
			}
		}
		p.failForManager(t, failure)
	})
}

// ownerOfNewConfig returns what becomes true when the test of a new ManagerConfig ends, or nil if it has none.
func (p *Plane) ownerOfNewConfig() *atomic.Bool {
	hasEnded := p.testHasEnded.Load()
	if hasEnded == nil || hasEnded.Load() {
		p.suiteHasConfig.Store(true)
	}
	// A test can restart the manager that the suite has started itself, and only the suite could bring that back.
	if p.suiteHasConfig.Load() {
		return nil
	}
	return hasEnded
}
