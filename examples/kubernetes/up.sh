#!/usr/bin/env bash
# Runs a Kubernetes API server on kvorum, without containers and without root.
#
#     up.sh              starts a shell in which kubectl and `kvorum state` use this control plane
#     up.sh COMMAND...   runs this command instead
#
# The control plane and its data end with the shell. It has no nodes and no controller manager.
# It needs kvorum ($KVORUM or $PATH) and openssl. kube-apiserver and kubectl come from
# $KUBEBUILDER_ASSETS or $PATH. If they are missing, micromamba installs them in ~/.cache/kvorum.
set -euo pipefail

# Seconds until a server must be ready.
readonly START_MAX=120

fail() { echo "error: $*" >&2 && exit 1; }
have() { command -v "$1" >/dev/null; }

installed=${XDG_CACHE_HOME:-$HOME/.cache}/kvorum/kubernetes
PATH=${KUBEBUILDER_ASSETS:+$KUBEBUILDER_ASSETS:}$PATH:$installed/bin
kvorum=$(command -v "${KVORUM:-kvorum}") || fail "kvorum is not installed: run \`cargo install --locked --path .\` in its clone, or set KVORUM"
have openssl || fail "openssl is not installed: install it"
if ! have kube-apiserver || ! have kubectl; then
    have micromamba || fail "kube-apiserver or kubectl is not installed: install micromamba, or set KUBEBUILDER_ASSETS to the output of \`setup-envtest use -p path\`"
    echo "installing kube-apiserver and kubectl in $installed" >&2
    micromamba create -y -q -p "$installed" -c conda-forge kubernetes-server=1.34 kubernetes-client=1.34 >&2
fi

dir=$(mktemp -d)
# The data is temporary, so nothing needs a graceful shutdown.
trap 'jobs -p | xargs kill -9 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
mkdir "$dir/bin"
ln -s "$(realpath "$kvorum")" "$dir/bin/kvorum"
PATH=$dir/bin:$PATH

# Waits until a command succeeds. Returns 1 if the server that started last ends before that.
wait_for() {
    for _ in $(seq $((START_MAX * 10))); do
        if "$@" >/dev/null 2>&1; then return 0; fi
        kill -0 $! 2>/dev/null || return 1
        sleep 0.1
    done
    return 1
}

kvorum --in-memory --exit-with-parent --listen-urls-file="$dir/urls.json" --listen-control-url=http://127.0.0.1:0 \
    --initial-cluster-token="$(openssl rand -hex 8)" \
    --listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 2>"$dir/kvorum.log" &
wait_for test -e "$dir/urls.json" || fail "kvorum does not start: $(tail -n 3 "$dir/kvorum.log")"
# Other ETCDCTL_* variables are meant for another cluster.
unset "${!ETCDCTL_@}"
ETCDCTL_ENDPOINTS=$(sed 's/.*"client_urls":\["\([^"]*\)".*/\1/' "$dir/urls.json")
export ETCDCTL_ENDPOINTS KVORUM_TEST_CLUSTER=$dir/urls.json KUBECONFIG=$dir/kubeconfig

token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >"$dir/tokens.csv"
openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=kube-apiserver -addext subjectAltName=IP:127.0.0.1 \
    -keyout "$dir/server.key" -out "$dir/server.pem" 2>/dev/null

# The API server cannot choose a free port itself. It ends if this one is in use.
for _ in 1 2 3; do
    port=$((32000 + RANDOM % 768))
    cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{name: kvorum, cluster: {server: "https://127.0.0.1:$port", certificate-authority: server.pem}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: kvorum, context: {cluster: kvorum, user: admin}}]
current-context: kvorum
END
    # Without a controller manager, nobody creates the service account that pods need by default.
    kube-apiserver --etcd-servers="$ETCDCTL_ENDPOINTS" --bind-address=127.0.0.1 --secure-port="$port" \
        --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.0.0.0/24 \
        --tls-cert-file="$dir/server.pem" --tls-private-key-file="$dir/server.key" \
        --token-auth-file="$dir/tokens.csv" --authorization-mode=RBAC --disable-admission-plugins=ServiceAccount \
        --service-account-issuer=https://kubernetes.default.svc --service-account-key-file="$dir/accounts.key" \
        --service-account-signing-key-file="$dir/accounts.key" 2>"$dir/kube-apiserver.log" &
    if wait_for kubectl --request-timeout=5s get --raw /readyz; then
        if [ $# = 0 ]; then
            echo "Kubernetes is ready. Try \`kubectl get namespaces\`. \`exit\` ends it." >&2
            # The user's startup files may set KUBECONFIG or ETCDCTL_ENDPOINTS to another cluster.
            set -- env 'PS1=kvorum \W \$ ' bash --norc
        fi
        "$@"
        exit
    fi
    grep -q 'address already in use' "$dir/kube-apiserver.log" || break
done
fail "kube-apiserver does not start: $(tail -n 3 "$dir/kube-apiserver.log")"
