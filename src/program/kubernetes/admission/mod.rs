//! Waits until the API server enforces the admission policies, webhook configurations and CRD schemas that are stored.
//!
//! | Module | Job |
//! |---|---|
//! | `changes` | what was written, and so what to wait for |
//! | `informers` | waits for webhook configurations and parameters, which follow within milliseconds |
//! | `crds` | waits for changed and deleted CRDs |
//! | `policies` | waits for policies, which the API server compiles once per second |
//! | `repeat` | their retries |
//! | `login` | lets `kvorum state` reach the API server from another process |
//!
//! Without such changes, nothing here sends a request to the API server.

mod changes;
mod crds;
mod informers;
pub(crate) mod login;
mod policies;
mod repeat;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

pub(crate) use self::changes::{CRD_KEYS, Changes};
use super::client::Client;
use crate::program::terminal::warn;

/// The API server usually needs one second, and six for the first mutating policy.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// After [`WAIT_MAX`], it only warns: a test can disable an admission plugin, or have a policy that refuses the probe.
pub(super) async fn wait_until_enforced(changes: &Changes, client: &Client) {
    let deadline = Instant::now() + WAIT_MAX;
    let probes = changes.policies().map(|phase| policies::wait_for(phase, deadline, client));
    let mut results = join_all(probes).await;
    results.push(informers::wait_for(changes, deadline, client).await);
    results.push(crds::wait_until_gone(&changes.deleted_crds, deadline, client).await);
    if !changes.changed_crds.is_empty() {
        results.push(crds::wait_for_schemas(deadline, client).await);
    }
    if let Some(reason) = results.into_iter().find_map(Result::err) {
        warn(&format!(
            "the API server may not enforce the current admission policies, webhooks and CRDs yet; check its \
             admission plugins and the load of the machine. After {WAIT_MAX:?}: {reason}"
        ));
    }
}
