package controlplane

// This file lists objects as fields, without what differs in every run.

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

// identity names an object. Objects with the same generateName have the same one.
type identity struct{ kind, name string }

// fields has the sorted values of each path. A path has several if it is in a list, or if several objects have
// one identity. The empty path has a value for each object.
type fields map[string][]string

type snapshot map[identity]fields

var (
	uids  = regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	times = regexp.MustCompile(`\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?Z?`)
	// These record how an object has reached its state.
	history = []string{".metadata.resourceVersion", ".metadata.generation", ".metadata.managedFields"}
)

// takeSnapshot lists all objects of the resources. ignored has the entries of Plane.Ignore.
func takeSnapshot(api dynamic.Interface, resources []schema.GroupVersionResource, ignored []string) (snapshot, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	// The API server can take 100 ms for each list, while it waits for its cache.
	lists, errs := make([][]unstructured.Unstructured, len(resources)), make([]error, len(resources))
	var group sync.WaitGroup
	for at, resource := range resources {
		group.Add(1)
		go func() {
			defer group.Done()
			if list, err := api.Resource(resource).List(ctx, metav1.ListOptions{}); err == nil {
				lists[at] = list.Items
			} else if !apierrors.IsNotFound(err) && !apierrors.IsMethodNotSupported(err) {
				errs[at] = fmt.Errorf("cannot list %s: %w", resource.GroupResource(), err)
			}
		}()
	}
	group.Wait()
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	objects := slices.Concat(lists...)
	// The longest name comes first, because that of a child can begin with that of its parent.
	slices.SortFunc(objects, func(a, b unstructured.Unstructured) int { return len(b.GetName()) - len(a.GetName()) })
	var pairs []string
	for _, object := range objects {
		if prefix := object.GetGenerateName(); prefix != "" {
			pairs = append(pairs, object.GetName(), prefix+"*")
		}
	}
	generated := strings.NewReplacer(pairs...)
	mask := func(text string) string {
		return times.ReplaceAllString(uids.ReplaceAllString(generated.Replace(text), "(uid)"), "(time)")
	}

	all := snapshot{}
	for _, object := range objects {
		kind, found := object.GetKind(), fields{"": {""}}
		if slices.Contains(ignored, kind) {
			continue
		}
		if kind == "Namespace" && object.GetDeletionTimestamp() != nil && len(object.GetFinalizers()) == 0 {
			// A cluster would remove it, but under envtest it stays with the fields that it had.
			continue
		}
		flatten("", object.Object, func(path string, value any) {
			isBelow := func(parent string) bool { return isAtOrBelow(path, parent) }
			if slices.ContainsFunc(history, isBelow) || slices.ContainsFunc(ignored, func(one string) bool { return isAtOrBelow(kind+path, one) }) {
				return
			}
			if strings.HasSuffix(path, ".observedGeneration") {
				value = map[bool]string{true: "(current)", false: "(earlier)"}[value == object.GetGeneration()]
			}
			found[mask(path)] = append(found[mask(path)], mask(fmt.Sprintf("%#v", value)))
		})
		all.add(identity{kind, mask(fullName(&object))}, found)
	}
	return all, nil
}

func (s snapshot) add(id identity, more fields) {
	if s[id] == nil {
		s[id] = fields{}
	}
	for path, values := range more {
		s[id][path] = append(s[id][path], values...)
		slices.Sort(s[id][path])
	}
}

// flatten visits each plain value. An item of a list has its name or type in its path, and not its position.
func flatten(path string, value any, visit func(path string, value any)) {
	switch value := value.(type) {
	case nil:
	case map[string]any:
		for key, inner := range value {
			flatten(path+"."+key, inner, visit)
		}
	case []any:
		for _, item := range value {
			entries, _ := item.(map[string]any)
			key, hasName := entries["name"].(string)
			if !hasName {
				key, _ = entries["type"].(string)
			}
			flatten(path+"["+key+"]", item, visit)
		}
	default:
		visit(path, value)
	}
}

func isAtOrBelow(path, parent string) bool {
	rest, has := strings.CutPrefix(path, parent)
	return has && (rest == "" || rest[0] == '.' || rest[0] == '[')
}
