// Tests of the unpacked module. tests/clients.sh runs them. Python and Node.js have the same tests.
package kvorum_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvorum"
)

const (
	patience = time.Minute
	password = "pass: wörd"
	// With this variable, the test program is the child of one of its tests.
	role = "KVORUM_TEST_ROLE"
)

var fastLogin = []string{"--bcrypt-cost=4"}

func must[V any](value V, err error) V {
	if err != nil {
		panic(err)
	}
	return value
}

func errorOf[V any](_ V, err error) error { return err }

func equal[V comparable](t testing.TB, got, want V) {
	t.Helper()
	if got != want {
		t.Fatalf("got\n%v\nand not\n%v", got, want)
	}
}

func fails(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) || strings.Contains(err.Error(), password) {
		t.Fatalf("the error must have %q and no password: %v", text, err)
	}
}

// recorder is a test that keeps its failure.
type recorder struct {
	testing.TB
	failure error
}

func (r *recorder) Fatalf(format string, arguments ...any) {
	r.failure = fmt.Errorf(format, arguments...)
	runtime.Goexit()
}

// fatal returns the error with which a call fails its test.
func fatal(t testing.TB, call func(t testing.TB)) error {
	test, done := &recorder{TB: t}, make(chan struct{})
	go func() {
		defer close(done)
		call(test)
	}()
	<-done
	return test.failure
}

func waitUntil(t testing.TB, condition func() bool) {
	t.Helper()
	for began := time.Now(); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > patience {
			t.Fatal("the condition is not met in time")
		}
	}
}

// hasEnded is also true for a process that its new parent has not reaped.
func hasEnded(pid int) bool {
	state, _ := exec.Command("ps", "-o", "stat=", "-p", strconv.Itoa(pid)).Output()
	return regexp.MustCompile(`^\s*(Z|$)`).Match(state)
}

func exists(path string) bool { return errorOf(os.Stat(path)) == nil }

func TestEachActionOfTheBinaryHasAMethod(t *testing.T) {
	c := kvorum.StartCluster(t, kvorum.Options{})
	c.AllowFaultsWithoutEffect(t)
	lease := strings.Fields(must(c.Etcdctl("lease", "grant", "600")))[1]
	must(c.Etcdctl("put", "--lease="+lease, "/A b=%/", "leased"))
	equal(t, slices.Contains(c.Endpoints, c.AddClient(t, "db")[0]), false)
	c.ExpireLease(t, "/A b=%/")
	c.Compact(t)
	c.HoldRenewals(t, "all")
	c.ExpireTokens(t)
	c.SaveSnapshot(t)
	c.RestoreSnapshot(t)
	c.Quiet(t)
	c.AdvanceClock(t, time.Second)
	c.MoveLeader(t, "m1")
	c.AddMember(t)
	c.RemoveMember(t, "m4")
	c.IsolateClient(t, "db")
	c.DelayClient(t, "db", 2*time.Millisecond)
	c.DropConnections(t, "db")
	c.LoseResponse(t, kvorum.Selector{Prefix: "/A b&/", Client: "db", Method: "txn", Count: 2, Probability: 0.5})
	c.FailRequest(t, "no-leader", kvorum.Selector{Count: 3})
	c.DelayRequest(t, 3*time.Millisecond, kvorum.Selector{Method: "put"})
	c.LateWrite(t, kvorum.Selector{Count: 2})
	c.HoldResponse(t, kvorum.Selector{Count: 3})
	c.FailRead(t, kvorum.Selector{Count: 4})
	c.AdvanceRevision(t)
	c.HoldWatch(t, kvorum.Selector{Prefix: "a"})
	c.DelayWatch(t, 4*time.Millisecond, kvorum.Selector{Prefix: "b"})
	c.CancelWatch(t, kvorum.Selector{Prefix: "c"})
	c.CompactWatch(t, kvorum.Selector{Prefix: "d"})
	c.DelayDisk(t, "m2", 5*time.Millisecond)
	c.DelayNetwork(t, "m2", 6*time.Millisecond)
	c.FillDisk(t, "m2")
	c.FreeDisk(t, "m2")
	c.Pause(t, "m3")
	c.Resume(t, "m3")
	c.Cut(t, "m2", "m3")
	c.Isolate(t, "m3")
	c.Partition(t, "m1,m2", "m3")
	c.Heal(t)
	c.NoLeader(t, 7*time.Millisecond)
	c.Stop(t, "m3")
	c.Restart(t, "m3")
	c.Kill(t, "m3")
	c.FailDisk(t, "m2")
	var report struct{ Actions []struct{ Action string } }
	equal(t, json.Unmarshal([]byte(c.Report(t, "json")), &report), nil)
	applied, known := "", []string{"members", "leader", "report", "start", "restart-command"}
	for _, action := range report.Actions {
		applied += action.Action + "\n"
		known = append(known, strings.Fields(action.Action)[0])
	}
	equal(t, applied, string(must(os.ReadFile("../actions.txt"))))

	usage := must(exec.Command(must(kvorum.FindBinary()), "test-cluster", "actions", "--help").Output())
	_, actions, _ := strings.Cut(string(usage), "\nActions")
	var names []string
	for _, found := range regexp.MustCompile(`(?m)^  ([a-z-]+)`).FindAllStringSubmatch(actions, -1) {
		names = append(names, found[1])
	}
	slices.Sort(names)
	slices.Sort(known)
	equal(t, fmt.Sprint(known), fmt.Sprint(names))
}

