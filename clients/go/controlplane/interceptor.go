package controlplane

// This file records the manager's requests in one run, and causes the fault of its plan.

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	// A stale cache lasts until the manager is idle, or this long.
	staleMax = 2 * time.Second
	// The manager must be idle for this long. On a busy machine, the event that makes it read the stale cache
	// can take longer than shortQuiet to arrive.
	staleQuiet = 600 * time.Millisecond
	// So many requests of a run are recorded.
	requestsMax = 10_000
)

type interceptor struct {
	host   *Plane
	create NewManager
	plan   plan
	// The value of planner.futile.
	passing map[attempt]int

	mutex sync.Mutex
	step  int
	// The reads, and the writes with an effect.
	requests []attempt
	// Their number, for points without a number.
	counts map[point]int
	// The number of writes without an effect.
	futile   map[attempt]int
	seen     map[object]bool
	refusals map[call]string
	// It is true from the fault on.
	hasFired bool
	object   string
	held     *hold
	// It is closed when the fault has ended. It is nil before the fault.
	ended chan struct{}
	err   error
}

// newInterceptor gets the manager's requests until its method end is called.
func newInterceptor(host *Plane, create NewManager, one plan, passing map[attempt]int) *interceptor {
	i := &interceptor{host: host, create: create, plan: one, passing: maps.Clone(passing),
		counts: map[point]int{}, futile: map[attempt]int{}, seen: map[object]bool{}, refusals: map[call]string{}}
	host.traffic.explorer.Store(i)
	return i
}

func (i *interceptor) end() error {
	i.host.traffic.explorer.Store(nil)
	i.enter(0)
	defer i.host.traffic.heal()
	_, err := i.waitForFault()
	return err
}

// enter begins a step. No fault begins in step 0.
func (i *interceptor) enter(step int) {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	i.step = step
	clear(i.refusals)
}

// answer answers a read or a write for the object with this name.
func (i *interceptor) answer(c call, name string, send func() (*http.Response, error)) (*http.Response, error) {
	i.mutex.Lock()
	similar := point{step: i.step, call: c}
	fault, next := "", attempt{point{i.step, c, i.counts[similar] + 1}, name}
	if !i.hasFired && i.plan.point == next.point && (i.plan.fault != failRequest || i.futile[next] >= i.passing[next]) {
		// Until it is clear whether this write has an effect, no other one gets the fault.
		fault, i.hasFired, i.object = i.plan.fault, true, name
	}
	if c.isRead() {
		i.add(similar, name)
	}
	i.mutex.Unlock()
	var held *hold
	switch {
	case fault == failRead:
		return refusal(metav1.Status{Code: http.StatusInternalServerError, Message: "etcdserver: leader changed"})
	case fault == failRequest:
		return timedOut()
	case fault == staleCache:
		held = i.host.traffic.hold(c.resource.GroupResource())
	case c.isRead():
		return send()
	}

	response, err := send()
	var body []byte
	if err == nil {
		if body, err = readBody(response); err != nil {
			response = nil
		}
	}
	written, hasEffect := objectIn(body), hasSucceeded(response, err)
	i.mutex.Lock()
	defer i.mutex.Unlock()
	if hasEffect {
		delete(i.refusals, c)
	} else if err == nil && isRefusal(c, response.StatusCode) {
		i.refusals[c] = messageIn(body, response.Status)
	}
	// An update that changes nothing returns the version that the object had. So does one that ends a deletion.
	if hasEffect = hasEffect && (written == object{} || written.isDeleted || c.verb == "delete" || !i.seen[written]); hasEffect {
		i.seen[written] = true
		i.add(similar, name)
	} else {
		i.futile[next]++
	}
	if fault == "" {
		return response, err
	}
	if i.hasFired = hasEffect && i.step != 0; !i.hasFired {
		if held != nil {
			held.release()
		}
		return response, err
	}
	i.object, i.held = cmp.Or(written.name, name), held
	switch fault {
	case loseResponse:
		return timedOut()
	case restart:
		i.host.traffic.kill()
		i.endFault(func() error { return i.host.startManager(i.create, true) })
		return nil, errKilled
	default:
		i.endFault(func() error {
			ctx, cancel := context.WithTimeout(context.Background(), staleMax)
			defer cancel()
			i.host.waitForIdle(ctx, staleQuiet)
			held.release()
			return nil
		})
		return response, nil
	}
}

// add needs the mutex.
func (i *interceptor) add(similar point, name string) {
	if len(i.requests) < requestsMax {
		i.counts[similar]++
		i.requests = append(i.requests, attempt{point{similar.step, similar.call, i.counts[similar]}, name})
	}
}

// endFault runs in the background, because the step may be waiting for the controller.
func (i *interceptor) endFault(end func() error) {
	ended := make(chan struct{})
	i.ended = ended
	go func() {
		defer close(ended)
		i.err = end()
	}()
}

// waitForFault returns false if no fault that lasts has begun.
func (i *interceptor) waitForFault() (hasBegun bool, err error) {
	i.mutex.Lock()
	ended := i.ended
	i.mutex.Unlock()
	if ended == nil {
		return false, nil
	}
	<-ended
	return true, i.err
}

// waitForQuiet waits until the fault has ended and the manager is quiet.
func (i *interceptor) waitForQuiet(ctx context.Context) error {
	hadBegun, err := i.waitForFault()
	if err != nil {
		return err
	}
	err = i.host.waitForQuiet(ctx)
	if hasBegun, _ := i.waitForFault(); hasBegun != hadBegun {
		// A run has only one fault, so this happens once.
		return i.waitForQuiet(ctx)
	}
	return err
}

// met says whether the fault has affected a request, and for which object that was.
func (i *interceptor) met() (bool, string) {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	return i.hasFired && (i.held == nil || i.held.hasMet.Load()), i.object
}

func (i *interceptor) recorded() []attempt {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	return slices.Clone(i.requests)
}

func (i *interceptor) recordedFutile() map[attempt]int {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	return maps.Clone(i.futile)
}

func (i *interceptor) refused() map[call]string {
	i.mutex.Lock()
	defer i.mutex.Unlock()
	return maps.Clone(i.refusals)
}
