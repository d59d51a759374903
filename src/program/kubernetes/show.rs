//! `--open`: starts a store and an API server on a [prepared](super::opened) snapshot, and runs the command.

use std::sync::Arc;

use tokio::sync::Mutex;

use super::command::{interrupted, run_command, wait_for_signal};
use super::kubectl::Kubectl;
use super::plane::Plane;
use super::programs::Programs;
use super::variables::{self, READY, StoreAccess};
use super::{Kubernetes, opened, protect, test_variables, trouble};
use crate::program::failure::Failure;
use crate::program::terminal::say;
use crate::program::test_cluster::store::Store;
use crate::program::test_cluster::supervisor::Signals;
use crate::program::test_cluster::{self, write_line};

/// The store has TLS, because a backup has real Secrets, and on macOS other users could connect to it.
pub(super) async fn show(
    options: &Kubernetes,
    programs: Programs,
    prepared: opened::Prepared,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let settings = prepared.settings();
    let builder = test_cluster::builder().members(1).tls().config(move |member| {
        protect(member);
        settings(member);
    });
    say("starting Kubernetes");
    opened::warn_of_encryption(&prepared.inventory, &options.api_server_flags);
    let start = async {
        let store = Store::start_own(builder, 0).await?;
        let inventory = prepared.into_inventory();
        let started = Plane::start(options, programs, &store, Some(&inventory)).await;
        // Otherwise the user's flags are the likelier cause.
        let hint = if options.api_server_flags.is_empty() {
            "\nIf the file is from another version of Kubernetes, give that to --kubernetes-version"
        } else {
            ""
        };
        let (plane, client, egress) = started.map_err(|error| error + hint)?;
        Ok((store, inventory, plane, Arc::new(client), egress))
    };
    let (store, inventory, plane, client, egress) = tokio::select! {
        started = start => started.map_err(trouble)?,
        signal = signals.next() => return interrupted(signal),
    };
    let Kubectl { directory, variables, .. } = &plane.kubectl;
    let variables =
        test_variables::of_command(variables.clone(), options, directory, &StoreAccess::of(&store));
    let plane = Mutex::new(plane);
    let work = async {
        tokio::select! {
            () = opened::warn_of_the_rest(&inventory, &client) => {}
            signal = signals.next() => return interrupted(signal),
        }
        if !options.command.is_empty() {
            return run_command(&options.command, &variables, &store.control, signals).await;
        }
        write_line(&format!("{}{READY}", variables::script(&variables)));
        wait_for_signal(options, signals).await
    };
    tokio::select! {
        ended = work => ended,
        error = Plane::failure(&plane) => Err(trouble(error)),
        never = egress.serve(&client, &options.webhooks) => match never {},
    }
}
