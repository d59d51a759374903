// Package kvorum starts etcd-compatible servers and clusters for tests, with faults on demand.
//
//	cluster := kvorum.StartCluster(t, kvorum.Options{})
//	cluster.Put(t, "greeting", "hello")
//	cluster.Kill(t, "leader")
//	value, found := cluster.Get(t, "greeting")
//
// It runs the binary in $KVORUM, or else the kvorum in $PATH. A function that takes a T fails the test after
// an error. The others return the error. This package imports only the standard library.
package kvorum

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"kvorum/internal/command"
)

const (
	// Longer than the cluster waits for a leader, so that its own error arrives first.
	defaultTimeout = time.Minute
	// Only so much of the end of a log is read.
	logBytesMax = 1 << 16
	// The longest line that a cluster can write when it is ready.
	readyBytesMax = 1 << 20
)

var warningPattern = regexp.MustCompile(`(?m)^kvorum: warning: .*`)

// T is the part of testing.TB that this package needs. GinkgoT() has it too.
type T interface {
	Helper()
	Cleanup(func())
	Logf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// Options are the flags of `kvorum test-cluster`, and a timeout. An empty field means the default.
type Options struct {
	// Members is 3 by default.
	Members int
	// Errors is "kvorum" if the members retry requests after a change of leader. By default these fail as in etcd.
	Errors string
	// MemberFlags are flags for each member, such as "--max-txn-ops=10".
	MemberFlags []string
	// TLS makes clients need TLS and a certificate.
	TLS bool
	// RootPassword adds the user root with this password, and enables authentication.
	RootPassword string
	// Program runs each member as a process of this program, such as etcd.
	Program string
	// LogLevel is "debug", "info", "warn" or "error".
	LogLevel string
	// Timeout is for the start and for each call. The default is one minute.
	Timeout time.Duration
	// Attach uses the cluster of `kvorum run` or `explore`, if the test runs below one. The flags
	// then have no effect.
	Attach bool
}

// Cluster is a running cluster. Several goroutines can use it. An action returns when it has taken effect.
//
// A member is "m1", "m2", ..., "leader", "follower" or "all".
type Cluster struct {
	// Endpoints are the client URLs at the start. Members also has those of added members.
	Endpoints []string
	// Control is the URL of the HTTP API.
	Control string
	// PID is the ID of the cluster's process.
	PID int
	// With TLS, these are the paths of the files that a client needs.
	CACert, Cert, Key string
	// Timeout is the time after which each call fails.
	Timeout time.Duration `json:"-"`

	binary, rootPassword string
	// These are nil if the cluster is attached.
	process *exec.Cmd
	log     *os.File
	ending  sync.Once
	isEnded atomic.Bool
	// The faults that tests have caused.
	faults faultChecks
}

// FindBinary returns the path of the binary. Its error says how to get one.
func FindBinary() (string, error) {
	path, err := exec.LookPath(command.Binary())
	if err != nil {
		return "", command.CannotRun(err)
	}
	return path, nil
}

// StartCluster starts a cluster that ends with the test. The test's log then gets that of the members.
// The test fails if one of its faults has had no effect.
func StartCluster(t T, options Options) *Cluster {
	t.Helper()
	cluster, err := NewCluster(options)
	check(t, err)
	t.Cleanup(func() {
		t.Helper()
		if log := cluster.end(cluster.Timeout); log != "" {
			t.Logf("the log of kvorum:\n%s", log)
			// A test that passes does not show its log.
			for _, warning := range warningPattern.FindAllString(log, -1) {
				fmt.Fprintln(os.Stderr, warning)
			}
		}
	})
	cluster.faults.owner = t
	t.Cleanup(func() {
		t.Helper()
		cluster.checkFaults(t, nil)
	})
	return cluster
}

// StartServer starts one server, which is a cluster of one member. It ends with the test.
func StartServer(t T, options Options) *Cluster {
	t.Helper()
	options.Members = 1
	return StartCluster(t, options)
}

// NewCluster starts a cluster outside of a test, as in TestMain. It ends with Close, or with this process.
func NewCluster(options Options) (*Cluster, error) {
	if endpoints := os.Getenv("KVORUM_TEST_ENDPOINTS"); options.Attach && endpoints != "" {
		_, options.RootPassword, _ = strings.Cut(os.Getenv("ETCDCTL_USER"), "root:")
		c, err := AttachCluster(options)
		if err == nil {
			// Faults of clients affect only these.
			c.Endpoints = strings.Split(endpoints, ",")
		}
		return c, err
	}
	c, err := unstarted(options)
	if err != nil {
		return nil, err
	}
	output, input, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("cannot create a pipe: %w; check the limit of open files", err)
	}
	defer output.Close()
	defer input.Close()
	// Unlike a pipe, a file needs no reader. It has no name, so it cannot stay behind.
	if c.log, err = os.CreateTemp("", "kvorum-*.log"); err != nil {
		return nil, fmt.Errorf("cannot create a file for the log: %w; check $TMPDIR", err)
	}
	_ = os.Remove(c.log.Name())
	c.process = exec.Command(c.binary, append([]string{"test-cluster"}, options.flags()...)...)
	c.process.Stdout, c.process.Stderr = input, c.log
	if err := c.process.Start(); err != nil {
		c.log.Close()
		return nil, command.CannotRun(err)
	}
	input.Close()
	// A pipe has deadlines on all systems for which there is a binary.
	_ = output.SetReadDeadline(time.Now().Add(c.Timeout))
	switch err := json.NewDecoder(io.LimitReader(output, readyBytesMax)).Decode(c); {
	case err == nil:
		return c, nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		text := fmt.Sprintf("the cluster is not ready after %v; raise the timeout\n%s", c.Timeout, c.end(0))
		return nil, errors.New(strings.TrimSpace(text))
	default:
		reason := cmp.Or(strings.TrimSpace(c.end(c.Timeout)), c.binary+" gives no reason; check that it is kvorum")
		return nil, fmt.Errorf("the cluster has not started: %s", reason)
	}
}

