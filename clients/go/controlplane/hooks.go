package controlplane

// This file runs code inside environment.Start, which has no callbacks.

import "sigs.k8s.io/controller-runtime/pkg/envtest"

// The name of a flag that no program gets.
const hookFlag = "kvorum-hook"

// flagHook is a flag without a value. envtest calls it directly before it starts the program.
type flagHook func()

func (h flagHook) Append(...string) envtest.Arg { return h }

func (h flagHook) Get([]string) []string {
	h()
	return nil
}

// addHooks makes envtest call beforeStore.
func (p *Plane) addHooks() {
	p.environment.ControlPlane.Etcd.Configure().SetRaw(hookFlag, flagHook(p.beforeStore))
}
