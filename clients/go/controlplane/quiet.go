package controlplane

// This file waits until the controllers have nothing to do.

import (
	"context"
	"fmt"
	"time"
)

const (
	// Longer than the first retries of a work queue, and than the 100 ms after which a new controller looks
	// at its informers again.
	shortQuiet = 150 * time.Millisecond
	quietPoll  = 25 * time.Millisecond
	// A manager must become quiet within this time.
	busyMax = 15 * time.Second
)

var errBusy = fmt.Errorf("the manager is still busy after %v; a controller must stop writing when its work is done", busyMax)

// waitForQuiet waits until the informers are current, and the managers have been idle for shortQuiet.
func (p *Plane) waitForQuiet(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, busyMax)
	defer cancel()
	for p.waitForIdle(ctx, shortQuiet) {
		before := p.traffic.activity.Load()
		if _, err := p.catchUp(ctx); err != nil {
			return err
		}
		// An informer that was behind has just caused a reconcile.
		time.Sleep(quietPoll)
		if activeWorkers() == 0 && p.traffic.activity.Load() == before {
			return nil
		}
	}
	return errBusy
}

// waitForIdle waits until no reconcile has run and no manager has written for the duration. It returns false
// if the context ends first.
func (p *Plane) waitForIdle(ctx context.Context, duration time.Duration) bool {
	since, seen := time.Now(), p.traffic.activity.Load()
	for ; ctx.Err() == nil; time.Sleep(quietPoll) {
		if now := p.traffic.activity.Load(); now != seen || activeWorkers() > 0 {
			since, seen = time.Now(), now
		} else if time.Since(since) >= duration {
			return true
		}
	}
	return false
}
