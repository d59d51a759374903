use futures_util::FutureExt as _;
use prost::Message as _;

use super::super::proposer::Forwarder;
use super::super::waiters::Answer;
use super::*;
use crate::log::LogId;
use crate::metrics::Metrics;
use crate::os::boot_clock::BootClock;
use crate::os::task;
use crate::pb::etcdserverpb::{LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest};
use crate::pb::kvorumpb::{Command, LeaseExpire};
use crate::raft::{Refused, Role};
use crate::runtime::lease_duty::LeaseDuty;
use crate::runtime::mailbox::{Inbox, mailbox};
use crate::runtime::messages::{Proposal, RaftInput};
use crate::runtime::policies::Policies;
use crate::runtime::shared::MemberHandles;
use crate::state::{Effects, Response};

const LEADER: Role = Role { leader: 1, is_leader: true, term: 3 };
const FOLLOWER: Role = Role { leader: 2, is_leader: false, term: 4 };
const LEADER_AGAIN: Role = Role { term: 5, ..LEADER };
const NO_TIME: Duration = Duration::ZERO;

/// A leader that has not taken over its leases yet: one with a long TTL, and one that expires as
/// soon as it has a deadline. Only the test revokes leases.
struct Rig {
    shared: MemberHandles,
    proposer: Arc<Proposer>,
    /// The raft thread's mailbox. The test answers its requests.
    mailbox: Inbox<RaftInput>,
    /// The time since a majority has confirmed this leader. Only the test advances it.
    boot_micros: Arc<AtomicU64>,
}

const LONG: i64 = 7;
const OVERDUE: i64 = 8;
const UNKNOWN: i64 = 9;

fn rig() -> Rig {
    let mut state = StateMachine::of_new_member();
    grant(&mut state, 1, LONG, 60);
    grant(&mut state, 2, OVERDUE, 0);
    let boot_micros = Arc::new(AtomicU64::new(0));
    let clock = BootClock::Simulated(Arc::clone(&boot_micros));
    let shared = MemberHandles::new(state, 1, clock, Metrics::new().unwrap());
    shared.published.role.send_replace(LEADER);
    shared.published.set_confirmed(Some(Duration::ZERO));
    let (sender, mailbox) = mailbox();
    let proposer = Arc::new(Proposer::for_test(&shared, sender, Arc::new(NoPeers)));
    Rig { shared, proposer, mailbox, boot_micros }
}

fn grant(state: &mut StateMachine, index: u64, id: i64, ttl: i64) {
    apply(state, index, Request::LeaseGrant(LeaseGrantRequest { id, ttl }));
}

fn apply(state: &mut StateMachine, index: u64, request: Request) {
    let command = Command { request: Some(request), ..Command::default() };
    state.apply(LogId { index, term: 3 }, command, &mut Effects::default()).unwrap();
}

fn grant_of(id: i64) -> Request {
    Request::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })
}

fn revocation_of(id: i64) -> Request {
    Request::LeaseRevoke(LeaseRevokeRequest { id })
}

fn expiry_of(ids: &[i64]) -> Request {
    Request::LeaseExpire(LeaseExpire { term: LEADER.term, ids: ids.to_vec() })
}

/// A checkpoint of these pairs of lease ID and seconds.
fn checkpoint_of(remaining_ttls: &[(i64, i64)]) -> Request {
    let checkpoint = |&(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl };
    let checkpoints = remaining_ttls.iter().map(checkpoint).collect();
    Request::LeaseRemainders(LeaseRemainders { term: LEADER.term, checkpoints })
}

/// Fails the test when called: there is no other leader.
struct NoPeers;

impl Forwarder for NoPeers {
    fn forward(&self, leader: u64, _term: u64, _proposal: Proposal) {
        panic!("sent to {leader}");
    }
}

impl Rig {
    fn take_over(&self) {
        let term = self.shared.published.leading_term().expect("it leads");
        let taking = self.shared.leases.take_over(term, &self.shared.state, NO_TIME);
        taking.now_or_never().expect("nobody writes");
    }

