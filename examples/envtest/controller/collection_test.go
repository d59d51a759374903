package controller

// These tests check UseControllers. A suite of your own needs none of them.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
	"sigs.k8s.io/controller-runtime/pkg/envtest"

	"kvorum/controlplane"
)

const (
	claim = `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, namespace: default},
	          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}`
	deployment = `{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: default},
	               spec: {selector: {matchLabels: {app: web}},
	                      template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: web}]}}}}`
)

// collecting is a suite with UseControllers.
type collecting struct {
	*suite
	// Each controller manager adds the ID of its process to this file.
	pidFile string
}

// startCollecting starts a suite with all that UseControllers must work with.
func startCollecting(t *testing.T) (collecting, error) {
	pidFile, program := filepath.Join(t.TempDir(), "pids"), filepath.Join(t.TempDir(), "kube-controller-manager")
	script := fmt.Sprintf("#!/bin/sh\n[ \"$1\" = --version ] || echo $$ >>'%s'\nexec '%s' \"$@\"\n", pidFile, installed("kube-controller-manager"))
	must(t, errors.Join(os.WriteFile(program, []byte(script), 0o700), os.WriteFile(pidFile, nil, 0o600)))
	t.Setenv("TEST_ASSET_KUBE_CONTROLLER_MANAGER", program)
	s, err := start(downloading(t), func(p *controlplane.Plane) error { return errors.Join(p.UseMembers(3), p.UseControllers()) })
	return collecting{s, pidFile}, err
}

func (c collecting) pids(t *testing.T) (pids []int) {
	text, err := os.ReadFile(c.pidFile)
	must(t, err)
	for _, word := range strings.Fields(string(text)) {
		pid, err := strconv.Atoi(word)
		must(t, err)
		pids = append(pids, pid)
	}
	return pids
}

func (c collecting) isGone(t *testing.T, object client.Object) func() bool {
	return func() bool {
		err := c.api.Get(t.Context(), client.ObjectKeyFromObject(object), object)
		must(t, client.IgnoreNotFound(err))
		return err != nil
	}
}

// createOwned creates a ConfigMap with these owners.
func (c collecting) createOwned(t *testing.T, name string, owners ...client.Object) *corev1.ConfigMap {
	owned := settings(name)
	for _, owner := range owners {
		must(t, controllerutil.SetOwnerReference(owner, owned, c.api.Scheme()))
	}
	must(t, c.api.Create(t.Context(), owned))
	return owned
}

