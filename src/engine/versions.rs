//! The cluster version, and downgrades to the previous minor version.
//!
//! A downgrade is part of the replicated state, like the cluster version. Clients enable and cancel
//! it at any member. The leader does the rest:
//!
//! - While a downgrade is enabled, it sets the cluster version to the target.
//! - After a cancel, and after an update of all members, it raises the cluster version again.
//! - When all members have the target version, the downgrade is complete, and the leader cancels it.
//! - When a member has missed a change, it proposes the newest versions again.
//!
//! [`crate::state::downgrade`] has the rules. They need the versions of all members, so the leader
//! asks for them every second.
//!
//! A member of an earlier kvorum reports no version, and ignores changes of the versions. So a
//! downgrade cannot be enabled while such a member answers. If it has missed changes, the leader
//! corrects this after the member's update.
//!
//! **Concurrent changes.** A change is a compare-and-swap. The proposer reads the versions, and may then wait for
//! other members. The command therefore carries the applied index of that read. If a later entry has set the
//! versions, the command changes nothing, and the proposer retries from the read.
//!
//! *The versions* of a member are the cluster version and the downgrade target in its state. Its *server version* is
//! the etcd version that its binary implements. The *outline* is a copy of the state without keys and leases, which is
//! read without the state's lock.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Engine;
use crate::error::Error;
use crate::pb::etcdserverpb::downgrade_request::DowngradeAction;
use crate::pb::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::{Identity, MemberRecord, MembersRequest, MembersResponse, VersionsSet};
use crate::peer::identity::responder_of;
use crate::snapshot::outline::Outline;
use crate::state::downgrade::{
    VersionState, check, is_complete, missed_update, next_cluster_version,
};
use crate::state::{Access, Response};
use crate::version::{ETCD_VERSION, Minor, ProtocolVersion};

/// Time between two checks whether the versions have to change.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of attempts for a client's request that conflicts with concurrent changes of the versions.
const ATTEMPTS_MAX: usize = 10;

/// The versions of this member; `None` if it cannot read the cluster version.
fn local_versions(state: &Outline) -> Option<VersionState> {
    Some(VersionState {
        cluster: Minor::parse(&state.cluster_version)?,
        target: state.downgrade_target.as_deref().and_then(Minor::parse),
        set_at: state.versions_set_at,
        applied: state.applied.index,
    })
}

/// The versions of a member that answered; `None` if it runs an earlier kvorum.
fn reported_versions(answer: &MembersResponse) -> Option<VersionState> {
    Some(VersionState {
        cluster: Minor::parse(&answer.cluster_version)?,
        target: Minor::parse(&answer.downgrade_target),
        set_at: answer.versions_set_at,
        applied: answer.applied_index,
    })
}

/// Another member, and its response if there was one.
type PeerResponse = (MemberRecord, Option<MembersResponse>);

/// Refuses a downgrade if a member that answers would ignore it.
fn check_members_can_downgrade(responses: &[PeerResponse]) -> Result<(), Error> {
    let is_earlier = |answer: &MembersResponse| answer.server_version.is_empty();
    let earlier = responses.iter().find(|(_, answer)| answer.as_ref().is_some_and(is_earlier));
    let Some((member, _)) = earlier else { return Ok(()) };
    let MemberRecord { id, name, .. } = member;
    Err(Error::MemberCannotDowngrade(format!(
        "kvorum: member {id:x} (name {name:?}) runs an earlier kvorum, which cannot downgrade: update \
         it, then enable the downgrade again"
    )))
}

/// The server versions of all members; `None` if one did not answer or runs an earlier kvorum.
fn server_versions(responses: &[PeerResponse]) -> Option<Vec<Minor>> {
    let others = responses.iter().map(|(_, answer)| Minor::parse(&answer.as_ref()?.server_version));
    others.chain([Minor::parse(ETCD_VERSION)]).collect()
}

