//! Sends requests to raft: to append a command, or to get an index for a linearizable read.
//!
//! The engine uses [`Proposer`] for clients, and the leader's background tasks use it for their own
//! commands. A follower forwards a command to the leader, applies the entry like every member, and then responds to
//! its own client.
//!
//! A command is proposed for one term. If it was rejected, or overtaken by a later term (see [`Waiters`]), it can
//! never be applied, so the proposer retries it until the caller's deadline. When a leader fails, a caller therefore
//! only sees a delay, where etcd reports a timeout with an unknown result after seven seconds. [`Policies`] can turn
//! these retries off for clients.
//!
//! A `Role` is this member's view of the leadership: the term, the leader's ID (0 if there is none), and whether this
//! member leads. A *lone leader* is the only member of its cluster, and has applied every acknowledged write. A member
//! that *drains* has been unable to serve for `--drain-after-leader-loss`. It refuses each `RefusableCall`
//! that has proposed nothing yet, so that the client can safely retry on another member.
//!
//! Two calls recur here. `consume_budget` makes a caller's loop yield to tokio even if each request completes at once.
//! The guard of `paused_clock::slow_down` matters only if a user's test has paused tokio's clock: it keeps that clock
//! from jumping to the deadline while another thread works on the request.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use prost::Message as _;
use tokio::sync::{oneshot, watch};
use tokio::task::coop::consume_budget;
// The same as std's, except in tests that control time.
use tokio::time::Instant;

use super::drain::RefusableCall;
use super::mailbox::Mailbox;
use super::messages::{Proposal, ProposedChange, RaftInput, Traced};
use super::policies::Policies;
use super::published::Published;
use super::waiters::{Answer, PENDING_BYTES_MAX, Waiters};
use crate::error::Error;
use crate::metrics::{Metrics, Op};
use crate::os::paused_clock;
use crate::pb::kvorumpb::{Command, CommandHeader, Identity, command::Request, member_change};
use crate::peer::Timeouts;
use crate::raft::{Change, Progress, Refused, Role};
use crate::snapshot::state_lock::StateLock;
use crate::state::{Outcome, Response};
use crate::trace::Trace;

/// Base timeout of a request; two election timeouts are added to it. etcd's value.
const REQUEST_TIMEOUT_BASE: Duration = Duration::from_secs(5);
/// Backoff before a rejected proposal is retried. A leader change can end the backoff early.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// A health check does not wait for a write that has lasted this long.
const LONG_WRITE: Duration = Duration::from_millis(10);
/// A write that has lasted this long counts as stuck, and fails health checks.
const STUCK_WRITE: Duration = Duration::from_secs(60);
/// A health check also waits if more committed entries than this are not applied. etcd refuses writes then.
const HEALTHY_BACKLOG_MAX: u64 = 5000;

/// Forwards commands to the leader.
pub trait Forwarder: Send + Sync {
    /// Sends a command to `leader`, to be appended in `term`. Does not wait. A refusal is reported
    /// to the [`Waiters`]; a command that may have been lost on the way is not.
    fn forward(&self, leader: u64, term: u64, proposal: Proposal);
}

/// Decides whether a membership change is safe now. It runs before each attempt, and the leader refuses an attempt if
/// another change has come between. So concurrent changes are checked as if they had come one after the other.
pub(crate) type Check = dyn Fn() -> BoxFuture<'static, Result<(), Error>> + Send + Sync;

/// The originator of a proposal.
#[derive(Clone, Copy)]
enum Origin<'a> {
    /// A client, with its call if this member can drain.
    Client(Option<&'a RefusableCall>),
    /// This member, for example at its start or when a lease expires.
    Member,
}

