#!/bin/sh
# A part of test.sh: the control plane is set up as kubeadm's.
set -eux
repeat() { until "$@"; do sleep 0.2; done; }
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT

# The three fields of the kubeconfig are enough for a request.
value() { kubectl config view --raw -o jsonpath="{$1}"; }
value '.clusters[0].cluster.certificate-authority-data' | base64 -d >"$files/ca"
value '.users[0].user.client-certificate-data' | base64 -d >"$files/cert"
value '.users[0].user.client-key-data' | base64 -d >"$files/key"
get() { curl -fsS --cacert "$files/ca" --cert "$1" --key "$2" "$(value '.clusters[0].cluster.server')$3" >/dev/null; }
get "$files/cert" "$files/key" /api/v1/secrets
# fabric8 can read only an RSA key.
openssl rsa -in "$files/key" -noout -modulus

# An approved certificate is signed, and identifies its user.
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=jane -keyout "$files/jane.key" -out "$files/jane.csr"
kubectl create -f - <<END
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: jane}
spec: {signerName: kubernetes.io/kube-apiserver-client, usages: [client auth], request: $(base64 <"$files/jane.csr" | tr -d '\n')}
END
kubectl certificate approve jane
repeat kubectl wait --for=jsonpath=.status.certificate csr/jane
kubectl get csr jane -o jsonpath='{.status.certificate}' | base64 -d >"$files/jane.crt"
get "$files/jane.crt" "$files/jane.key" /apis
get "$files/jane.crt" "$files/jane.key" /api/v1/secrets && exit 1

# A controller has a service account of its own, and all servers have the feature gates.
kubectl get --namespace=kube-system serviceaccount replicaset-controller
for server in kube-controller-manager kube-scheduler; do
    pgrep -f -- "^[^ ]*/$server --kubeconfig=${KUBECONFIG%/*}/.*--feature-gates=ContextualLogging=false"
done
