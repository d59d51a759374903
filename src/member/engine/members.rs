//! etcd's Cluster service: the list of members, and membership changes with etcd's checks in etcd's
//! order.
//!
//! A change is a command like any other. The state machine makes the final decision when it applies
//! the command, with the same result on all members. This module also checks beforehand whether the
//! change is safe at the moment ([`crate::state::reconfig`]). It does so when the request arrives, and
//! again for each attempt to propose it, because other changes can come between ([`Check`]).
//!
//! Only the leader promotes a learner, because only the leader knows the learner's progress. Other
//! members forward the request to it.
//!
//! The *outline* is a copy of the state without keys and leases, which is read without the state's lock.
//! `consume_budget` makes a caller's loop yield to other tasks, even if none of its requests has to wait.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt as _;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout};

use super::Engine;
use super::commit::response;
use crate::error::Error;
use crate::os::paused_clock;
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::{
    Identity, MemberChange, MemberPublish, MemberRecord, command::Request, member_change::Change,
};
use crate::peer::{Client, Peers, refusal};
use crate::runtime::proposer::Check;
use crate::state::Access;
use crate::state::members::member_id;
use crate::state::reconfig::{self, View};

/// How long a promotion waits until all committed entries are applied; etcd's value.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a promotion reads the progress of a learner whose acknowledgement it awaits.
const PROGRESS_POLL: Duration = Duration::from_millis(5);

impl Engine {
    /// Lists the cluster's members, sorted by id.
    ///
    /// # Errors
    /// With `linearizable`, no response from the cluster.
    pub async fn member_list(
        &self,
        request: MemberListRequest,
    ) -> Result<MemberListResponse, Error> {
        consume_budget().await;
        if request.linearizable {
            self.linearizable_barrier().await?;
        }
        self.authorize(Access::User)?;
        let members = self.outline().members.list();
        Ok(MemberListResponse { header: self.cluster_header(), members })
    }

    /// The stored records of all members.
    #[doc(hidden)]
    pub fn member_records(&self) -> Vec<MemberRecord> {
        self.outline().members.records()
    }

    /// The ids of all other members.
    pub(super) fn other_members(&self) -> Vec<u64> {
        let this = self.member_id();
        let members = self.member_records().into_iter().map(|member| member.id);
        members.filter(|id| *id != this).collect()
    }

    /// The connections to the other members.
    #[doc(hidden)]
    pub fn peers(&self) -> &Peers {
        &self.parts.peers
    }

    /// Whether the member with this id was removed.
    #[doc(hidden)]
    pub fn is_removed(&self, id: u64) -> bool {
        self.parts.shared.published.is_removed(id)
    }

    /// Waits until a joining member has its first snapshot. Other members do not wait.
    #[doc(hidden)]
    pub async fn joined(&self) -> Result<(), Error> {
        self.wait_for(&self.parts.shared.published.applied, |applied| *applied > 0).await
    }

    /// Publishes this member's name and client URLs to the cluster.
    #[doc(hidden)]
    pub async fn publish(&self, name: String, client_urls: Vec<String>) -> Result<(), Error> {
        let id = self.member_id();
        let request = Request::MemberPublish(MemberPublish { id, name, client_urls });
        // Peers reject a member that has published and then returns with an empty data directory. So they must learn
        // the ID of this directory first: `promise` makes it reach each peer before any further message.
        self.parts.peers.promise();
        self.parts.proposer.propose(request).await?;
        // This comes second, because a member that was not restored itself has received the restored state only now.
        self.jump_if_restored().await?;
        // The proposal is applied, and so is every entry that was committed before this member started.
        self.parts.shared.published.set_caught_up();
        Ok(())
    }

    /// Adds a member, which can then be started.
    ///
    /// # Errors
    /// [`Error::MemberBadUrls`], [`Error::PeerUrlExists`], [`Error::MemberExists`],
    /// [`Error::MemberNotFound`] if the same member was removed within the same second,
    /// [`Error::TooManyLearners`]; with `--strict-reconfig-check` also
    /// [`Error::NotEnoughStartedMembers`] and [`Error::UnhealthyCluster`]; no response from the
    /// cluster.
    pub async fn member_add(&self, request: MemberAddRequest) -> Result<MemberAddResponse, Error> {
        self.add_member_with_limit(request, self.parts.limits.max_learners).await
    }

