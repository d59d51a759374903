apiVersion: v1
kind: ServiceAccount
metadata: {name: operator, namespace: shop}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: operator, namespace: shop}
rules: [{apiGroups: [example.com], resources: [widgets], verbs: [list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: operator, namespace: shop}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: operator}
subjects: [{kind: ServiceAccount, name: operator, namespace: shop}]
---
apiVersion: v1
kind: Service
metadata: {name: unmapped, namespace: shop}
spec: {clusterIP: 10.0.200.1, ports: [{port: 443}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: hooks}
webhooks:
- name: create.example.com
  clientConfig: {service: {namespace: shop, name: hooks}, caBundle: Cg==}
  rules: [{apiGroups: [example.com], apiVersions: [v1], resources: [widgets], operations: [CREATE]}]
  admissionReviewVersions: [v1]
  sideEffects: None
- name: update.example.com
  clientConfig: {service: {namespace: shop, name: unmapped}}
  rules: [{apiGroups: [example.com], apiVersions: [v1], resources: [widgets], operations: [UPDATE]}]
  admissionReviewVersions: [v1]
  sideEffects: None
