//! The environment variables that lead a command to this control plane, and to no other.

use std::env;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::{Value, json};

use crate::program::terminal::command_line;
use crate::program::test_cluster::other_clusters::{self, PLANE_DIRECTORY, kubeconfig_variables};
use crate::program::test_cluster::process::Variables;
use crate::program::test_cluster::request;
use crate::program::test_cluster::store::{CERTIFICATES, Store};

/// The name of the kubeconfig with all rights.
pub(super) const OF_ADMINISTRATOR: &str = "kubeconfig";

/// The name of the directory in which kubectl remembers the resources of the API server.
pub(super) const KUBECTL_CACHE: &str = "cache";

pub(super) const SERVICE_ADDRESSES: &str = "10.0.0.0/16";
/// The first of them, which the Service `kubernetes` has.
pub(super) const API_SERVER_ADDRESS: &str = "10.0.0.1";

/// Whether an address is one of [`SERVICE_ADDRESSES`].
pub(super) fn is_of_service(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [10, 0, ..])
}

/// The comment after the [`script`] for another terminal.
pub(super) const READY: &str = "# Kubernetes is ready. Ctrl-C stops it.";

/// How tools reach the store.
pub(super) struct StoreAccess {
    pub(super) control: String,
    pub(super) endpoints: Vec<String>,
    pub(super) certificates: Option<[OsString; 3]>,
    /// It is false for the store of `run`.
    pub(super) is_own: bool,
}

impl StoreAccess {
    pub(super) fn of(store: &Store) -> StoreAccess {
        StoreAccess {
            control: store.control.clone(),
            endpoints: store.own_endpoints.clone(),
            certificates: store.certificates(),
            is_own: store.own.is_some(),
        }
    }
}

/// Those of the administrator. `directory` has the kubeconfig, and the programs in `bin`.
pub(super) fn of_plane(
    directory: &Path,
    store: &StoreAccess,
) -> Result<Variables, env::JoinPathsError> {
    let path = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths([directory.join("bin")].into_iter().chain(env::split_paths(&path)))?;
    let kubeconfig = OsString::from(directory.join(OF_ADMINISTRATOR));
    let mut set =
        Vec::from_iter(kubeconfig_variables().into_iter().map(|name| (name, kubeconfig.clone())));
    set.extend([
        (PLANE_DIRECTORY, directory.into()),
        ("KUBECACHEDIR", directory.join(KUBECTL_CACHE).into()),
        (request::VARIABLE, store.control.clone().into()),
        ("PATH", path),
    ]);
    set.extend(CERTIFICATES.into_iter().zip(store.certificates.clone().into_iter().flatten()));
    let present: Vec<String> =
        env::vars_os().filter_map(|(name, _)| name.into_string().ok()).collect();
    if present
        .iter()
        .any(|name| ["http_proxy", "https_proxy", "all_proxy"].contains(&&*name.to_lowercase()))
    {
        set.extend(without_proxy(|name| env::var(name).ok()));
    }
    let mut variables = other_clusters::without_kubernetes();
    if store.is_own {
        variables.extend(other_clusters::without(&["ETCDCTL_"]));
    }
    variables.extend(set.into_iter().map(|(name, value)| (name.to_owned(), Some(value))));
    Ok(variables)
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
    bypass_proxy(&mut variables, &format!(".svc,{SERVICE_ADDRESSES}"));
    variables
}

/// Adds hosts to the lists of [`without_proxy`], if there are some.
pub(super) fn bypass_proxy(variables: &mut Variables, more: &str) {
    let lists = variables.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case("no_proxy"));
    // Most clients take `*` for all hosts only if it stands alone.
    for hosts in lists.filter_map(|(_, hosts)| hosts.as_mut()).filter(|hosts| *hosts != "*") {
        hosts.push(format!(",{more}"));
    }
}

/// Those of kvorum's own calls of kubectl, which the user's preferences must not change.
pub(super) fn of_kubectl(mut variables: Variables) -> Variables {
    variables.extend(other_clusters::without(&["KUBECTL_"]));
    variables.push(("KUBECTL_KUBERC".to_owned(), Some("false".into())));
    variables.push(("KUBERC".to_owned(), Some("off".into())));
    variables
}

/// What a package reads. `store` has the addresses of the store.
pub(super) fn ready_line(variables: &Variables, store: Value) -> String {
    let variables =
        variables.iter().map(|(name, value)| (name, value.as_ref().map(|it| it.to_string_lossy())));
    json!({ "variables": variables.collect::<Value>(), "store": store }).to_string()
}

/// The lines that set them in a shell.
pub(super) fn script(variables: &Variables) -> String {
    let line = |(name, value): &(String, Option<OsString>)| match value {
        Some(value) => format!("export {name}={}\n", command_line(std::slice::from_ref(value))),
        None => format!("unset {}\n", command_line(&[name.into()])),
    };
    variables.iter().map(line).collect()
}
