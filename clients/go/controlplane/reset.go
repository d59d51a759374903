package controlplane

// This file puts the saved state back, and repeats that until the controllers accept it.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	// A reset gives up if controllers keep writing for this time, and for ReconcileTimeout and Settle.
	undoingMax = timeout / 2
	// A manager that was started after Save may write for this time and in so many passes. It is then stopped.
	lateManagerMax, lateManagerPassesMax = 500 * time.Millisecond, 5
	// An error names so many keys.
	namedKeysMax = 10
	// `kvorum state reset` says this if a client writes faster than it resets.
	keepsChanging = "keeps changing these keys: "
)

var errUndone = errors.New("a controller undoes the reset")

// undone returns the error for keys that a controller writes again and again.
func undone(keys string) error {
	return fmt.Errorf("%w: it keeps writing %s. If each test has its own manager, start it after Reset and stop it at the end "+
		"of the test, or use StartManager. If all tests share the manager, call Save when it has written these keys, or add "+
		"their prefix to Exclude", errUndone, keys)
}

// Reset ends all faults and puts the saved state back. It returns when the informers of NewInformer have
// that state, and the API server enforces its admission policies, webhooks and CRD schemas. If the test fails, its
// log gets its writes in order, and a command that opens the cluster as it was after each of them.
//
// A manager of StartManager that was started after Save is restarted if it undoes the reset.
//
// Reset also restarts the controller manager of UseControllers if a namespace is terminating, or if the last test has
// deleted or changed a saved object. With further controllers, it does that after any change.
func (p *Plane) Reset(t T) {
	t.Helper()
	p.Heal(t)
	if err := p.reset(t); err != nil {
		t.Fatalf("cannot reset the control plane: %v", err)
	}
	p.showWritesOnFailure(t)
	p.ownManagers(t)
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
	// The saved state can lack what this manager creates at its start.
	hasLateManager := p.manager != nil && p.starts != p.startsAtSave
	var err error
	if !hasLateManager || !p.resetsWithoutManager {
		err = p.restore(t, hasLateManager)
	}
	if hasLateManager && (p.resetsWithoutManager || errors.Is(err, errUndone)) {
		create := p.manager.create
		if err = p.StopManager(); err == nil {
			err = p.restore(t, false)
		}
		// After an error, another controller was the cause.
		p.resetsWithoutManager = err == nil
		err = errors.Join(err, p.startManager(create, true))
	}
	if err != nil || p.controllers == nil || p.controllers.process != nil {
		return err
	}
	if err := p.startControllers(); err != nil {
		return err
	}
	// An informer can still have the object with which the garbage collector was tested.
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err = p.catchUp(ctx)
	return err
}

// restore repeats the reset until the controllers have seen it and have written nothing in response.
func (p *Plane) restore(t T, hasLateManager bool) error {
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
	for began, pass := time.Now(), 1; ; pass++ {
		output, err := p.state(ctx, "reset", flags...)
		if err != nil {
			// Its advice is for the command line.
			if _, rest, isUndone := strings.Cut(err.Error(), keepsChanging); isUndone {
				keys, _, _ := strings.Cut(rest, ". ")
				return undone(keys)
			}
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
		if pass > 1 && len(keys) == 0 && behind(lists) == nil {
			return nil
		}
		// The next pass only confirms this one.
		flags = flags[:1]
		spent := time.Since(began) - p.Settle
		isOver := spent > undoingMax+reconcileTimeout || hasLateManager && pass > lateManagerPassesMax && spent > lateManagerMax
		if len(keys) > 0 && isOver {
			return undone(strings.Join(keys[:min(len(keys), namedKeysMax)], ", "))
		}
		if lists, err = p.catchUp(ctx); err != nil {
			return err
		}
		if !waitForWorkers(reconcileTimeout) {
			t.Logf("a reconcile still runs after %v, and may change the state of this test; raise ReconcileTimeout", reconcileTimeout)
		}
	}
}
