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
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/controller-runtime/pkg/client"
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

func TestOnlyTheCRDsOfEnvtestLookOld(t *testing.T) {
	plane.Reset(t)
	// It returns how long before its creation the CRD was established.
	lead := func(crd *unstructured.Unstructured) (lead time.Duration) {
		eventually(t, func() bool {
			must(t, plane.api.Get(t.Context(), client.ObjectKeyFromObject(crd), crd))
			conditions, _, _ := unstructured.NestedSlice(crd.Object, "status", "conditions")
			for _, one := range conditions {
				if condition := one.(map[string]any); condition["type"] == "Established" && condition["status"] == "True" {
					since, err := time.Parse(time.RFC3339, condition["lastTransitionTime"].(string))
					must(t, err)
					lead = crd.GetCreationTimestamp().Sub(since)
					return true
				}
			}
			return false
		})
		return lead
	}
	ofEnvtest, ofTest := object(t, sameNames[1]), object(t, sameNames[1])
	ofEnvtest.SetName("widgets.example.com")
	must(t, plane.api.Create(t.Context(), ofTest))
	if ofEnvtest, ofTest := lead(ofEnvtest), lead(ofTest); ofEnvtest < 5*time.Second || ofTest > 0 {
		t.Errorf("the CRD of envtest was established %v before its creation, and that of the test %v", ofEnvtest, ofTest)
	}
	if config := plane.environment.Config; config.WrapTransport != nil || config.AuthProvider != nil {
		t.Error("the config of the test still has a hook")
	}
}
