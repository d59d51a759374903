# A CRD with the placeholder of an older kubebuilder, and each kind of admission.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: lamps.shop.example}
spec:
  group: shop.example
  scope: Namespaced
  names: {plural: lamps, kind: Lamp}
  conversion:
    strategy: Webhook
    webhook:
      conversionReviewVersions: [v1]
      clientConfig: {caBundle: Cg==, service: {namespace: shop, name: hooks}}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema: {type: object, properties: {watts: {type: integer, minimum: 1}, colour: {type: string}, parts: {type: object}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: limits}
data: {watts: "100"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: watts}
spec:
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    resourceRules: [{apiGroups: [shop.example], apiVersions: [v1], operations: [CREATE], resources: [lamps]}]
  validations: [{expression: "object.watts <= int(params.data.watts)", message: too bright}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: watts}
spec: {policyName: watts, validationActions: [Deny], paramRef: {name: limits, parameterNotFoundAction: Allow}}
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: colour}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules: [{apiGroups: [shop.example], apiVersions: [v1], operations: [CREATE], resources: [lamps]}]
  mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{colour: 'red'}"}}]
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: colour}
spec: {policyName: colour}
---
# Its Service does not exist, so it fails most creates of resources that are not in a namespace.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: hooks}
webhooks:
  - name: hooks.shop.example
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: shop, name: hooks}}
    rules: [{apiGroups: ["*"], apiVersions: ["*"], operations: [CREATE], resources: ["*"], scope: Cluster}]
    matchConditions:
      - {name: not-of-kubernetes, expression: "request.userInfo.username != 'system:apiserver'"}
      - {name: no-crd, expression: "request.resource.group != 'apiextensions.k8s.io'"}
