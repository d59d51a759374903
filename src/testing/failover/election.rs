//! `cut-off-instance` for an operator: partitions the API server of the leader until another instance has its Lease.
//!
//! The store sees only the takeover. Whether the former leader has stopped its work by then is for `--invariant` to tell.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::scenario::CUT_OFF_MIN;
use crate::actions::Action;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::model::{Holder, ServiceModel};
use crate::trace::Event;
use crate::trace::journal::Recording;

/// A new leader gets this time to learn of its election. Otherwise it might never act as a leader.
const LEADING_MIN: Duration = Duration::from_secs(2);
/// The longest Lease that is awaited, unless `--within` is longer. A hint suggests 137 seconds.
const LEASE_DURATION_MAX: Duration = Duration::from_secs(300);
/// A takeover is awaited for twice the duration of the Lease, and at least for this time.
const TAKEOVER_WAIT_MIN: Duration = Duration::from_secs(60);
/// The partition lasts this long after the takeover, so that the new leader begins its work meanwhile.
const AFTER_TAKEOVER: Duration = Duration::from_secs(10);
/// The verdict waits this long after the partition, so that the invariant also sees the former leader return.
const RETURN_TIME: Duration = Duration::from_secs(10);
/// The time between two checks for the takeover.
const INTERVAL: Duration = Duration::from_millis(100);

/// The instance to cut off. `None` while a control plane starts, or the election is not over.
pub(super) fn settled_leader(service: &ServiceModel, now: Duration) -> Option<Holder> {
    let model = &service.model;
    if model.process.planes_ready < service.expected.profile.control_planes {
        return None;
    }
    let leader = model.lease_objects.leader()?;
    if now < leader.since + LEADING_MIN { None } else { Some(leader.clone()) }
}

/// Refuses a Lease that is too long to wait for.
pub(super) fn check_duration(leader: &Holder, within: Duration) -> Result<(), Error> {
    let duration = leader.duration;
    if duration <= LEASE_DURATION_MAX.max(within) {
        return Ok(());
    }
    Err(Error::Untested(format!(
        "the Lease of the operator lasts {duration:?}, which is too long to wait for; shorten it for this test, set --within={duration:?}, or add --faults=-instance"
    )))
}

/// Causes the fault, and records when the time to recover begins.
pub(super) async fn cut_off(
    cluster: &Cluster,
    observed: &Recording<ServiceModel>,
    leader: &Holder,
) -> Result<(), Error> {
    let (instance, began) = (&*leader.instance, observed.elapsed());
    cluster.apply(&Action::IsolateClient(instance.to_owned())).await?;
    let limit = TAKEOVER_WAIT_MIN.max(2 * leader.duration);
    let is_taken_over = timeout(limit, takeover(observed, instance, began)).await.is_ok();
    // Instances that share their work can have a Lease each, which nobody takes over.
    if !is_taken_over && !observed.reader().model.lease_objects.has_equal_of(instance) {
        return Err(Error::Untested(format!(
            "no other instance took the Lease of {instance} within {limit:?}, so the election was not tested; check that \
             each instance campaigns with an identity of its own, such as $KVORUM_TEST_CLIENT, or add --faults=-instance"
        )));
    }
    sleep(AFTER_TAKEOVER.max((began + CUT_OFF_MIN).saturating_sub(observed.elapsed()))).await;
    cluster.apply(&Action::DropConnections(instance.to_owned())).await?;
    cluster.apply(&Action::Heal).await?;
    cluster.leader().await?;
    cluster.journal.write(&Event::Recovering { allowance: RETURN_TIME });
    Ok(())
}

/// Returns when this instance has lost a Lease to another one since this time.
async fn takeover(observed: &Recording<ServiceModel>, instance: &str, since: Duration) {
    loop {
        let last = observed.reader().model.lease_objects.last_takeover.clone();
        if last.is_some_and(|(from, at)| *from == *instance && at >= since) {
            return;
        }
        sleep(INTERVAL).await;
    }
}
