# Three members for Kubernetes: kubectl apply --filename config/kubernetes-statefulset.yaml
#
# The first start waits for all three, and creates the cluster. A member whose volume is lost
# gets the data from the others. There is no TLS, so only the NetworkPolicy restricts access.
# docs/statefulset.md says how to get the image, scale, restore a backup and turn on TLS.
apiVersion: v1
kind: Service
metadata:
  name: kvorum
spec:
  # Gives each pod a DNS name. The members need these names before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: kvorum
  ports:
  - name: peer
    port: 2380
---
# Clients connect to kvorum-client:2379, which leads to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kvorum-client
spec:
  selector:
    app: kvorum
  ports:
  - name: client
    port: 2379
---
# Only members reach the peer port, and only pods of this namespace the client port. Add your other
# clients to the second rule. The network plugin of the cluster must enforce NetworkPolicies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvorum
spec:
  podSelector:
    matchLabels:
      app: kvorum
  policyTypes: [Ingress]
  ingress:
  - from:
    - podSelector:
        matchLabels:
          app: kvorum
    ports:
    - port: 2380
  - from:
    - podSelector: {}
    ports:
    - port: 2379
  # Metrics and health checks, without any keys.
  - ports:
    - port: 2381
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: kvorum
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
spec:
  serviceName: kvorum
  # --initial-cluster must list all replicas. Remove members before you lower this number.
  replicas: 3
  # No member becomes ready alone, so all must start at once.
  podManagementPolicy: Parallel
  # A restarted pod has a new address. An update waits until DNS caches, usually of 30 s, have it.
  minReadySeconds: 35
  selector:
    matchLabels:
      app: kvorum
  template:
    metadata:
      labels:
        app: kvorum
    spec:
      # Otherwise the services would add variables that begin with KVORUM_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app: kvorum
      containers:
      - name: kvorum
        image: kvorum:0.3.0
        command:
        - kvorum
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/etcd/data
        - --listen-client-urls=http://0.0.0.0:2379
        - --advertise-client-urls=http://$(POD_NAME).kvorum.$(POD_NAMESPACE).svc:2379
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --listen-peer-urls=http://0.0.0.0:2380
        - --initial-advertise-peer-urls=http://$(POD_NAME).kvorum:2380
        - --initial-cluster=kvorum-0=http://kvorum-0.kvorum:2380,kvorum-1=http://kvorum-1.kvorum:2380,kvorum-2=http://kvorum-2.kvorum:2380
        - --initial-cluster-token=$(POD_NAMESPACE)
        - --initial-cluster-state=auto
        - --drain-after-leader-loss=2s
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        ports:
        - name: client
          containerPort: 2379
        - name: peer
          containerPort: 2380
        - name: metrics
          containerPort: 2381
        # A pod that waits for the others is live, but not ready.
        livenessProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 6
        readinessProbe:
          httpGet:
            path: /readyz
            port: client
          periodSeconds: 2
          timeoutSeconds: 5
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
        volumeMounts:
        - name: data
          mountPath: /var/lib/etcd
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests:
          storage: 10Gi