/// See the module documentation.
pub struct Proposer {
    pub(super) mailbox: Mailbox<RaftInput>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) published: Arc<Published>,
    pub(super) forwarder: Arc<dyn Forwarder>,
    pub(super) metrics: Arc<Metrics>,
    /// Limits the size of a command in etcd's encoding.
    pub(super) max_request_bytes: usize,
    pub(super) election_timeout: Duration,
    pub(super) policies: Arc<Policies>,
}

impl Proposer {
    /// etcd's ReqTimeout: 5 s and two election timeouts.
    pub(crate) fn request_timeout(&self) -> Duration {
        REQUEST_TIMEOUT_BASE + 2 * self.election_timeout
    }

    pub(super) fn timeouts(&self) -> Timeouts {
        Timeouts::of(self.election_timeout)
    }

    /// Proposes a command on behalf of this member, and waits until it is applied. On success, the result is durable
    /// and visible on this member.
    ///
    /// Dropping the future does not cancel the command: it may still be applied.
    ///
    /// # Errors
    /// The command's own error, an error that says it was not accepted, or one that leaves the
    /// result unknown: [`Error::is_ambiguous`].
    pub(crate) async fn propose(&self, request: Request) -> Result<Response, Error> {
        self.propose_timed(Origin::Member, None, None, None, request).await
    }

    /// Like [`Proposer::propose`], for a client. The command is checked against the client's
    /// permissions when it is applied. `trace` is the request's span, if it is sampled.
    ///
    /// # Errors
    /// The errors of [`Proposer::propose`] and of `check`, and [`Error::NoLeader`] if `call` is refused.
    pub(crate) async fn propose_for(
        &self,
        call: Option<&RefusableCall>,
        identity: Option<Identity>,
        trace: Option<&Trace>,
        check: Option<&Check>,
        request: Request,
    ) -> Result<Response, Error> {
        self.propose_timed(Origin::Client(call), identity, trace, check, request).await
    }

    /// Proposes a command, and records its duration and its result in the metrics.
    async fn propose_timed(
        &self,
        origin: Origin<'_>,
        identity: Option<Identity>,
        trace: Option<&Trace>,
        check: Option<&Check>,
        request: Request,
    ) -> Result<Response, Error> {
        consume_budget().await;
        let op = Op::from(&request);
        let began = Instant::now();
        let pending = PendingGuard::begin(&self.metrics);
        let applied = self.propose_with_retries(origin, identity, trace, check, request).await;
        pending.end(applied.as_ref().err());
        if let (Some(trace), Err(error)) = (trace, &applied) {
            trace.exception(error);
        }
        // The outer error is a failure of the proposal. The inner error comes from applying the command.
        let response = applied.and_then(|outcome| outcome);
        let durations = &self.metrics.server_request_duration_seconds;
        durations.observe(op, response.is_ok(), began.elapsed());
        response
    }

