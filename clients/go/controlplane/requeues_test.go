package controlplane

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-logr/logr/funcr"
	"k8s.io/client-go/util/workqueue"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"
	"sigs.k8s.io/controller-runtime/pkg/source"
)

// This test fails if a version of controller-runtime logs other messages.
func TestTheLogOfAControllerShowsItsRequeues(t *testing.T) {
	var q requeues
	var errorsLogged, infosLogged atomic.Int32
	next := funcr.New(func(_, line string) {
		if strings.Contains(line, `"msg"="Reconciler error"`) {
			errorsLogged.Add(1)
		} else if strings.Contains(line, `"level"=5`) {
			infosLogged.Add(1)
		}
	}, funcr.Options{})
	unloggedBefore, yes, calls := q.unlogged(), true, 0
	c, err := controller.NewUnmanaged("widget", controller.Options{
		Logger:             q.logger(next),
		SkipNameValidation: &yes,
		RateLimiter:        workqueue.NewTypedItemExponentialFailureRateLimiter[reconcile.Request](time.Hour, time.Hour),
		Reconciler: reconcile.Func(func(_ context.Context, request reconcile.Request) (reconcile.Result, error) {
			switch request.Name {
			case "failing":
				return reconcile.Result{}, errors.New("no")
			case "terminal":
				return reconcile.Result{}, reconcile.TerminalError(errors.New("never"))
			case "finishing":
				if calls++; calls > 1 {
					return reconcile.Result{}, nil
				}
				return reconcile.Result{RequeueAfter: 10 * time.Millisecond}, nil
			}
			return reconcile.Result{RequeueAfter: time.Minute}, nil
		}),
	})
	if err == nil {
		err = c.Watch(source.Func(func(_ context.Context, queue workqueue.TypedRateLimitingInterface[reconcile.Request]) error {
			var request reconcile.Request
			for _, request.Name = range []string{"failing", "terminal", "finishing", "periodic"} {
				queue.Add(request)
			}
			request.Name = "delayed"
			queue.AddAfter(request, time.Hour)
			return nil
		}))
	}
	if err != nil {
		t.Fatal(err)
	}
	go c.Start(t.Context())
	want := "[the reconcile of widget failing has failed: no the reconcile of widget periodic has returned RequeueAfter 1m0s] 1 2 0"
	got := ""
	for began := time.Now(); got != want && time.Since(began) < timeout; time.Sleep(poll) {
		got = fmt.Sprint(q.list(), q.unlogged()-unloggedBefore, errorsLogged.Load(), infosLogged.Load())
	}
	if got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestOnlyAReconcileWhoseTimeHasComeIsARepeat(t *testing.T) {
	var q requeues
	for _, test := range []struct {
		next    requeue
		repeats int
	}{{requeue{failure: "no"}, 0}, {requeue{failure: "no"}, 1}, {requeue{after: time.Hour}, 2}, {requeue{after: time.Hour}, 0}} {
		if q.set("widget lamp", &test.next); q.list()[0].repeats != test.repeats {
			t.Errorf("%v has %d repeats, want %d", test.next, q.list()[0].repeats, test.repeats)
		}
	}
}

// Only the first call of SetLogger in a process has an effect.
var globalLog []string

func TestTheUsersLoggerStillNamesTheCaller(t *testing.T) {
	globalLog = nil
	log.SetLogger(funcr.New(func(_, line string) { globalLog = append(globalLog, line) }, funcr.Options{LogCaller: funcr.All}))
	logger := new(requeues).logger(log.Log)
	logger.Info("one")
	logger.WithName("a").WithValues("b", "c").Error(nil, "two")
	if got := strings.Join(globalLog, "\n"); strings.Count(got, `"requeues_test.go"`) != 2 {
		t.Error(got)
	}
}

func TestATimerOutlivesAnEarlierReconcileThatSucceeds(t *testing.T) {
	for after, want := range map[time.Duration]bool{0: false, time.Minute: true, time.Hour: false} {
		var q requeues
		q.set("widget lamp", &requeue{after: after})
		if q.set("widget lamp", nil); q.hasLeftover() != want || len(q.list()) > 0 {
			t.Errorf("after a timer of %v: got %v and %v", after, q.hasLeftover(), q.list())
		}
		if q.clear(); q.hasLeftover() {
			t.Errorf("a timer of %v outlives its manager", after)
		}
	}
}
