package kvorum

// This file lets `kvorum explore` run a test in processes of its own.

import (
	"bytes"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvorum/internal/command"
)

const (
	// In the processes that kvorum starts, this has the name of the test and the number of its call of Explore.
	exploredVariable = "KVORUM_EXPLORED_TEST"
	// The budget is at most this part of the time until the deadline of the test.
	deadlinePart = 2
)

var (
	repeatPattern     = regexp.MustCompile(`(?m)^  repeat: +kvorum explore .*? --schedule '(.*?)' -- .*`)
	incompletePattern = regexp.MustCompile(`^incomplete: .*`)
	// The number of calls of Explore in each test that runs.
	explorations sync.Map
)

// ExploreOptions are the settings of Explore. An empty field means the default.
type ExploreOptions struct {
	// Options are those of each cluster. Members is 1 by default.
	Options
	// SetUp runs before the test, without faults.
	SetUp func(t *testing.T, cluster *Cluster)
	// Schedule is the only plan to try. The output of each bug has one.
	Schedule string
	// Flags are more flags of `kvorum explore`, such as "--strict" or "--budget=5m".
	Flags []string
}

// Explore runs a function again and again, each time on an empty store with one fault at one of its requests.
// It fails the test if a run shows a bug. Unless Flags has a --budget, it also fails if it cannot try all plans
// within 5 minutes, and within half of the time until the test's deadline.
//
// The function must return the errors of its client, because a program may fail after a fault. t.Error and
// t.Fatal mean that a result is wrong. What t.Cleanup runs gets no faults.
//
// Each run is a new process of the test program, which repeats the test up to this call.
func Explore(t *testing.T, test func(t *testing.T, cluster *Cluster) error, options ...ExploreOptions) {
	t.Helper()
	var settings ExploreOptions
	if len(options) > 1 {
		t.Fatal("Explore has several ExploreOptions; give it one")
	} else if len(options) == 1 {
		settings = options[0]
	}
	before, _ := explorations.LoadOrStore(t, 0)
	explorations.Store(t, before.(int)+1)
	t.Cleanup(func() { explorations.Delete(t) })
	name := fmt.Sprintf("%s %d", t.Name(), before)
	switch os.Getenv(exploredVariable) {
	case "":
		explore(t, name, settings)
	case name:
		runExplored(t, test, settings)
	}
}

func explore(t *testing.T, name string, settings ExploreOptions) {
	t.Helper()
	program, err := os.Executable()
	check(t, err)
	flags := []string{"explore", "--start=request"}
	if deadline, hasDeadline := t.Deadline(); hasDeadline {
		flags = append(flags, "--end-within="+(time.Until(deadline)/deadlinePart).Round(time.Second).String())
	}
	var patterns []string
	for part := range strings.SplitSeq(t.Name(), "/") {
		patterns = append(patterns, "^"+regexp.QuoteMeta(part)+"$")
	}
	// The user's own flags stay, because the test can depend on them.
	own := slices.DeleteFunc(slices.Clone(os.Args[1:]), func(word string) bool {
		return strings.HasPrefix(word, "-test.") && strings.Contains(word, "=") && !strings.HasPrefix(word, "-test.short")
	})
	run := exec.Command(command.Binary(), slices.Concat(
		flags, settings.flags(), option("--test-name", t.Name()), option("--schedule", settings.Schedule), settings.Flags,
		[]string{"--", program}, own, []string{"-test.v", "-test.count=1", "-test.run=" + strings.Join(patterns, "/")},
	)...)
	run.Env = append(os.Environ(), exploredVariable+"="+name)
	var progress bytes.Buffer
	run.Stderr = &progress
	output, err := run.Output()
	result := repeatPattern.ReplaceAllString(string(output),
		"  repeat:    with this option, it is a regression test:\n             kvorum.ExploreOptions{Schedule: \"$1\"}")
	var exit *exec.ExitError
	switch {
	case err == nil:
		t.Logf("\n%s", result)
		// The log of a test that passes is hidden.
		if left := incompletePattern.FindString(result); left != "" && !testing.Verbose() {
			fmt.Fprintf(os.Stderr, "%s: kvorum explore: %s\n", t.Name(), left)
		}
	case !errors.As(err, &exit):
		check(t, command.CannotRun(err))
	case exit.ExitCode() == 1:
		t.Errorf("\n%s", result)
	default:
		t.Errorf("\n%s%s", result, &progress)
	}
}

// runExplored runs the test once, and tells kvorum when it begins and how it ends.
func runExplored(t *testing.T, test func(t *testing.T, cluster *Cluster) error, settings ExploreOptions) {
	t.Helper()
	settings.Attach = true
	cluster := StartCluster(t, settings.Options)
	if settings.SetUp != nil {
		settings.SetUp(t, cluster)
	}
	cluster.Start(t)
	var end url.Values
	// t.Fatal ends the goroutine. A panic ends the process, and kvorum reads its message.
	defer func() {
		if end == nil && t.Skipped() {
			end = url.Values{"error": {t.Name() + ": the test was skipped"}}
		}
		// This runs after parallel subtests, and before the test's own clean-up.
		t.Cleanup(func() {
			if len(end) == 0 && t.Failed() {
				end = url.Values{"assertion": {t.Name() + "; the output has its line"}}
			}
			if end != nil {
				_, err := cluster.request("POST", "/end?"+end.Encode(), "", cluster.Timeout)
				check(t, err)
			}
		})
	}()

	if err := test(t, cluster); err != nil && !t.Failed() {
		end = url.Values{"error": {fmt.Sprintf("%s: %v", t.Name(), err)}}
		t.Fatal(err)
	}
	end = url.Values{}
	t.SkipNow()
}