func TestUseControllers(t *testing.T) {
	c, err := startCollecting(t)
	t.Cleanup(func() {
		must(t, c.stop())
		for _, pid := range c.pids(t) {
			if syscall.Kill(pid, 0) == nil {
				t.Errorf("the controller manager %d still runs", pid)
			}
		}
	})
	must(t, err)
	fixture := NewWidget("default", "fixture")
	must(t, c.api.Create(t.Context(), fixture))
	c.waitForController(t, fixture)
	owner := c.createOwned(t, "owner")
	dependent := c.createOwned(t, "dependent", owner)
	must(t, c.Save())

	t.Run("collects the dependents of a custom object, and runs no other controller", func(t *testing.T) {
		c.Reset(t)
		must(t, c.api.Create(t.Context(), object(t, deployment)))
		widget := NewWidget("default", "lamp")
		must(t, c.api.Create(t.Context(), widget))
		owned := c.createOwned(t, "owned", widget)
		began := time.Now()
		must(t, c.api.Delete(t.Context(), widget))
		eventually(t, c.isGone(t, owned))
		// It would find a kind that it has missed after 30 seconds.
		if waited := time.Since(began); waited > 15*time.Second {
			t.Errorf("the garbage collector took %v", waited)
		}
		var sets appsv1.ReplicaSetList
		if must(t, c.api.List(t.Context(), &sets)); len(sets.Items) > 0 {
			t.Error("the Deployment has a ReplicaSet")
		}
	})

	t.Run("releases a claim", func(t *testing.T) {
		c.Reset(t)
		must(t, c.api.Create(t.Context(), object(t, claim)))
		must(t, c.api.Delete(t.Context(), object(t, claim)))
		eventually(t, c.isGone(t, object(t, claim)))
	})

	t.Run("keeps its process after harmless changes", func(t *testing.T) {
		c.Reset(t)
		must(t, c.api.Create(t.Context(), object(t, sameNames[0])))
		must(t, c.api.Patch(t.Context(), fixture, client.RawPatch(types.MergePatchType, []byte(`{"spec":{"size":2}}`))))
		c.waitForController(t, fixture)
		c.Reset(t)
		if pids := c.pids(t); len(pids) != 1 {
			t.Errorf("the processes are %v", pids)
		}
	})

	t.Run("forgets that a restored owner was deleted", func(t *testing.T) {
		c.Reset(t)
		must(t, c.api.Delete(t.Context(), owner))
		eventually(t, c.isGone(t, dependent.DeepCopy()))
		c.Reset(t)
		// When its other owner is gone, the garbage collector decides whether this object still has one.
		other := c.createOwned(t, "other")
		shared := c.createOwned(t, "shared", owner, other)
		must(t, c.api.Delete(t.Context(), other))
		eventually(t, func() bool { return c.isGone(t, shared)() || len(shared.OwnerReferences) == 1 })
		if c.isGone(t, shared)() || c.isGone(t, dependent.DeepCopy())() {
			t.Error("an object was deleted although its owner exists")
		}
	})

	t.Run("ends the deletion of a namespace with the test", func(t *testing.T) {
		c.Reset(t)
		before := len(c.pids(t))
		must(t, c.api.Create(t.Context(), object(t, sameNames[0])))
		must(t, c.api.Delete(t.Context(), object(t, sameNames[0])))
		c.Reset(t)
		if len(c.pids(t)) == before {
			t.Error("the same namespace controller still runs")
		}
	})

	t.Run("has deleted a namespace before the next step of Explore", func(t *testing.T) {
		// Each run takes more than the 5 seconds that the namespace controller waits.
		t.Setenv("KVORUM_PLAN", "1/create/configmaps/1/lose-response")
		c.Explore(t, func(ctx context.Context) error {
			shop := object(t, sameNames[0])
			return errors.Join(c.api.Create(ctx, shop), c.api.Delete(ctx, shop), c.api.Create(ctx, NewWidget("default", "lamp")))
		}, func(ctx context.Context) error { return c.api.Create(ctx, object(t, sameNames[0])) })
	})

	t.Run("fails the test after an exit, and starts again", func(t *testing.T) {
		test := &ending{T: t}
		c.Reset(test)
		pids := c.pids(t)
		must(t, syscall.Kill(pids[len(pids)-1], syscall.SIGKILL))
		eventually(t, func() bool { return test.end() != "" })
		if !strings.Contains(test.failures, "kube-controller-manager has stopped with exit status 137") || !strings.Contains(test.failures, ".go:") {
			t.Error(test.failures)
		}
		c.Reset(t)
		must(t, c.api.Delete(t.Context(), owner, client.PropagationPolicy(metav1.DeletePropagationForeground)))
		eventually(t, c.isGone(t, owner.DeepCopy()))
	})
}

func TestAnUnknownControllerFailsTheStart(t *testing.T) {
	environment := &envtest.Environment{}
	must(t, controlplane.New(environment).UseControllers("lamps"))
	_, err := environment.Start()
	must(t, environment.Stop())
	if err == nil || !strings.Contains(err.Error(), "is not in the list of known controllers") {
		t.Errorf("the error is %v", err)
	}
}

func TestAMissingControllerManagerIsExplained(t *testing.T) {
	// Its version is unknown, so nothing is downloaded.
	server := filepath.Join(t.TempDir(), "kube-apiserver")
	must(t, os.WriteFile(server, []byte("#!/bin/sh\n"), 0o700))
	other := controlplane.New(&envtest.Environment{ControlPlane: envtest.ControlPlane{APIServer: &envtest.APIServer{Path: server}}})
	t.Setenv("TEST_ASSET_KUBE_CONTROLLER_MANAGER", server+"-missing")
	if err := other.UseControllers(); err == nil || !strings.Contains(err.Error(), "TEST_ASSET_KUBE_CONTROLLER_MANAGER") {
		t.Errorf("the error is %v", err)
	}
	if err := plane.UseControllers(); err == nil || !strings.Contains(err.Error(), "before environment.Start") {
		t.Errorf("the error is %v", err)
	}
}
