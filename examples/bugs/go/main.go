// Command bugs has programs with one usual bug each. With --fixed, they are correct.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// Each program starts its work, and returns when it may end. It exits if its invariant is violated.
var programs = map[string]func(end time.Time){
	"lock-without-fencing": lockWithoutFencing,
	"lost-session":         lostSession,
	"mutex":                mutex,
	"watch-from-now":       watchFromNow,
	"watch-compacted":      watchCompacted,
	"watch-without-leader": watchWithoutLeader,
}

var (
	fixed     = flag.Bool("fixed", false, "run without the bug")
	noCheck   = flag.Bool("no-check", false, "do not check the invariant")
	seconds   = flag.Int("seconds", 35, "how long to run")
	endpoints = strings.Split(os.Getenv("ETCDCTL_ENDPOINTS"), ",")
	checks    atomic.Int64 // How often the invariant has held.
)

// The time between two steps of a loop.
const pause = 100 * time.Millisecond

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 || programs[os.Args[1]] == nil || endpoints[0] == "" {
		names := strings.Join(slices.Sorted(maps.Keys(programs)), "|")
		log.Printf("usage: ETCDCTL_ENDPOINTS=URL,... bugs %s [--fixed] [--no-check] [--seconds N]", names)
		os.Exit(2)
	}
	_ = flag.CommandLine.Parse(os.Args[2:]) // It exits after an error.
	programs[os.Args[1]](time.Now().Add(time.Duration(*seconds) * time.Second))
	fmt.Printf("ok: %d checks\n", checks.Load())
}

// check exits with the message unless the invariant holds.
func check(holds bool, format string, values ...any) {
	if !holds && !*noCheck {
		log.Fatalf("violated: "+format, values...)
	}
	checks.Add(1)
}

func connect(endpoints ...string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		log.Print(err)
		os.Exit(2)
	}
	return client
}

// retry repeats a call, each time with a timeout, until it succeeds. That must be safe for the call.
func retry[T any](call func(context.Context) (T, error)) T {
	for ; ; time.Sleep(pause) {
		ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), time.Second)
		result, err := call(ctx)
		cancel()
		if err == nil {
			return result
		}
	}
}

// newSession grants the lease itself, because NewSession would do that without a timeout.
func newSession(client *clientv3.Client, ttl int64) *concurrency.Session {
	return retry(func(ctx context.Context) (*concurrency.Session, error) {
		lease, err := client.Grant(ctx, ttl)
		if err != nil {
			return nil, err
		}
		return concurrency.NewSession(client, concurrency.WithLease(lease.ID))
	})
}

// unlessExpired drops the error "lease not found", against which a retry does not help.
func unlessExpired(err error) error {
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return nil
	}
	return err
}
