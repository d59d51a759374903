package envtest

import (
	"os"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/controlplane"
)

func TestEnvironmentsReuseAControlPlaneOneAfterAnother(t *testing.T) {
	if os.Getenv("KVORUM_REUSE") == "" {
		t.Skip("it needs $KVORUM_REUSE")
	}
	failsWith := func(environment *envtest.Environment, text string) {
		t.Helper()
		if _, err := environment.Start(); err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("the error is %v, and lacks %q", err, text)
		}
		must(t, environment.Stop())
	}
	first, second := &envtest.Environment{}, &envtest.Environment{}
	controlplane.New(first)
	controlplane.New(second)
	failsWith(second, "another suite uses the control plane")
	first.ControlPlane.GetAPIServer().Configure().Set("feature-gates", "AllAlpha=true")
	failsWith(first, "have changed after New")

	third := &envtest.Environment{}
	must(t, controlplane.New(third).UseControllers())
	_, err := third.Start()
	must(t, err)
	user, err := third.AddUser(envtest.User{Name: "guest"}, nil)
	must(t, err)
	_, err = kubernetes.NewForConfigOrDie(user.Config()).CoreV1().Secrets("").List(t.Context(), metav1.ListOptions{})
	if !apierrors.IsForbidden(err) || !strings.Contains(err.Error(), "guest") {
		t.Errorf("the request of a user without rights returns %v", err)
	}
	must(t, third.Stop())
}
