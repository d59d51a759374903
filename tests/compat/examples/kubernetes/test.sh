#!/bin/sh
# The command of `kvorum kubernetes` in envtest.rs, which has its flags. $1 is the port of the webhook.
# $LOGS has the logs of the servers, and kvorum's own output.
set -eu
says() { part=$1 && shift && echo "+ $*" && { "$@" 2>&1 || true; } | tee -a /dev/stderr | grep -e "$part" >/dev/null; }
repeat() { until "$@"; do sleep 0.2; done; }

# Only this control plane, and only for this command.
[ -z "${KUBERNETES_SERVICE_HOST:-}${HELM_KUBEAPISERVER:-}" ]
[ "$no_proxy $KVORUM_STATE_SETTLE" = "example.com,127.0.0.1,localhost 2s" ]
[ "$KUBE_CONFIG_PATH" = "$KUBECONFIG" ]
unset KUBERC
store=${ETCDCTL_ENDPOINTS%%,*}
read_key() { curl -sS -w '%{http_code}' --cacert "$ETCDCTL_CACERT" -d '{"key": "AA=="}' "$@" "$store/v3/kv/range"; }
says '200$' read_key --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY"
says '403$' read_key --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" -H 'Origin: https://example.com'
says '000' read_key
says 'https://.*https://' kvorum etcdctl member list

# The rights of the service account.
says first kubectl get widgets
says 'User "system:serviceaccount:shop:operator" cannot list resource "secrets"' kubectl get secrets
export KUBECONFIG="$KVORUM_ADMIN_KUBECONFIG"
kubectl config set-context --current --namespace=shop

says 443/TCP kubectl get service hooks

# Webhooks.
create() { echo '{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "second"}}' | kubectl create -f -; }
python3 webhook.py "$1" &
repeat says 'denied the request: no widgets' create
says 'give kvorum --webhook shop/unmapped=PORT' kubectl label widget first a=b
files=$KVORUM_WEBHOOK_CERT_DIR
kubectl create secret generic own --from-file="$files/tls.crt" --from-literal=tls.key=replaced
repeat grep -q replaced "$files/tls.key"

# Admission, the scheduler, and the warnings.
warns() { repeat grep -q "warning: $1" "$LOGS/kvorum"; }
says 'serviceaccount "absent" not found' kubectl run lone --image=none --overrides='{"spec": {"serviceAccountName": "absent"}}'
kubectl apply -f problems.yaml
warns 'the pod shop/picky cannot be scheduled: 0/2 nodes .* node affinity/selector'
warns 'nothing answers for the APIService v1.gauges.example.com'
kubectl delete apiservice v1.gauges.example.com
kubectl label node node-2 disk=fast
repeat kubectl wait --for=condition=Ready pod/picky
kubectl drain node-1
repeat kubectl wait --for=jsonpath=.status.readyReplicas=4 deployment/web
says 'No resources found' kubectl get pods --field-selector=spec.nodeName=node-1
kubectl uncordon node-1
grep -q 'FLAG: --v="2"' "$LOGS/kube-apiserver.log"

sh setup.sh
sh imitation.sh

# Workloads become ready, also after the loss of the leader, and end.
kubectl apply -f workloads.yaml
kubectl rollout status statefulset/db
kvorum test-cluster kill leader
repeat kubectl set image statefulset/db main=new
repeat kubectl rollout status statefulset/db
repeat kubectl rollout status daemonset/agent
repeat kubectl wait --for=condition=Complete job/migrate job/exported
repeat kubectl wait --for=jsonpath=.status.phase=Bound pvc/data-db-0 pvc/data-db-1 pvc/kept
repeat kubectl wait --for=jsonpath=.status.loadBalancer.ingress service/db
repeat kubectl delete namespace shop --ignore-not-found
repeat says 'No resources found' kubectl get pods -A
repeat says '^kept Released$' kubectl get pv -o jsonpath='{.items[*].spec.claimRef.name} {.items[*].status.phase}'
exit 7
