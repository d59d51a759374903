package controller

import (
	"context"
	"errors"
	"log"
	"testing"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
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
func start(environment *envtest.Environment) (*suite, error) {
	environment.CRDDirectoryPaths = []string{"widget.yaml"}
	s := &suite{Plane: controlplane.New(environment), environment: environment, stop: environment.Stop}
	config, err := environment.Start()
	if err != nil {
		s.stop = func() error { return nil }
		return s, err
	}
	if s.api, err = client.New(config, client.Options{FieldOwner: "test"}); err != nil {
		return s, err
	}

	var options manager.Options
	options.Cache.NewInformer = s.NewInformer
	options.Client.FieldOwner = "widget-controller"
	options.Metrics.BindAddress = "0"
	options.Controller.SkipNameValidation = new(true)
	if s.manager, err = manager.New(config, options); err != nil {
		return s, err
	}
	if err := Add(s.manager); err != nil {
		return s, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- s.manager.Start(ctx) }()
	s.stop = func() error {
		cancel()
		return errors.Join(<-ended, environment.Stop())
	}
	// A fault must not meet the first lists of the informers.
	for _, kind := range []client.Object{NewWidget("", ""), &corev1.ConfigMap{}} {
		if _, err := s.manager.GetCache().GetInformer(ctx, kind); err != nil {
			return s, err
		}
	}
	s.manager.GetCache().WaitForCacheSync(ctx)
	return s, nil
}
