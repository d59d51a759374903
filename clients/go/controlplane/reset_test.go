package controlplane

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestAnUndoneResetNamesTheKeysAndTheNextStep(t *testing.T) {
	program := filepath.Join(t.TempDir(), "kvorum")
	script := "#!/bin/sh\necho 'another client keeps changing these keys: /registry/a.b/c. Stop that client' >&2; exit 2\n"
	if err := os.WriteFile(program, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	environment := &envtest.Environment{ControlPlane: envtest.ControlPlane{Etcd: &envtest.Etcd{URL: &url.URL{}}}}
	err := (&Plane{environment: environment, program: program, stateFile: "state"}).reset(t)
	if err == nil || !strings.Contains(err.Error(), "writing /registry/a.b/c. If each test has its own manager, start it after Reset") {
		t.Errorf("the error is %v", err)
	}
}
