//! Reads the flags of `kvorum kubernetes`.

use std::path::Path;

use super::Failure;
use super::arguments::{Arguments, Flag, items, list, switch, uint};
use super::test_cluster::{flag_words, members};
use crate::program::test_cluster::kubernetes::{self, Kubernetes};

pub(crate) const FLAGS: &[Flag] = &[
    switch(
        "controllers",
        "also run kube-controller-manager, which collects garbage and ends namespaces",
    ),
    uint("members", "1", "number of members of the store; 3 can lose their leader"),
    list("apply", "", "files or directories with manifests to apply first, in this order"),
    list(
        "api-server-flags",
        "",
        "more flags for kube-apiserver, such as \"--feature-gates=AllBeta=true\"",
    ),
];

pub(crate) fn more_help() -> String {
    "COMMAND gets KUBECONFIG, ETCDCTL_ENDPOINTS and KVORUM_TEST_CLUSTER, and has\n\
     kubectl and kvorum in its PATH. Without a command, the variables are printed.\n\
     The programs come from $KUBEBUILDER_ASSETS or $PATH. The exit code is that of\n\
     COMMAND, or 125 if Kubernetes does not run. Below `kvorum test-cluster run`,\n\
     the store is that cluster.\n"
        .to_owned()
}

pub(crate) fn run(arguments: &Arguments) -> Result<String, Failure> {
    if let Some(word) = arguments.positional.first().filter(|_| arguments.before_dashes != Some(0))
    {
        return Err(Failure::usage(format!(
            "{word:?} belongs to no flag; write -- before the command"
        )));
    }
    let manifests: Vec<String> = items(arguments.get("apply")).map(str::to_owned).collect();
    if let Some(missing) =
        manifests.iter().find(|path| !path.contains("://") && !Path::new(path).exists())
    {
        return Err(Failure::usage(format!(
            "--apply: there is no file {missing:?}; check the path"
        )));
    }
    if let Some(name) = ["--secure-port", "--bind-address", "--etcd-servers"]
        .iter()
        .find(|name| arguments.get("api-server-flags").contains(*name))
    {
        return Err(Failure::usage(format!("kvorum sets {name} of the API server; leave it out")));
    }
    kubernetes::run(&Kubernetes {
        members: members(arguments.get("members"))?,
        has_controllers: arguments.is_set("controllers"),
        manifests,
        api_server_flags: flag_words(arguments.get("api-server-flags")),
        command: arguments.positional.clone(),
    })?;
    Ok(String::new())
}
