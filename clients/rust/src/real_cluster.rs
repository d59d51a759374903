//! Hides the developer's real cluster from each program that links this crate.
//!
//! Code under test often finds its cluster by itself, as `kube::Client::try_default()` does. Tests run in parallel and
//! share their environment, so it cannot name the control plane of each. It names no cluster instead. That must happen
//! before `main`: a test may not have taken a control plane yet, and only then can the environment be changed safely.
#![expect(unsafe_code, reason = "the standard library has no safe way to do either")]

use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{self, Path, PathBuf};
use std::{env, process};

use crate::proxy;

/// A kubeconfig whose server cannot exist. After a missing file, some clients would read `~/.kube/config`.
const NO_CLUSTER: &str = r#"
apiVersion: v1
kind: Config
current-context: none
contexts: [{name: none, context: {cluster: none, user: none}}]
clusters: [{name: none, cluster: {server: "http://kvorum-hides-your-cluster.invalid"}}]
users: [{name: none, user: {token: none}}]
"#;

/// `KUBECONFIG` if that cannot be written. The first file exists. The second stops those that skip it.
const UNREADABLE: &str = "/dev/null:/dev/null/kvorum-hides-your-cluster";

/// Other names for `KUBECONFIG`. Without them, a program could fall back to `~/.kube/config` too.
const ALIASES: [&str; 2] = ["KUBE_CONFIG", "KUBE_CONFIG_PATH"];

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
    let kubeconfig = write_no_cluster().unwrap_or_else(|_| PathBuf::from(UNREADABLE));
    for (name, _) in env::vars_os() {
        let bytes = name.as_encoded_bytes();
        if ALIASES.iter().any(|alias| name == *alias) {
            // SAFETY: there is no other thread before `main`.
            unsafe { env::set_var(name, &kubeconfig) };
        } else if OF_OTHER_CLUSTERS.iter().any(|prefix| bytes.starts_with(prefix.as_bytes())) {
            // SAFETY: the same.
            unsafe { env::remove_var(name) };
        }
    }
    // SAFETY: the same.
    unsafe { env::set_var("KUBECONFIG", kubeconfig) };
    for (name, hosts) in proxy::exemptions(|name| env::var(name).ok()) {
        // SAFETY: the same.
        unsafe { env::set_var(name, hosts) };
    }
}

/// Returns the path of [`NO_CLUSTER`]. It is in the cache, because nothing could remove a temporary file.
fn write_no_cluster() -> io::Result<PathBuf> {
    let cache = match env::var_os("XDG_CACHE_HOME") {
        Some(cache) if !cache.is_empty() => PathBuf::from(cache),
        _ => env::home_dir().ok_or(io::ErrorKind::NotFound)?.join(".cache"),
    };
    let directory = path::absolute(cache.join("kvorum"))?;
    fs::create_dir_all(&directory)?;
    // Other tests may read the file at this time, also in containers that repeat this process ID.
    let random = RandomState::new().hash_one(process::id());
    let draft = directory.join(format!("no-cluster.{random:x}"));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o444).open(&draft)?;
    file.write_all(NO_CLUSTER.as_bytes())?;
    let path = directory.join("no-cluster.kubeconfig");
    fs::rename(draft, &path)?;
    Ok(path)
}

/// Whether `kvorum kubernetes` or a `ControlPlane` has started this program.
fn is_inside_control_plane() -> bool {
    let Some(kubeconfig) = env::var_os("KUBECONFIG") else { return false };
    let Some(directory) = env::var_os("KVORUM_KUBERNETES_DIRECTORY") else { return false };
    Path::new(&kubeconfig).parent() == Some(Path::new(&directory))
}
