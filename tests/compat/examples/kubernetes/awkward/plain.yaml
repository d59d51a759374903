apiVersion: v1
kind: ConfigMap
metadata: {name: texts, generateName: texts-, namespace: "", creationTimestamp: null, labels: {}, annotations: {empty: ""}}
data: {page: "<a href=\"/?a&b\">\\u003c</a>", unicode: "größe 日本 😀 \u00a0\ufeff", lines: "a\r\n\tb\n", empty: ""}
binaryData: {}
---
apiVersion: v1
kind: List
items:
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: "shop:reader", namespace: ignored, annotations: {}}
    rules: []
  - apiVersion: v1
    kind: Secret
    metadata:
      name: applied-before
      annotations: {owner: shop, kubectl.kubernetes.io/last-applied-configuration: '{"old": true}'}
    stringData: {password: "<&>"}
---
apiVersion: shop.example/v1
kind: Lamp
metadata: {name: plain}
spec: {least: -9223372036854775808, most: 9223372036854775807, round: 2.0, octal: 0644, empty: [{}, [], ""], "": yes, Ä: 1, Z: 2}
status: {lit: true}
---
apiVersion: shop.example/v1
kind: Desk
metadata: {name: plain, namespace: ignored}
status: {legs: 4}
