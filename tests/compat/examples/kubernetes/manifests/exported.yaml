# As `kubectl get -o yaml` prints objects of another cluster. The Widget needs a CRD and a namespace that come later.
apiVersion: v1
kind: List
items:
- apiVersion: example.com/v1
  kind: Widget
  metadata: {name: first, namespace: shop}
- apiVersion: v1
  kind: Service
  metadata:
    name: hooks
    namespace: shop
    resourceVersion: "4711"
    uid: 5e0b8f0c-6a3e-4c7e-9d55-0f6c1f2a7b11
    managedFields: [{manager: helm, operation: Update}]
  spec: {clusterIP: 10.96.0.7, clusterIPs: [10.96.0.7], ports: [{port: 443}]}
- apiVersion: batch/v1
  kind: Job
  metadata:
    name: exported
    namespace: shop
    uid: 0c1d7f3e-2b4a-4f6e-8a90-1d2c3b4a5e6f
    ownerReferences: [{apiVersion: batch/v1, kind: CronJob, name: gone, uid: 9f8e7d6c-5b4a-4392-8170-6f5e4d3c2b1a}]
  spec:
    selector: {matchLabels: {batch.kubernetes.io/controller-uid: 0c1d7f3e-2b4a-4f6e-8a90-1d2c3b4a5e6f}}
    template:
      metadata: {labels: {batch.kubernetes.io/controller-uid: 0c1d7f3e-2b4a-4f6e-8a90-1d2c3b4a5e6f}}
      spec: {restartPolicy: Never, containers: [{name: main, image: none}]}
- apiVersion: v1
  kind: Namespace
  metadata: {name: shop}
