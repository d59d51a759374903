//! The variables that depend on the flags, and that only tests and their scripts get.

use std::ffi::OsString;
use std::path::Path;

use super::credentials::OF_SERVICE_ACCOUNT;
use super::reset::SETTLE;
use super::variables::{OF_ADMINISTRATOR, StoreAccess};
use super::{Kubernetes, webhooks};
use crate::program::test_cluster::other_clusters::kubeconfig_variables;
use crate::program::test_cluster::process::Variables;

/// Adds to the variables of the control plane what the scripts of `run` need too.
pub(super) fn of_scripts(mut variables: Variables, options: &Kubernetes) -> Variables {
    if options.has_controllers {
        variables.push(set("KVORUM_STATE_SETTLE", format!("{SETTLE:?}")));
    }
    variables
}

/// Adds to the variables of the control plane all that the command or a test needs.
pub(super) fn of_command(
    variables: Variables,
    options: &Kubernetes,
    directory: &Path,
    store: &StoreAccess,
) -> Variables {
    let mut variables = of_scripts(variables, options);
    variables.push(set("ETCDCTL_ENDPOINTS", store.endpoints.join(",")));
    if !options.webhooks.is_empty() {
        variables.push(set("KVORUM_WEBHOOK_CERT_DIR", webhooks::directory_in(directory)));
    }
    if options.service_account.is_some() {
        for name in kubeconfig_variables() {
            variables.retain(|(other, _)| other != name);
            variables.push(set(name, directory.join(OF_SERVICE_ACCOUNT)));
        }
        variables.push(set("KVORUM_ADMIN_KUBECONFIG", directory.join(OF_ADMINISTRATOR)));
    }
    variables
}

fn set(name: &str, value: impl Into<OsString>) -> (String, Option<OsString>) {
    (name.to_owned(), Some(value.into()))
}