    /// Proposes a command, and retries it while it certainly was not applied. Returns the outcome of applying the
    /// command, or an error if this member has not applied it.
    async fn propose_with_retries(
        &self,
        origin: Origin<'_>,
        identity: Option<Identity>,
        trace: Option<&Trace>,
        check: Option<&Check>,
        request: Request,
    ) -> Result<Outcome, Error> {
        let deadline = Instant::now() + self.request_timeout();
        Error::check_runtime()?;
        let _slow = paused_clock::slow_down();
        let change = change_of(&request);
        // These are the encoded lengths of the client's identity in kvorum and in etcd, for the size check below.
        let identity_bytes = identity.as_ref().map_or((0, 0), identity_lens);
        let mut command = Command { header: None, identity, request: Some(request) };
        // The term of the first attempt, which decides the error after a timeout.
        let mut first_term = None;
        loop {
            let queue_span = trace.map(|trace| trace.stage("queue"));
            let role = match self.admit(origin, deadline).await {
                // An earlier attempt was sent, so the caller gets the timeout of a proposal. There is no leader now, so
                // the error is the plain one: `TimeoutLeaderFail` requires that a new leader was elected, as in etcd.
                Err(Error::Timeout) if first_term.is_some() => return Err(Error::Timeout),
                // Without a leader, etcd's raft accepts no proposal, and etcd reports that its own
                // deadline has passed.
                Err(Error::Timeout) => return Err(Error::DeadlineExceeded),
                role => role?,
            };
            let first_term = *first_term.get_or_insert(role.term);
            let mut checked_at = None;
            if let Some(check) = check {
                // The index is read first, so the check sees at least the changes up to it.
                checked_at = Some(*self.published.applied.borrow());
                check().await?;
            }
            let change = change.map(|change| ProposedChange { change, checked_at });
            // Each attempt has its own sequence number, so a late rejection cannot match a later attempt.
            let header = self.waiters.next_header();
            let sequence = header.sequence;
            command.header = Some(header);
            let data = command.encode_to_vec();
            // `--max-request-bytes` applies to the length in etcd's encoding, so that kvorum and etcd accept the same
            // requests, to the byte.
            if etcd_command_len(data.len(), &header, identity_bytes) > self.max_request_bytes
                || data.len() > PENDING_BYTES_MAX
            {
                return Err(Error::RequestTooLarge);
            }
            // On a follower, the leader's spans become children of this span.
            let forward_span = match trace {
                Some(trace) if !role.is_leader => Some(trace.stage("forward")),
                _ => None,
            };
            let parent = forward_span.as_deref().or(trace);
            let size = data.len();
            // The waiter is registered before the command is sent, so that the answer cannot arrive first.
            let answer =
                self.waiters.register(&header, size, role.term, deadline, parent.cloned())?;
            if let Some(trace) = trace {
                trace.event("Send raft proposal");
            }
            let traced = parent.cloned().zip(queue_span);
            let traced = traced.map(|(trace, queue)| Traced { trace, queue });
            let proposal = Proposal { command: data.into(), change, sequence, traced };
            if !role.is_leader {
                // A stopped member must not forward: the leader could commit the command, but no local thread would
                // respond to the caller.
                if *self.published.stopped.borrow() {
                    return Err(Error::Stopped);
                }
                self.forwarder.forward(role.leader, role.term, proposal);
            } else {
                let input = RaftInput::Propose { proposal, term: role.term };
                self.mailbox.handle(vec![input]).map_err(|_| Error::Stopped)?;
            }
            let answer = match tokio::time::timeout_at(deadline, answer).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => return Err(Error::Stopped),
                Err(_) => return Err(self.timeout_error(first_term)),
            };
            match answer {
                Answer::Applied(outcome) => {
                    if let Some(trace) = trace {
                        trace.event("Receive raft result");
                    }
                    return Ok(outcome);
                }
                Answer::Lost(error) => return Err(error),
                Answer::Refused(Refused::Full) => return Err(Error::TooManyRequests),
                // Another configuration change is pending, or the revocation of a lease with the ID of this grant. The
                // condition is never true, so the whole backoff passes.
                Answer::Refused(Refused::Busy) => self.back_off(deadline, |_| false).await?,
                Answer::Refused(Refused::NotLeader) => {
                    if self.retries_after_leader_change(origin) {
                        self.back_off(deadline, |now| *now != role).await?;
                    } else if role.is_leader && *self.published.role.borrow() == role {
                        // A leader refuses proposals while it transfers its leadership.
                        return Err(Error::ProposalDropped);
                    } else {
                        // The failure is known, but test clusters turn retries off to show clients etcd's errors. etcd
                        // does not notice a lost proposal, so its client gets a timeout at the deadline.
                        return Err(self.wait_for_timeout(deadline, first_term).await);
                    }
                }
                // An entry of a later term was applied first, so this attempt can never be applied.
                Answer::Overtaken => {
                    if !self.retries_after_leader_change(origin) {
                        // As above, the client waits for the timeout that etcd would give it.
                        return Err(self.wait_for_timeout(deadline, first_term).await);
                    }
                }
            }
        }
    }

    fn retries_after_leader_change(&self, origin: Origin<'_>) -> bool {
        match origin {
            Origin::Client(_) => self.policies.retry_proposals_after_leader_change,
            // No client would see the error. It would only delay the member's own work.
            Origin::Member => true,
        }
    }

    /// Lets a dropped proposal time out as in etcd, which does not notice that a proposal is lost.
    async fn wait_for_timeout(&self, deadline: Instant, first_term: u64) -> Error {
        // The condition is never true, so only the deadline or a stop ends the wait.
        match self.wait_for(&self.published.role, |_| false, deadline).await {
            Err(Error::Stopped) => Error::Stopped,
            _ => self.timeout_error(first_term),
        }
    }

    /// The error for a proposal that was first sent in `first_term`, and has timed out. As in etcd, the error names
    /// the lost leader only if a new one was elected since.
    fn timeout_error(&self, first_term: u64) -> Error {
        let role = *self.published.role.borrow();
        if role.has_leader() && role.term != first_term {
            Error::TimeoutLeaderFail
        } else {
            Error::Timeout
        }
    }

    /// Sleeps for [`RETRY_BACKOFF`], or until the role satisfies `until`. Fails at the deadline, or if the member
    /// stops.
    async fn back_off(
        &self,
        deadline: Instant,
        until: impl FnMut(&Role) -> bool,
    ) -> Result<(), Error> {
        let wake = deadline.min(Instant::now() + RETRY_BACKOFF);
        match self.wait_for(&self.published.role, until, wake).await {
            Err(Error::Timeout) if Instant::now() >= deadline => Err(Error::Timeout),
            Err(Error::Timeout) => Ok(()),
            waited => waited,
        }
    }

    /// Waits until this member has applied every write that any member acknowledged before the call (ReadIndex). A
    /// read after this barrier is linearizable.
    ///
    /// # Errors
    /// [`Error::Timeout`], [`Error::Stopped`].
    pub(crate) async fn read_barrier(&self) -> Result<(), Error> {
        consume_budget().await;
        // No other member can have acknowledged a write, and this member applies its writes before
        // it acknowledges them.
        if self.published.is_lone_leader() {
            return Ok(());
        }
        let deadline = Instant::now() + self.request_timeout();
        let index = self.read_index(deadline).await?;
        self.wait_for(&self.published.applied, |applied| *applied >= index, deadline).await
    }

    /// Like [`Proposer::read_barrier`], for a health check. The check also passes if the member is nearly up to date
    /// and is applying one long write, unless that write is stuck. It fails if writes time out for lack of a commit.
    pub(crate) async fn health_barrier(&self, state: &StateLock) -> Result<(), Error> {
        if self.published.is_lone_leader() {
            return Ok(());
        }
        let deadline = Instant::now() + self.request_timeout();
        let index = self.read_index(deadline).await?;
        // ReadIndex needs no disk, so it also succeeds while the disks that a quorum needs hang.
        if self.published.commit_awaited_for(index) >= self.request_timeout() {
            return Err(Error::Timeout);
        }
        let applied = &self.published.applied;
        loop {
            // The wait is split into short steps, so that a long write is noticed before the deadline.
            let until = deadline.min(Instant::now() + LONG_WRITE);
            let waited = self.wait_for(applied, |applied| *applied >= index, until).await;
            if waited != Err(Error::Timeout) || until == deadline {
                return waited;
            }
            let backlog = index.saturating_sub(*applied.borrow());
            // `written_for` is the duration of the write that holds the state's lock now, if there is one.
            if backlog <= HEALTHY_BACKLOG_MAX
                && state.written_for().is_some_and(|time| (LONG_WRITE..STUCK_WRITE).contains(&time))
            {
                return Ok(());
            }
        }
    }

    /// Runs ReadIndex: returns a commit index that the leader has confirmed with a quorum after the call began.
    ///
    /// By default the request survives a leader change, because the raft thread retries it with the new leader. If the
    /// policy `retry_reads_after_leader_change` is off, the request fails with `LeaderChanged` instead, as in etcd.
    async fn read_index(&self, deadline: Instant) -> Result<u64, Error> {
        Error::check_runtime()?;
        let _slow = paused_clock::slow_down();
        let (reply, confirmed) = oneshot::channel();
        // `Some` holds the leader and term to compare with after the wait. `None` turns that comparison off.
        let role_before = if self.policies.retry_reads_after_leader_change {
            None
        } else {
            Some(*self.published.role.borrow())
        };
        self.mailbox.handle(vec![RaftInput::ReadIndex(reply)]).map_err(|_| Error::Stopped)?;
        let confirmed = tokio::time::timeout_at(deadline, confirmed).await;
        if let Some(role_before) = role_before {
            // etcd fails pending reads when it learns of a new leader.
            let now = *self.published.role.borrow();
            if now.has_leader() && (now.leader, now.term) != (role_before.leader, role_before.term)
            {
                return Err(Error::LeaderChanged);
            }
        }
        // The outer error is the timeout. The inner error means that the raft thread has ended and dropped `reply`.
        let index = confirmed.map_err(|_| {
            self.metrics.server_read_indexes_failed_total.inc();
            Error::Timeout
        })?;
        index.map_err(|_| Error::Stopped)
    }

    /// Confirms with a quorum that this member is the leader of `term`. A leader that was suspended or partitioned may
    /// not know that a new one was elected.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Timeout`], [`Error::Stopped`].
    pub(crate) async fn confirm_leadership(&self, term: u64) -> Result<(), Error> {
        if self.published.leading_term() != Some(term) {
            return Err(Error::NotLeader);
        }
        // Only the quorum's response matters. A read barrier would also wait for the apply, which can take long.
        self.read_index(Instant::now() + self.request_timeout()).await?;
        // ReadIndex also succeeds through a new leader, so the role is checked again.
        if self.published.leading_term() == Some(term) { Ok(()) } else { Err(Error::NotLeader) }
    }

    /// The current replication progress of each member.
    ///
    /// # Errors
    /// [`Error::NotLeader`]; [`Error::Timeout`], [`Error::Stopped`].
    pub(crate) async fn progress(&self) -> Result<Vec<Progress>, Error> {
        Error::check_runtime()?;
        let _slow = paused_clock::slow_down();
        let (reply, progress) = oneshot::channel();
        self.mailbox.send(RaftInput::Progress(reply)).map_err(|_| Error::Stopped)?;
        let progress = tokio::time::timeout(self.request_timeout(), progress).await;
        let progress = progress.map_err(|_| Error::Timeout)?.map_err(|_| Error::Stopped)?;
        if progress.is_empty() { Err(Error::NotLeader) } else { Ok(progress) }
    }

    /// Transfers leadership to another voter, and waits until that member is the leader.
    ///
    /// # Errors
    /// [`Error::LeaderTransferTimeout`], [`Error::Stopped`].
    pub(crate) async fn transfer_leadership_to(&self, to: u64) -> Result<(), Error> {
        let deadline = Instant::now() + self.request_timeout();
        self.mailbox.send(RaftInput::Transfer(to)).map_err(|_| Error::Stopped)?;
        let moved = self.wait_for(&self.published.role, |role| role.leader == to, deadline).await;
        match moved {
            Err(Error::Timeout) => Err(Error::LeaderTransferTimeout),
            moved => moved,
        }
    }

    /// Transfers leadership to any suitable voter before this member stops, if it leads. Waits for
    /// at most an election timeout.
    pub(crate) async fn transfer_leadership(&self) {
        let role = *self.published.role.borrow();
        if !role.is_leader || self.published.is_lone_leader() {
            return;
        }
        let deadline = Instant::now() + self.election_timeout;
        if self.mailbox.send(RaftInput::TransferLeadership).is_ok() {
            let has_new_leader = |now: &Role| now.has_leader() && now.leader != role.leader;
            let moved = self.wait_for(&self.published.role, has_new_leader, deadline).await;
            tracing::info!(moved = moved.is_ok(), "tried to transfer leadership before stopping");
        }
    }

    /// Waits for a leader to propose to, and returns the role that names it. Fails with `NoLeader` if a drain refuses
    /// the client's call. After a success, the call counts as proposed, and no drain can refuse it.
    async fn admit(&self, origin: Origin<'_>, deadline: Instant) -> Result<Role, Error> {
        let Origin::Client(Some(call)) = origin else {
            return self.wait_for_leader(deadline).await;
        };
        let mut role = *self.published.role.borrow();
        if !role.has_leader() {
            // Boxed, so that the future of the common case stays small.
            role = Box::pin(call.unless_refused(self.wait_for_leader(deadline))).await?;
        }
        call.begin_proposal()?;
        Ok(role)
    }

    /// Holds proposals back until there is a leader, as etcd does.
    async fn wait_for_leader(&self, deadline: Instant) -> Result<Role, Error> {
        loop {
            let role = *self.published.role.borrow();
            if role.has_leader() {
                return Ok(role);
            }
            self.wait_for(&self.published.role, |role| role.has_leader(), deadline).await?;
        }
    }

    /// Waits until the published value meets a condition. Fails when this member stops or at the
    /// deadline.
    async fn wait_for<T>(
        &self,
        published: &watch::Sender<T>,
        condition: impl FnMut(&T) -> bool,
        deadline: Instant,
    ) -> Result<(), Error> {
        Error::check_runtime()?;
        let _slow = paused_clock::slow_down();
        let mut value = published.subscribe();
        let mut stopped = self.published.stopped.subscribe();
        tokio::select! {
            biased;
            met = value.wait_for(condition) => met.map(drop).map_err(|_| Error::Stopped),
            _ = stopped.wait_for(|stopped| *stopped) => Err(Error::Stopped),
            () = tokio::time::sleep_until(deadline) => Err(Error::Timeout),
        }
    }
}

