// Package controlplane gives each test of an envtest suite the same Kubernetes objects, without a restart,
// and finds the bugs of controllers with faults.
//
//	plane := controlplane.New(environment)  // directly before environment.Start
//	err := plane.UseControllers()           // also before it, if you want garbage collection
//	err = plane.StartManager(newManager)    // after it
//	err = plane.Save()                      // after the CRDs and fixtures exist
//	plane.Reset(t)                          // at the beginning of each test
//	plane.Explore(t, create, change)        // a test without assertions
//
// It runs the program in $KVORUM, or else the kvorum in $PATH. Tests that share a Plane must not run in
// parallel. docs/envtest.md is the manual. The package works with controller-runtime 0.22 to 0.25.
package controlplane

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/internal/command"
)

const (
	// Save, Reset and the other methods fail after this time.
	timeout = 30 * time.Second
	// Save waits until nothing has changed for this time.
	quiet = 200 * time.Millisecond
	// `kvorum state` is tried so often, because an election can interrupt it.
	stateAttemptsMax = 3
)

var (
	errNotStarted = errors.New("the API server does not run: call environment.Start first")
	errNotKvorum  = errors.New("the store is not a kvorum; unset TEST_ASSET_ETCD and Etcd.Path")
	errNoManager  = errors.New("no manager uses this plane; start it with StartManager, or create it with ManagerConfig")
)

// T is the part of testing.TB that this package needs. GinkgoT() has it too.
type T interface {
	Helper()
	Cleanup(func())
	Failed() bool
	Logf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Plane is the control plane of one envtest environment.
type Plane struct {
	// Exclude has the prefixes of keys that are not saved and not reset. Set it before Save.
	Exclude []string
	// ReconcileTimeout is how long Reset waits for running reconciles. The default is 2 seconds. Reset then
	// logs that one still runs, and continues, because a controller can be busy all the time.
	ReconcileTimeout time.Duration
	// Settle makes Reset continue until nothing has differed for this time. Set it, to 2 seconds for example,
	// if you run controllers in other processes. Those of UseControllers do not need it.
	Settle time.Duration
	// RepairTimeout is how long Explore waits for the state of the clean runs before it reports a difference.
	// By default it waits for 5 seconds, and for up to 65 seconds if a reconcile is going to be repeated. If that
	// comes even later, the plan is undecided. The first clean run also waits this long for timers.
	RepairTimeout time.Duration
	// Budget limits the time of each Explore, and lets the test pass although plans are left after it. By default,
	// Explore fails the test if it cannot try all plans before the test's deadline.
	Budget time.Duration
	// Strict makes Explore fail the test also if a result is undecided, or if a plan is left after Budget.
	Strict bool
	// Ignore has what Explore does not compare: a kind, such as "Pod", or a field with all below it, such as
	// "Widget.status.attempts".
	Ignore []string

	environment *envtest.Environment
	program     string
	// The store that New has chosen.
	storePath string
	// The API server that envtest has chosen, and the script that starts it.
	apiServerPath, apiServerScript string
	// It is nil without UseControllers.
	controllers *controllers
	// The store writes the URL of its control API to this file. It is empty if the store is an etcd.
	urlsFile string
	// The file of the saved state. It is empty before Save.
	stateFile string
	// The directory with which `kvorum state` reaches the API server. It is empty before Save.
	loginDirectory string
	// The flags of the API server that this package has added for the audit log.
	auditFlags []string
	// The number of failed tests whose writes were shown.
	failuresShown int
	// It is nil unless $KVORUM_REUSE names a running control plane.
	reused    *reusedPlane
	hasFaults atomic.Bool
	// The requests of managers pass it.
	traffic traffic
	// The log of the manager of StartManager passes it.
	requeues requeues
	// It is nil before StartManager.
	manager *runningManager
	// The number of calls of StartManager, without those of tests that have ended, and its value at Save.
	starts, startsAtSave int
	// It is true once the manager of the last StartManager has undone a reset.
	resetsWithoutManager bool
	// It belongs to the test that has last called Reset, and is nil between tests.
	testHasEnded atomic.Pointer[atomic.Bool]
	// It is true if ManagerConfig was called outside a test.
	suiteHasConfig atomic.Bool
	// The names of the tests that expect this.
	allowsFaultsWithoutEffect, allowsManagerFailure sync.Map

	mutex     sync.Mutex
	informers []informer
	// The number of all informers that were created.
	informerCount int
}

// Save records the state with which each test begins. It first waits until the API server enforces its admission
// policies and webhooks, and until nothing is written for 200 ms. Call it when the caches of the manager have synced.
func (p *Plane) Save() error {
	if p.store() == nil {
		return errors.New("the store does not run: call Save after environment.Start, and do not use an existing cluster")
	}
	if _, err := p.waitForCollection(context.Background()); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := p.writeLogin(); err != nil {
		return fmt.Errorf("cannot write the credentials for kvorum: %w; check the free space, or set TMPDIR", err)
	}
	p.startsAtSave = p.starts
	// envtest removes this directory.
	p.stateFile = filepath.Join(p.environment.ControlPlane.Etcd.DataDir, "saved.state")
	arguments := []string{"state", "save", p.stateFile}
	for _, prefix := range p.Exclude {
		arguments = append(arguments, "--exclude="+prefix)
	}
	for began := time.Now(); ; {
		if _, err := p.run(ctx, arguments...); err != nil {
			return err
		}
		time.Sleep(quiet)
		changes, err := p.Diff()
		if err != nil || changes == "" {
			return err
		}
		if time.Since(began) > timeout/2 {
			return fmt.Errorf("objects keep changing; stop their controller, or add them to Exclude:\n%s", changes)
		}
	}
}

// SaveSnapshot writes a file for --initial-snapshot, with which other control planes can start.
func (p *Plane) SaveSnapshot(file string) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := p.run(ctx, "snapshot", "save", file)
	return err
}

// Diff returns the objects that differ from the saved state, one per line. It is empty if none does.
func (p *Plane) Diff() (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return p.state(ctx, "diff", "--write-out=simple")
}

func (p *Plane) state(ctx context.Context, name string, flags ...string) (output string, err error) {
	if p.stateFile == "" {
		return "", errors.New("no state is saved: call Save after environment.Start")
	}
	for range stateAttemptsMax {
		if output, err = p.run(ctx, append([]string{"state", name, p.stateFile}, flags...)...); err == nil || ctx.Err() != nil {
			break
		}
	}
	return output, err
}

// store returns the URL of the store, or nil if it has not started.
func (p *Plane) store() *url.URL {
	if p.environment.ControlPlane.Etcd == nil {
		return nil
	}
	return p.environment.ControlPlane.Etcd.URL
}

// run runs a command of kvorum on the store, and returns its standard output.
func (p *Plane) run(ctx context.Context, arguments ...string) (string, error) {
	store := p.store()
	if store == nil {
		return "", errors.New("the store does not run: call environment.Start first")
	}
	variables := []string{"ETCDCTL_ENDPOINTS=" + store.String(), "KVORUM_KUBERNETES_DIRECTORY=" + p.loginDirectory}
	return command.Run(ctx, p.program, variables, "", arguments...)
}