    /// Like [`Engine::member_add`], with `max_learners` in place of `--max-learners`.
    pub(super) async fn add_member_with_limit(
        &self,
        request: MemberAddRequest,
        max_learners: u64,
    ) -> Result<MemberAddResponse, Error> {
        consume_budget().await;
        let mut peer_urls = reconfig::peer_urls(&request.peer_ur_ls)?;
        let identity = self.authorize(Access::Root)?;
        peer_urls.sort_unstable();
        let is_learner = request.is_learner;
        self.check_strict_reconfig(|view| view.may_add(is_learner))?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // As in etcd, the id is a hash of the peer URLs and the current time.
        let id = member_id(&peer_urls, &now.as_secs().to_string());
        let record = MemberRecord { id, peer_urls, is_learner, ..MemberRecord::default() };
        let member = Some(Member::from(&record));
        let max_learners = is_learner.then_some(max_learners);
        let add = |engine: Engine, identity| async move {
            engine.change_members(identity, Change::Add(record), max_learners).await
        };
        let members = self.audited("member_add", format!("{id:x}"), identity, add).await?;
        Ok(MemberAddResponse { header: self.cluster_header(), member, members })
    }

    /// Removes a member permanently. Its id is never used again.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`]; [`Error::NotEnoughStartedMembers`] for the last voter; with
    /// `--strict-reconfig-check` also [`Error::NotEnoughStartedMembers`] in other cases and
    /// [`Error::UnhealthyCluster`]; no response from the cluster.
    pub async fn member_remove(
        &self,
        request: MemberRemoveRequest,
    ) -> Result<MemberRemoveResponse, Error> {
        consume_budget().await;
        let identity = self.authorize(Access::Root)?;
        let id = request.id;
        self.check_strict_reconfig(|view| view.may_remove(id))?;
        let remove = |engine: Engine, identity| async move {
            engine.change_members(identity, Change::Remove(id), None).await
        };
        let members = self.audited("member_remove", format!("{id:x}"), identity, remove).await?;
        Ok(MemberRemoveResponse { header: self.cluster_header(), members })
    }

    /// Changes the peer URLs of a member.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::PeerUrlExists`], [`Error::MemberBadUrls`]; no response
    /// from the cluster.
    pub async fn member_update(
        &self,
        request: MemberUpdateRequest,
    ) -> Result<MemberUpdateResponse, Error> {
        consume_budget().await;
        let identity = self.authorize(Access::Root)?;
        let MemberUpdateRequest { id, peer_ur_ls } = request;
        let change =
            |peer_urls| Change::Update(MemberRecord { id, peer_urls, ..MemberRecord::default() });
        let peer_urls = reconfig::peer_urls(&peer_ur_ls).map_err(|bad| {
            // etcd accepts invalid URLs here, and all its members then fail because of them. kvorum refuses them. An
            // error that etcd would return for this request, such as an unknown member, takes precedence.
            self.outline().members.check(&change(peer_ur_ls)).err().unwrap_or(bad)
        })?;
        let change = change(peer_urls);
        let update = |engine: Engine, identity| async move {
            engine.change_members(identity, change, None).await
        };
        let members = self.audited("member_update", format!("{id:x}"), identity, update).await?;
        Ok(MemberUpdateResponse { header: self.cluster_header(), members })
    }

