//! The cluster version, and downgrades to the previous minor version.
//!
//! A downgrade is part of the replicated state, like the cluster version. Clients enable and cancel
//! it at any member. The leader does the rest:
//!
//! - While a downgrade is enabled, it sets the cluster version to the target.
//! - After a cancel, and after an update of all members, it raises the cluster version again.
//! - When all members have the target version, the downgrade is complete, and the leader cancels it.
//!
//! [`crate::state::downgrade`] has the rules. They need the versions of all members, so the leader
//! asks for them every second.
//!
//! **Concurrent changes.** A change is a compare-and-swap. The proposer reads the versions, and may then wait for
//! other members. The command therefore carries the applied index of that read. If a later entry has set the
//! versions, the command changes nothing, and the proposer retries from the read.
//!
//! *The versions* of a member are the cluster version and the downgrade target in its state. Its *server version* is
//! the etcd version that its binary implements. The *outline* is a copy of the state without keys and leases, which is
//! read without the state's lock.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Engine;
use crate::error::Error;
use crate::pb::etcdserverpb::downgrade_request::DowngradeAction;
use crate::pb::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::{Identity, MembersRequest, MembersResponse, VersionsSet};
use crate::peer::identity::responder_of;
use crate::snapshot::outline::Outline;
use crate::state::downgrade::{VersionState, check, is_complete, next_cluster_version};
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
        applied: state.applied.index,
    })
}

impl Engine {
    /// Validates, enables or cancels a downgrade to the previous minor version. The response has the
    /// cluster version before the change.
    ///
    /// # Errors
    /// [`Error::WrongDowngradeVersionFormat`], [`Error::InvalidDowngradeTargetVersion`],
    /// [`Error::DowngradeInProcess`], [`Error::UnknownMethod`]; [`Error::TooManyRequests`] if others
    /// change the versions all the time; no response from the cluster.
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
    #[doc(hidden)]
    pub fn downgrade_target(&self) -> Option<String> {
        self.outline().downgrade_target.clone()
    }

    /// The version of the stored data, `X.Y.0`. It follows the cluster version, as in etcd.
    pub fn storage_version(&self) -> String {
        self.cluster_version()
    }

    /// The response to a peer's `Members` call: this member's view of the cluster and its versions.
    #[doc(hidden)]
    pub fn members_response(&self) -> MembersResponse {
        let state = self.outline();
        MembersResponse {
            cluster_id: self.parts.shared.identity.cluster_id,
            members: state.members.records(),
            server_version: self.parts.versions.server.to_owned(),
            cluster_version: state.cluster_version.clone(),
            downgrade_target: state.downgrade_target.clone().unwrap_or_default(),
            applied_index: state.applied.index,
            // `level` is the newest protocol version that this member supports.
            level: ProtocolVersion::OWN.0,
            responder: None,
        }
    }

    /// Keeps the cluster version up to date while this member is the leader.
    /// Runs until the future is dropped.
    #[doc(hidden)]
    pub async fn monitor_cluster_version(self) {
        loop {
            sleep(INTERVAL).await;
            let Some(own) = self.versions_if_leader() else { continue };
            let Some(versions) = self.server_versions().await else { continue };
            let Some(cluster) = next_cluster_version(own.cluster, own.target, &versions) else {
                continue;
            };
            let next = VersionState { cluster, ..own };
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
    #[doc(hidden)]
    pub async fn end_downgrades(self, every: Duration) {
        loop {
            sleep(every).await;
            let Some(own) = self.versions_if_leader() else { continue };
            let Some(target) = own.target else { continue };
            let versions = self.server_versions().await;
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

    /// The server versions of all members; `None` if one does not answer.
    async fn server_versions(&self) -> Option<Vec<Minor>> {
        let mut ids: Vec<u64> = self.member_records().iter().map(|member| member.id).collect();
        ids.retain(|id| *id != self.member_id());
        let others = join_all(ids.into_iter().map(|id| self.server_version_of(id))).await;
        others.into_iter().chain([Minor::parse(ETCD_VERSION)]).collect()
    }

    async fn server_version_of(&self, member: u64) -> Option<Minor> {
        let mut client = self.parts.peers.client(member)?;
        let call = client.members(MembersRequest::default());
        let response = timeout(self.request_timeout(), call).await.ok()?.ok()?.into_inner();
        // Another member may have the address of one that is down.
        if responder_of(&response) == member {
            Minor::parse(&response.server_version)
        } else {
            None
        }
    }
}
