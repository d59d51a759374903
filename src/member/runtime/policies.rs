//! The policies of a member: the behaviours that its owner can turn off.
//!
//! A server has the default policies. A test cluster passes others through `server::hooks`, for example so that clients
//! get the errors that etcd would return.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::os::faults::Gate;

/// See the module documentation. Only `keep_leader` changes while the member runs.
#[derive(Debug)]
pub struct Policies {
    /// Retry a client's proposal that a leader change has dropped. Otherwise the client gets an error. The member
    /// always retries its own proposals.
    pub retry_proposals_after_leader_change: bool,
    /// Let a pending linearizable read continue with the new leader. Otherwise it fails with `leader changed`.
    pub retry_reads_after_leader_change: bool,
    /// Make a transaction that only compares linearizable. Otherwise it compares this member's state, which can be stale.
    pub linearize_comparisons: bool,
    /// Move a call that only the leader can answer, such as a lease renewal, to a newly elected leader. Otherwise the
    /// call waits for the unresponsive one until it times out.
    pub abandon_unresponsive_leader: bool,
    /// Confirm leadership with a quorum before acknowledging a lease renewal.
    pub confirm_lease_renewals: bool,
    /// Write the remaining TTLs of leases to the log. Otherwise a new leader gives each lease its whole TTL again.
    pub checkpoint_lease_ttls: bool,
    /// Campaign before the election timeout if the connection to the leader breaks.
    pub campaign_early_after_disconnect: bool,
    /// Ask for a leader transfer if the leader does not receive this member's messages.
    pub replace_leader_on_one_way_link: bool,
    /// After this gate has paused the member, send the proposals that other members forwarded meanwhile to the current
    /// leader, instead of refusing those of an old term. Such a proposal is applied at most once only if its sender
    /// does not retry it, so use this only in a cluster without `retry_proposals_after_leader_change`.
    pub forward_stale_proposals_after: Option<Gate>,
    /// Neither campaign nor step down because of late messages or a slow disk. The owner turns this on while it knows
    /// that the member and its leader are healthy, so that a busy machine causes no election.
    pub keep_leader: Switch,
}

impl Default for Policies {
    fn default() -> Policies {
        Policies {
            retry_proposals_after_leader_change: true,
            retry_reads_after_leader_change: true,
            linearize_comparisons: true,
            abandon_unresponsive_leader: true,
            confirm_lease_renewals: true,
            checkpoint_lease_ttls: true,
            campaign_early_after_disconnect: true,
            replace_leader_on_one_way_link: true,
            forward_stale_proposals_after: None,
            keep_leader: Switch::default(),
        }
    }
}

/// A policy that can change while the member runs. It is off at first.
#[derive(Debug, Default)]
pub struct Switch(AtomicBool);

impl Switch {
    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    pub fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }
}
