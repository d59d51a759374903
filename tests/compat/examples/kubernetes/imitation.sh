#!/bin/sh
# A part of test.sh: what the imitated nodes refuse, and what they leave to others.
set -eux
repeat() { until "$@"; do sleep 0.2; done; }
becomes() { repeat kubectl wait --for="$@"; }
warns() { repeat grep -q "warning: $1" "$LOGS/kvorum"; }
is_empty() { value=$(kubectl get "$1" -o jsonpath="{$2}") && [ -z "$value" ]; }

kubectl apply -f imitation.yaml
echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "large-1"}, "spec": {"unschedulable": true}}' | kubectl create -f -
kubectl run elsewhere --image=none --overrides='{"spec": {"nodeName": "large-1"}}'
warns 'no node starts the container main of the pod shop/typo: "shop/web:" is no valid name'
becomes 'jsonpath=.status.containerStatuses[0].state.waiting.reason=InvalidImageName' pod/typo
kubectl set image pod/typo main=shop/web:1
becomes condition=Ready pod/typo

# The status follows a resize.
kubectl patch pod typo --subresource=resize -p '{"spec": {"containers": [{"name": "main", "resources": {"requests": {"cpu": "200m"}}}]}}'
becomes 'jsonpath=.status.containerStatuses[0].resources.requests.cpu=200m' pod/typo

# Since 1.36, a whole pod can be resized if its node declares that feature. `just kubernetes` has such a version.
if [ "$("$KUBEBUILDER_ASSETS/kube-apiserver" --version | cut -d. -f2)" -ge 36 ]; then
    kubectl run whole --image=none --overrides='{"spec": {"resources": {"requests": {"cpu": "100m"}}}}'
    becomes condition=Ready pod/whole
    kubectl patch pod whole --subresource=resize -p '{"spec": {"resources": {"requests": {"cpu": "200m"}}}}'
    becomes jsonpath=.status.resources.requests.cpu=200m pod/whole
else
    echo "not tested: the features of nodes need Kubernetes 1.36"
fi

warns 'the pod shop/elsewhere stays pending on the node large-1'
kubectl delete pod/elsewhere node/large-1 --force

# The node fails, and returns.
node=$(kubectl get pod typo -o jsonpath='{.spec.nodeName}')
set_ready() { kubectl patch node "$node" --subresource=status -p '{"status": {"conditions": [{"type": "Ready", "status": "'"$1"'"}]}}'; }
set_ready Unknown
becomes 'jsonpath=.spec.taints[0].key=node.kubernetes.io/unreachable' "node/$node"
becomes condition=Ready=False pod/typo
kubectl run late --image=none --overrides='{"spec": {"nodeName": "'"$node"'"}}'

# The test decides how a Job ends.
becomes jsonpath=.status.ready=1 job/held
kubectl patch "$(kubectl get pods -l job-name=held -o name)" --subresource=status -p '{"status": {"phase": "Failed"}}'
becomes condition=Failed job/held

# The node has started no pod while it was not ready.
is_empty pod/late .status.containerStatuses
set_ready True
becomes condition=Ready pod/typo pod/late

# A finalizer holds up the deletion, but the containers end.
kubectl delete pod typo --wait=false
becomes jsonpath=.status.phase=Succeeded pod/typo
kubectl patch pod typo --type=merge -p '{"metadata": {"finalizers": null}}'

# The objects of other controllers.
warns 'the claim shop/foreign waits for the provisioner disks.example.com'
becomes jsonpath=.spec.volumeName=by-hand pvc/first
is_empty pvc/foreign .spec.volumeName
is_empty pvc/second .spec.volumeName
is_empty service/foreign .status.loadBalancer.ingress
kubectl delete pvc/second pvc/first pv/by-hand
