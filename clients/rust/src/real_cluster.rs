//! Hides the developer's real cluster from each program that links this crate.
//!
//! Code under test often finds its cluster by itself, as `kube::Client::try_default()` does. Tests run in parallel and
//! share their environment, so it cannot name the control plane of each. It names no cluster instead. That must happen
//! before `main`: a test may not have taken a control plane yet, and only then can the environment be changed safely.
#![expect(unsafe_code, reason = "the standard library has no safe way to do either")]

use std::env;
use std::path::Path;

/// Nobody can read or create this file, and errors show its name.
const NO_KUBECONFIG: &str = "/dev/null/kvorum-hides-your-cluster/use-the-kubeconfig-of-the-test";

/// The beginnings of the variables that select a cluster without `KUBECONFIG`: those of a pod, and those of helm,
/// Ansible and Terraform.
const OF_OTHER_CLUSTERS: &[&str] = &[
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

#[used]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func,mod_init_funcs"))]
#[cfg_attr(not(target_vendor = "apple"), unsafe(link_section = ".init_array"))]
static BEFORE_MAIN: extern "C" fn() = hide;

extern "C" fn hide() {
    if is_inside_control_plane() {
        return;
    }
    for (name, _) in env::vars_os() {
        let bytes = name.as_encoded_bytes();
        if OF_OTHER_CLUSTERS.iter().any(|prefix| bytes.starts_with(prefix.as_bytes())) {
            // SAFETY: there is no other thread before `main`.
            unsafe { env::remove_var(name) };
        }
    }
    // SAFETY: the same.
    unsafe { env::set_var("KUBECONFIG", NO_KUBECONFIG) };
}

/// Whether `kvorum kubernetes` or a `ControlPlane` has started this program.
fn is_inside_control_plane() -> bool {
    let Some(kubeconfig) = env::var_os("KUBECONFIG") else { return false };
    let Some(directory) = env::var_os("KVORUM_KUBERNETES_DIRECTORY") else { return false };
    Path::new(&kubeconfig).parent() == Some(Path::new(&directory))
}
