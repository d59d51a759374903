apiVersion: v1
kind: ConfigMap
metadata: {name: settings, annotations: null}
data: {colour: red, size: large}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: reader, namespace: ignored, annotations: {owner: shop}}
