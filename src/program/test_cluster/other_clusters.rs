//! Keeps a test away from the user's real Kubernetes clusters, which its environment variables can name.

use std::env;
use std::path::Path;

use super::process::Variables;

/// The variable with the directory of a control plane. A kubeconfig in it leads to no real cluster.
pub(crate) const PLANE_DIRECTORY: &str = "KVORUM_KUBERNETES_DIRECTORY";
/// Nobody can read or create this file, and errors show its name. After a file that is merely missing, clients would go
/// on to try localhost:8080.
const NO_KUBECONFIG: &str = "/dev/null/kvorum-hides-your-cluster/use-the-kubeconfig-of-the-test";

/// The variables with the path of the kubeconfig. Terraform and OpenTofu read only the second.
pub(crate) const KUBECONFIGS: [&str; 2] = ["KUBECONFIG", "KUBE_CONFIG_PATH"];

/// The beginnings of the variables that some clients prefer to `KUBECONFIG`: those of a pod, and those of fabric8,
/// helm, Ansible and Terraform.
const OF_KUBERNETES: &[&str] = &[
    "KUBERNETES_SERVICE_HOST",
    "KUBERNETES_SERVICE_PORT",
    "KUBERNETES_PORT",
    "KUBERNETES_MASTER",
    "KUBERNETES_AUTH_",
    "KUBERNETES_CERTS_",
    "HELM_KUBE",
    "K8S_AUTH_",
    "KUBE_HOST",
    "KUBE_CTX",
    "KUBE_CONFIG",
    "KUBE_CLIENT_",
    "KUBE_CLUSTER_CA_",
    "KUBE_INSECURE",
    "KUBE_IN_CLUSTER_CONFIG",
    "KUBE_LOAD_CONFIG_FILE",
    "KUBE_PASSWORD",
    "KUBE_PROXY_URL",
    "KUBE_TLS_SERVER_NAME",
    "KUBE_TOKEN",
    "KUBE_USER",
];

/// Removes the variables that some clients of Kubernetes prefer to `KUBECONFIG`.
pub(crate) fn without_kubernetes() -> Variables {
    without(OF_KUBERNETES)
}

/// Removes the variables that begin with one of these.
pub(crate) fn without(prefixes: &[&str]) -> Variables {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let removed = names.filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    removed.map(|name| (name, None)).collect()
}

/// The changes after which a client finds no cluster except a control plane of kvorum.
pub(super) fn hide_all() -> Variables {
    let mut variables = Variables::new();
    if !is_inside_control_plane() {
        variables.extend(without_kubernetes());
        variables.extend(KUBECONFIGS.map(|name| (name.to_owned(), Some(NO_KUBECONFIG.into()))));
    }
    variables
}

fn is_inside_control_plane() -> bool {
    let Some(kubeconfig) = env::var_os("KUBECONFIG") else { return false };
    let Some(directory) = env::var_os(PLANE_DIRECTORY) else { return false };
    Path::new(&kubeconfig).parent() == Some(Path::new(&directory))
}
