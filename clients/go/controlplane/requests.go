package controlplane

// This file reads the requests of managers, and the responses to their writes.

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
)

var verbs = map[string]string{"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}

// call is a watch or a write. Other requests have no verb.
type call struct {
	verb        string
	resource    schema.GroupVersionResource
	subresource string
}

// object is the object in the response to a write.
type object struct {
	name, version string
	// It is true if its last finalizer is gone.
	isDeleted bool
}

func parse(request *http.Request) (c call) {
	parts := strings.Split(strings.Trim(request.URL.Path, "/"), "/")
	switch {
	case len(parts) > 2 && parts[0] == "api":
		c.resource.Version, parts = parts[1], parts[2:]
	case len(parts) > 3 && parts[0] == "apis":
		c.resource.Group, c.resource.Version, parts = parts[1], parts[2], parts[3:]
	default:
		return call{}
	}
	if len(parts) > 2 && parts[0] == "namespaces" && parts[2] != "status" && parts[2] != "finalize" {
		parts = parts[2:]
	}
	c.resource.Resource = parts[0]
	if len(parts) > 2 {
		c.subresource = parts[2]
	}
	query := request.URL.Query()
	if request.Method == "GET" && query.Get("watch") == "true" {
		c.verb = "watch"
	} else if !isDryRun(request) && request.Header.Get("Upgrade") == "" {
		c.verb = verbs[request.Method]
	}
	return c
}

func isDryRun(request *http.Request) bool {
	var options metav1.DeleteOptions
	if request.Method == "DELETE" {
		// Its options are in the body. For built-in objects, that is protobuf.
		if body := bodyOf(request); json.Unmarshal(body, &options) != nil {
			_, _, _ = scheme.Codecs.UniversalDeserializer().Decode(body, nil, &options)
		}
	}
	return len(options.DryRun) > 0 || request.URL.Query().Has("dryRun")
}

// bodyOf returns a copy of the body, or nil.
func bodyOf(request *http.Request) []byte {
	if request.GetBody == nil {
		return nil
	}
	body, err := request.GetBody()
	if err != nil {
		return nil
	}
	defer body.Close()
	content, _ := io.ReadAll(body)
	return content
}

// isBackground is true for what a manager writes beside its work: events, leases, and reviews of access.
func (c call) isBackground() bool {
	groups := []string{"events.k8s.io", "coordination.k8s.io", "authentication.k8s.io", "authorization.k8s.io"}
	return slices.Contains(groups, c.resource.Group) || c.resource.GroupResource() == schema.GroupResource{Resource: "events"}
}

// String returns a text such as "update/widgets.example.com/status".
func (c call) String() string {
	return strings.TrimSuffix(c.verb+"/"+c.resource.GroupResource().String()+"/"+c.subresource, "/")
}

// readObject returns the object of a response, and leaves the body readable. It is empty if there is none.
func readObject(response *http.Response) (object, error) {
	body, err := io.ReadAll(response.Body)
	response.Body.Close()
	response.Body = io.NopCloser(bytes.NewReader(body))
	var found metav1.Object = &metav1.PartialObjectMetadata{}
	if json.Unmarshal(body, found) != nil {
		// Built-in objects are protobuf.
		decoded, _, _ := scheme.Codecs.UniversalDeserializer().Decode(body, nil, nil)
		if found, _ = meta.Accessor(decoded); found == nil {
			return object{}, err
		}
	}
	if found.GetName() == "" {
		return object{}, err
	}
	isDeleted := found.GetDeletionTimestamp() != nil && len(found.GetFinalizers()) == 0
	return object{fullName(found), found.GetResourceVersion(), isDeleted}, err
}

func fullName(object metav1.Object) string {
	return strings.TrimPrefix(object.GetNamespace()+"/"+object.GetName(), "/")
}
