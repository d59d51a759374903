#!/bin/sh
# The command of `kvorum kubernetes --apply=scaffold.yaml --webhook=shop/hooks` in envtest.rs.
set -eux
kubectl get --raw /readyz
kubectl create configmap kvorum-images --from-literal=crash=web
kubectl get service kubernetes

# The API server delays creates for seconds after this time.
time_of() { date +%s --date="$(kubectl get crd lamps.shop.example -o jsonpath="{$1}")"; }
[ "$(time_of '.status.conditions[?(@.type=="Established")].lastTransitionTime')" -lt "$(time_of .metadata.creationTimestamp)" ]

kubectl get secret serving-files --namespace=shop -o jsonpath='{.data.tls\.crt}' | base64 -d | cmp - "$KVORUM_WEBHOOK_CERT_DIR/tls.crt"