    /// Promotes a learner that has caught up to a voter.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`], [`Error::MemberNotLearner`], [`Error::LearnerNotReady`]; with
    /// `--strict-reconfig-check` also [`Error::NotEnoughStartedMembers`]; no response from the
    /// leader or the cluster.
    pub async fn member_promote(
        &self,
        request: MemberPromoteRequest,
    ) -> Result<MemberPromoteResponse, Error> {
        consume_budget().await;
        let identity = self.authorize(Access::Root)?;
        // The leader may propose the promotion from here on, so `--drain-after-leader-loss` must no longer refuse this
        // call as unprocessed.
        self.begin_indirect_proposal()?;
        let id = request.id;
        let promote = |engine: Engine, identity: Option<Identity>| async move {
            // Counts forwarded attempts that were cancelled or got no response. Each may have taken effect.
            let unanswered = &AtomicUsize::new(0);
            let forward = |mut client: Client| async move {
                unanswered.fetch_add(1, Ordering::Relaxed);
                let answer = refusal::answered(client.member_promote(request).await);
                if !matches!(answer, Err(None)) {
                    unanswered.fetch_sub(1, Ordering::Relaxed);
                }
                answer
            };
            let was_learner =
                engine.member_records().iter().any(|one| one.id == id && one.is_learner);
            let local = || engine.promote_here(identity.clone(), id);
            match engine.run_on_leader(identity.as_ref(), local, forward).await {
                // The retry found a voter: an earlier attempt promoted the learner, but its response was lost.
                Err(Error::MemberNotLearner)
                    if was_learner && unanswered.load(Ordering::Relaxed) > 0 =>
                {
                    // Catch up, so that the returned list shows the promotion.
                    engine.linearizable_barrier().await?;
                    let members = engine.outline().members.list();
                    Ok(MemberPromoteResponse { header: None, members })
                }
                answer => answer,
            }
        };
        let response = self.audited("member_promote", format!("{id:x}"), identity, promote).await?;
        Ok(MemberPromoteResponse { header: self.cluster_header(), ..response })
    }

    /// Promotes a learner on behalf of `identity` if this member is the leader.
    ///
    /// # Errors
    /// The errors of [`Engine::member_promote`], and [`Error::NotLeader`].
    #[doc(hidden)]
    pub async fn promote_here(
        &self,
        identity: Option<Identity>,
        id: u64,
    ) -> Result<MemberPromoteResponse, Error> {
        let promoted = self.promote(identity, id).await;
        let metrics = &self.parts.shared.metrics;
        match &promoted {
            Ok(_) => metrics.server_learner_promote_successes.inc(),
            Err(Error::NotLeader) => {}
            Err(error) => {
                let reason = error.to_string();
                metrics.server_learner_promote_failures.with_label_values(&[&reason]).inc();
            }
        }
        let members = promoted?;
        Ok(MemberPromoteResponse { header: self.cluster_header(), members })
    }

    /// Checks that this member leads and that the learner has caught up, then proposes the promotion.
    async fn promote(&self, identity: Option<Identity>, id: u64) -> Result<Vec<Member>, Error> {
        let published = &self.parts.shared.published;
        // The checks below must see all committed membership changes, so those have to be applied first.
        let committed = published.committed();
        let applied = self.wait_for(&published.applied, |applied| *applied >= committed);
        timeout(APPLY_TIMEOUT, applied).await.map_err(|_| Error::TimeoutWaitAppliedIndex)??;
        if !published.role.borrow().is_leader {
            return Err(Error::NotLeader);
        }
        self.check_promotion(id).await?;
        self.change_members(identity, Change::Promote(id), None).await
    }

    /// Checks that a member may be promoted now.
    async fn check_promotion(&self, id: u64) -> Result<(), Error> {
        let is_learner = self.outline().members.get(id).ok_or(Error::MemberNotFound)?.is_learner;
        // A voter passes this check, and gets `MemberNotLearner` when the change is applied.
        if is_learner {
            self.check_in_sync(id).await?;
        }
        self.check_strict_reconfig(|view| view.may_promote())
    }

    /// Checks that a learner has nearly all of the leader's log on its disk.
    ///
    /// A learner applies entries before it has synced them, and so can report that it is ready before it acknowledges
    /// them. If it has been sent enough entries, the check therefore waits for up to an election timeout.
    async fn check_in_sync(&self, id: u64) -> Result<(), Error> {
        let _slow = paused_clock::slow_down();
        let deadline = Instant::now() + self.parts.limits.election_timeout;
        loop {
            let progress = self.parts.proposer.progress().await?;
            let progress_of = |id| progress.iter().find(|member| member.id == id);
            let leader = progress_of(self.member_id()).ok_or(Error::NotLeader)?;
            let learner = progress_of(id).ok_or(Error::MemberNotFound)?;
            if reconfig::is_in_sync(learner.matched, leader.matched) {
                return Ok(());
            }
            if !reconfig::is_in_sync(learner.sent, leader.matched) || Instant::now() >= deadline {
                return Err(Error::LearnerNotReady);
            }
            sleep(PROGRESS_POLL).await;
        }
    }

