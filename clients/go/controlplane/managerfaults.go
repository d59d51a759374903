package controlplane

// This file causes faults that affect only the managers.

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"path"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

type managerFault struct {
	action string
	// An empty one means all but the writes in the background.
	resource schema.GroupResource
	// The number of writes that it will affect.
	left int
}

// ManagerFault causes a fault for the manager of StartManager or ManagerConfig, until Heal or the end of the
// test. The test's own requests work as usual.
//
// The action is "lose-response", "fail-request", "conflict" or "too-many-requests" for the next write, or
// with "--count 3" for more. "hold-watch" gives a stale cache. The resource is written as for Fault.
// The test fails if the fault has no effect.
func (p *Plane) ManagerFault(t T, action, resource string) {
	t.Helper()
	hasMet, err := p.managerFault(action, resource)
	if err != nil {
		t.Fatalf("cannot cause %q: %v", action, err)
	}
	t.Cleanup(func() {
		t.Helper()
		p.traffic.heal()
		p.checkManager(t)
		if !hasMet() {
			p.failForFaults(t, fmt.Sprintf("the manager's fault %q for %q had no effect; check its resource, and that it comes before the request", action, resource))
		}
	})
}

// managerFault returns a function that says whether the fault has had an effect.
func (p *Plane) managerFault(action, resource string) (hasMet func() bool, err error) {
	if !p.traffic.hasManager() {
		return nil, errNoManager
	}
	var fault managerFault
	if resource != "" {
		if fault.resource, err = p.resource(resource); err != nil {
			return nil, err
		}
	}
	words := strings.Fields(action)
	if len(words) > 0 {
		fault.action, words = words[0], words[1:]
	}
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.IntVar(&fault.left, "count", 1, "")
	switch fault.action {
	case "lose-response", "fail-request", "conflict", "too-many-requests":
		if flags.Parse(words) != nil || flags.NArg() > 0 || fault.left < 1 {
			return nil, fmt.Errorf("%s takes only --count with a number from 1 on", fault.action)
		}
		p.traffic.mutex.Lock()
		defer p.traffic.mutex.Unlock()
		p.traffic.faults = append(p.traffic.faults, &fault)
		count := fault.left
		return func() bool {
			p.traffic.mutex.Lock()
			defer p.traffic.mutex.Unlock()
			return fault.left < count
		}, nil
	case "hold-watch":
		if len(words) > 0 {
			return nil, errors.New("hold-watch takes no flags; end it with Heal")
		}
		return p.traffic.hold(fault.resource).hasMet.Load, nil
	default:
		return nil, errors.New("there is no such fault; use lose-response, fail-request, conflict, too-many-requests or hold-watch")
	}
}

// faultOf returns the first fault that affects a write, or nil.
func (t *traffic) faultOf(c call, request *http.Request) hook {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for _, fault := range t.faults {
		isSelected := fault.resource == c.resource.GroupResource() || fault.resource.Empty() && !c.isBackground()
		if fault.left == 0 || !isSelected || fault.action == "conflict" && !canConflict(c, request) {
			continue
		}
		fault.left--
		return func(c call, send func() (*http.Response, error)) (*http.Response, error) {
			switch fault.action {
			case "conflict":
				name := path.Base(strings.TrimSuffix(request.URL.Path, "/"+c.subresource))
				cause := errors.New("the object has been modified; please apply your changes to the latest version and try again")
				return refusal(apierrors.NewConflict(c.resource.GroupResource(), name, cause).ErrStatus)
			case "too-many-requests":
				return refusal(apierrors.NewTooManyRequests("Too many requests, please try again later.", 1).ErrStatus)
			case "lose-response":
				response, err := send()
				if !hasSucceeded(response, err) {
					// The store has seen no write, so the fault waits for the next one.
					t.mutex.Lock()
					defer t.mutex.Unlock()
					fault.left++
					return response, err
				}
				response.Body.Close()
			}
			return timedOut()
		}
	}
	return nil
}

func hasSucceeded(response *http.Response, err error) bool {
	return err == nil && response.StatusCode < http.StatusMultipleChoices
}

// canConflict is true for an update, and for a patch that names a resourceVersion.
func canConflict(c call, request *http.Request) bool {
	return c.verb == "update" || c.verb == "patch" && strings.Contains(string(bodyOf(request)), `resourceVersion"`)
}
