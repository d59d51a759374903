//! Reads the flags of `kvorum kubernetes`.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::ValueHint::AnyPath;
use kvorum::config::parse_int;

use super::Failure;
use super::arguments::{Arguments, TextOrJson, filled, items};
use super::test_cluster::flag_words;
use super::test_cluster::flags::members;
use crate::program::kubernetes::{self, Kubernetes, NODES_MAX, Name, Opened, Route};
use crate::program::terminal::warn;

/// The port on which controller-runtime serves webhooks.
const WEBHOOK_PORT: u16 = 9443;

#[derive(Args)]
pub(crate) struct Flags {
    /// Version of Kubernetes, such as 1.36 or 1.36.2. kvorum downloads its binaries unless they are in its cache or
    /// installed [default: the binaries in $KUBEBUILDER_ASSETS or $PATH]
    #[arg(long, value_name = "VERSION", env = "KVORUM_KUBERNETES_VERSION")]
    kubernetes_version: Option<String>,
    /// Also run kube-controller-manager, which collects garbage and finalizes deleted namespaces
    #[arg(long)]
    controllers: bool,
    /// Number of simulated nodes. kube-scheduler places pods on them, and the pods become ready, but no container runs.
    /// Implies --controllers
    #[arg(long, value_name = "N", default_value = "0", value_parser = nodes)]
    nodes: usize,
    /// Number of members of the store; use 3 to test the loss of the leader
    #[arg(long, value_name = "N", default_value = "1", value_parser = members)]
    members: usize,
    /// Files or directories with manifests to apply first, in this order
    #[arg(long, value_name = "PATHS", value_hint = AnyPath)]
    apply: Vec<String>,
    /// Send the API server's calls of this Service, for a webhook or an APIService, to a port of this machine. Without
    /// =PORT, that is 9443. NAMESPACE/SERVICE:443=PORT selects one port of the Service
    #[arg(long, value_name = "NAMESPACE/SERVICE=PORT")]
    webhook: Vec<String>,
    /// Give COMMAND only the permissions of this service account
    #[arg(long, value_name = "NAMESPACE/NAME")]
    service_account: Option<String>,
    /// Give COMMAND the variables and the token files of a pod with that service account. Needs Linux
    #[arg(long)]
    in_cluster: bool,
    /// Connect the API server to the store with TLS and a client certificate. On macOS, other users of the machine can
    /// read the store without this flag
    #[arg(long)]
    tls: bool,
    /// More flags for kube-apiserver, such as "--feature-gates=AllBeta=true". The controller manager and the scheduler
    /// get the same feature gates
    #[arg(long, value_name = "FLAGS")]
    api_server_flags: Vec<String>,
    /// Directory in which to keep the logs of kube-apiserver, the controller manager and the scheduler
    #[arg(long, value_name = "DIR", value_hint = AnyPath)]
    log_dir: Option<String>,
    /// Show the cluster in a snapshot file, from a failed test or an etcd backup. Clients can only read, no controller
    /// runs, and no webhook is called
    #[arg(long, value_name = "FILE", value_hint = AnyPath)]
    open: Option<String>,
    /// Show the cluster of --open as it was at this revision, such as that of a line in a failed test's output
    #[arg(long, value_name = "REVISION", value_parser = parse_int)]
    at: Option<i64>,
    #[command(flatten)]
    format: TextOrJson,
}

pub(crate) const DETAILS: &str = "COMMAND gets $KUBECONFIG, and has kubectl and kvorum in its $PATH. Without a COMMAND, \
    kvorum prints the environment variables in the format of --write-out. The exit code is that of COMMAND, or 125 if \
    Kubernetes does not run. If COMMAND fails, kvorum prints its writes, and saves the cluster for --open in \
    $KVORUM_FAILURES or ~/.cache/kvorum/failures.\n\n\
    Example:\n  kvorum kubernetes --nodes 1 -- helm install shop ./chart --wait";