// subtest keeps its failure and its clean-ups.
type subtest struct {
	testing.TB
	name     string
	failure  string
	cleanups []func()
}

func (s *subtest) Name() string                   { return s.name }
func (s *subtest) Cleanup(f func())               { s.cleanups = append(s.cleanups, f) }
func (s *subtest) Fatalf(format string, a ...any) { s.failure += fmt.Sprintf(format, a...) }

func (s *subtest) end() string {
	for _, cleanup := range slices.Backward(s.cleanups) {
		cleanup()
	}
	return s.failure
}

func TestAFaultWithoutEffectFailsOnlyItsTest(t *testing.T) {
	owner, careless, careful := &subtest{TB: t, name: "a"}, &subtest{TB: t, name: "b"}, &subtest{TB: t, name: "c"}
	server := kvorum.StartServer(owner, kvorum.Options{})
	server.HoldWatch(owner, kvorum.Selector{})
	server.LoseResponse(careless, kvorum.Selector{Prefix: "b b/"})
	server.LoseResponse(careful, kvorum.Selector{Prefix: "c/"})
	server.AllowFaultsWithoutEffect(careful)
	equal(t, careful.end(), "")
	for _, test := range []*subtest{careless, owner} {
		equal(t, strings.Count(test.end(), "had no effect"), 1)
	}
	fails(t, errors.New(owner.failure), "hold-watch")
}

func TestKeysGoToTheLeaderThatHasAMajority(t *testing.T) {
	cluster := kvorum.StartCluster(t, kvorum.Options{})
	cluster.MoveLeader(t, "m1")
	cluster.Isolate(t, "m1")
	for _, value := range []string{"", "-n ü\x00\n", strings.Repeat("x", 200_000)} {
		cluster.Put(t, "--key", value)
		equal(t, fmt.Sprint(cluster.Get(t, "--key")), value+"true")
	}
	equal(t, fmt.Sprint(cluster.Get(t, "missing")), "false")
	equal(t, cluster.Leader(t).Name == "m1", false)
	equal(t, fmt.Sprint(cluster.Members(t)[0].Faults), "[isolated]")
}

func TestAResetWorksWithTLSAPasswordAndForeignVariables(t *testing.T) {
	// This proxy never answers.
	proxy := must(net.Listen("tcp", "127.0.0.1:0"))
	defer proxy.Close()
	t.Setenv("HTTP_PROXY", "http://"+proxy.Addr().String())
	t.Setenv("HTTPS_PROXY", "http://"+proxy.Addr().String())
	t.Setenv("ETCDCTL_PASSWORD", "another")
	options := kvorum.Options{TLS: true, RootPassword: password, MemberFlags: fastLogin, Errors: "etcd"}
	server, file := kvorum.StartServer(t, options), filepath.Join(t.TempDir(), "state")
	equal(t, len(server.Endpoints) == 1 && strings.HasPrefix(server.Endpoints[0], "https:"), true)
	server.Put(t, "a", "saved")
	server.SaveState(t, file, "--exclude=kept")
	for _, key := range []string{"a", "b", "kept"} {
		server.Put(t, key, "new")
	}
	equal(t, strings.Contains(server.DiffState(t, file), "+ b\n"), true)
	server.ResetState(t, file)
	equal(t, server.DiffState(t, file), "")
	equal(t, must(server.Etcdctl("get", "--prefix", "")), "a\nsaved\nkept\nnew\n")
	fails(t, errorOf(server.Etcdctl("get", "a", "--user=nobody:"+password)), "authentication failed")
}

