package controller

// This test checks the package itself. A suite of your own does not need it.

import (
	"testing"

	"sigs.k8s.io/controller-runtime/pkg/client"
)

var noSecrets = []string{
	`{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicy, metadata: {name: no-secrets},
	  spec: {validations: [{expression: "false"}],
	         matchConstraints: {resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]}}}`,
	`{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingAdmissionPolicyBinding, metadata: {name: no-secrets},
	  spec: {policyName: no-secrets, validationActions: [Deny]}}`,
}

func TestPoliciesAreEnforcedAfterSaveAndReset(t *testing.T) {
	isEnforced := func() bool {
		secret := object(t, `{apiVersion: v1, kind: Secret, metadata: {name: key, namespace: default}}`)
		return plane.api.Create(t.Context(), secret, client.DryRunAll) != nil
	}
	add := func() {
		for _, text := range noSecrets {
			must(t, plane.api.Create(t.Context(), object(t, text)))
		}
	}
	plane.Reset(t)
	add()
	eventually(t, isEnforced)
	plane.Reset(t)
	if isEnforced() {
		t.Fatal("the policy of the last test is enforced after Reset")
	}

	add()
	must(t, plane.Save())
	if !isEnforced() {
		t.Error("a new policy is not enforced after Save")
	}
	// The other tests share the saved state.
	for _, text := range noSecrets {
		must(t, plane.api.Delete(t.Context(), object(t, text)))
	}
	must(t, plane.Save())
	eventually(t, func() bool { return !isEnforced() })
}