/// The change that a command makes to raft's configuration, in addition to the member records.
pub fn change_of(request: &Request) -> Option<Change> {
    let Request::MemberChange(change) = request else { return None };
    match change.change.as_ref()? {
        member_change::Change::Add(member) if member.is_learner => {
            Some(Change::AddLearner(member.id))
        }
        member_change::Change::Add(member) => Some(Change::AddVoter(member.id)),
        member_change::Change::Promote(id) => Some(Change::AddVoter(*id)),
        member_change::Change::Remove(id) => Some(Change::Remove(*id)),
        // An update changes no voter or learner, so raft need not know of it.
        member_change::Change::Update(_) => None,
    }
}

/// The length that a command of `len` bytes would have in etcd's encoding, to which `--max-request-bytes` applies.
/// `identity_bytes` is the result of [`identity_lens`].
fn etcd_command_len(len: usize, header: &CommandHeader, identity_bytes: (usize, usize)) -> usize {
    let (identity_len, etcd_identity_len) = identity_bytes;
    // The encodings differ only in the header and the identity, so their lengths are replaced by etcd's.
    len - header.encoded_len() - identity_len + etcd_header_len(header.member) + etcd_identity_len
}

/// The length of the header in etcd's encoding of a command: a tag byte and the request ID. The rest of a command has
/// the same encoding, so the size limit is the same as etcd's to the byte.
fn etcd_header_len(member: u64) -> usize {
    // etcd's request ID has the low 16 bits of the member ID above 48 bits that begin with the time. Only the length of
    // the varint matters, so bit 47 stands in for the time.
    1 + prost::encoding::encoded_len_varint(member << 48 | 1 << 47)
}

