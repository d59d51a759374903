//! The policies of a member in a test cluster. docs/test-cluster.md lists their effects under "etcd's errors".

use kvorum_member::os::faults::Gate;
use kvorum_member::runtime::policies::{Policies, Switch};

/// `gate` pauses the member. The cluster's observer sets `keep_leader` while the member runs.
pub(super) fn policies(has_etcd_errors: bool, gate: &Gate) -> Policies {
    if !has_etcd_errors {
        // A test that cuts one direction of a link must see what etcd does.
        return Policies { replace_leader_on_one_way_link: false, ..Policies::default() };
    }
    Policies {
        retry_proposals_after_leader_change: false,
        retry_reads_after_leader_change: false,
        linearize_comparisons: false,
        abandon_unresponsive_leader: false,
        confirm_lease_renewals: false,
        checkpoint_lease_ttls: false,
        campaign_early_after_disconnect: false,
        replace_leader_on_one_way_link: false,
        forward_stale_proposals_after: Some(gate.clone()),
        keep_leader: Switch::default(),
    }
}
