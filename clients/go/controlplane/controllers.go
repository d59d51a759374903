package controlplane

// This file starts and stops the kube-controller-manager. The program kvorum finds it and chooses its flags.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/internal/command"
)

const (
	// The search can include a download.
	searchMax = 10 * time.Minute
	// The garbage collector gives up on a kind that it cannot list after 30 seconds, and then begins to work.
	controllersStartMax = 2 * time.Minute
	// The controller manager is killed if it does not end within this time.
	controllersStopMax = 5 * time.Second
)

// The last two remove the finalizers of claims and volumes. Every version of Kubernetes accepts these short names.
var defaultControllers = []string{"garbagecollector", "namespace", "pvc-protection", "pv-protection"}

// controllers is what UseControllers has asked for.
type controllers struct {
	// The names beside the default ones.
	more []string
	// The API server for which a controller manager was found.
	foundFor string
	// It is nil while no controller manager is meant to run.
	process *controllerManager
	// It is true once environment.Start has tried to start one.
	hasStarted bool
}

type controllerManager struct {
	// It has the kubeconfig.
	directory string
	log       logTail
	terminate func()
	// It ends with the process. Its cause is the exit status.
	life context.Context
}

// UseControllers gives the suite garbage collection, and namespaces that finish deleting. Call it before
// environment.Start, which then runs a kube-controller-manager and returns when that collects garbage.
//
// It runs no other controllers, so that tests can still set the status of a Deployment or a Job. The names add more,
// as in kube-controller-manager's flag --controllers: "deployment", "replicaset", or "*" for all.
//
// kvorum uses the kube-controller-manager beside the API server, or another of the same version, which it downloads
// if needed. The error says how to get one. With DownloadBinaryAssets, that error comes from environment.Start.
//
// The controller manager ends with the API server and with this process. If it exits earlier, the test fails with the
// end of its log, or else environment.Stop does. Reset starts a new one. An existing cluster gets none.
func (p *Plane) UseControllers(names ...string) error {
	switch {
	case p.reused != nil && p.reused.err != nil:
		return p.reused.err
	case p.reused != nil:
	case usesExistingCluster(p.environment):
		return nil
	case p.environment.Config != nil:
		return errors.New("the API server already runs: call UseControllers before environment.Start")
	}
	wanted := &controllers{more: slices.Clone(names)}
	if server := p.expectedAPIServer(); server != "" {
		if err := wanted.find(p.program, server); err != nil {
			return err
		}
	}
	p.controllers = wanted
	return nil
}

// limitShutdown keeps the API server from waiting for the controllers' watches for longer than envtest waits for it.
func limitShutdown(server *envtest.APIServer) {
	name, value := "shutdown-watch-termination-grace-period", "1s"
	if help, _ := exec.Command(server.Path, "--help").Output(); !bytes.Contains(help, []byte(name)) {
		// Kubernetes before 1.27 then waits for 2 seconds.
		name, value = "shutdown-send-retry-after", "true"
	}
	// The value is the default unless the suite has set or disabled the flag.
	if flags := server.Configure(); slices.Equal(flags.Get(name).Get([]string{value}), []string{value}) {
		flags.Set(name, value)
	}
}

// find separates a download from the start, which has a shorter timeout.
func (c *controllers) find(program, apiServer string) error {
	if c.foundFor == apiServer {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), searchMax)
	defer cancel()
	if _, err := command.Run(ctx, program, nil, "", "test-cluster", "controller-manager", apiServer); err != nil {
		return fmt.Errorf("cannot get a kube-controller-manager: %w", err)
	}
	c.foundFor = apiServer
	return nil
}