fn nodes(text: &str) -> Result<usize, Failure> {
    let nodes = parse_int(text.trim()).ok().and_then(|count| usize::try_from(count).ok());
    nodes.filter(|count| *count <= NODES_MAX).ok_or_else(|| {
        Failure::usage(format!(
            "--nodes={text}: give a number from 0 to {NODES_MAX}; kwok can simulate more"
        ))
    })
}

pub(crate) fn run(flags: &Flags, arguments: &Arguments) -> Result<String, Failure> {
    if let Some(word) = arguments.positional.first().filter(|_| arguments.before_dashes != Some(0))
    {
        return Err(Failure::usage(format!(
            "{word:?} belongs to no flag; write -- before the command, give each flag its value, and separate several values with commas"
        )));
    }
    let manifests: Vec<String> = items(&flags.apply.join(",")).map(str::to_owned).collect();
    if let Some(missing) = manifests
        .iter()
        .find(|path| *path != "-" && !path.contains("://") && !Path::new(path).exists())
    {
        return Err(Failure::usage(format!(
            "--apply: there is no file {missing:?}; check the path"
        )));
    }
    let account =
        flags.service_account.as_ref().map(|text| name("service-account", text, "shop/operator"));
    let is_json = flags.format.is_json();
    if is_json && !arguments.positional.is_empty() {
        return Err(Failure::usage(
            "--write-out=json prints the variables instead of running a command; leave one of them out",
        ));
    }
    if flags.in_cluster && account.is_none() {
        return Err(Failure::usage(
            "--in-cluster needs the service account of the pod; add, for example, --service-account shop/operator",
        ));
    }
    if flags.in_cluster && arguments.positional.is_empty() {
        return Err(Failure::usage(
            "--in-cluster can give the files of a pod only to a command that kvorum starts; run your program, your \
             tests or a shell as that command: kvorum kubernetes --in-cluster --service-account NAMESPACE/NAME -- COMMAND",
        ));
    }
    let log_directory = filled(&flags.log_dir).map(PathBuf::from);
    let api_server_flags = flag_words(&flags.api_server_flags.join(","));
    if !kubernetes::values_of(&api_server_flags, "etcd-servers").is_empty() {
        return Err(Failure::usage("kvorum sets --etcd-servers of the API server; leave it out"));
    }
    let is_verbosity =
        |word: &String| matches!(word.split('=').next(), Some("-v" | "--v" | "--vmodule"));
    if log_directory.is_none() && api_server_flags.iter().any(is_verbosity) {
        warn("the log of the API server is not shown; add --log-dir=logs to keep it");
    }
    let version = flags.kubernetes_version.as_deref().filter(|text| !text.trim().is_empty());
    let version = version.map(str::parse).transpose();
    kubernetes::run(&Kubernetes {
        version: version
            .map_err(|error| Failure::usage(format!("--kubernetes-version: {error}")))?,
        members: flags.members,
        has_tls: flags.tls,
        opened: opened(flags)?,
        has_controllers: flags.controllers || flags.nodes > 0,
        nodes: flags.nodes,
        webhooks: routes(&flags.webhook.join(","))?.into(),
        service_account: account.transpose()?,
        is_in_cluster: flags.in_cluster,
        manifests,
        api_server_flags,
        log_directory,
        is_json,
        command: arguments.positional.clone(),
    })?;
    Ok(String::new())
}

fn opened(flags: &Flags) -> Result<Option<Opened>, Failure> {
    let Some(file) = &flags.open else {
        return match flags.at {
            Some(_) => Err(Failure::usage(
                "--at is a revision of a snapshot file; name that file with --open",
            )),
            None => Ok(None),
        };
    };
    let others = [
        ("controllers", flags.controllers),
        ("nodes", flags.nodes > 0),
        ("members", flags.members > 1),
        ("apply", !flags.apply.is_empty()),
        ("webhook", !flags.webhook.is_empty()),
        ("service-account", flags.service_account.is_some()),
        ("write-out=json", flags.format.is_json()),
    ];
    match others.iter().find(|(_, is_given)| *is_given) {
        Some((flag, _)) => Err(Failure::usage(format!(
            "--open only shows a cluster, so it cannot have --{flag}; remove one of them"
        ))),
        None => Ok(Some(Opened { file: file.trim().into(), revision: flags.at })),
    }
}

