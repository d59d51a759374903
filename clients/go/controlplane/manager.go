package controlplane

// This file starts and stops the user's manager.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"
)

// NewManager creates a manager from this config and these options, and adds its controllers. It can add to
// the options. It must create each reconciler anew, so that a restart loses what is in memory.
//
// Keep options.Logger, from which Explore reads the result of each reconcile. It forwards all messages to the
// logger of ctrl.SetLogger, whose level still applies, although V(5).Enabled() is always true.
type NewManager func(*rest.Config, manager.Options) (manager.Manager, error)

type runningManager struct {
	create NewManager
	// It returns when the manager has ended.
	stop     func() error
	hasEnded *atomic.Bool
}

// ManagerConfig returns the config for a manager that you start yourself. ManagerFault and Explore affect only
// its requests, so give the test's client the config of envtest. Call it after environment.Start.
//
// Also set options.Cache.NewInformer to NewInformer. Explore cannot restart such a manager or read its log.
//
// If a test calls it after Reset, the config's requests fail once that test has ended, so that the manager cannot
// undo the next Reset. That does not hold in a suite that also calls it outside its tests.
func (p *Plane) ManagerConfig() *rest.Config {
	if p.environment.Config == nil {
		panic(errNotStarted)
	}
	return p.managerConfig(p.ownerOfNewConfig())
}

func (p *Plane) managerConfig(testHasEnded *atomic.Bool) *rest.Config {
	config := rest.CopyConfig(p.environment.Config)
	life := p.traffic.newLife()
	config.Wrap(func(next http.RoundTripper) http.RoundTripper {
		return &transport{next, &p.traffic, life, testHasEnded}
	})
	return config
}

// StartManager starts a manager with ManagerConfig and NewInformer, instead of the one that it has started
// before. Explore can restart it. Call StopManager before environment.Stop.
//
// A manager that a test starts after Reset ends with that test. The one that it has replaced then starts again.
func (p *Plane) StartManager(create NewManager) error {
	p.starts++
	p.resetsWithoutManager = false
	return p.startManager(create, false)
}

func (p *Plane) startManager(create NewManager, isOnlyCandidate bool) (err error) {
	if p.environment.Config == nil {
		return errNotStarted
	}
	if err := p.StopManager(); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.StopManager())
		}
	}()
	var options manager.Options
	options.Cache.NewInformer = p.newManagedInformer
	options.Metrics.BindAddress = "0"
	// The controllers of the next manager have the same names.
	yes := true
	options.Controller.SkipNameValidation = &yes
	options.Logger = p.requeues.logger(log.Log)
	config := p.managerConfig(nil)
	if isOnlyCandidate {
		config.Wrap(func(next http.RoundTripper) http.RoundTripper { return &onlyCandidate{next: next} })
	}
	created, err := create(config, options)
	if err != nil {
		return fmt.Errorf("cannot create the manager: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	hasEnded := new(atomic.Bool)
	go func() {
		ended <- created.Start(ctx)
		hasEnded.Store(true)
	}()
	p.manager = &runningManager{create, func() error {
		cancel()
		select {
		case err := <-ended:
			return err
		case <-time.After(timeout):
			return fmt.Errorf("it still runs after %v; let its reconciles end with their context", timeout)
		}
	}, hasEnded}
	select {
	case err := <-ended:
		p.manager = nil
		cancel()
		return fmt.Errorf("the manager has stopped during its start: %w", err)
	case <-time.After(timeout):
		return fmt.Errorf("the manager has not started after %v; see its log", timeout)
	case <-created.Elected():
	}
	// The controllers now create their informers. One that is busy all the time has started too.
	if err := p.waitForQuiet(context.Background()); !errors.Is(err, errBusy) {
		return err
	}
	return nil
}

// StopManager stops the manager of StartManager, if there is one.
func (p *Plane) StopManager() error {
	defer p.dropManagedInformers()
	defer p.requeues.clear()
	running := p.manager
	if running == nil {
		return nil
	}
	p.manager = nil
	if err := running.stop(); err != nil {
		return fmt.Errorf("the manager has failed: %w", err)
	}
	return nil
}
