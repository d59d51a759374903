#!/bin/sh
# The command of `kvorum kubernetes --in-cluster` in mod.rs. $1 is the local port of the aggregated API server.
set -eux
says() { part=$1 && shift && { "$@" 2>&1 || true; } | tee -a /dev/stderr | grep -e "$part" >/dev/null; }
repeat() { until "$@"; do sleep 0.2; done; }
pod=/var/run/secrets/kubernetes.io/serviceaccount
as_pod() { curl -sS --cacert $pod/ca.crt -H "Authorization: Bearer $(cat $pod/token)" "https://$1/api/v1/secrets"; }
account=system:serviceaccount:shop:gauges

# Each address of the API server works.
says "$account" env -u KUBECONFIG HOME="$PWD" kubectl get secrets
export KUBECONFIG="$KVORUM_ADMIN_KUBECONFIG"
says "$account" as_pod "kubernetes.default.svc:$KUBERNETES_SERVICE_PORT"
says "$account" as_pod "$(kubectl get endpoints kubernetes -o jsonpath='{..ip}:{..ports[?(@.name=="https")].port}')"
of_slices() { kubectl get endpointslices -l kubernetes.io/service-name=kubernetes -o jsonpath='{..addresses[0]}:{..port}'; }
[ "$(of_slices)" = "$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT" ]
kubectl delete endpoints,endpointslices kubernetes

[ "$(cat $pod/namespace)" = shop ]
says "\"sub\":\"$account\"" python3 -c "import base64; print(base64.urlsafe_b64decode(open('$pod/token').read().split('.')[1] + '=='))"
says /registry/namespaces/shop kvorum etcdctl get --keys-only /registry/namespaces/shop

# The aggregated API server.
kubectl delete apiservice v1.other.example.com
python3 "$(dirname "$0")/gauges.py" "$1" &
repeat kubectl wait --for=condition=Available apiservice/v1.gauges.example.com
repeat says gauge.gauges.example.com/for-admin kubectl get gauges -o name
echo '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "labels": {"hooked": "true"}}}' >hooked.json
says 'give kvorum --webhook shop/gauges:443=PORT' kubectl create -f hooked.json

# kvorum restores the endpoints.
repeat kubectl get endpoints,endpointslices kubernetes
set +x
printf '\nall checks have passed\n'
