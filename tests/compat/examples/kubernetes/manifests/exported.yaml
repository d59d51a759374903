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
- apiVersion: v1
  kind: Namespace
  metadata: {name: shop}