// AttachCluster returns the cluster of the `kvorum run` that has started this program. Of the
// options, it uses only RootPassword and Timeout.
func AttachCluster(options Options) (*Cluster, error) {
	c, err := unstarted(options)
	if err != nil {
		return nil, err
	}
	if c.Control = os.Getenv("KVORUM_TEST_CLUSTER"); !strings.HasPrefix(c.Control, "http://") {
		return nil, errors.New("$KVORUM_TEST_CLUSTER has no URL; run this program with `kvorum run`")
	}
	if err := c.ask("GET", "/", c); err != nil {
		return nil, err
	}
	return c, nil
}

func unstarted(options Options) (*Cluster, error) {
	binary, err := FindBinary()
	timeout := cmp.Or(options.Timeout, defaultTimeout)
	return &Cluster{Timeout: timeout, binary: binary, rootPassword: options.RootPassword}, err
}

func (o Options) flags() []string {
	return append([]string{"--tls=" + strconv.FormatBool(o.TLS)}, slices.Concat(
		option("--members", o.Members),
		option("--errors", o.Errors),
		option("--member-flags", strings.Join(o.MemberFlags, " ")),
		option("--root-password", o.RootPassword),
		option("--program", o.Program),
		option("--log-level", o.LogLevel),
	)...)
}

// option returns "name=value", or nothing if the value is empty.
func option[V comparable](name string, value V) []string {
	var empty V
	if value == empty {
		return nil
	}
	return []string{fmt.Sprintf("%s=%v", name, value)}
}

// Close ends the cluster, unless it is attached, and writes its log to standard error.
func (c *Cluster) Close() {
	fmt.Fprint(os.Stderr, c.end(c.Timeout))
}

// end sends a SIGTERM, and after the timeout a SIGKILL. The first call returns the log.
func (c *Cluster) end(timeout time.Duration) (log string) {
	if c.process == nil {
		return ""
	}
	c.ending.Do(func() {
		c.isEnded.Store(true)
		// These fail if the process has ended already. Its log says why.
		_ = c.process.Process.Signal(syscall.SIGTERM)
		timer := time.AfterFunc(timeout, func() { _ = c.process.Process.Kill() })
		_ = c.process.Wait()
		timer.Stop()
		log = c.Log()
		c.log.Close()
	})
	return log
}

// Log returns the last 64 KiB of the members' log. It is empty if the cluster is attached or closed.
func (c *Cluster) Log() string {
	info, err := c.log.Stat()
	if err != nil {
		return ""
	}
	log, _ := io.ReadAll(io.NewSectionReader(c.log, max(0, info.Size()-logBytesMax), logBytesMax))
	return string(log)
}

func check(t T, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}
