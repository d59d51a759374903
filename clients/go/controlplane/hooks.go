package controlplane

// This file runs code inside environment.Start and environment.Stop, which have no callbacks. It uses the
// extension points that envtest has for other purposes: computed flags, Authn, and the admin's rest.Config.

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"

	"k8s.io/client-go/rest"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

const (
	// The name of a flag that no program gets.
	hookFlag = "kvorum-hook"
	// An auth provider that fails with the text in its configuration.
	failingProvider = "kvorum-failure"
	// The user whose config environment.Start uses and returns.
	admin = "admin"
)

func init() {
	// This fails only if another copy of this package has registered the same.
	_ = rest.RegisterAuthProviderPlugin(failingProvider,
		func(_ string, config map[string]string, _ rest.AuthProviderConfigPersister) (rest.AuthProvider, error) {
			return nil, errors.New(config["error"])
		})
}

// flagHook is a flag without a value. envtest calls it directly before it starts the program.
type flagHook func()

func (h flagHook) Append(...string) envtest.Arg { return h }

func (h flagHook) Get([]string) []string {
	h()
	return nil
}

// addHooks makes envtest call beforeStore, afterCRDs and afterAPIServer.
func (p *Plane) addHooks() {
	p.environment.ControlPlane.Etcd.Configure().SetRaw(hookFlag, flagHook(p.beforeStore))
	server := p.environment.ControlPlane.GetAPIServer()
	// The default Authn is internal to envtest, and exists only from then on.
	server.Configure().SetRaw(hookFlag, flagHook(func() {
		if _, isHooked := server.Authn.(*authnHook); !isHooked && server.Authn != nil {
			server.Authn = &authnHook{Authn: server.Authn, plane: p}
		}
	}))
}

// afterCRDs runs when envtest has installed the CRDs, and before it installs the webhooks.
func (p *Plane) afterCRDs() error {
	if err := p.reused.checkFlags(); err != nil {
		return err
	}
	p.backdateCRDs()
	if err := p.startControllers(); err != nil {
		// envtest says before this that it cannot install webhooks.
		return fmt.Errorf("the cause is UseControllers: %w", err)
	}
	return nil
}

type authnHook struct {
	envtest.Authn
	plane *Plane
	// It is true from the start of the API server until the admin exists.
	isStarting atomic.Bool
}

func (a *authnHook) Start() error {
	a.isStarting.Store(true)
	return a.Authn.Start()
}

// Stop is called when the API server has ended.
func (a *authnHook) Stop() error { return errors.Join(a.plane.stopControllers(), a.Authn.Stop()) }

func (a *authnHook) AddUser(user envtest.User, base *rest.Config) (*rest.Config, error) {
	config, err := a.Authn.AddUser(user, base)
	if err == nil && user.Name == admin && a.isStarting.Swap(false) {
		a.plane.hookClients(config)
	}
	return config, err
}

// hookClients calls afterCRDs when envtest creates its first client after it has set environment.CRDs. The test
// gets the config without the hook.
func (p *Plane) hookClients(config *rest.Config) {
	environment, original := p.environment, config.WrapTransport
	if len(environment.CRDs) == 0 {
		environment.CRDs = nil
	}
	// envtest replaces these by copies, and nil by an empty slice.
	given := environment.CRDs
	var hasRun atomic.Bool
	config.Wrap(func(next http.RoundTripper) http.RoundTripper {
		areInstalled := environment.CRDs != nil && (given == nil || !slices.Equal(given, environment.CRDs))
		if !areInstalled || hasRun.Swap(true) {
			return next
		}
		config.WrapTransport = original
		if err := p.afterCRDs(); err != nil {
			// A wrapper has no error.
			failClients(config, err)
		}
		return next
	})
}

// failClients makes envtest's next client fail with this error, and so environment.Start.
func failClients(config *rest.Config, err error) {
	config.AuthProvider = &clientcmdapi.AuthProviderConfig{Name: failingProvider, Config: map[string]string{"error": err.Error()}}
}
