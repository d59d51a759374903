package controlplane

// This file follows which objects the controllers will reconcile again. controller-runtime has no API for
// that, but it logs the result of each reconcile.

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-logr/logr"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
)

// controller-runtime logs the results of reconciles at this level.
const resultLevel = 5

// requeue is an object that a controller will reconcile again.
type requeue struct {
	// A text such as "widget default/lamp".
	name string
	// The error of the last reconcile, if it had one.
	failure string
	// The value of RequeueAfter. It is 0 if the rate limiter chooses the time, which is then unknown.
	after time.Duration
	due   time.Time
	// So often in a row, its time has come and the controller has asked for another reconcile.
	repeats int
}

func (r requeue) String() string {
	switch {
	case r.failure != "":
		return fmt.Sprintf("the reconcile of %s has failed: %s", r.name, r.failure)
	case r.after > 0:
		return fmt.Sprintf("the reconcile of %s has returned RequeueAfter %v", r.name, r.after)
	default:
		return fmt.Sprintf("the reconcile of %s has returned Requeue", r.name)
	}
}

// requeues has at most one entry for each controller and object.
type requeues struct {
	mutex   sync.Mutex
	pending map[string]requeue
	// The number of all requeues that were logged.
	logged float64
	// By this time, the timers have ended that were running when a reconcile of their object succeeded.
	leftoverEnd time.Time
}

// set records the result of a reconcile. It is nil if the controller is done with the object.
func (q *requeues) set(name string, next *requeue) {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if next == nil {
		last := q.pending[name]
		// Its reconcile needs a moment to begin.
		end := last.due.Add(shortQuiet)
		if left := time.Until(last.due); left > 0 && left <= repairMax && end.After(q.leftoverEnd) {
			q.leftoverEnd = end
		}
		delete(q.pending, name)
		return
	}
	next.name, next.due = name, time.Now().Add(next.after)
	if last, has := q.pending[name]; has && !time.Now().Before(last.due) {
		next.repeats = last.repeats + 1
	} else if q.pending == nil {
		q.pending = map[string]requeue{}
	}
	q.pending[name] = *next
	q.logged++
}

func (q *requeues) list() []requeue {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	return slices.SortedFunc(maps.Values(q.pending), func(a, b requeue) int { return strings.Compare(a.name, b.name) })
}

func (q *requeues) resetRepeats() {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	for name, one := range q.pending {
		one.repeats = 0
		q.pending[name] = one
	}
}

func (q *requeues) clear() {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.pending, q.leftoverEnd = nil, time.Time{}
}

// hasLeftover is true while a timer may run whose object is done. Only a priority queue cancels such a timer.
func (q *requeues) hasLeftover() bool {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	return time.Now().Before(q.leftoverEnd)
}

// unlogged counts the other delayed items of the work queues in this process: those of event handlers, and
// those of controllers with another logger.
func (q *requeues) unlogged() float64 {
	all := metric("workqueue_retries_total")
	q.mutex.Lock()
	defer q.mutex.Unlock()
	return all - q.logged
}

// resultSink reads the results of reconciles, and passes the whole log on.
type resultSink struct {
	next                        logr.Logger
	requeues                    *requeues
	controller, namespace, name string
}

func (q *requeues) logger(next logr.Logger) logr.Logger {
	// A call passes a method of Logger and one of resultSink. log.Log ignores a depth, but what it derives does not.
	return logr.New(resultSink{next: next.WithValues().WithCallDepth(2), requeues: q})
}

func (s resultSink) Init(logr.RuntimeInfo) {}

func (s resultSink) Enabled(level int) bool { return level == resultLevel || s.next.V(level).Enabled() }

func (s resultSink) Info(level int, message string, values ...any) {
	if rest, isRequeue := strings.CutPrefix(message, "Reconcile done, requeueing"); isRequeue {
		after, _ := time.ParseDuration(strings.TrimPrefix(rest, " after "))
		s.record(&requeue{after: after})
	} else if message == "Reconcile successful" && level == resultLevel {
		s.record(nil)
	}
	s.next.V(level).Info(message, values...)
}

func (s resultSink) Error(err error, message string, values ...any) {
	switch {
	case message != "Reconciler error" || err == nil:
	case errors.Is(err, reconcile.TerminalError(nil)):
		s.record(nil)
	default:
		s.record(&requeue{failure: err.Error()})
	}
	s.next.Error(err, message, values...)
}

// record leaves out a controller with its own type of request, because its log does not name the object.
func (s resultSink) record(next *requeue) {
	if s.name != "" {
		s.requeues.set(s.controller+" "+strings.TrimPrefix(s.namespace+"/"+s.name, "/"), next)
	}
}

func (s resultSink) WithValues(values ...any) logr.LogSink {
	for at := 1; at < len(values); at += 2 {
		switch text, _ := values[at].(string); values[at-1] {
		case "controller":
			s.controller = text
		case "namespace":
			s.namespace = text
		case "name":
			s.name = text
		}
	}
	s.next = s.next.WithValues(values...)
	return s
}

func (s resultSink) WithName(name string) logr.LogSink {
	s.next = s.next.WithName(name)
	return s
}

func (s resultSink) WithCallDepth(depth int) logr.LogSink {
	s.next = s.next.WithCallDepth(depth)
	return s
}
