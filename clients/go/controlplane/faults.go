package controlplane

// This file causes faults between the API server and its store.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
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

// These need other members.
var ofClusters = []string{"kill", "stop", "restart", "cut", "isolate", "partition", "delay-network", "no-leader", "move-leader", "fail-disk"}

// Fault causes a fault of the store, until Heal or the end of the test. It affects the test and the controller.
//
// The action is one of `kvorum test-cluster`, with its flags: "hold-watch", "delay-watch 1s",
// "lose-response --count 3", "fail-request too-many-requests", and after UseMembers also "kill leader". The
// resource is written as for kubectl: "configmaps", "widgets.example.com". An empty one means all, which
// "compact" and the faults of members need.
//
// The test fails if the fault has no effect. Actions that would affect the next test, such as "advance-clock", are refused.
func (p *Plane) Fault(t T, action, resource string) {
	t.Helper()
	if err := p.fault(strings.Fields(action), resource); err != nil {
		t.Fatalf("cannot cause %q: %v", action, err)
	}
	t.Cleanup(func() {
		t.Helper()
		p.Heal(t)
		p.checkStoreFaults(t)
		p.checkManager(t)
	})
}

func (p *Plane) fault(words []string, resource string) error {
	if len(words) == 0 {
		return errors.New(`the action is empty; give one such as "lose-response"`)
	}
	var answer struct {
		IsPermanent bool `json:"is_permanent"`
	}
	if err := p.ask("GET", "/is-permanent?action="+url.QueryEscape(strings.Join(words, " ")), &answer); err != nil {
		return err
	}
	if answer.IsPermanent {
		return errors.New(`Heal cannot undo it, so it would affect the next test; use a fault such as "kill leader"`)
	}
	// "kill-leader" is "kill leader".
	name := strings.TrimSuffix(strings.TrimSuffix(words[0], "-leader"), "-follower")
	if slices.Contains(ofClusters, words[0]) || slices.Contains(ofClusters, name) {
		if resource != "" {
			return errors.New(`a fault of members affects all resources; give "" as the resource`)
		}
		output, err := p.control("members")
		if err != nil {
			return err
		}
		var cluster struct{ Members []any }
		if json.Unmarshal([]byte(output), &cluster) == nil && len(cluster.Members) == 1 {
			return errors.New("the store has one member; call UseMembers(3) before environment.Start, or set ETCD_TEST_MEMBERS=3")
		}
	}
	if resource != "" {
		prefix, err := p.prefix(resource)
		if err != nil {
			return err
		}
		words = append(words, "--prefix="+prefix)
	}
	_, err := p.control(words...)
	if err == nil {
		p.hasFaults.Store(true)
	}
	return err
}

// Heal ends all faults, restarts the members that are down, and waits for a leader. Held watches then get
// their events, in order.
func (p *Plane) Heal(t T) {
	t.Helper()
	p.traffic.heal()
	if !p.hasFaults.Swap(false) {
		return
	}
	actions := []string{"quiet"}
	if os.Getenv("KVORUM_TEST_CLUSTER") != "" {
		// "quiet" would also end the faults of `kvorum run` for the rest of the suite.
		actions = []string{"heal", "restart all", "leader"}
	}
	for _, action := range actions {
		if _, err := p.control(strings.Fields(action)...); err != nil {
			t.Fatalf("cannot end the faults: %v", err)
		}
	}
}

func (p *Plane) control(action ...string) (string, error) {
	if p.urlsFile == "" {
		return "", errNotKvorum
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return p.run(ctx, append([]string{"test-cluster", "--control=" + p.urlsFile}, action...)...)
}

// ask sends a request to the HTTP API of the store, and reads the JSON of its answer.
func (p *Plane) ask(method, path string, answer any) error {
	if p.urlsFile == "" {
		return errNotKvorum
	}
	var urls struct{ Control string }
	if text, err := os.ReadFile(p.urlsFile); err != nil || json.Unmarshal(text, &urls) != nil {
		return errNotStarted
	}
	request, err := http.NewRequest(method, urls.Control+path, nil)
	if err != nil {
		return err
	}
	// Unlike the default one, this transport uses no proxy and leaves no goroutine.
	response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: timeout}).Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s has the status %s; update kvorum and this package together", method, path, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(answer)
}

// resource finds a resource that is written as for kubectl.
func (p *Plane) resource(name string) (schema.GroupResource, error) {
	if p.environment.Config == nil {
		return schema.GroupResource{}, errNotStarted
	}
	server, err := discovery.NewDiscoveryClientForConfig(p.environment.Config)
	if err != nil {
		return schema.GroupResource{}, err
	}
	groups, err := restmapper.GetAPIGroupResources(server)
	if err != nil {
		return schema.GroupResource{}, err
	}
	mapper := restmapper.NewShortcutExpander(restmapper.NewDiscoveryRESTMapper(groups), server, nil)
	found, err := mapper.ResourceFor(schema.ParseGroupResource(name).WithVersion(""))
	if err != nil {
		err = fmt.Errorf("cannot find the resource %q: %w; use a name of `kubectl api-resources`", name, err)
	}
	return found.GroupResource(), err
}

// prefix returns the prefix of a resource's keys.
func (p *Plane) prefix(resource string) (string, error) {
	found, err := p.resource(resource)
	if err != nil {
		return "", err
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