/// Returns the encoded length of an identity in kvorum's command, and in etcd's. kvorum nests it as a message, with a
/// tag and a length prefix. etcd puts the same fields directly into its header.
fn identity_lens(identity: &Identity) -> (usize, usize) {
    let fields = identity.encoded_len();
    // `Command::identity` has the field number 101, whose tag takes two bytes.
    (2 + prost::length_delimiter_len(fields) + fields, fields)
}

/// Counts a proposal as pending until it ends. If this is dropped before, the client has given up, which counts
/// as a failure, as in etcd.
struct PendingGuard<'a> {
    metrics: &'a Metrics,
    has_failed: bool,
}

impl PendingGuard<'_> {
    fn begin(metrics: &Metrics) -> PendingGuard<'_> {
        metrics.server_proposals_pending.inc();
        PendingGuard { metrics, has_failed: true }
    }

    /// Ends the proposal, and decides whether it counts as failed. Dropping `self` then updates the metrics.
    /// etcd counts neither a stop nor the requests that it refuses before they reach raft.
    fn end(mut self, error: Option<&Error>) {
        self.has_failed = matches!(
            error,
            Some(
                Error::Timeout
                    | Error::TimeoutLeaderFail
                    | Error::TimeoutConnectionLost
                    | Error::DeadlineExceeded
                    | Error::ProposalDropped
            )
        );
    }
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.metrics.server_proposals_pending.dec();
        if self.has_failed {
            self.metrics.server_proposals_failed_total.inc();
        }
    }
}

