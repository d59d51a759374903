package controlplane

// This file puts the saved state back, and repeats that until the controllers accept it.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"
)

// Reset ends all faults and puts the saved state back. It returns when the informers of NewInformer have
// that state. If the test fails, its log gets the objects that it has changed.
//
// It also restarts the controller manager of UseControllers if a namespace is terminating, or if the last test has
// deleted or changed a saved object. With further controllers, it does that after any change.
func (p *Plane) Reset(t T) {
	t.Helper()
	p.Heal(t)
	if err := p.reset(t); err != nil {
		t.Fatalf("cannot reset the control plane: %v", err)
	}
	t.Cleanup(func() {
		t.Helper()
		if !t.Failed() {
			return
		}
		if changes, err := p.Diff(); err != nil {
			t.Logf("cannot show what the test has changed: %v", err)
		} else {
			t.Logf("the test has changed:\n%s", cmp.Or(changes, "nothing"))
		}
	})
	t.Cleanup(func() {
		t.Helper()
		p.checkManager(t)
		if err := p.controllersFailure(); err != nil {
			t.Fatalf("%v", err)
		}
	})
}

func (p *Plane) reset(t T) error {
	t.Helper()
	if err := p.restore(t); err != nil || p.controllers == nil || p.controllers.process != nil {
		return err
	}
	if err := p.startControllers(); err != nil {
		return err
	}
	// An informer can still have the object with which the garbage collector was tested.
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := p.catchUp(ctx)
	return err
}

// restore repeats the reset until the controllers have seen it and have written nothing in response.
func (p *Plane) restore(t T) error {
	t.Helper()
	reconcileTimeout := cmp.Or(p.ReconcileTimeout, 2*time.Second)
	ctx, cancel := context.WithTimeout(context.Background(), timeout+2*reconcileTimeout+2*p.Settle)
	defer cancel()
	flags := []string{"--write-out=json"}
	if p.Settle > 0 {
		flags = append(flags, "--settle="+p.Settle.String())
	}
	harmless, err := p.stopControllersBeforeReset(ctx)
	if err != nil {
		return err
	}
	var lists []list
	for began, first := time.Now(), true; ; first = false {
		output, err := p.state(ctx, "reset", flags...)
		if err != nil {
			return err
		}
		var written struct{ Deleted, Restored []string }
		if err := json.Unmarshal([]byte(output), &written); err != nil {
			return fmt.Errorf("cannot read the output of %s: %w", p.program, err)
		}
		if err := p.stopControllersAfterPass(written.Restored, harmless); err != nil {
			return err
		}
		keys := append(written.Deleted, written.Restored...)
		if !first && len(keys) == 0 && behind(lists) == nil {
			return nil
		}
		// The next pass only confirms this one.
		flags = flags[:1]
		if len(keys) > 0 && time.Since(began) > timeout/2+reconcileTimeout+p.Settle {
			return fmt.Errorf("a controller keeps changing %v; call Save after it has started, or use Exclude", keys)
		}
		if lists, err = p.catchUp(ctx); err != nil {
			return err
		}
		if !waitForWorkers(reconcileTimeout) {
			t.Logf("a reconcile still runs after %v, and may change the state of this test; raise ReconcileTimeout", reconcileTimeout)
		}
	}
}
