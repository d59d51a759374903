//! The steps between the start of the API server and the first test.

use std::env;

use kvorum_member::os::atomic_file::{self, SHARED, Syncs};

use super::client::{Client, Error};
use super::imitation::nodes;
use super::kubectl::Kubectl;
use super::plane::Plane;
use super::variables::{self, StoreAccess};
use super::webhooks::Webhooks;
use super::{Kubernetes, Name, in_cluster, manifests, test_variables, unwritable};
use crate::program::terminal::warn;
use crate::program::test_cluster::process::Variables;
use crate::program::test_cluster::store::{FOR_SCRIPTS, INSTANCE, Store, for_scripts_of};

/// Creates the first objects, starts the controllers, and lets faults begin. Returns the variables of the command.
pub(super) async fn set_up(
    options: &Kubernetes,
    plane: &mut Plane,
    client: &Client,
    webhooks: &Webhooks,
    store: &Store,
) -> Result<Variables, String> {
    nodes::create(client, options.nodes)
        .await
        .map_err(|error| format!("cannot create the nodes: {error}"))?;
    install(options, &options.manifests, plane, client, webhooks, store).await?;
    let Kubectl { directory, variables, .. } = &plane.kubectl;
    let mut files = vec![FOR_SCRIPTS.to_owned()];
    if store.own.is_none()
        && let Ok(instance) = env::var(INSTANCE)
    {
        files.push(for_scripts_of(&instance));
    }
    let script = variables::script(&test_variables::of_scripts(variables.clone(), options));
    for file in files {
        // It appears as a whole, because a script may read it at any time.
        let (temporary, path) = (directory.join(&file), store.directory.join(&file));
        atomic_file::write(&temporary, &path, script.as_ref(), SHARED, Syncs::Nothing)
            .map_err(|error| unwritable(directory, &error))?;
    }
    if let Some(Name { namespace, name }) = &options.service_account {
        let found =
            client.get(&format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}")).await;
        if matches!(found, Err(Error::Outdated)) && name != "default" {
            warn(&format!(
                "there is no service account {namespace}/{name}; check --service-account, unless the command creates it"
            ));
        }
    }
    let mut variables =
        test_variables::of_command(variables.clone(), options, directory, &StoreAccess::of(store));
    if options.is_in_cluster {
        in_cluster::add_variables(&mut variables, client);
    }
    store.ready().map(|()| variables)
}

/// Applies the manifests, and starts the controllers when their CRDs exist.
pub(super) async fn install(
    options: &Kubernetes,
    manifests: &[String],
    plane: &mut Plane,
    client: &Client,
    webhooks: &Webhooks,
    store: &Store,
) -> Result<(), String> {
    let [first, mut rest] =
        manifests::read(manifests, options.has_controllers, &plane.kubectl).await?;
    manifests::apply(&first, &plane.kubectl, webhooks, client).await?;
    plane.wait_until_ready(client, store).await?;
    plane.start_controllers(options, client).await?;
    manifests::add_ons::replace(&mut rest, &webhooks.secret_data, client).await;
    manifests::apply(&rest, &plane.kubectl, webhooks, client).await
}
