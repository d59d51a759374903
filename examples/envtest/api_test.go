package envtest

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestTheAPIServerKeepsObjects(t *testing.T) {
	kubernetes := envtest.Environment{}
	config, err := kubernetes.Start()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := kubernetes.Stop(); err != nil {
			t.Error(err)
		}
	}()
	api, err := client.New(config, client.Options{})
	if err != nil {
		t.Fatal(err)
	}

	written := corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "greeting"},
		Data:       map[string]string{"text": "hello"},
	}
	if err := api.Create(t.Context(), &written); err != nil {
		t.Fatal(err)
	}
	var read corev1.ConfigMap
	if err := api.Get(t.Context(), client.ObjectKeyFromObject(&written), &read); err != nil {
		t.Fatal(err)
	}
	if read.Data["text"] != "hello" {
		t.Errorf("the API server returns %v", read.Data)
	}
}
