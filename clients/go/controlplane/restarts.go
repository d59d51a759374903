package controlplane

// This file decides whether a reset needs a new controller manager, which takes about a second.
//
// A reset does what a cluster never does: it brings back an object with its old UID. The garbage collector remembers
// such an owner as deleted, and would delete its dependents. The namespace controller works by name, and would empty
// the namespace of the next test. Objects that a test has added are harmless, because their UIDs never return.

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
)

// The garbage collector reads these fields.
var collectorFields = []string{".metadata.uid", ".metadata.deletionTimestamp", ".metadata.ownerReferences", ".metadata.finalizers"}

// change is an element of the output of `kvorum state diff`.
type change struct {
	Key, Change string
	Fields      []struct{ Path string }
}

// isHarmless is true for a saved object that has changed only in fields that the garbage collector does not read.
func (c change) isHarmless() bool {
	// Only the diff of a custom object shows its owners. Its key has its group.
	resource, _, _ := strings.Cut(strings.TrimPrefix(c.Key, "/registry/"), "/")
	if c.Change != "changed" || !strings.Contains(resource, ".") {
		return false
	}
	for _, field := range c.Fields {
		isRead := func(parent string) bool { return isAtOrBelow(field.Path, parent) }
		// A value that the diff cannot decode has no such paths.
		if !strings.HasPrefix(field.Path, ".") || slices.ContainsFunc(collectorFields, isRead) {
			return false
		}
	}
	return true
}

// stopControllersBeforeReset stops them if the reset could mislead them. Otherwise it returns the keys that the
// reset may restore while they run.
func (p *Plane) stopControllersBeforeReset(ctx context.Context) (harmless []string, err error) {
	if err := p.controllersFailure(); err != nil || p.controllers == nil || p.controllers.process == nil {
		return nil, err
	}
	output, err := p.state(ctx, "diff", "--write-out=json")
	if err != nil {
		return nil, err
	}
	var diff struct{ Changes []change }
	if err := json.Unmarshal([]byte(output), &diff); err != nil {
		return nil, fmt.Errorf("cannot read the output of %s: %w", p.program, err)
	}
	hasNamespace := false
	for _, one := range diff.Changes {
		switch {
		// The other controllers remember objects by name, as in the expectations of a ReplicaSet.
		case len(p.controllers.more) > 0, one.Change != "added" && !one.isHarmless():
			return nil, p.stopControllers()
		case one.Change != "added":
			harmless = append(harmless, one.Key)
		}
		hasNamespace = hasNamespace || strings.HasPrefix(one.Key, "/registry/namespaces/")
	}
	if hasNamespace {
		if since, err := p.terminatingNamespaces(ctx); err != nil || len(since) > 0 {
			return nil, p.stopControllers()
		}
	}
	return harmless, nil
}

// stopControllersAfterPass is for what a manager has changed during the reset. The next pass repairs what the
// controllers have done in the meantime.
func (p *Plane) stopControllersAfterPass(restored, harmless []string) error {
	if slices.ContainsFunc(restored, func(key string) bool { return !slices.Contains(harmless, key) }) {
		return p.stopControllers()
	}
	return nil
}