/// Reads `NAMESPACE/NAME`, or `NAMESPACE:NAME` as kubectl takes it.
fn name(flag: &str, text: &str, example: &str) -> Result<Name, Failure> {
    let clean = text.trim().trim_matches(['"', '\'']).to_lowercase();
    let is_name = |name: &str| {
        !name.is_empty()
            && name.chars().all(|char| char.is_ascii_alphanumeric() || "-.".contains(char))
    };
    match clean.trim_start_matches("system:serviceaccount:").split_once(['/', ':']) {
        Some((namespace, name)) if is_name(namespace) && is_name(name) => {
            Ok(Name { namespace: namespace.to_owned(), name: name.to_owned() })
        }
        _ => Err(Failure::usage(format!(
            "--{flag}: {text:?} is not NAMESPACE/NAME; write, for example, --{flag} {example}"
        ))),
    }
}

fn routes(list: &str) -> Result<Vec<Route>, Failure> {
    let mut routes: Vec<Route> = Vec::new();
    for text in items(list) {
        let new = route(text)?;
        let contradicts = |other: &Route| {
            (&other.service, other.service_port) == (&new.service, new.service_port)
                && other.local_port != new.local_port
        };
        if routes.iter().any(contradicts) {
            let Name { namespace, name } = &new.service;
            return Err(Failure::usage(format!(
                "--webhook has two local ports for {namespace}/{name}; give each its own port of the Service, as in \
                 {namespace}/{name}:443={}",
                new.local_port
            )));
        }
        routes.push(new);
    }
    Ok(routes)
}

/// Reads `NAMESPACE/SERVICE[:SERVICE_PORT][=PORT]`. Without `=`, the number after the colon is the local port.
fn route(text: &str) -> Result<Route, Failure> {
    fn at_colon(text: &str) -> Option<(&str, &str)> {
        text.rsplit_once(':').filter(|(service, _)| service.contains('/'))
    }
    let (target, local_port) = match text.split_once('=').or_else(|| at_colon(text)) {
        Some((target, port)) => (target, Some(port)),
        None => (text, None),
    };
    let (service, service_port) = match at_colon(target) {
        Some((service, port)) => (service, Some(port)),
        None => (target, None),
    };
    let number = |port: &str| {
        port.trim().parse().ok().filter(|port| *port > 0).ok_or_else(|| {
            Failure::usage(format!(
                "--webhook: {text:?} has no valid port; write, for example, {service}={WEBHOOK_PORT}, or \
                 {service}:443={WEBHOOK_PORT} for one port of the Service"
            ))
        })
    };
    Ok(Route {
        service: name("webhook", service, "shop/webhook-service=9443")?,
        service_port: service_port.map(number).transpose()?,
        local_port: local_port.map_or(Ok(WEBHOOK_PORT), number)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_can_name_one_port_of_its_service() {
        for (text, service_port, local_port) in [
            ("shop/hooks", None, 9443),
            ("shop/hooks=1", None, 1),
            ("shop:hooks=1", None, 1),
            ("shop/hooks:1", None, 1),
            ("shop/hooks:443=1", Some(443), 1),
        ] {
            let found = route(text).unwrap();
            let found = (&*found.service.name, found.service_port, found.local_port);
            assert_eq!(found, ("hooks", service_port, local_port), "{text}");
        }
        assert!(routes("a/b=1,a/b=1,a/b:443=2,a/c=3").is_ok());
        for list in ["a/b=1,a/b=2", "a/b:443=1,a/b:443=2", "a/b:https=1", "a/b:443=", "a/b=0"] {
            assert!(routes(list).is_err(), "{list}");
        }
    }
}
