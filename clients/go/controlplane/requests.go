package controlplane

// This file reads the requests of managers, and the responses to their writes.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"
	"sigs.k8s.io/controller-runtime/pkg/controller"
)

var verbs = map[string]string{"POST": "create", "PUT": "update", "PATCH": "patch", "DELETE": "delete"}

// call is a watch, a write, or a read of a reconcile. Other requests have no verb.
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

// parse also returns the name of the object. For a collection or a generated name, it has only the namespace.
func parse(request *http.Request) (c call, name string) {
	parts := strings.Split(strings.Trim(request.URL.Path, "/"), "/")
	switch {
	case len(parts) > 2 && parts[0] == "api":
		c.resource.Version, parts = parts[1], parts[2:]
	case len(parts) > 3 && parts[0] == "apis":
		c.resource.Group, c.resource.Version, parts = parts[1], parts[2], parts[3:]
	default:
		return call{}, ""
	}
	if len(parts) > 2 && parts[0] == "namespaces" && parts[2] != "status" && parts[2] != "finalize" {
		name, parts = parts[1]+"/", parts[2:]
	}
	c.resource.Resource = parts[0]
	if len(parts) > 1 {
		name += parts[1]
	} else if request.Method == "POST" {
		name += path.Base("/" + objectIn(bodyOf(request)).name)
	}
	if len(parts) > 2 {
		c.subresource = parts[2]
	}
	switch {
	case request.Method == "GET" && request.URL.Query().Get("watch") == "true":
		c.verb = "watch"
	case isDryRun(request) || request.Header.Get("Upgrade") != "":
	case request.Method != "GET":
		c.verb = verbs[request.Method]
	case controller.ReconcileIDFromContext(request.Context()) == "":
		// An informer repeats its own lists.
	case len(parts) > 1:
		c.verb = "get"
	default:
		c.verb = "list"
	}
	return c, strings.TrimRight(name, "/")
}

func (c call) isRead() bool { return c.verb == "get" || c.verb == "list" }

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

// words returns a text such as "update widgets.example.com/status".
func (c call) words() string { return strings.Replace(c.String(), "/", " ", 1) }

// isRefusal is true for the status of a failed write, except for those that a correct controller gets too: a
// conflict, an object that exists already or is gone, and a request to slow down.
func isRefusal(c call, status int) bool {
	return status != http.StatusConflict && status != http.StatusTooManyRequests && (status != http.StatusNotFound || c.verb == "create")
}

// readBody leaves the body readable.
func readBody(response *http.Response) ([]byte, error) {
	body, err := io.ReadAll(response.Body)
	response.Body.Close()
	response.Body = io.NopCloser(bytes.NewReader(body))
	return body, err
}

// objectIn returns the object in a body. It is empty if there is none, or if it has no name.
func objectIn(body []byte) object {
	var found metav1.Object = &metav1.PartialObjectMetadata{}
	if json.Unmarshal(body, found) != nil {
		// Built-in objects are protobuf.
		decoded, _, _ := scheme.Codecs.UniversalDeserializer().Decode(body, nil, nil)
		found, _ = meta.Accessor(decoded)
	}
	if found == nil || found.GetName() == "" {
		return object{}
	}
	isDeleted := found.GetDeletionTimestamp() != nil && len(found.GetFinalizers()) == 0
	return object{fullName(found), found.GetResourceVersion(), isDeleted}
}

// messageIn returns the message in the body of an error, or else the fallback.
func messageIn(body []byte, fallback string) string {
	var status metav1.Status
	_, _, _ = scheme.Codecs.UniversalDeserializer().Decode(body, nil, &status)
	return cmp.Or(status.Message, fallback)
}

func fullName(object metav1.Object) string {
	return strings.TrimPrefix(object.GetNamespace()+"/"+object.GetName(), "/")
}