    /// Checks that a change is safe now.
    async fn check_change(self, change: Change) -> Result<(), Error> {
        match change {
            Change::Add(new) => self.check_strict_reconfig(|view| view.may_add(new.is_learner)),
            Change::Remove(id) => self.check_strict_reconfig(|view| view.may_remove(id)),
            Change::Promote(id) => self.check_promotion(id).await,
            Change::Update(_) => Ok(()),
        }
    }

    /// Checks that a change is safe, if `--strict-reconfig-check` is set.
    fn check_strict_reconfig(
        &self,
        check: impl FnOnce(&View) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if !self.parts.limits.strict_reconfig_check {
            return Ok(());
        }
        let members = &self.outline().members;
        let connected = |id| self.parts.peers.active_since(id).map(|since| since.elapsed());
        let view = View { members, this: self.member_id(), connected: &connected };
        check(&view).inspect_err(|error| {
            tracing::warn!(
                %error,
                "refused a membership change (--strict-reconfig-check); check that all voting \
                 members are running and connected"
            );
        })
    }

    /// Proposes a membership change on behalf of `identity` and waits until it is applied. The change fails if it
    /// would exceed `max_learners`. Returns all members as of the change.
    async fn change_members(
        &self,
        identity: Option<Identity>,
        change: Change,
        max_learners: Option<u64>,
    ) -> Result<Vec<Member>, Error> {
        let (engine, checked) = (self.clone(), change.clone());
        let check: &Check = &move || engine.clone().check_change(checked.clone()).boxed();
        let request = Request::MemberChange(MemberChange { change: Some(change), max_learners });
        response!(Members, self.commit_checked(self.trace(), identity, Some(check), request).await?)
    }

    /// The header for responses of the cluster service. As in etcd, it has no revision.
    pub(super) fn cluster_header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: 0, ..self.header() })
    }

    /// Logs at startup that this member waits for a quorum before it serves clients.
    #[doc(hidden)]
    pub fn log_if_waiting_for_majority(&self) {
        let voters = self.member_records().iter().filter(|one| !one.is_learner).count();
        if voters > 1 && !self.parts.shared.published.role.borrow().has_leader() {
            let quorum = reconfig::quorum(voters);
            tracing::info!(
                "waiting for a majority: {quorum} of {voters} voting members must run to elect a leader"
            );
        }
    }

    /// Logs which members are unreachable while there is no leader. etcd logs an election every
    /// second instead.
    #[doc(hidden)]
    pub fn log_unreachable_voters(&self) {
        let records = self.member_records();
        let is_missing = |record: &&MemberRecord| {
            record.id != self.member_id() && self.parts.peers.active_since(record.id).is_none()
        };
        let voters: Vec<&MemberRecord> = records.iter().filter(|one| !one.is_learner).collect();
        let missing: Vec<&MemberRecord> = voters.iter().copied().filter(is_missing).collect();
        let count = voters.len();
        let connected = count - missing.len();
        let quorum = reconfig::quorum(count);
        let name = |one: &&MemberRecord| match one.name.as_str() {
            "" => format!("{:x} ({})", one.id, one.peer_urls.join(",")),
            name => format!("{name} ({})", one.peer_urls.join(",")),
        };
        let unreachable = missing.iter().map(name).collect::<Vec<_>>().join(", ");
        let advice = if connected < quorum {
            "Start the unreachable members, or correct the network or their peer URLs"
        } else {
            "Check that the other members can reach this one at its peer URLs"
        };
        tracing::warn!(
            unreachable,
            "no leader: connected to {connected} of {count} voting members, need {quorum}. {advice}. If that \
             is not possible, stop all members, and start the one with the newest data once with \
             --force-new-cluster, never from a template that all servers share"
        );
    }
}
