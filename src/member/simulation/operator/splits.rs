//! Checks that two members that reach each other do not go on in two clusters that both acknowledge writes.
//!
//! This holds if one cluster comes from the other by `--force-new-cluster`, or if an empty directory has created a
//! cluster of one. It does not hold for a restored cluster, or one that several empty directories have created: the
//! operator may want these while the old members still run.

use std::collections::BTreeMap;

use super::host::{Host, Run};
use crate::peer::directories::Usage;
use crate::state::reconfig::quorum;

/// For how many rounds in a row both clusters may work. The members must first call each other.
const SPLIT_ROUNDS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Splits {
    /// For each forced cluster, the first one from which it comes.
    origins: BTreeMap<u64, u64>,
    rounds: usize,
}

impl Splits {
    /// Notes the cluster of a directory before and after a start.
    pub(super) fn note_start(&mut self, before: Option<u64>, after: Option<u64>) {
        if let Some((before, after)) = before.zip(after) {
            self.origins.insert(after, self.origin(before));
        }
    }

    fn origin(&self, cluster: u64) -> u64 {
        self.origins.get(&cluster).copied().unwrap_or(cluster)
    }

    /// Called after each round, with the hosts that reach a peer and the hosts of these peers.
    pub(super) fn end_soon(&mut self, hosts: &[Host], calls: &[(usize, usize)]) -> bool {
        let is_split = |&(from, to): &(usize, usize)| {
            let Some((ours, theirs)) = hosts[from].cluster().zip(hosts[to].cluster()) else {
                return false;
            };
            let cluster_id = |host: usize| {
                hosts[host].run.as_ref().map(|run| run.life.shared.identity.cluster_id)
            };
            let is_emptied =
                hosts[to].directory.iter().any(|directory| directory.stored.usage == Usage::Alone);
            let must_end = self.origin(ours) == self.origin(theirs)
                || is_emptied && cluster_id(from) == cluster_id(to);
            ours != theirs && must_end && has_leader(hosts, from) && has_leader(hosts, to)
        };
        self.rounds = if calls.iter().any(is_split) { self.rounds + 1 } else { 0 };
        self.rounds <= SPLIT_ROUNDS_MAX
    }
}

/// Whether the member on a host follows, or is, a leader that reaches a majority.
pub(super) fn has_leader(hosts: &[Host], host: usize) -> bool {
    let Some(run) = &hosts[host].run else { return false };
    let role = run.life.role();
    let leader = if role.is_leader { Some(&host) } else { run.links.get(&role.leader) };
    leader.and_then(|leader| hosts[*leader].run.as_ref()).is_some_and(leads_a_majority)
}

fn leads_a_majority(run: &Run) -> bool {
    let mut voters = run.members();
    voters.retain(|member| !member.is_learner);
    let reached =
        voters.iter().filter(|voter| voter.id == run.id || run.links.contains_key(&voter.id));
    run.life.role().is_leader && reached.count() >= quorum(voters.len())
}
