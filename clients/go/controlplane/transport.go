package controlplane

// This file is between the managers and the API server. It lets faults answer requests, and holds watches.

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// hook answers a write of a manager. send passes the write on to the API server.
type hook func(c call, send func() (*http.Response, error)) (*http.Response, error)

// traffic is shared by the transports of all managers.
type traffic struct {
	// It grows with each write and each new watch.
	activity atomic.Int64
	// Explore sets it during a run.
	explorer atomic.Pointer[interceptor]

	mutex   sync.Mutex
	faults  []*managerFault
	holds   []*hold
	watched map[schema.GroupResource]bool
	// It is true when the newest manager has been killed.
	life *atomic.Bool
}

// hold keeps the events of a resource, or of all if it is empty, from the managers.
type hold struct {
	resource schema.GroupResource
	context.Context
	release func()
	// It is true if an event has waited.
	hasMet atomic.Bool
}

type transport struct {
	next     http.RoundTripper
	traffic  *traffic
	isKilled *atomic.Bool
	// It is nil if the manager belongs to no test.
	testHasEnded *atomic.Bool
}

var (
	errKilled    = errors.New("kvorum has killed this manager")
	errTestEnded = errors.New("the test that has called ManagerConfig for this manager has ended; stop the manager with " +
		"its test, or call ManagerConfig before the first Reset")
)

func (t *transport) RoundTrip(request *http.Request) (*http.Response, error) {
	isSent := false
	c, name := parse(request)
	send := func() (*http.Response, error) {
		isSent = true
		once := func() (*http.Response, error) { return t.next.RoundTrip(withWriter(request)) }
		if c.verb == "list" || c.verb == "watch" {
			return untilCacheWorks(once)
		}
		return once()
	}
	defer func() {
		if !isSent && request.Body != nil {
			request.Body.Close()
		}
	}()
	switch {
	case c.verb == "":
		return send()
	// A manager that loses its Lease ends with an error, which would fail a later test.
	case t.testHasEnded != nil && t.testHasEnded.Load() && c.verb != "watch" && c.resource.Resource != "leases":
		return nil, errTestEnded
	case c.verb == "watch":
		response, err := send()
		if err == nil {
			response.Body = t.traffic.watch(request.Context(), c.resource.GroupResource(), response.Body)
		}
		return response, err
	case t.isKilled.Load() && !c.isBackground():
		return nil, errKilled
	case !c.isRead():
		if !c.isBackground() {
			defer t.traffic.activity.Add(1)
		}
		if fault := t.traffic.faultOf(c, request); fault != nil {
			return fault(c, send)
		}
	}
	if explorer := t.traffic.explorer.Load(); explorer != nil && !c.isBackground() {
		return explorer.answer(c, name, send)
	}
	return send()
}

// WrappedRoundTripper lets client-go find the transport of the connections.
func (t *transport) WrappedRoundTripper() http.RoundTripper { return t.next }

// refusal returns the response of an API server for an error.
func refusal(status metav1.Status) (*http.Response, error) {
	status.Kind, status.APIVersion, status.Status = "Status", "v1", metav1.StatusFailure
	header := http.Header{"Content-Type": {"application/json"}}
	if status.Code == http.StatusTooManyRequests {
		header.Set("Retry-After", "1")
	}
	body, err := json.Marshal(status)
	return &http.Response{StatusCode: int(status.Code), Header: header, Body: io.NopCloser(bytes.NewReader(body))}, err
}

// timedOut is the response after the store has not answered a write in time.
func timedOut() (*http.Response, error) {
	return refusal(metav1.Status{Code: http.StatusInternalServerError, Message: "etcdserver: request timed out"})
}

func (t *traffic) newLife() *atomic.Bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.life = new(atomic.Bool)
	return t.life
}

// kill lets no further write or read of the newest manager pass.
func (t *traffic) kill() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	t.life.Store(true)
}

func (t *traffic) hasManager() bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.life != nil
}

func (t *traffic) isWatched(resource schema.GroupResource) bool {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return t.watched[resource]
}

func (t *traffic) hold(resource schema.GroupResource) *hold {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	ctx, release := context.WithCancel(context.Background())
	t.holds = append(t.holds, &hold{resource: resource, Context: ctx, release: release})
	return t.holds[len(t.holds)-1]
}

func (t *traffic) heal() {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	for _, held := range t.holds {
		held.release()
	}
	t.faults, t.holds = nil, nil
}

// watch returns a body that passes nothing on while its resource is held.
func (t *traffic) watch(ctx context.Context, resource schema.GroupResource, body io.ReadCloser) io.ReadCloser {
	t.activity.Add(1)
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.watched == nil {
		t.watched = map[schema.GroupResource]bool{}
	}
	t.watched[resource] = true
	return &watchBody{body, ctx, t, resource}
}

type watchBody struct {
	io.ReadCloser
	ctx      context.Context
	traffic  *traffic
	resource schema.GroupResource
}

func (w *watchBody) Read(buffer []byte) (int, error) {
	count, err := w.ReadCloser.Read(buffer)
	w.traffic.mutex.Lock()
	holds := w.traffic.holds
	w.traffic.mutex.Unlock()
	for _, held := range holds {
		if count > 0 && held.Err() == nil && (held.resource.Empty() || held.resource == w.resource) {
			held.hasMet.Store(true)
			select {
			case <-held.Done():
			case <-w.ctx.Done():
			}
		}
	}
	return count, err
}