func TestErrorsHaveTheTextOfTheServer(t *testing.T) {
	server := kvorum.StartServer(t, kvorum.Options{})
	fails(t, server.Do("kil", "m1"), "did you mean kill?")
	fails(t, fatal(t, func(t testing.TB) { server.Kill(t, "m7") }), "POST /kill/m7: there is no member m7")
	fails(t, fatal(t, func(t testing.TB) { server.DiffState(t, t.TempDir()+"/missing") }), "No such file")
	server.FailRequest(t, "too-many-requests", kvorum.Selector{})
	fails(t, fatal(t, func(t testing.TB) { server.Put(t, "a", "b") }), "etcdserver: too many requests")
	server.Close()
	equal(t, hasEnded(server.PID), true)
	fails(t, server.Do("heal"), "the cluster has probably stopped")
}

func TestAFailedStartSaysWhy(t *testing.T) {
	empty := t.TempDir()
	options := kvorum.Options{MemberFlags: []string{"--no-such-flag"}, RootPassword: password}
	fails(t, fatal(t, func(t testing.TB) { kvorum.StartCluster(t, options) }), "no-such-flag")
	fails(t, errorOf(kvorum.NewCluster(kvorum.Options{Program: empty + "/etcd"})), empty+"/etcd")
	t.Setenv("KVORUM", empty+"/kvorum")
	fails(t, errorOf(kvorum.NewCluster(options)), empty+"/kvorum")
	t.Setenv("KVORUM", "")
	t.Setenv("PATH", empty)
	fails(t, errorOf(kvorum.NewCluster(options)), "cargo install")
}

func TestAScheduleReturnsItsReportOrFails(t *testing.T) {
	server := kvorum.StartServer(t, kvorum.Options{})
	equal(t, must(server.Schedule("at 0s: heal", kvorum.ScheduleOptions{Format: "svg"}))[:4], "<svg")
	limit := kvorum.ScheduleOptions{MaxUnavailable: 100 * time.Millisecond}
	report, err := server.Schedule("at 0s: pause m1; after 300ms: resume m1", limit)
	fails(t, err, "writes were unavailable")
	equal(t, strings.Contains(report, `"has_passed": false`), true)
	equal(t, strings.Contains(server.Report(t, "html"), "<html"), true)
}

func TestCallsTimeOut(t *testing.T) {
	server := kvorum.StartServer(t, kvorum.Options{})
	server.Timeout = time.Second
	fails(t, errorOf(server.Etcdctl("watch", "a")), "kvorum etcdctl watch has not exited in time")
	_, err := server.Schedule("end at 1m", kvorum.ScheduleOptions{Timeout: 100 * time.Millisecond})
	fails(t, err, "POST /schedule?format=json has no answer after 100ms")
	server.Timeout = 100 * time.Millisecond
	equal(t, syscall.Kill(server.PID, syscall.SIGSTOP), nil)
	fails(t, server.Do("heal"), "POST /heal has no answer after 100ms")
	server.Close()
	equal(t, hasEnded(server.PID), true)
}

func TestAStartTimesOutAndALongLogDoesNotBlock(t *testing.T) {
	binary, script := must(kvorum.FindBinary()), filepath.Join(t.TempDir(), "kvorum")
	t.Setenv("KVORUM", script)
	equal(t, os.WriteFile(script, []byte("#!/bin/sh\nexec sleep 600\n"), 0o755), nil)
	fails(t, errorOf(kvorum.NewCluster(kvorum.Options{Timeout: 100 * time.Millisecond})), "not ready after 100ms")
	noisy := "#!/bin/sh\nprintf '%1000000s' '' >&2\nexec '" + binary + "' \"$@\"\n"
	equal(t, os.WriteFile(script, []byte(noisy), 0o755), nil)
	server := kvorum.StartServer(t, kvorum.Options{LogLevel: "info"})
	waitUntil(t, func() bool { return strings.Contains(strings.ToLower(server.Log()), "info") })
	equal(t, len(server.Log()), 1<<16)
}

func TestAProgramAttachesToTheClusterOfRun(t *testing.T) {
	if os.Getenv(role) == "attached" {
		cluster := must(kvorum.AttachCluster(kvorum.Options{}))
		cluster.Put(t, "a", "b")
		cluster.Start(t)
		equal(t, fmt.Sprint(cluster.Get(t, "a")), "btrue")
		return
	}
	fails(t, errorOf(kvorum.AttachCluster(kvorum.Options{})), "kvorum run")
	t.Setenv(role, "attached")
	run := exec.Command(must(kvorum.FindBinary()), "run", "--members=1", "--tls", "--start=request",
		"--schedule=at 0s: heal", "--", os.Args[0], "-test.run="+t.Name())
	if output, err := run.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}