    fn end(&self, id: i64) {
        self.shared
            .leases
            .apply_changes(&[LeaseChange::Revoked(id)], self.shared.state.blocking_read().lessor());
    }

    /// Applies an entry that grants a lease.
    fn grant(&self, index: u64, id: i64, ttl: i64) {
        let mut state = self.shared.state.write();
        grant(&mut state, index, id, ttl);
        self.shared.leases.apply_changes(&[LeaseChange::Granted(id)], state.lessor());
        self.shared.published.set_applied(index, 3);
    }

    /// Applies an entry with the remaining time of a lease, which another leader has proposed.
    fn set_remaining(&self, index: u64, id: i64, remaining_ttl: i64) {
        let checkpoints = vec![LeaseCheckpoint { id, remaining_ttl }];
        let request = Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        apply(&mut self.shared.state.write(), index, request);
        self.shared.published.set_applied(index, 3);
    }

    /// Applies entries that revoke a lease and grant one of 60 s with the same ID.
    fn grant_again(&self, index: u64, id: i64) {
        apply(
            &mut self.shared.state.write(),
            index,
            Request::LeaseRevoke(LeaseRevokeRequest { id }),
        );
        self.end(id);
        self.grant(index + 1, id, 60);
    }

    fn duty(&self) -> LeaseDuty {
        LeaseDuty {
            shared: self.shared.clone(),
            proposer: Arc::clone(&self.proposer),
            election_timeout: NO_TIME,
        }
    }

    /// The next command proposed to raft, if any.
    fn proposed(&self) -> Option<Command> {
        let RaftInput::Propose { proposal, .. } = self.mailbox.next()? else {
            panic!("unexpected request to raft")
        };
        Some(Command::decode(proposal.command).unwrap())
    }

    /// Appends a request at `index`, as the raft thread does. Returns the request of the entry.
    fn append(&self, index: u64, request: Request) -> Result<Request, Refused> {
        let term = self.shared.published.leading_term().expect("it leads");
        let command = Command { request: Some(request), ..Command::default() };
        let mut entry = None;
        self.shared.leases.append(term, command.encode_to_vec().into(), |command| {
            entry = Command::decode(command).unwrap().request;
            Ok(index)
        })?;
        Ok(entry.expect("it was appended"))
    }

    /// Applies the command.
    fn applied(&self, command: Command) {
        let waiter = self.shared.waiters.take(&command.header.unwrap()).unwrap();
        waiter.answer(Answer::Applied(Ok(Response::Done)));
    }

    /// Answers a ReadIndex request: entries up to this index may have been acknowledged.
    fn confirm(&self, index: u64) {
        let Some(RaftInput::ReadIndex(reply)) = self.mailbox.next() else {
            panic!("expected a ReadIndex request")
        };
        reply.send(index).unwrap();
    }

    /// Sends a keepalive, and runs it as far as possible.
    async fn keep_alive(&self, id: i64) -> tokio::task::JoinHandle<Result<i64, Error>> {
        let (clock, proposer) = (Arc::clone(&self.shared.leases), Arc::clone(&self.proposer));
        let asked =
            task::spawn(async move { clock.keep_alive(id, Duration::ZERO, &proposer).await });
        settle().await;
        asked
    }
}

/// Lets the other task run.
async fn settle() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_confirmed_leader_renews_at_once_and_only_a_lease_with_time_left() {
    let rig = rig();
    let published = &rig.shared.published;
    let at_once = |id| rig.shared.leases.keep_alive_at_once(id, Duration::ZERO, &rig.proposer);
    assert_eq!(at_once(LONG), None);
    rig.take_over();
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_eq!([LONG, OVERDUE, UNKNOWN].map(at_once), [Some(60), None, None]);
    assert_eq!(rig.shared.leases.remaining(LONG), Some(Duration::from_secs(60)));
    for role in [Role { term: LEADER.term, ..FOLLOWER }, LEADER_AGAIN] {
        published.role.send_replace(role);
        assert_eq!(at_once(LONG), None);
    }
    published.role.send_replace(LEADER);
    published.set_confirmed(None);
    assert_eq!(at_once(LONG), None);
}

