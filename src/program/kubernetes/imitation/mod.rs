//! `--nodes`: writes what kubelets, a provisioner and a load balancer would. No container runs.
//!
//! A status that a test or another controller has written stays as it is.
//!
//! | Module | Job |
//! |---|---|
//! | `nodes`, `addresses`, `features` | create the nodes, and follow their conditions |
//! | `kubelet` | decides what happens to each pod |
//! | `pod_warnings` | names the pods that will not do what their program expects |
//! | `image_config`, `image_rules` | what the test says that each image does |
//! | `pod_status`, `conditions`, `container` | the next status that a kubelet would write |
//! | `timers` | how long each container has been in its state |
//! | `events`, `recorder` | the events of a kubelet, and their writes |
//! | `refusal`, `image` | the containers that no kubelet starts |
//! | `volumes`, `services` | volumes for claims, and addresses for load balancers |

pub(super) mod addresses;
mod conditions;
mod container;
mod events;
mod features;
mod image;
mod image_config;
mod image_rules;
mod kubelet;
pub(super) mod nodes;
mod objects;
mod pod_status;
#[cfg(test)]
mod pod_status_tests;
mod pod_warnings;
mod recorder;
mod refusal;
mod services;
mod timers;
mod volumes;

use std::convert::Infallible;

pub(super) use self::kubelet::Kubelets;
use super::client::Client;
use super::warnings::Warnings;

/// Does all this work for as long as it is polled.
pub(super) async fn run(
    client: &Client,
    kubelets: &Kubelets<'_>,
    warnings: &Warnings,
) -> Infallible {
    tokio::select! {
        never = kubelets.run() => never,
        never = volumes::provision(client, warnings) => never,
        never = services::balance(client) => never,
    }
}
