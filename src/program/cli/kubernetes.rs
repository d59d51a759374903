//! Reads the flags of `kvorum kubernetes`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use kvorum::config::parse_int;

use super::Failure;
use super::arguments::{Arguments, Flag, items, list, string, switch, uint};
use super::test_cluster::{flag_words, members};
use crate::program::failure::EXIT_ERROR;
use crate::program::kubernetes::{self, Kubernetes, NODES_MAX, Name};
use crate::program::terminal::warn;

/// The port on which controller-runtime serves webhooks.
const WEBHOOK_PORT: u16 = 9443;

/// It is also read from `KVORUM_KUBERNETES_VERSION`.
pub(crate) const VERSION: Flag = string(
    "kubernetes-version",
    "",
    "download this version of Kubernetes once, such as 1.36 or 1.36.2, and use it",
);

pub(crate) const FLAGS: &[Flag] = &[
    switch(
        "controllers",
        "also run kube-controller-manager, which collects garbage and ends namespaces",
    ),
    uint(
        "nodes",
        "0",
        "number of imitated nodes, on which kube-scheduler places pods and they become ready; implies --controllers",
    ),
    uint("members", "1", "number of members of the store; 3 can lose their leader"),
    list("apply", "", "files or directories with manifests to apply first, in this order"),
    list(
        "webhook",
        "",
        "NAMESPACE/SERVICE=PORT: the API server reaches this Service at a local port, by default 9443",
    ),
    string(
        "service-account",
        "",
        "NAMESPACE/NAME: the command has only the rights of this service account",
    ),
    switch(
        "tls",
        "the store demands a client certificate, so other users of this machine cannot read it",
    ),
    list(
        "api-server-flags",
        "",
        "more flags for kube-apiserver, such as \"--feature-gates=AllBeta=true\"; all servers get the gates",
    ),
    string(
        "log-dir",
        "",
        "directory that keeps the logs of kube-apiserver, the controller manager and the scheduler",
    ),
    string("write-out", "simple", "without a command, print the variables as simple or json"),
];

pub(crate) fn more_help() -> String {
    "COMMAND gets KUBECONFIG, and has kubectl and kvorum in its PATH. Without a\n\
     command, kvorum prints the variables. Without a version, the programs of\n\
     Kubernetes come from $KUBEBUILDER_ASSETS or $PATH. The exit code is that of\n\
     COMMAND, or 125 if Kubernetes does not run.\n"
        .to_owned()
}

/// The exit code 1 is left to the command, whose failure has no text.
pub(crate) fn explain(_: &[OsString], failure: Failure) -> Failure {
    match failure.exit_code {
        EXIT_ERROR if !failure.message.is_empty() => Failure::usage(failure.message),
        _ => failure,
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<String, Failure> {
    if let Some(word) = arguments.positional.first().filter(|_| arguments.before_dashes != Some(0))
    {
        return Err(Failure::usage(format!(
            "{word:?} belongs to no flag; write -- before the command, give each flag its value, and separate several values with commas"
        )));
    }
    let manifests: Vec<String> = items(arguments.get("apply")).map(str::to_owned).collect();
    if let Some(missing) = manifests
        .iter()
        .find(|path| *path != "-" && !path.contains("://") && !Path::new(path).exists())
    {
        return Err(Failure::usage(format!(
            "--apply: there is no file {missing:?}; check the path"
        )));
    }
    let nodes =
        parse_int(arguments.get("nodes").trim()).ok().and_then(|count| usize::try_from(count).ok());
    let nodes = nodes.filter(|count| *count <= NODES_MAX).ok_or_else(|| {
        Failure::usage(format!(
            "--nodes={}: give a number from 0 to {NODES_MAX}; kwok imitates more",
            arguments.get("nodes")
        ))
    })?;
    let account = arguments
        .given("service-account")
        .map(|text| name("service-account", text, "shop/operator"));
    let is_json = arguments.wants_json()?;
    if is_json && !arguments.positional.is_empty() {
        return Err(Failure::usage(
            "--write-out=json prints the variables instead of running a command; leave one of them out",
        ));
    }
    let log_directory =
        arguments.given("log-dir").filter(|path| !path.is_empty()).map(PathBuf::from);
    let api_server_flags = flag_words(arguments.get("api-server-flags"));
    if !kubernetes::values_of(&api_server_flags, "etcd-servers").is_empty() {
        return Err(Failure::usage("kvorum sets --etcd-servers of the API server; leave it out"));
    }
    let is_verbosity =
        |word: &String| matches!(word.split('=').next(), Some("-v" | "--v" | "--vmodule"));
    if log_directory.is_none() && api_server_flags.iter().any(is_verbosity) {
        warn("the log of the API server is not shown; add --log-dir=logs to keep it");
    }
    let version = arguments.given("kubernetes-version").filter(|text| !text.trim().is_empty());
    let version = version.map(str::parse).transpose();
    kubernetes::run(&Kubernetes {
        version: version
            .map_err(|error| Failure::usage(format!("--kubernetes-version: {error}")))?,
        members: members(arguments.get("members"))?,
        has_tls: arguments.is_set("tls"),
        has_controllers: arguments.is_set("controllers") || nodes > 0,
        nodes,
        webhooks: items(arguments.get("webhook")).map(webhook).collect::<Result<_, _>>()?,
        service_account: account.transpose()?,
        manifests,
        api_server_flags,
        log_directory,
        is_json,
        command: arguments.positional.clone(),
    })?;
    Ok(String::new())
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

fn webhook(text: &str) -> Result<(Name, u16), Failure> {
    let with_colon = || text.rsplit_once(':').filter(|(service, _)| service.contains('/'));
    let (service, port) = match text.split_once('=').or_else(with_colon) {
        Some((service, port)) => (service, port.trim().parse().ok().filter(|port| *port > 0)),
        None => (text, Some(WEBHOOK_PORT)),
    };
    let wrong = || {
        Failure::usage(format!(
            "--webhook: {text:?} has no valid port; write, for example, {service}={WEBHOOK_PORT}"
        ))
    };
    Ok((name("webhook", service, "shop/webhook-service=9443")?, port.ok_or_else(wrong)?))
}
