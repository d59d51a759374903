apiVersion: apps/v1
kind: Deployment
metadata: {name: nulls}
spec:
  replicas: null
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {creationTimestamp: null, labels: {app: shop, tier: null}}
    spec:
      nodeSelector: {disk: null}
      containers: [{name: shop, image: shop, env: null, resources: {limits: {cpu: null, memory: 64Mi}}}]
