#!/bin/sh
# The command of `kvorum kubernetes --nodes=1` in envtest.rs: the test says what its images do.
set -eux
files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
becomes() { kubectl wait --timeout=3m --for="$@"; }
waits() { becomes "jsonpath=.status.containerStatuses[0].state.waiting.reason=$1" "pod/$2"; }
images() { kubectl --namespace=kube-system patch configmap kvorum-images --type=merge --patch="{\"data\": $1}"; }
events() { kubectl get events --field-selector="involvedObject.name=$1,source=kubelet" -o jsonpath='{range .items[*]}{.reason}:{.count} {end}'; }

kubectl --namespace=kube-system create configmap kvorum-images --from-literal=fail-pull=missing
kubectl run web --image=web:1
kubectl run missing --image=missing:1
becomes condition=Ready pod/web
[ "$(events web)" = "Pulled:1 Created:1 Started:1 " ]
waits ImagePullBackOff missing
kvorum state save "$files/saved"

# A running container follows a new rule, and so does a pod that is created right after it.
images '{"crash": "web:1, job -- exit 1, wbe:2", "run": "job", "Crashes": "web", "ignore-sigterm": "slow"}'
kubectl create job failing --image=job -- sh -c 'exit 1'
kubectl create job held --image=job
kubectl run slow --image=slow
waits CrashLoopBackOff web
events web | grep '^Pulled:[2-9] Created:[2-9] Started:[2-9] BackOff:'
kubectl logs web 2>&1 | grep 'no container runs'
becomes jsonpath=.status.failed job/failing
becomes jsonpath=.status.ready=1 job/held
images '{"succeed": "job", "run": null}'
becomes condition=Complete job/held

# The ConfigMap of a namespace comes first, and its deletion counts too.
kubectl create configmap kvorum-images --from-literal=run=web
becomes condition=Ready pod/web
kubectl delete configmap kvorum-images
waits CrashLoopBackOff web

becomes condition=Ready pod/slow
began=$(date +%s)
kubectl delete pod slow --grace-period=3
[ $(($(date +%s) - began)) -ge 3 ]

# A status that the test has written stays, although the pod's image crashes.
kubectl patch pod web --subresource=status --type=json \
    --patch='[{"op": "replace", "path": "/status/containerStatuses/0/state", "value": {"waiting": {"reason": "OfTest"}}}]'
kubectl run notebook --image=notebook --restart=OnFailure --port=8888
becomes jsonpath=.status.phase=Succeeded pod/notebook
waits OfTest web

# A reset undoes the rules, although a saved pod keeps failing.
kvorum state reset "$files/saved"
kubectl run again --image=web:1
becomes condition=Ready pod/again pod/web