// etcd #20615: a keepalive succeeds although the lease was revoked in the meantime.
#[tokio::test(start_paused = true)]
async fn a_keepalive_of_an_overdue_lease_is_answered_when_the_lease_is_gone() {
    let rig = rig();
    rig.take_over();
    let asked = rig.keep_alive(OVERDUE).await;
    // Revoking another lease does not affect the keepalive.
    rig.end(LONG);
    settle().await;
    assert!(!asked.is_finished(), "the lease and its keys are still there");
    rig.end(OVERDUE);
    settle().await;
    rig.confirm(2);
    assert_eq!(asked.await.unwrap(), Ok(0));
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_waits_no_longer_than_any_request() {
    let rig = rig();
    rig.take_over();
    let began = tokio::time::Instant::now();
    assert_eq!(rig.keep_alive(OVERDUE).await.await.unwrap(), Err(Error::Timeout));
    let waited = began.elapsed();
    let limit = rig.proposer.request_timeout();
    // The paused clock only advances to the timers that the test waits for, with a precision of a
    // millisecond.
    let slack = Duration::from_millis(10);
    assert!(limit <= waited && waited <= limit + slack, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_that_waits_is_told_that_this_member_leads_no_more_or_stops() {
    let rig = rig();
    rig.take_over();
    let asked = rig.keep_alive(OVERDUE).await;
    rig.shared.published.role.send_replace(FOLLOWER);
    assert_eq!(asked.await.unwrap(), Err(Error::NoLeader));
    assert_eq!(rig.keep_alive(LONG).await.await.unwrap(), Err(Error::NoLeader));

    rig.shared.published.role.send_replace(LEADER);
    rig.take_over();
    let asked = rig.keep_alive(OVERDUE).await;
    rig.shared.published.set_stopped();
    assert_eq!(asked.await.unwrap(), Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_waits_until_its_leader_has_taken_over() {
    let rig = rig();
    let asked = [rig.keep_alive(LONG).await, rig.keep_alive(UNKNOWN).await];
    // This member leads and has started to take over, so a missing lease may still appear.
    rig.shared.leases.deadlines.begin(LEADER.term, Expiry::new(CHECKPOINT_INTERVAL));
    rig.shared.leases.changed.send_replace(());
    settle().await;
    assert!(asked.iter().all(|asked| !asked.is_finished()));
    rig.take_over();
    let [long, unknown] = asked;
    assert_eq!(long.await.unwrap(), Ok(60));
    settle().await;
    rig.confirm(2);
    assert_eq!(unknown.await.unwrap(), Ok(0));
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_was_granted_through_another_member_is_not_taken_for_none() {
    let rig = rig();
    rig.take_over();
    let asked = rig.keep_alive(UNKNOWN).await;
    assert!(!asked.is_finished(), "another member may already have applied the grant");
    rig.confirm(3);
    settle().await;
    assert!(!asked.is_finished());
    rig.grant(3, UNKNOWN, 60);
    assert_eq!(asked.await.unwrap(), Ok(60));
}

#[tokio::test(start_paused = true)]
async fn what_takes_a_remainder_back_comes_after_it_in_the_log() {
    let rig = rig();
    rig.take_over();
    rig.grant(3, UNKNOWN, 1000);
    tokio::time::advance(2 * CHECKPOINT_INTERVAL).await;
    let duty = rig.duty();
    let checkpoint =
        task::spawn(
            async move { duty.shared.leases.commit_due_checkpoints(3, &duty.proposer).await },
        );
    settle().await;
    let asked = rig.keep_alive(UNKNOWN).await;
    let remainder = rig.proposed().expect("a remainder");
    assert_eq!(rig.proposed(), None, "the reset waits for the remainder");
    rig.applied(remainder);
    checkpoint.await.unwrap();
    settle().await;
    rig.applied(rig.proposed().expect("the whole time"));
    assert_eq!(asked.await.unwrap(), Ok(1000));
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_not_ended_for_an_earlier_one_of_its_id() {
    let rig = rig();
    rig.take_over();
    let duty = rig.duty();
    let expire = task::spawn(async move { duty.expire(3).await });
    settle().await;
    rig.grant_again(3, OVERDUE);
    rig.confirm(4);
    expire.await.unwrap();
    assert_eq!(rig.proposed(), None);
}

#[tokio::test(start_paused = true)]
async fn deadlines_are_asked_for_once_they_are_there() {
    let rig = rig();
    let (clock, proposer) = (Arc::clone(&rig.shared.leases), Arc::clone(&rig.proposer));
    let asked = task::spawn(async move { clock.wait_for_deadlines(&proposer).await });
    settle().await;
    assert!(!asked.is_finished(), "a lease that exists has no deadline yet");
    rig.take_over();
    assert_eq!(asked.await.unwrap(), Ok(()));
    assert!(rig.shared.leases.remaining(LONG).is_some());
}

#[tokio::test(start_paused = true)]
async fn what_is_left_is_committed_before_a_leader_stops() {
    let rig = rig();
    let checkpoint_before_transfer = |rig: &Rig| {
        let (clock, proposer) = (Arc::clone(&rig.shared.leases), Arc::clone(&rig.proposer));
        task::spawn(async move { clock.checkpoint_before_transfer(&proposer).await })
    };
    checkpoint_before_transfer(&rig).await.unwrap();
    assert_eq!(rig.proposed(), None, "no deadlines before it has taken over");
    rig.take_over();
    tokio::time::advance(Duration::from_secs(20)).await;
    let stopping = checkpoint_before_transfer(&rig);
    settle().await;
    let left = rig.proposed().expect("remainders");
    let Some(Request::LeaseRemainders(said)) = &left.request else { panic!("{left:?}") };
    let checkpoint = |id, remaining_ttl| LeaseCheckpoint { id, remaining_ttl };
    let expected = vec![checkpoint(LONG, 40), checkpoint(OVERDUE, 1)];
    assert_eq!((said.term, &said.checkpoints), (LEADER.term, &expected));
    rig.applied(left);
    stopping.await.unwrap();

    // Without a majority nothing is committed, and the stop does not wait for it.
    let began = tokio::time::Instant::now();
    checkpoint_before_transfer(&rig).await.unwrap();
    assert!(began.elapsed() <= FINAL_CHECKPOINT_TIMEOUT + Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn a_lease_does_not_get_the_remaining_time_of_an_earlier_one_of_its_id() {
    let rig = rig();
    rig.take_over();
    rig.grant(3, UNKNOWN, 60);
    tokio::time::advance(Duration::from_secs(50)).await;
    let leases = &rig.shared.leases;
    let due = || {
        let mut deadlines = leases.deadlines.of_term(LEADER.term).unwrap();
        deadlines.expiry.due_checkpoints(leases.now(), CHECKPOINTS_PER_ENTRY)
    };
    let decided = checkpoint_of(&due());
    assert_eq!(decided, checkpoint_of(&[(LONG, 10), (UNKNOWN, 10)]));
    assert_eq!(rig.append(4, decided.clone()), Ok(decided.clone()));
    rig.shared.published.set_applied(4, 3);

    rig.append(5, revocation_of(LONG)).unwrap();
    rig.append(6, grant_of(LONG)).unwrap();
    let of_other_lease = Ok(checkpoint_of(&[(UNKNOWN, 10)]));
    assert_eq!(rig.append(7, decided.clone()), of_other_lease, "the grant is only in the log");
    rig.end(LONG);
    rig.shared
        .leases
        .apply_changes(&[LeaseChange::Granted(LONG)], rig.shared.state.blocking_read().lessor());
    rig.shared.published.set_applied(7, 3);
    assert_eq!(rig.append(8, decided.clone()), of_other_lease, "the grant is applied");
    tokio::time::advance(Duration::from_secs(30)).await;
    assert_eq!(due(), [(LONG, 30)]);
    assert_eq!(rig.append(9, decided), of_other_lease, "the new lease has a checkpoint too");
}

#[tokio::test(start_paused = true)]
async fn an_expiry_leaves_out_a_lease_that_the_log_has_replaced() {
    let rig = rig();
    rig.take_over();
    rig.append(3, revocation_of(LONG)).unwrap();
    rig.append(4, grant_of(LONG)).unwrap();
    tokio::time::advance(Duration::from_secs(60)).await;
    let decided = || expiry_of(&[LONG, OVERDUE]);
    assert_eq!(rig.append(5, decided()), Ok(expiry_of(&[OVERDUE])), "neither entry is applied");
    // Each further attempt is like a retry of the proposal.
    rig.end(LONG);
    rig.shared.published.set_applied(3, 3);
    assert_eq!(rig.append(6, decided()), Ok(expiry_of(&[OVERDUE])), "the revocation is applied");
    rig.grant_again(3, LONG);
    assert_eq!(rig.append(7, decided()), Ok(expiry_of(&[OVERDUE])), "both are applied");
}

#[tokio::test(start_paused = true)]
async fn a_repeated_expiry_does_not_end_a_lease_that_was_granted_after_the_first_one() {
    let rig = rig();
    rig.take_over();
    assert_eq!(rig.append(3, expiry_of(&[OVERDUE])), Ok(expiry_of(&[OVERDUE])));
    assert_eq!(rig.append(4, grant_of(OVERDUE)), Err(Refused::Busy));
    rig.end(OVERDUE);
    rig.shared.published.set_applied(3, 3);
    rig.append(4, grant_of(OVERDUE)).unwrap();
    assert_eq!(rig.append(5, expiry_of(&[OVERDUE])), Ok(expiry_of(&[])));
}

#[tokio::test(start_paused = true)]
async fn failing_grants_and_revocations_do_not_keep_a_lease_from_expiring() {
    let rig = rig();
    rig.take_over();
    rig.append(3, revocation_of(LONG)).unwrap();
    rig.append(4, grant_of(LONG)).unwrap();
    rig.append(5, grant_of(OVERDUE)).unwrap();
    rig.append(6, grant_of(UNKNOWN)).unwrap();
    rig.append(7, revocation_of(LONG)).unwrap();
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(rig.append(8, grant_of(LONG)), Err(Refused::Busy));
    // The first revocation is denied.
    rig.shared.published.set_applied(3, 3);
    assert_eq!(rig.append(8, expiry_of(&[LONG, OVERDUE])), Ok(expiry_of(&[LONG, OVERDUE])));
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_waits_for_a_revocation_that_a_follower_may_have_acknowledged() {
    let rig = rig();
    rig.take_over();
    rig.grant(3, UNKNOWN, 600);
    rig.append(4, revocation_of(UNKNOWN)).unwrap();
    let at_once = |id| rig.shared.leases.keep_alive_at_once(id, Duration::ZERO, &rig.proposer);
    assert_eq!([LONG, UNKNOWN].map(at_once), [Some(60), None]);
    let asked = rig.keep_alive(UNKNOWN).await;
    assert!(!asked.is_finished());
    rig.grant_again(4, UNKNOWN);
    assert_eq!(asked.await.unwrap(), Ok(60), "the TTL of the new lease");

    // This revocation is denied, and the keepalive does not wait for the next one.
    rig.append(6, revocation_of(LONG)).unwrap();
    let asked = rig.keep_alive(LONG).await;
    rig.append(7, revocation_of(LONG)).unwrap();
    rig.shared.published.set_applied(6, 3);
    assert_eq!(asked.await.unwrap(), Ok(60));

    // The second revocation is never committed.
    let asked = rig.keep_alive(LONG).await;
    rig.shared.published.role.send_replace(FOLLOWER);
    assert_eq!(asked.await.unwrap(), Err(Error::NoLeader));
    rig.shared.published.role.send_replace(LEADER_AGAIN);
    rig.take_over();
    assert_eq!(at_once(LONG), Some(60));
}

#[tokio::test(start_paused = true)]
async fn without_confirmations_a_keepalive_waits_for_no_revocation_as_in_etcd() {
    let mut rig = rig();
    let policies = Policies { confirm_lease_renewals: false, ..Policies::default() };
    Arc::get_mut(&mut rig.proposer).unwrap().policies = Arc::new(policies);
    rig.take_over();
    rig.append(3, revocation_of(LONG)).unwrap();
    assert_eq!(rig.keep_alive(LONG).await.await.unwrap(), Ok(60));
}

#[tokio::test(start_paused = true)]
async fn the_extension_by_any_new_leader_covers_the_renewals_of_any_old_one() {
    let timeouts = [5, 200, 1000, 3000, 50_000].map(Duration::from_millis);
    for old in timeouts {
        let mut rig = rig();
        Arc::get_mut(&mut rig.proposer).unwrap().election_timeout = old;
        rig.take_over();
        let is_renewed_after = |age: Duration| {
            rig.boot_micros.store(age.as_micros() as u64, Ordering::Relaxed);
            rig.shared.leases.keep_alive_at_once(LONG, Duration::ZERO, &rig.proposer).is_some()
        };
        for new in timeouts {
            assert!(!is_renewed_after(extension(new, &Policies::default())), "{old:?}, {new:?}");
        }
        assert!(!is_renewed_after(old / 2), "{old:?}");
        assert!(is_renewed_after((old / 3).min(Duration::from_millis(499))), "{old:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_confirmation_covers_the_renewals_that_have_arrived_in_time() {
    let mut rig = rig();
    Arc::get_mut(&mut rig.proposer).unwrap().election_timeout = Duration::from_secs(10);
    rig.take_over();
    for (age_ms, waited_ms, is_renewed) in
        [(900, 401, true), (900, 400, false), (5000, 5000, false)]
    {
        rig.boot_micros.store(age_ms * 1000, Ordering::Relaxed);
        let waited = Duration::from_millis(waited_ms);
        let ttl = rig.shared.leases.keep_alive_at_once(LONG, waited, &rig.proposer);
        assert_eq!(ttl.is_some(), is_renewed, "{age_ms}, {waited_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_election_timeout_is_the_extension_only_if_renewals_are_not_confirmed() {
    for (confirm_lease_renewals, expected_ms) in [(true, 60_600), (false, 60_200)] {
        let mut rig = rig();
        let policies = Policies { confirm_lease_renewals, ..Policies::default() };
        Arc::get_mut(&mut rig.proposer).unwrap().policies = Arc::new(policies);
        let election_timeout = Duration::from_millis(200);
        let duty = task::spawn(LeaseDuty { election_timeout, ..rig.duty() }.run());
        settle().await;
        rig.confirm(2);
        settle().await;
        assert_eq!(rig.shared.leases.remaining(LONG), Some(Duration::from_millis(expected_ms)));
        duty.abort();
    }
}

// etcd #14087, etcd #14150: a former leader continues to send lease checkpoints; a lease is revoked
// twice.
#[tokio::test(start_paused = true)]
async fn the_deadlines_of_a_term_are_not_used_after_it() {
    for role in [Role { term: LEADER.term, ..FOLLOWER }, FOLLOWER, LEADER_AGAIN] {
        let rig = rig();
        let leases = &rig.shared.leases;
        rig.take_over();
        tokio::time::advance(Duration::from_secs(50)).await;
        // The lease task has not noticed this yet.
        rig.shared.published.role.send_replace(role);
        assert_eq!(leases.remaining(LONG), None);
        assert!(!leases.has_expired());
        assert_ne!(leases.wait_for_deadlines(&rig.proposer).now_or_never(), Some(Ok(())));
        for term in [LEADER.term, role.term] {
            rig.duty().expire(term).await;
            assert!(!leases.commit_due_checkpoints(term, &rig.proposer).await);
        }
        leases.checkpoint_before_transfer(&rig.proposer).await;
        assert_eq!(rig.proposed(), None, "{role:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_returns_cancels_the_remaining_time_that_another_one_has_committed() {
    let rig = rig();
    rig.take_over();
    rig.set_remaining(3, LONG, 5);
    rig.shared.published.role.send_replace(LEADER_AGAIN);
    let asked = rig.keep_alive(LONG).await;
    assert!(!asked.is_finished(), "the old deadlines do not know the remaining time");
    rig.take_over();
    settle().await;
    rig.applied(rig.proposed().expect("the whole time"));
    assert_eq!(asked.await.unwrap(), Ok(60));
    assert_eq!(rig.shared.leases.remaining(LONG), Some(Duration::from_secs(60)));
}

#[tokio::test(start_paused = true)]
async fn a_remaining_time_that_was_cancelled_in_an_earlier_term_is_cancelled_again() {
    let rig = rig();
    rig.set_remaining(3, LONG, 5);
    rig.take_over();
    let asked = rig.keep_alive(LONG).await;
    let first = rig.proposed().expect("the whole time");
    // After that entry, another leader commits a remaining time again.
    rig.set_remaining(4, LONG, 4);
    rig.shared.published.role.send_replace(LEADER_AGAIN);
    rig.take_over();
    rig.applied(first);
    settle().await;
    rig.applied(rig.proposed().expect("the whole time again"));
    assert_eq!(asked.await.unwrap(), Ok(60));
}

#[tokio::test(start_paused = true)]
async fn keepalives_that_wait_share_one_entry_without_those_that_have_ended() {
    let rig = rig();
    for (index, id) in (3..).step_by(2).zip(20..24) {
        rig.grant(index, id, 60);
        rig.set_remaining(index + 1, id, 5);
    }
    rig.take_over();
    let mut asked = Vec::new();
    for id in 20..24 {
        asked.push(rig.keep_alive(id).await);
    }
    asked.remove(2).abort();
    for expected in [vec![20], vec![21, 23]] {
        settle().await;
        let command = rig.proposed().expect("the whole time");
        let full_ttl = |id| LeaseCheckpoint { id, remaining_ttl: 0 };
        let checkpoints = expected.into_iter().map(full_ttl).collect();
        let expected = Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        assert_eq!(command.request, Some(expected));
        rig.applied(command);
    }
    for asked in asked {
        assert_eq!(asked.await.unwrap(), Ok(60));
    }
    assert_eq!(rig.proposed(), None);
    assert_eq!(rig.shared.leases.remaining(22), Some(Duration::from_secs(5)));
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_is_answered_only_after_a_recent_confirmation_of_its_term() {
    let not_leader = Err(Error::NotLeader);
    for (id, role, expected) in [
        (LONG, LEADER, Ok(60)),
        (LONG, FOLLOWER, not_leader.clone()),
        (LONG, LEADER_AGAIN, not_leader.clone()),
        (UNKNOWN, LEADER, Ok(0)),
        (UNKNOWN, FOLLOWER, not_leader.clone()),
    ] {
        let rig = rig();
        rig.take_over();
        // Half of the election timeout has passed.
        rig.boot_micros.store(500_000, Ordering::Relaxed);
        assert_eq!(rig.shared.leases.keep_alive_at_once(id, Duration::ZERO, &rig.proposer), None);
        let asked = rig.keep_alive(id).await;
        if id == UNKNOWN {
            // The first request is for the grants that other members have acknowledged.
            rig.confirm(2);
            settle().await;
        }
        rig.shared.published.role.send_replace(role);
        rig.confirm(2);
        assert_eq!(asked.await.unwrap(), expected, "lease {id}, {role:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_before_a_pause_needs_a_confirmation_of_its_term_after_it() {
    let rig = rig();
    rig.take_over();
    let renew = || rig.shared.leases.renew(LONG, &rig.proposer);
    let [first, second, third] = [renew().await, renew().await, renew().await].map(Result::unwrap);
    rig.boot_micros.store(500_000, Ordering::Relaxed);
    assert_eq!(first.confirm_at_once(Duration::ZERO, &rig.proposer), None);
    rig.shared.published.role.send_replace(LEADER_AGAIN);
    rig.shared.published.set_confirmed(Some(Duration::from_millis(500)));
    assert_eq!(second.confirm_at_once(Duration::ZERO, &rig.proposer), None);
    assert_eq!(third.confirm(Duration::ZERO, &rig.proposer).await, Err(Error::NotLeader));
}

/// The previous leader may have renewed each lease shortly after the election.
#[tokio::test(start_paused = true)]
async fn a_new_leader_applies_all_entries_and_then_gives_each_lease_an_election_timeout_more() {
    let rig = rig();
    let election_timeout = Duration::from_secs(1);
    let duty = task::spawn(LeaseDuty { election_timeout, ..rig.duty() }.run());
    settle().await;
    rig.confirm(4);
    settle().await;
    assert_eq!(rig.shared.leases.remaining(LONG), None, "two entries are not applied");
    rig.grant(3, UNKNOWN, 60);
    rig.set_remaining(4, UNKNOWN, 5);
    settle().await;
    let remaining = [LONG, UNKNOWN].map(|id| rig.shared.leases.remaining(id));
    assert_eq!(remaining, [61, 5].map(|secs| Some(Duration::from_secs(secs))));
    duty.abort();
}

#[tokio::test(start_paused = true)]
async fn more_leases_than_one_step_takes_all_get_a_deadline() {
    let rig = rig();
    let ids = 100..101 + SCHEDULED_PER_STEP as i64;
    for (index, id) in (3..).zip(ids.clone()) {
        grant(&mut rig.shared.state.write(), index, id, 60);
    }
    rig.shared.leases.take_over(LEADER.term, &rig.shared.state, NO_TIME).await;
    let without_deadline = ids.filter(|id| rig.shared.leases.remaining(*id).is_none());
    assert_eq!(without_deadline.count(), 0);
}

/// An embedded server's start waits for the deadlines, also in a test that has stopped the clock.
#[tokio::test(start_paused = true)]
async fn a_member_that_leads_before_its_lease_task_begins_takes_over_without_a_timer() {
    // tokio rounds each deadline up to the next millisecond, so no timer fires from now on.
    tokio::time::advance(Duration::from_micros(500)).await;
    let rig = rig();
    let duty = task::spawn(rig.duty().run());
    settle().await;
    rig.confirm(2);
    settle().await;
    assert!(rig.shared.leases.remaining(LONG).is_some());
    duty.abort();
}

/// The task sees only the latest role, so it can miss the time in which this member did not lead.
#[tokio::test(start_paused = true)]
async fn a_leader_that_returns_before_its_lease_task_has_run_takes_over_again() {
    let rig = rig();
    let duty =
        task::spawn(LeaseDuty { election_timeout: Duration::from_secs(1), ..rig.duty() }.run());
    for role in [LEADER, LEADER_AGAIN] {
        rig.shared.published.role.send_replace(role);
        settle().await;
        rig.confirm(2);
        settle().await;
        assert_eq!(rig.shared.leases.remaining(LONG), Some(Duration::from_secs(61)), "{role:?}");
    }
    duty.abort();
}
