package controlplane

// This file tells envtest how to start the store and the API server.

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/internal/command"
)

// New makes kvorum the store of an environment that has not started yet. If Etcd.Path or $TEST_ASSET_ETCD
// names an etcd, or with DownloadBinaryAssets, etcd is the store, and everything works except for Fault and
// UseMembers.
//
// The store and the API server end with this process, also after a panic, except with DownloadBinaryAssets.
// If you set BinaryAssetsDirectory, that holds for the API server only if New comes after the assignment.
// It does not hold for a kube-apiserver that is only in envtest's default directory, /usr/local/kubebuilder/bin.
// To end the API server, New writes a script to kvorum/envtest in your cache directory, and sets APIServer.Path
// to it. envtest's temporary directories remain after a panic.
//
// Code that looks for a cluster by itself, as ctrl.GetConfig does, gets a server that does not exist after New, unless
// the environment uses an existing cluster. So it cannot reach your real one.
func New(environment *envtest.Environment) *Plane {
	hideRealCluster(environment)
	plane := &Plane{environment: environment, program: command.Binary()}
	if environment.DownloadBinaryAssets {
		// envtest replaces the paths.
		return plane
	}
	if environment.ControlPlane.Etcd == nil {
		environment.ControlPlane.Etcd = &envtest.Etcd{}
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
	// This is the order in which envtest looks. Without a script, it starts the program itself.
	server := environment.ControlPlane.GetAPIServer()
	path := cmp.Or(server.Path, os.Getenv("TEST_ASSET_KUBE_APISERVER"))
	// envtest's default directory is left out, because BinaryAssetsDirectory may be set later.
	if assets := cmp.Or(os.Getenv("KUBEBUILDER_ASSETS"), environment.BinaryAssetsDirectory); assets != "" {
		path = cmp.Or(path, filepath.Join(assets, "kube-apiserver"))
	}
	if path == "" {
		return plane
	}
	if script, err := plane.supervised(path); err == nil {
		server.Path = script
	}
	return plane
}

// UseMembers makes the store a cluster with etcd's errors, so that Fault takes faults of members. Call it
// before environment.Start. ETCD_TEST_MEMBERS=3 does the same.
func (p *Plane) UseMembers(count int) error {
	switch {
	case p.urlsFile == "":
		return errNotKvorum
	case p.environment.Config != nil:
		return errors.New("the store already runs: call UseMembers before environment.Start")
	}
	p.environment.ControlPlane.Etcd.Configure().Set("test-members", strconv.Itoa(count))
	return nil
}

// supervised returns a script that runs a program until the script's parent ends. envtest can start it again
// at any time, so it is in the user's cache and not in a temporary directory.
func (p *Plane) supervised(program string) (string, error) {
	supervisor, errSupervisor := quotedPath(p.program)
	quoted, errProgram := quotedPath(program)
	cache, errCache := os.UserCacheDir()
	if err := errors.Join(errSupervisor, errProgram, errCache); err != nil {
		return "", err
	}
	text := fmt.Sprintf("#!/bin/sh\nexec %s test-cluster supervise $PPID -- %s \"$@\"\n", supervisor, quoted)
	hash := sha256.Sum256([]byte(text))
	// The errors of envtest have the name of the file.
	script := filepath.Join(cache, "kvorum", "envtest", fmt.Sprintf("%x", hash[:8]), filepath.Base(program))
	if _, err := os.Stat(script); err != nil {
		// Other packages are tested at the same time, so the script must appear complete.
		draft := script + rand.Text()
		err := errors.Join(os.MkdirAll(filepath.Dir(script), 0o700), os.WriteFile(draft, []byte(text), 0o700))
		if err != nil || os.Rename(draft, script) != nil {
			return "", errors.Join(errors.New("cannot write the script"), err, os.Remove(draft))
		}
	}
	// This fails if the file system allows no programs.
	return exec.LookPath(script)
}

// quotedPath returns the absolute path of a program as one word of a shell.
func quotedPath(program string) (string, error) {
	path, err := exec.LookPath(program)
	if err == nil {
		path, err = filepath.Abs(path)
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'", err
}