impl Engine {
    /// Validates, enables or cancels a downgrade to the previous minor version. The response has the
    /// cluster version before the change.
    ///
    /// # Errors
    /// [`Error::WrongDowngradeVersionFormat`], [`Error::InvalidDowngradeTargetVersion`],
    /// [`Error::DowngradeInProcess`], [`Error::UnknownMethod`]; [`Error::MemberCannotDowngrade`] if a
    /// member runs an earlier kvorum; [`Error::TooManyRequests`] if others change the versions all the
    /// time; no response from the cluster.
    pub async fn downgrade(&self, request: DowngradeRequest) -> Result<DowngradeResponse, Error> {
        tokio::task::coop::consume_budget().await;
        let identity = self.authorize(Access::Root)?;
        let Ok(action) = DowngradeAction::try_from(request.action) else {
            return Err(Error::UnknownMethod);
        };
        let target = match action {
            DowngradeAction::Cancel => None,
            DowngradeAction::Validate | DowngradeAction::Enable => {
                let target = Minor::parse(&request.version);
                Some(target.ok_or(Error::WrongDowngradeVersionFormat)?)
            }
        };
        // Each pass is one compare-and-swap. It is retried if another entry sets the versions after they were read.
        for _ in 0..ATTEMPTS_MAX {
            self.linearizable_barrier().await?;
            let before = local_versions(&self.outline());
            let before = before.ok_or(Error::InvalidDowngradeTargetVersion)?;
            if let Some(target) = target {
                check(before.cluster, before.target.is_some(), target)?;
            }
            if action == DowngradeAction::Enable {
                check_members_can_downgrade(&self.fetch_peer_versions().await)?;
            }
            // A cancel is committed even if this member knows of no downgrade: another may.
            let is_done = if action == DowngradeAction::Validate {
                true
            } else {
                let next = VersionState { target, ..before };
                self.set_versions(identity.clone(), Request::DowngradeInfoSet, next).await?
            };
            if is_done {
                let header = Some(self.header());
                let version = before.cluster.to_string();
                return Ok(DowngradeResponse { header, version });
            }
        }
        Err(Error::TooManyRequests)
    }

    /// The target of the downgrade that is enabled, `X.Y.0`.
    pub(crate) fn downgrade_target(&self) -> Option<String> {
        self.outline().downgrade_target.clone()
    }

    /// The version of the stored data, `X.Y.0`. It follows the cluster version, as in etcd.
    pub fn storage_version(&self) -> String {
        self.cluster_version()
    }

    /// The response to a peer's `Members` call: this member's view of the cluster and its versions.
    pub(crate) fn members_response(&self) -> MembersResponse {
        let state = self.outline();
        MembersResponse {
            cluster_id: self.parts.shared.identity.cluster_id,
            members: state.members.records(),
            server_version: self.parts.versions.server.to_owned(),
            cluster_version: state.cluster_version.clone(),
            downgrade_target: state.downgrade_target.clone().unwrap_or_default(),
            versions_set_at: state.versions_set_at,
            applied_index: state.applied.index,
            // `level` is the newest protocol version that this member supports.
            level: ProtocolVersion::OWN.0,
            responder: None,
        }
    }

    /// Records in the state that [`ProtocolVersion::AUTH`] is in use, even while authentication is disabled. To do so,
    /// proposes the current versions unchanged, unless an entry has already set them. The state treats any entry that
    /// has set the versions (`versions_set_at > 0`) as that marker.
    pub(super) async fn use_auth_protocol(&self) -> Result<(), Error> {
        let state = self.outline();
        if state.versions_set_at > 0 {
            return Ok(());
        }
        let unchanged = VersionsSet {
            cluster_version: state.cluster_version.clone(),
            downgrade_target: String::new(),
            // With 0, the command changes nothing if another entry sets the versions first.
            decided_at: 0,
        };
        self.begin_indirect_proposal()?;
        // This proposal is not traced, so that the client's trace has one proposal, as in etcd.
        self.parts.proposer.propose(Request::ClusterVersionSet(unchanged)).await.map(drop)
    }

    /// Keeps the cluster version up to date and equal on all members while this member is the leader.
    /// Runs until the future is dropped.
    pub(crate) async fn monitor_cluster_version(self) {
        loop {
            sleep(INTERVAL).await;
            let Some(own) = self.versions_if_leader() else { continue };
            let responses = self.fetch_peer_versions().await;
            let answers =
                responses.iter().filter_map(|(_, answer)| reported_versions(answer.as_ref()?));
            let known: Vec<VersionState> = answers.chain([own]).collect();
            // Bring a member that missed a change up to date before the cluster version changes again.
            let next = if let Some(newest) = missed_update(&known) {
                // The values may be another member's, but the compare-and-swap uses the index of this member's read.
                VersionState { applied: own.applied, ..newest }
            } else {
                // If a member's server version is unknown, the list is empty, and the cluster version stays as it is.
                let versions = server_versions(&responses).unwrap_or_default();
                let next = next_cluster_version(own.cluster, own.target, &versions);
                let Some(cluster) = next else { continue };
                VersionState { cluster, ..own }
            };
            if let Err(error) = self.set_versions(None, Request::ClusterVersionSet, next).await {
                tracing::warn!(
                    %error,
                    cluster_version = %next.cluster,
                    "cannot change the cluster version; the leader tries again"
                );
            }
        }
    }

