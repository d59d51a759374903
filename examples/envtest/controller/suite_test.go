package controller

import (
	"errors"
	"log"
	"testing"

	"github.com/go-logr/logr"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	ctrllog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"kvorum/controlplane"
)

// suite is a control plane with the CRD and a running manager.
type suite struct {
	*controlplane.Plane
	environment *envtest.Environment
	manager     manager.Manager
	// This client has no cache.
	api  client.Client
	stop func() error
}

// All tests share this one.
var plane *suite

func TestMain(m *testing.M) {
	ctrllog.SetLogger(logr.Discard())
	var err error
	if plane, err = start(&envtest.Environment{}); err == nil {
		if err = plane.Save(); err == nil {
			m.Run()
		}
	}
	if err = errors.Join(err, plane.stop()); err != nil {
		log.Fatal(err)
	}
}

// start starts a suite. Call its stop after an error too.
func start(environment *envtest.Environment, settings ...func(*controlplane.Plane) error) (*suite, error) {
	environment.CRDDirectoryPaths = []string{"widget.yaml"}
	s := &suite{Plane: controlplane.New(environment), environment: environment, stop: func() error { return nil }}
	for _, set := range settings {
		if err := set(s.Plane); err != nil {
			return s, err
		}
	}
	config, err := environment.Start()
	if err != nil {
		return s, err
	}
	s.stop = func() error { return errors.Join(s.StopManager(), environment.Stop()) }
	if s.api, err = client.New(config, client.Options{}); err != nil {
		return s, err
	}
	s.api = client.WithFieldOwner(s.api, "test")
	return s, s.StartManager(s.newManager)
}

func (s *suite) newManager(config *rest.Config, options manager.Options) (_ manager.Manager, err error) {
	config.UserAgent = "widget-controller"
	if s.manager, err = manager.New(config, options); err != nil {
		return nil, err
	}
	return s.manager, Add(s.manager)
}
