package controlplane

// This file removes the waits between the installation of the CRDs and the first custom object.

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
)

const (
	// envtest looks for its CRDs at this interval. Its default is 100 ms, and a CRD needs about 10.
	crdPoll = 10 * time.Millisecond
	// The API server delays each create by 2 seconds while its CRD is new, so that other API servers can learn of
	// the CRD. After this time, no version of Kubernetes does.
	newCRDAge = 10 * time.Second
	// Many large CRDs could take longer than the sleep.
	backdatingMax = time.Second
	// The API server refuses a request with this text and this delay until the cache of its resource works.
	cacheIsFilling = "storage is (re)initializing"
	retryAfter     = time.Second
)

var crds = schema.GroupVersionResource{Group: "apiextensions.k8s.io", Version: "v1", Resource: "customresourcedefinitions"}

func (p *Plane) shortenCRDPoll() {
	options := &p.environment.CRDInstallOptions
	options.PollInterval = cmp.Or(options.PollInterval, crdPoll)
}

// untilCacheWorks sends a list or a watch again while the API server fills its cache, which it begins at the first request
// for a CRD. That takes milliseconds, but the refusal lets client-go sleep for a second before it does the same.
func untilCacheWorks(send func() (*http.Response, error)) (*http.Response, error) {
	for began := time.Now(); ; time.Sleep(crdPoll) {
		response, err := send()
		if err != nil || response.StatusCode != http.StatusTooManyRequests || time.Since(began) > retryAfter {
			return response, err
		}
		status, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil || !bytes.Contains(status, []byte(cacheIsFilling)) {
			response.Body = io.NopCloser(bytes.NewReader(status))
			return response, nil
		}
	}
}

// backdateCRDs makes the CRDs that envtest has just installed look old. A failure only leaves the sleep, so it
// must not fail the start.
func (p *Plane) backdateCRDs() {
	api, err := dynamic.NewForConfig(p.environment.Config)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	began := time.Now()
	// The last ones are the youngest.
	for _, crd := range slices.Backward(p.environment.CRDs) {
		// The limit cancels no request, which could then arrive during the test.
		if time.Since(began) > backdatingMax {
			return
		}
		_ = backdate(ctx, api.Resource(crds), crd.Name)
	}
}

func backdate(ctx context.Context, api dynamic.ResourceInterface, name string) error {
	crd, err := api.Get(ctx, name, metav1.GetOptions{})
	if err != nil {
		return err
	}
	conditions, _, _ := unstructured.NestedSlice(crd.Object, "status", "conditions")
	for at, one := range conditions {
		condition, _ := one.(map[string]any)
		since, err := time.Parse(time.RFC3339, fmt.Sprint(condition["lastTransitionTime"]))
		if err != nil || condition["type"] != "Established" || condition["status"] != "True" || time.Since(since) > newCRDAge {
			continue
		}
		// Unlike an update, this does not conflict with the API server's own controllers.
		path := fmt.Sprintf("/status/conditions/%d/", at)
		patch, err := json.Marshal([]map[string]any{
			{"op": "test", "path": path + "type", "value": "Established"},
			{"op": "replace", "path": path + "lastTransitionTime", "value": metav1.NewTime(crd.GetCreationTimestamp().Add(-newCRDAge))},
		})
		if err == nil {
			_, err = api.Patch(ctx, name, types.JSONPatchType, patch, metav1.PatchOptions{FieldManager: "kvorum"}, "status")
		}
		return err
	}
	return nil
}
