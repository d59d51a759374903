//! Follows membership changes: logs them, connects to the current members, and stops this member if it
//! was removed.
//!
//! A lagging member may not know the leader or its address. The member then cannot respond to the leader, and never
//! receives the entries that contain this address. So while no leader is reachable, the member also connects to the
//! members that its peers know.
//!
//! With `auto`, a member also tries each peer at the URLs that `--initial-cluster` has for its name. So correct flags
//! bring back a cluster whose stored URLs are all wrong, and let all members move at once.

use std::collections::BTreeMap;
use std::time::Duration;

use super::replacements::Replacements;
use super::shared::MemberHandles;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse};
use crate::peer::Peers;

/// A removed member stops after this time (etcd's value), or after an election timeout if that is
/// longer. Other members may have yet to learn of the removal from this member, and the last voter
/// may have to campaign for that.
const REMOVAL_STOP_DELAY: Duration = Duration::from_secs(1);

/// How often a member that reaches no leader asks its peers for their members.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// See the module documentation.
pub struct MembershipWatch {
    /// Provides the members and their changes; receives the report that this member was removed.
    pub shared: MemberHandles,
    /// The connections to other members.
    pub peers: Peers,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// Further URLs at which to try the members with these names.
    pub listed_urls: BTreeMap<String, Vec<String>>,
}

/// Returns the members to connect to: the applied membership, extended and overridden by a peer's `newer` list.
/// Clears `newer` once this member has applied as far as that peer had.
pub(crate) fn members_to_connect(
    shared: &MemberHandles,
    newer: &mut Option<MembersResponse>,
) -> Vec<MemberRecord> {
    let outline = shared.state.outline();
    if newer.as_ref().is_some_and(|newer| newer.applied_index <= outline.applied.index) {
        *newer = None;
    }
    let mut members = outline.members.records();
    let others = newer.iter().flat_map(|newer| &newer.members);
    // The peer's record of a member replaces the local one, except for the record of this member.
    for other in others.filter(|other| other.id != shared.identity.member_id) {
        members.retain(|member| member.id != other.id);
        members.push(other.clone());
    }
    members
}

impl MembershipWatch {
    /// Updates the peer connections and logs the differences after each membership change. Runs until the future is
    /// dropped, or until this member is removed, in which case the function stops the member.
    pub async fn follow(self) {
        let mut changes = self.shared.published.members.subscribe();
        let mut before = self.shared.state.outline().members.records();
        // This holds the member list of a peer that has applied more entries than this member.
        let mut newer = None;
        let mut replacements = Replacements::default();
        loop {
            // The mark precedes the reads of the members, so a change in between still wakes the `select!` below.
            changes.mark_unchanged();
            self.connect(&mut newer);
            let current = self.shared.state.outline().members.records();
            self.log_changes(&before, &current);
            for name in replacements.note(&before, &current) {
                self.shared.metrics.kvorum_server_members_replaced_total.inc();
                tracing::warn!(
                    name,
                    "a new member has replaced the one with this name. If you did not expect that, check that the \
                     server keeps its --data-dir across restarts"
                );
            }
            before = current;
            if self.is_removed() {
                // Other members may still need this one to learn that the removal is committed.
                tokio::time::sleep(REMOVAL_STOP_DELAY.max(self.election_timeout)).await;
                self.shared.fatal.raise_removal();
                return;
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                response = self.poll_peers() => newer = response.or(newer),
            }
        }
    }

    /// Sleeps for [`POLL_INTERVAL`]. If no leader is reachable then, asks the peers for their member lists, and
    /// returns the newest list that includes this member.
    async fn poll_peers(&self) -> Option<MembersResponse> {
        tokio::time::sleep(POLL_INTERVAL).await;
        let role = *self.shared.published.role.borrow();
        // `active_since` is `Some` only while this member is connected to that peer.
        if role.is_leader || self.peers.active_since(role.leader).is_some() {
            return None;
        }
        let mut responses = self.peers.ask_members().await;
        let own_id = self.shared.identity.member_id;
        responses.retain(|response| response.members.iter().any(|member| member.id == own_id));
        responses.into_iter().max_by_key(|response| response.applied_index)
    }

    /// Connects to the members of [`members_to_connect`]. Also passes the cluster's protocol version to `peers`, which
    /// rejects members that do not support it.
    pub fn connect(&self, newer: &mut Option<MembersResponse>) {
        self.peers.set_protocol(self.shared.state.outline().protocol);
        let mut members = members_to_connect(&self.shared, newer);
        for member in &mut members {
            for url in self.listed_urls.get(&member.name).into_iter().flatten() {
                if !member.peer_urls.contains(url) {
                    member.peer_urls.push(url.clone());
                }
            }
        }
        self.peers.update(&members);
    }

    /// Logs membership changes. The texts and fields are etcd's, because scripts look for them.
    fn log_changes(&self, before: &[MemberRecord], current: &[MemberRecord]) {
        let hex = |id: u64| format!("{id:x}");
        let cluster = self.shared.identity.cluster_id;
        let own_id = self.shared.identity.member_id;
        for member in current {
            let Some(old) = before.iter().find(|old| old.id == member.id) else {
                tracing::info!(
                    "cluster-id" = hex(cluster),
                    "local-member-id" = hex(own_id),
                    "added-peer-id" = hex(member.id),
                    "added-peer-peer-urls" = member.peer_urls.join(","),
                    "added-peer-is-learner" = member.is_learner,
                    "added member"
                );
                continue;
            };
            if old.is_learner && !member.is_learner {
                tracing::info!(
                    "cluster-id" = hex(cluster),
                    "local-member-id" = hex(own_id),
                    "promoted-member-id" = hex(member.id),
                    "promote member"
                );
            }
            if old.peer_urls != member.peer_urls {
                tracing::info!(
                    "cluster-id" = hex(cluster),
                    "local-member-id" = hex(own_id),
                    "updated-remote-peer-id" = hex(member.id),
                    "updated-remote-peer-urls" = member.peer_urls.join(","),
                    "updated member"
                );
            }
        }
        for old in before.iter().filter(|old| current.iter().all(|member| member.id != old.id)) {
            tracing::info!(
                "cluster-id" = hex(cluster),
                "local-member-id" = hex(own_id),
                "removed-remote-peer-id" = hex(old.id),
                "removed-remote-peer-urls" = old.peer_urls.join(","),
                "removed member"
            );
        }
    }

    fn is_removed(&self) -> bool {
        self.shared.state.outline().members.is_removed(self.shared.identity.member_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::LogId;

    /// An older list would bring back a removed member, or an old URL.
    #[test]
    fn the_list_of_a_peer_counts_only_until_this_member_has_applied_as_much() {
        let shared = MemberHandles::of_new_member();
        let own = shared.state.outline().members.records();
        let applied = shared.state.outline().applied;
        let other = MemberRecord { id: 9, ..MemberRecord::default() };
        let mut newer = Some(MembersResponse {
            members: vec![other.clone()],
            applied_index: applied.index + 1,
            ..MembersResponse::default()
        });
        assert!(members_to_connect(&shared, &mut newer).contains(&other));

        shared.state.write().apply_empty(LogId { index: applied.index + 1, ..applied });
        assert_eq!(members_to_connect(&shared, &mut newer), own);
        assert_eq!(newer, None);
    }
}