// startControllers returns when the garbage collector works. It does nothing if it runs or is not wanted.
func (p *Plane) startControllers() (err error) {
	c := p.controllers
	if c == nil || c.process != nil {
		return nil
	}
	c.hasStarted = true
	if err := c.find(p.program, p.apiServerPath); err != nil {
		return err
	}
	if c.process, err = p.launchControllers(); err != nil {
		return fmt.Errorf("cannot start the kube-controller-manager: %w", err)
	}
	ctx, cancel := context.WithTimeout(c.process.life, controllersStartMax)
	defer cancel()
	if err = p.waitForCollector(ctx); err == nil {
		return nil
	}
	log := &c.process.log
	if exit := p.stopControllers(); exit != nil {
		return exit
	}
	return fmt.Errorf("%w; see the log of the kube-controller-manager, which ends with:\n%s", err, log)
}

func (p *Plane) launchControllers() (_ *controllerManager, err error) {
	server := p.environment.ControlPlane.GetAPIServer()
	user, err := p.environment.AddUser(envtest.User{Name: "system:kube-controller-manager", Groups: []string{"system:masters"}}, nil)
	if err != nil {
		return nil, err
	}
	kubeconfig, err := user.KubeConfig()
	if err != nil {
		return nil, err
	}
	m := &controllerManager{}
	if m.directory, err = os.MkdirTemp(server.CertDir, "controllers"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.RemoveAll(m.directory))
		}
	}()
	file := filepath.Join(m.directory, "kubeconfig")
	if err := os.WriteFile(file, kubeconfig, 0o600); err != nil {
		return nil, err
	}
	// envtest does not tell its defaults. These are the ones that the controller manager needs.
	flags := server.Configure().AsStrings(map[string][]string{
		"cert-dir":                         {server.CertDir},
		"service-account-signing-key-file": {filepath.Join(server.CertDir, "sa-signer.key")},
	})
	// The first mention of a controller counts, so a name such as "-garbagecollector" cannot turn these off.
	names := strings.Join(slices.Concat(defaultControllers, p.controllers.more), ",")
	ctx, terminate := context.WithCancel(context.Background())
	process := exec.CommandContext(ctx, p.program, slices.Concat(
		[]string{"test-cluster", "supervise", strconv.Itoa(os.Getpid()), "--"},
		[]string{p.program, "test-cluster", "controller-manager", p.apiServerPath, file, names}, flags)...)
	process.Cancel = func() error { return process.Process.Signal(syscall.SIGTERM) }
	process.WaitDelay = controllersStopMax
	process.Stderr = &m.log
	if p.environment.AttachControlPlaneOutput {
		process.Stderr = io.MultiWriter(&m.log, os.Stderr)
	}
	if err := process.Start(); err != nil {
		terminate()
		return nil, command.CannotRun(err)
	}
	life, end := context.WithCancelCause(context.Background())
	m.terminate, m.life = terminate, life
	go func() {
		// The state tells more than the error, which is nil after the exit code 0.
		_ = process.Wait()
		end(errors.New(process.ProcessState.String()))
	}()
	return m, nil
}

// stopControllers returns an error if the controller manager had exited by itself.
func (p *Plane) stopControllers() error {
	if p.controllers == nil || p.controllers.process == nil {
		return nil
	}
	m := p.controllers.process
	p.controllers.process = nil
	exit := context.Cause(m.life)
	m.terminate()
	<-m.life.Done()
	if exit != nil {
		exit = fmt.Errorf("the kube-controller-manager has stopped with %w; check the names given to UseControllers, and "+
			"its log, which ends with:\n%s", exit, &m.log)
	}
	return errors.Join(exit, os.RemoveAll(m.directory))
}

// controllersFailure returns an error if the controllers should run and do not. It reports an exit only once.
func (p *Plane) controllersFailure() error {
	switch c := p.controllers; {
	case c != nil && !c.hasStarted:
		return errors.New("the controllers of UseControllers have not started; call environment.Start, and do not replace " +
			"ControlPlane, its APIServer or its Etcd after New")
	case c != nil && c.process != nil && c.process.life.Err() != nil:
		return p.stopControllers()
	}
	return nil
}
