//! Keeps a test away from the user's real Kubernetes clusters, which its environment variables can name.

use std::path::Path;
use std::{env, fs, io};

use super::process::Variables;

/// The variable with the directory of a control plane. A kubeconfig in it leads to no real cluster.
pub(crate) const PLANE_DIRECTORY: &str = "KVORUM_KUBERNETES_DIRECTORY";
/// A kubeconfig whose server cannot exist. A missing or empty file would not do: Kubernetes' client for Java then reads
/// `~/.kube/config`, and others try localhost:8080. With `http`, the packages do not take it for a real cluster.
const NO_CLUSTER: &str = r#"
apiVersion: v1
kind: Config
current-context: none
contexts: [{name: none, context: {cluster: none, user: none}}]
clusters: [{name: none, cluster: {server: "http://kvorum-hides-your-cluster.invalid"}}]
users: [{name: none, user: {token: none}}]
"#;

/// The variables with the path of the kubeconfig. Terraform and OpenTofu read only the second.
const KUBECONFIGS: [&str; 2] = ["KUBECONFIG", "KUBE_CONFIG_PATH"];
/// Another name for it. A program that reads this one could fall back to `~/.kube/config` if it were removed.
const KUBE_CONFIG: &str = "KUBE_CONFIG";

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

/// The names of the variables that must have the path of the test's kubeconfig.
pub(crate) fn kubeconfig_variables() -> Vec<&'static str> {
    let mut names = Vec::from(KUBECONFIGS);
    if env::var_os(KUBE_CONFIG).is_some() {
        names.push(KUBE_CONFIG);
    }
    names
}

/// Writes a kubeconfig to `path`, and returns the changes after which a client finds no cluster except a control plane
/// of kvorum.
pub(super) fn hide(path: &Path) -> io::Result<Variables> {
    if is_inside_control_plane() {
        return Ok(Variables::new());
    }
    fs::write(path, NO_CLUSTER)?;
    let mut variables = without_kubernetes();
    for name in kubeconfig_variables() {
        variables.push((name.to_owned(), Some(path.into())));
    }
    Ok(variables)
}

fn is_inside_control_plane() -> bool {
    let Some(kubeconfig) = env::var_os("KUBECONFIG") else { return false };
    let Some(directory) = env::var_os(PLANE_DIRECTORY) else { return false };
    Path::new(&kubeconfig).parent() == Some(Path::new(&directory))
}