#[cfg(test)]
impl Proposer {
    /// The proposer of a member without threads. The test reads the other end of `mailbox`.
    pub(super) fn for_test(
        shared: &super::shared::MemberHandles,
        mailbox: Mailbox<RaftInput>,
        forwarder: Arc<dyn Forwarder>,
    ) -> Proposer {
        Proposer {
            mailbox,
            waiters: Arc::clone(&shared.waiters),
            published: Arc::clone(&shared.published),
            forwarder,
            metrics: Arc::clone(&shared.metrics),
            max_request_bytes: 1024,
            election_timeout: Duration::from_secs(1),
            policies: Arc::clone(&shared.policies),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::os::boot_clock::BootClock;
    use crate::runtime::mailbox::mailbox;
    use crate::runtime::shared::MemberHandles;
    use crate::state::StateMachine;

    /// The terms of the forwarded proposals.
    #[derive(Default)]
    struct Terms(parking_lot::Mutex<Vec<u64>>);

    impl Forwarder for Terms {
        fn forward(&self, _leader: u64, term: u64, _proposal: Proposal) {
            self.0.lock().push(term);
        }
    }

    #[tokio::test]
    async fn the_members_own_proposals_are_retried_even_if_those_of_clients_are_not() {
        for (origin, expected) in [(Origin::Member, vec![2, 3]), (Origin::Client(None), vec![2])] {
            let shared = MemberHandles::new(
                StateMachine::of_new_member(),
                1,
                BootClock::System,
                Metrics::new().unwrap(),
            );
            let terms = Arc::new(Terms::default());
            let mut proposer =
                Proposer::for_test(&shared, mailbox().0, Arc::<Terms>::clone(&terms));
            proposer.policies = Arc::new(Policies {
                retry_proposals_after_leader_change: false,
                ..Policies::default()
            });
            let request = Request::Alarm(Default::default());
            let mut proposing = match origin {
                Origin::Member => proposer.propose(request).boxed_local(),
                Origin::Client(call) => {
                    proposer.propose_for(call, None, None, None, request).boxed_local()
                }
            };
            for term in [2, 3] {
                shared.published.role.send_replace(Role { leader: term, is_leader: false, term });
                shared.waiters.overtake(term);
                assert!((&mut proposing).now_or_never().is_none());
            }
            assert_eq!(*terms.0.lock(), expected);
        }
    }
}