    /// Ends a downgrade when all members have its target version, while this member is the leader.
    /// Checks this at the interval `every`. Runs until the future is dropped.
    pub(crate) async fn end_downgrades(self, every: Duration) {
        loop {
            sleep(every).await;
            let Some(own) = self.versions_if_leader() else { continue };
            let Some(target) = own.target else { continue };
            let versions = server_versions(&self.fetch_peer_versions().await);
            if !versions.is_some_and(|versions| is_complete(target, &versions)) {
                continue;
            }
            let ended = VersionState { target: None, ..own };
            match self.set_versions(None, Request::DowngradeInfoSet, ended).await {
                Ok(true) => {
                    tracing::info!(cluster_version = %target, "the cluster has been downgraded");
                }
                // Another entry changed the versions meanwhile. The next round reads them again.
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot end the downgrade; the leader tries again");
                }
            }
        }
    }

    /// This member's versions; `None` if it is not the leader.
    fn versions_if_leader(&self) -> Option<VersionState> {
        let is_leader = self.parts.shared.published.role.borrow().is_leader;
        if is_leader { local_versions(&self.outline()) } else { None }
    }

    /// Proposes the cluster version and the downgrade target of `next`, in a command of this `kind`, and waits
    /// until it is applied. Returns false if nothing changed, because an entry after `next.applied` has set them.
    async fn set_versions(
        &self,
        identity: Option<Identity>,
        kind: impl Fn(VersionsSet) -> Request,
        next: VersionState,
    ) -> Result<bool, Error> {
        let target = next.target.map(Minor::to_release).unwrap_or_default();
        let request = kind(VersionsSet {
            cluster_version: next.cluster.to_release(),
            downgrade_target: target.clone(),
            decided_at: next.applied,
        });
        if self.commit(identity, request).await? == Response::Outdated {
            return Ok(false);
        }
        tracing::info!(
            cluster_version = %next.cluster,
            downgrade_target = target,
            "set the cluster version and the downgrade"
        );
        Ok(true)
    }

    /// Asks all other members for their versions.
    async fn fetch_peer_versions(&self) -> Vec<PeerResponse> {
        let mut calls = JoinSet::new();
        let members = self.member_records().into_iter();
        for member in members.filter(|member| member.id != self.member_id()) {
            let client = self.parts.peers.client(member.id);
            let request_timeout = self.request_timeout();
            calls.spawn(async move {
                let answer = async {
                    let mut client = client?;
                    let call = client.members(MembersRequest::default());
                    Some(timeout(request_timeout, call).await.ok()?.ok()?.into_inner())
                };
                // Another member may have the address of one that is down, so a response with a different id is
                // dropped.
                let answer =
                    answer.await.filter(|response| responder_of(response, member.id) == member.id);
                (member, answer)
            });
        }
        calls.join_all().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_member_prevents_a_downgrade() {
        let member =
            |id, name: &str| MemberRecord { id, name: name.to_owned(), ..MemberRecord::default() };
        let current = MembersResponse {
            server_version: ETCD_VERSION.to_owned(),
            ..MembersResponse::default()
        };
        let refusal = |responses: &[PeerResponse]| {
            check_members_can_downgrade(responses).err().map(|error| error.to_string())
        };
        let m1 = (member(26, "m1"), Some(current));
        assert_eq!(refusal(&[]), None);
        assert_eq!(refusal(std::slice::from_ref(&m1)), None);
        assert_eq!(refusal(&[m1.clone(), (member(27, "m2"), None)]), None);
        let earlier = (member(28, "m3"), Some(MembersResponse::default()));
        let earlier = refusal(&[earlier, m1]).unwrap();
        assert!(earlier.contains("member 1c (name \"m3\") runs an earlier kvorum"), "{earlier}");
    }
}