func TestAKilledTestLeavesNoProcessAndNoFile(t *testing.T) {
	if os.Getenv(role) == "killed" {
		equal(t, json.NewEncoder(os.Stdout).Encode(kvorum.StartServer(t, kvorum.Options{TLS: true})), nil)
		time.Sleep(patience)
		return
	}
	temporary := t.TempDir()
	test := exec.CommandContext(t.Context(), os.Args[0], "-test.run="+t.Name())
	test.Env = append(os.Environ(), role+"=killed", "TMPDIR="+temporary)
	output := must(test.StdoutPipe())
	equal(t, test.Start(), nil)
	var server kvorum.Cluster
	equal(t, json.NewDecoder(output).Decode(&server), nil)
	equal(t, exists(server.CACert) && !hasEnded(server.PID), true)
	equal(t, test.Process.Kill(), nil)
	fails(t, test.Wait(), "killed")
	waitUntil(t, func() bool {
		return hasEnded(server.PID) && !exists(filepath.Dir(server.CACert)) && len(must(os.ReadDir(temporary))) == 0
	})
}

func TestTheOptionAttachTakesTheEndpointsOfRun(t *testing.T) {
	server := kvorum.StartServer(t, kvorum.Options{Attach: true, RootPassword: "secret"})
	t.Setenv("KVORUM_TEST_CLUSTER", server.Control)
	t.Setenv("KVORUM_TEST_ENDPOINTS", "http://a,http://b")
	t.Setenv("ETCDCTL_USER", "root:secret")
	attached := kvorum.StartCluster(t, kvorum.Options{Attach: true, Errors: "etcd"})
	attached.Put(t, "key", "value")
	equal(t, attached.PID, server.PID)
	equal(t, strings.Join(attached.Endpoints, " "), "http://a http://b")
}

func TestExploreReportsBugsAndNoErrorThatIsPassedOn(t *testing.T) {
	read := func(cluster *kvorum.Cluster) (keys *[]any, err error) {
		response, err := http.Post(cluster.Endpoints[0]+"/v3/kv/range", "", strings.NewReader(`{"key":"YQ=="}`))
		if err != nil {
			return nil, err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return nil, errors.New(response.Status)
		}
		var answer struct{ Kvs *[]any }
		err = json.NewDecoder(response.Body).Decode(&answer)
		return answer.Kvs, err
	}
	if behaviour := os.Getenv(role); behaviour != "" {
		setUp := func(t *testing.T, cluster *kvorum.Cluster) { cluster.Put(t, "a", "1") }
		kvorum.Explore(t, func(t *testing.T, cluster *kvorum.Cluster) error {
			if behaviour == "parallel" {
				t.Run("late", func(t *testing.T) {
					t.Parallel()
					if keys, _ := read(cluster); keys == nil {
						t.Error("the key is missing")
					}
				})
				return nil
			}
			keys, err := read(cluster)
			if behaviour == "correct" && err != nil {
				return err
			} else if behaviour == "skip" && err != nil {
				t.Skip(err)
			} else if behaviour == "wrong" && keys == nil || len(*keys) != 1 {
				t.Fatal("the key is missing")
			}
			return nil
		}, kvorum.ExploreOptions{SetUp: setUp, Flags: []string{"--faults=fail-request"}})
		return
	}
	for behaviour, pattern := range map[string]string{
		"correct":  `(?s)Plans: 1 tried \(1 undecided\).*\nPASS`,
		"wrong":    `(?s)failed-assertion range a.*kvorum_test.go:\d+: the key is missing.*Schedule: "at the 1st.*\nFAIL`,
		"skip":     `(?s)was skipped.*1 undecided.*\nPASS`,
		"parallel": `(?s)accept exactly failed-assertion range a in test TestExplore.*\nFAIL`,
		"crash":    `(?s)crash range a.*nil pointer dereference.*\nFAIL`,
	} {
		child := exec.Command(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), role+"="+behaviour)
		if output, _ := child.CombinedOutput(); !regexp.MustCompile(pattern).Match(output) {
			t.Errorf("%s:\n%s", behaviour, output)
		}
	}
}
