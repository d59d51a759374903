package controlplane

// This file causes faults between the API server and its store.

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/restmapper"
)

// The resources whose keys do not begin with their names.
var otherKeys = map[string]string{
	"services":               "services/specs",
	"endpoints":              "services/endpoints",
	"nodes":                  "minions",
	"replicationcontrollers": "controllers",
	"ingresses":              "ingress",
}

// Fault causes a fault of requests for one resource, until Heal or the end of the test.
//
// The action is one of `kvorum test-cluster`, with its flags: "hold-watch", "delay-watch 1s",
// "lose-response --count 3", "fail-request too-many-requests". The resource is written as for kubectl:
// "configmaps", "widgets.example.com". An empty one means all, which "compact" needs.
func (p *Plane) Fault(t T, action, resource string) {
	t.Helper()
	words := strings.Fields(action)
	if resource != "" {
		prefix, err := p.prefix(resource)
		if err != nil {
			t.Fatalf("cannot find the resource %q: %v", resource, err)
		}
		words = append(words, "--prefix="+prefix)
	}
	if err := p.control(words...); err != nil {
		t.Fatalf("cannot cause %q: %v", action, err)
	}
	p.hasFaults.Store(true)
	t.Cleanup(func() { p.Heal(t) })
}

// Heal ends all faults. Held watches then get their events, in order.
func (p *Plane) Heal(t T) {
	t.Helper()
	if p.hasFaults.Swap(false) {
		if err := p.control("heal"); err != nil {
			t.Fatalf("cannot end the faults: %v", err)
		}
	}
}

func (p *Plane) control(action ...string) error {
	if p.urlsFile == "" {
		return errors.New("the store is not a kvorum; unset TEST_ASSET_ETCD, Etcd.Path and DownloadBinaryAssets")
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := p.run(ctx, append([]string{"test-cluster", "--control=" + p.urlsFile}, action...)...)
	return err
}

// prefix returns the prefix of a resource's keys.
func (p *Plane) prefix(resource string) (string, error) {
	if p.environment.Config == nil {
		return "", errors.New("the API server does not run: call environment.Start first")
	}
	server, err := discovery.NewDiscoveryClientForConfig(p.environment.Config)
	if err != nil {
		return "", err
	}
	groups, err := restmapper.GetAPIGroupResources(server)
	if err != nil {
		return "", err
	}
	mapper := restmapper.NewShortcutExpander(restmapper.NewDiscoveryRESTMapper(groups), server, nil)
	found, err := mapper.ResourceFor(schema.ParseGroupResource(resource).WithVersion(""))
	if err != nil {
		return "", fmt.Errorf("%w; use a name of `kubectl api-resources`", err)
	}
	// Tests often add their own types to scheme.Scheme, so this is a new one.
	builtIn := runtime.NewScheme()
	if err := scheme.AddToScheme(builtIn); err != nil {
		return "", err
	}
	// Custom resources, CRDs and API services have their group in their keys.
	if !builtIn.IsGroupRegistered(found.Group) {
		return "/registry/" + found.Group + "/" + found.Resource + "/", nil
	}
	if name, ok := otherKeys[found.Resource]; ok {
		return "/registry/" + name + "/", nil
	}
	return "/registry/" + found.Resource + "/", nil
}
