# As controller-gen writes it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: lamps.shop.example
  creationTimestamp: null
  annotations: {controller-gen.kubebuilder.io/version: v0.9.0}
spec:
  group: shop.example
  scope: Namespaced
  names: {plural: lamps, kind: Lamp, shortNames: [lp], categories: [all, shop]}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema: {type: object, description: "0 < watts && watts > 9 – ‘bright’", x-kubernetes-preserve-unknown-fields: true}
status: {acceptedNames: {kind: "", plural: ""}, conditions: [], storedVersions: []}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: desks.shop.example}
spec:
  group: shop.example
  scope: Cluster
  names: {plural: desks, kind: Desk, shortNames: [dk], categories: [shop]}
  versions:
    - {name: v1, served: true, storage: true, subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, maxProperties: null, x-kubernetes-preserve-unknown-fields: true}}}
status: {conditions: null, storedVersions: null}
