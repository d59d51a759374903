apiVersion: v1
kind: Pod
metadata: {name: typo, finalizers: [example.com/report]}
spec:
  nodeName: node-1
  containers: [{name: main, image: 'shop/web:', resources: {requests: {cpu: 100m}}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: held}
spec:
  backoffLimit: 0
  template:
    metadata: {annotations: {kvorum/keep-running: 'true'}}
    spec: {nodeName: node-2, restartPolicy: Never, containers: [{name: main, image: none}]}
---
apiVersion: v1
kind: Service
metadata: {name: foreign}
spec: {type: LoadBalancer, loadBalancerClass: example.com/own, ports: [{port: 80}]}
---
# As in a chart, the claim can be there before its class.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: foreign}
spec: {storageClassName: foreign, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: foreign}
provisioner: disks.example.com
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: by-hand}
spec: {storageClassName: manual, capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /disk}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: first}
spec: {storageClassName: manual, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
# The only volume of its class is too small.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: second}
spec: {storageClassName: manual, accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
