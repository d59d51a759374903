//! The environment variables that lead a command to this control plane, and to no other.

use std::env;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::Path;

use crate::program::terminal::command_line;
use crate::program::test_cluster::process::Variables;
use crate::program::test_cluster::request;
use crate::program::test_cluster::store::{CERTIFICATES, Store};

/// The name of the kubeconfig with all rights.
pub(super) const OF_ADMINISTRATOR: &str = "kubeconfig";

pub(super) const SERVICE_ADDRESSES: &str = "10.0.0.0/16";
/// The first of them, which the Service `kubernetes` has.
pub(super) const API_SERVER_ADDRESS: &str = "10.0.0.1";

/// Whether an address is one of [`SERVICE_ADDRESSES`].
pub(super) fn is_of_service(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [10, 0, ..])
}

/// The variables with the path of the kubeconfig. Terraform and OpenTofu read only the second.
pub(super) const KUBECONFIGS: [&str; 2] = ["KUBECONFIG", "KUBE_CONFIG_PATH"];

/// The beginnings of the variables that some clients prefer to `KUBECONFIG`: those of a pod, and those of fabric8,
/// helm, Ansible and Terraform.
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

/// Those of the administrator. `directory` has the kubeconfig, and the programs in `bin`.
pub(super) fn of_plane(directory: &Path, store: &Store) -> Result<Variables, env::JoinPathsError> {
    let path = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([directory.join("bin")].into_iter().chain(env::split_paths(&path)))?;
    let mut set =
        Vec::from(KUBECONFIGS.map(|name| (name, directory.join(OF_ADMINISTRATOR).into())));
    set.extend([
        ("KUBECACHEDIR", directory.join("cache").into()),
        (request::VARIABLE, store.control.clone().into()),
        ("PATH", path),
    ]);
    set.extend(CERTIFICATES.into_iter().zip(store.certificates().into_iter().flatten()));
    let present: Vec<String> =
        env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    if present
        .iter()
        .any(|name| ["http_proxy", "https_proxy", "all_proxy"].contains(&&*name.to_lowercase()))
    {
        set.extend(without_proxy(|name| env::var(name).ok()));
    }
    let is_of_other = |name: &String| {
        OF_OTHER_CLUSTERS.iter().any(|start| name.starts_with(start))
            || store.own.is_some() && name.starts_with("ETCDCTL_")
    };
    let removed = present.into_iter().filter(is_of_other).map(|name| (name, None));
    Ok(removed.chain(set.into_iter().map(|(name, value)| (name.to_owned(), Some(value)))).collect())
}

/// Many clients send requests for 127.0.0.1 to a proxy too. Each reads only one of these two variables.
fn without_proxy(variable: impl Fn(&str) -> Option<String>) -> [(&'static str, OsString); 2] {
    [("NO_PROXY", "no_proxy"), ("no_proxy", "NO_PROXY")].map(|(name, other)| {
        let hosts = match [name, other]
            .into_iter()
            .find_map(|name| variable(name).filter(|hosts| !hosts.is_empty()))
        {
            Some(all) if all == "*" => all,
            Some(hosts) => format!("{hosts},127.0.0.1,localhost"),
            None => "127.0.0.1,localhost".to_owned(),
        };
        (name, hosts.into())
    })
}

/// Those of the servers, which must not call a Service through a proxy either.
pub(super) fn of_servers(mut variables: Variables) -> Variables {
    let lists = variables.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("no_proxy"));
    for hosts in lists.filter_map(|(_, hosts)| hosts.as_mut()) {
        hosts.push(format!(",.svc,{SERVICE_ADDRESSES}"));
    }
    variables
}

/// Those of kvorum's own calls of kubectl, which the user's preferences must not change.
pub(super) fn of_kubectl(mut variables: Variables) -> Variables {
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    variables.extend(names.filter(|name| name.starts_with("KUBECTL_")).map(|name| (name, None)));
    variables.push(("KUBECTL_KUBERC".to_owned(), Some("false".into())));
    variables.push(("KUBERC".to_owned(), Some("off".into())));
    variables
}

/// The lines that set them in a shell.
pub(super) fn script(variables: &Variables) -> String {
    let line = |(name, value): &(String, Option<OsString>)| match value {
        Some(value) => format!("export {name}={}\n", command_line(std::slice::from_ref(value))),
        None => format!("unset {}\n", command_line(&[name.into()])),
    };
    variables.iter().map(line).collect()
}
