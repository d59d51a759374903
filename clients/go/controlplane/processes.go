package controlplane

// This file tells envtest how to start the store and the API server.

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/internal/command"
)

// The names of envtest's temporary directories begin with this.
const temporaryPrefix = "k8s_test_framework_"

// New makes kvorum the store of an environment that has not started yet, also with DownloadBinaryAssets. If Etcd.Path
// or $TEST_ASSET_ETCD names an etcd, that is the store, and everything works except for Fault and UseMembers.
//
// The store and the API server end with this process, also after a panic. For that, environment.Start writes a
// script to kvorum/envtest in your cache directory, and sets APIServer.Path to it. envtest's temporary directories
// remain after a panic.
//
// The CRDs that environment.Start installs get an earlier time in their condition Established, because the API server
// delays each create by 2 seconds while its CRD is new.
//
// Code that looks for a cluster by itself, as ctrl.GetConfig does, gets a server that does not exist after New, unless
// the environment uses an existing cluster. Code that names ~/.kube/config itself still reaches your real one.
//
// If $KVORUM_REUSE names a control plane that `kvorum kubernetes` runs, New resets that one, and environment.Start
// starts nothing.
func New(environment *envtest.Environment) *Plane {
	plane := &Plane{environment: environment, program: command.Binary()}
	if environment.ControlPlane.Etcd == nil {
		environment.ControlPlane.Etcd = &envtest.Etcd{}
	}
	if strings.TrimSpace(os.Getenv(reuseVariable)) != "" {
		plane.reuse()
		return plane
	}
	if !usesExistingCluster(environment) {
		hideRealCluster()
	}
	store := environment.ControlPlane.Etcd
	store.Path = cmp.Or(store.Path, os.Getenv("TEST_ASSET_ETCD"), plane.program)
	// If the store cannot run, environment.Start says so.
	if help, _ := exec.Command(store.Path, "--help").Output(); bytes.Contains(help, []byte("--listen-control-url")) {
		plane.program = store.Path
		plane.urlsFile = filepath.Join(os.TempDir(), "kvorum-"+rand.Text()+".json")
		store.Configure().Set("listen-control-url", "http://127.0.0.1:0").Set("listen-urls-file", plane.urlsFile).
			Set("exit-with-parent", "true")
	} else if script, err := plane.supervised(store.Path); err == nil {
		store.Path = script
	}
	plane.storePath = store.Path
	plane.addHooks()
	return plane
}

// UseMembers makes the store a cluster with etcd's errors, so that Fault takes faults of members. Call it
// before environment.Start. ETCD_TEST_MEMBERS=3 does the same.
func (p *Plane) UseMembers(count int) error {
	switch {
	case p.reused != nil:
		return p.reused.checkMembers(count)
	case p.urlsFile == "":
		return errNotKvorum
	case p.environment.Config != nil:
		return errors.New("the store already runs: call UseMembers before environment.Start")
	}
	p.environment.ControlPlane.Etcd.Configure().Set("test-members", strconv.Itoa(count))
	return nil
}

// beforeStore runs when envtest has found or downloaded its programs, and is about to start the store.
func (p *Plane) beforeStore() {
	p.shortenCRDPoll()
	// After a failed attempt, the path is that of the script.
	if server := p.environment.ControlPlane.GetAPIServer(); server.Path != "" && server.Path != p.apiServerScript {
		p.apiServerPath = server.Path
		// Without a script, envtest starts the program itself.
		if script, err := p.supervised(server.Path); err == nil {
			server.Path, p.apiServerScript = script, script
		}
		if p.controllers != nil {
			limitShutdown(server)
		}
	}
	if store := p.environment.ControlPlane.Etcd; p.environment.DownloadBinaryAssets && store.Path != p.storePath {
		startInstead(store, p.storePath)
	}
	p.enableAuditLog()
}

// startInstead replaces the downloaded etcd, which store.Start is about to run. It is too late to change only the
// path. So this is a second store.Start, after which the first one finds a running store and returns.
func startInstead(store *envtest.Etcd, path string) {
	store.Path = path
	// envtest removes a directory only if the last Start has created it. This one is still empty.
	if strings.HasPrefix(filepath.Base(store.DataDir), temporaryPrefix) && os.Remove(store.DataDir) == nil {
		store.DataDir = ""
	}
	// After an error, the first Start runs the same program again, and reports its error.
	_ = store.Start()
}

// expectedAPIServer returns the program that envtest is going to start, or "" if that is not known yet.
func (p *Plane) expectedAPIServer() string {
	if p.reused != nil {
		return p.apiServerPath
	}
	if p.environment.DownloadBinaryAssets {
		return ""
	}
	// This is the order in which envtest looks.
	path := cmp.Or(p.environment.ControlPlane.GetAPIServer().Path, os.Getenv("TEST_ASSET_KUBE_APISERVER"))
	if assets := cmp.Or(os.Getenv("KUBEBUILDER_ASSETS"), p.environment.BinaryAssetsDirectory); assets != "" {
		path = cmp.Or(path, filepath.Join(assets, "kube-apiserver"))
	}
	return path
}
