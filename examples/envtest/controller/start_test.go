package controller

// These tests check what the package does inside environment.Start. A suite of your own needs none of them.

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha512"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/controlplane"
)

// installed returns the path of a program beside the API server.
func installed(name string) string {
	if server := os.Getenv("TEST_ASSET_KUBE_APISERVER"); server != "" {
		return filepath.Join(filepath.Dir(server), name)
	}
	return filepath.Join(cmp.Or(os.Getenv("KUBEBUILDER_ASSETS"), "/usr/local/kubebuilder/bin"), name)
}

// downloading returns an environment that downloads its programs from a server of this test. They are scripts, and
// the etcd among them fails.
func downloading(t *testing.T) *envtest.Environment {
	var archive bytes.Buffer
	compressed := gzip.NewWriter(&archive)
	files := tar.NewWriter(compressed)
	for name, command := range map[string]string{
		"etcd":           "exit 1",
		"kubectl":        "exit 1",
		"kube-apiserver": fmt.Sprintf(`exec '%s' "$@"`, installed("kube-apiserver")),
	} {
		script := "#!/bin/sh\n" + command + "\n"
		must(t, files.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(script))}))
		_, err := files.Write([]byte(script))
		must(t, err)
	}
	must(t, errors.Join(files.Close(), compressed.Close()))
	server := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		if request.URL.Path == "/archive" {
			_, _ = response.Write(archive.Bytes())
			return
		}
		fmt.Fprintf(response, `{"releases": {"v1.2.3": {"envtest-v1.2.3-%s-%s.tar.gz": {"hash": "%x", "selfLink": "http://%s/archive"}}}}`,
			runtime.GOOS, runtime.GOARCH, sha512.Sum512(archive.Bytes()), request.Host)
	}))
	t.Cleanup(server.Close)
	// The cache would get a script for each of these directories.
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("KUBECONFIG", os.Getenv("KUBECONFIG"))
	return &envtest.Environment{
		DownloadBinaryAssets:         true,
		DownloadBinaryAssetsIndexURL: server.URL + "/index",
		DownloadBinaryAssetsVersion:  "1.2",
		BinaryAssetsDirectory:        t.TempDir(),
	}
}

func TestKvorumIsTheStoreOfADownloadedAPIServer(t *testing.T) {
	temporary := t.TempDir()
	environment := downloading(t)
	t.Setenv("TMPDIR", temporary)
	s, err := start(environment)
	t.Cleanup(func() {
		must(t, s.stop())
		if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
			t.Errorf("the control plane has left %v: %v", left, err)
		}
	})
	must(t, err)
	s.Fault(t, "fail-request too-many-requests", "configmaps")
	if s.api.Create(t.Context(), settings("lamp")) == nil {
		t.Error("the fault has no effect")
	}
	script, err := os.ReadFile(environment.ControlPlane.APIServer.Path)
	must(t, err)
	if text := string(script); !strings.Contains(text, "supervise $PPID -- '"+environment.BinaryAssetsDirectory) {
		t.Errorf("the downloaded API server does not end with this process:\n%s", text)
	}
}

func TestAFailedDownloadFailsTheStart(t *testing.T) {
	environment := downloading(t)
	controlplane.New(environment)
	// A setting after New counts too.
	environment.DownloadBinaryAssetsVersion = "1.9.9"
	if _, err := environment.Start(); err == nil || !strings.Contains(err.Error(), "for version v1.9.9") {
		t.Errorf("the error is %v", err)
	}
}
