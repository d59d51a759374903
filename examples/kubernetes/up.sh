#!/usr/bin/env bash
# Runs `kvorum kubernetes`, and installs Kubernetes first if it is missing.
#
#     up.sh              starts a shell in which kubectl and `kvorum state` use the control plane
#     up.sh COMMAND...   runs this command instead
#
# It needs kvorum ($KVORUM or $PATH). kube-apiserver and kubectl come from $KUBEBUILDER_ASSETS or $PATH.
# If they are missing, micromamba installs them in ~/.cache/kvorum. On Linux without micromamba, kvorum downloads them.
set -euo pipefail

have() { command -v "$1" >/dev/null; }

installed=${XDG_CACHE_HOME:-$HOME/.cache}/kvorum/kubernetes
PATH=${KUBEBUILDER_ASSETS:+$KUBEBUILDER_ASSETS:}$PATH:$installed/bin
kvorum=$(command -v "${KVORUM:-kvorum}") ||
    { echo "error: kvorum is not installed: run \`cargo install --locked --path .\` in its clone, or set KVORUM" >&2 && exit 1; }
if ! { have kube-apiserver && have kubectl; } && have micromamba; then
    echo "installing kube-apiserver and kubectl in $installed" >&2
    micromamba create -y -q -p "$installed" -c conda-forge kubernetes-server=1.34 kubernetes-client=1.34 >&2
elif ! { have kube-apiserver && have kubectl; } && [ "$(uname)" = Linux ]; then
    export KVORUM_KUBERNETES_VERSION=${KVORUM_KUBERNETES_VERSION:-1.34}
fi

if [ $# = 0 ]; then
    # The user's startup files may set KUBECONFIG or ETCDCTL_ENDPOINTS to another cluster.
    set -- sh -c 'echo "$0" >&2; exec env "PS1=kvorum \W \$ " bash --norc' "Kubernetes is ready. Try \`kubectl get namespaces\`. \`exit\` ends it."
fi
exec "$kvorum" kubernetes -- "$@"
