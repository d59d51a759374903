# A server-side apply refuses a variable that is set twice.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 4
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - name: main
        image: none
        env: [{name: LEVEL, value: info}, {name: LEVEL, value: debug}]
        envFrom: [{secretRef: {name: forgotten}}, {configMapRef: {name: extra, optional: true}}]
        resources: {requests: {cpu: 32, memory: 128Gi, ephemeral-storage: 100Gi}}
