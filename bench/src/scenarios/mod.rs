//! The measurements. Each runs one round of a group on one program, and records its figures by name.
//!
//! A scenario starts its own servers with empty directories. It has no rounds, tables or limits: those are in
//! [`runner`](crate::runner).

pub mod beyond_memory;
pub mod calls;
pub mod catchup;
pub mod ceiling;
pub mod churn;
pub mod control_plane;
pub mod count;
pub mod failover;
pub mod headline;
pub mod kubernetes;
pub mod lists;
pub mod maintenance;
pub mod million;
pub mod one_client;
pub mod operations;
pub mod physical;
pub mod plan;
pub mod single;
pub mod sled;
pub mod sleeps;
pub mod throughput;
pub mod window;

use std::process::Command;

use kvorum_bench_cli::groups::Group;

use crate::error::Failure;
use crate::report::figures::Figures;
use crate::scenarios::beyond_memory::Sizes;
use crate::scenarios::plan::Plan;
use crate::servers::command;
use crate::servers::control_plane::api_server;

/// Checks that this machine can run the group. Returns a note for its tables, if it has one.
pub async fn prepare(plan: &Plan) -> Result<Option<String>, Failure> {
    match plan.spec.group {
        Group::BeyondMemory => {
            let sizes = Sizes::of(plan);
            sizes.cgroup()?;
            Ok(Some(sizes.description()))
        }
        Group::ControlPlane => {
            let mut version = Command::new(api_server()?);
            version.arg("--version");
            Ok(Some(command::output(version).await?.trim().to_owned()))
        }
        Group::Count => Ok(Some(count::tools().await?)),
        Group::Failover => Ok(Some(format!("--seed {}", plan.seed))),
        Group::Million => Ok(Some("Only the first round compacts.".to_owned())),
        _ => Ok(None),
    }
}

/// Measures one round of the group on one side. The first round is 0.
pub async fn measure(
    plan: &Plan,
    round: usize,
    side: usize,
    figures: &mut Figures,
) -> Result<(), Failure> {
    match plan.spec.group {
        Group::Headline => headline::measure(plan, side, figures).await,
        Group::Calls => calls::measure(plan, figures).await,
        Group::OneClient => one_client::measure(plan, side, figures).await,
        Group::ManyClients => single::many_clients(plan, side, figures).await,
        Group::Requests => single::requests(plan, side, figures).await,
        Group::Lists => lists::measure(plan, side, figures).await,
        Group::Watch => single::watch(plan, side, figures).await,
        Group::Cluster => throughput::measure(plan, side, figures).await,
        Group::Maintenance => maintenance::measure(plan, side, figures).await,
        Group::Operations => operations::measure(plan, side, figures).await,
        Group::Kubernetes => kubernetes::measure(plan, side, figures).await,
        Group::ControlPlane => control_plane::measure(plan, side, figures).await,
        // The compaction takes long, and no limit depends on it.
        Group::Million => million::measure(plan, side, round == 0, figures).await,
        Group::BeyondMemory => beyond_memory::measure(plan, side, figures).await,
        Group::Sled => sled::measure(plan, side, figures).await,
        Group::Churn => churn::measure(plan, side, figures).await,
        Group::SlidingWindow => window::measure(plan, side, figures).await,
        Group::EmptyServer => physical::measure(plan, figures).await,
        Group::Failover => failover::measure(plan, side, figures).await,
        Group::SnapshotCatchup => catchup::measure(plan, side, figures).await,
        Group::Count => {
            count::measure(plan, side, figures).await?;
            sleeps::measure(plan, side, figures).await
        }
    }
}
