apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: gauges, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: gauges, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
subjects: [{kind: ServiceAccount, name: gauges, namespace: shop}]
---
apiVersion: v1
kind: Service
metadata: {name: gauges, namespace: shop}
spec: {selector: {app: gauges}, ports: [{name: hooks, port: 443}, {name: api, port: 6443, targetPort: api}]}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.gauges.example.com}
spec: {group: gauges.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: shop, name: gauges, port: 6443}}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.other.example.com}
spec: {group: other.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1, service: {namespace: shop, name: other}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: gauges}
webhooks:
- name: gauges.example.com
  clientConfig: {service: {namespace: shop, name: gauges}}
  rules: [{apiGroups: [""], apiVersions: [v1], resources: [configmaps], operations: [CREATE]}]
  objectSelector: {matchLabels: {hooked: "true"}}
  admissionReviewVersions: [v1]
  sideEffects: None
