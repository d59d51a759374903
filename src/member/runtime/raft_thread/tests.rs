use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;

use super::*;
use crate::log::{AppendReceipt, Entry, HardState, LogError, LogId, LogStore, SyncStats};
use crate::pb::kvorumpb::{Command, LeaseExpire, command::Request};
use crate::raft::{Change, Configuration, Kind, Start};
use crate::runtime::log_thread::LogThread;
use crate::runtime::log_writer::LogWriter;
use crate::runtime::timing::SyncTimes;

const TICK: Duration = Duration::from_millis(100);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

fn node(id: u64) -> Node {
    node_of(id, Configuration { voters: vec![1, 2], learners: vec![] })
}

fn node_of(id: u64, configuration: Configuration) -> Node {
    Node::new(start_of(id, configuration)).expect("a consistent start state")
}

fn start_of(id: u64, configuration: Configuration) -> Start {
    let begin = LogId { index: 1, term: 1 };
    Start {
        id,
        election_ticks: 10,
        catch_up_entries: 5,
        resume_ticks: 0,
        pre_vote: true,
        seed: id,
        hard_state: HardState { term: 1, vote: 0, commit: 1 },
        start: begin,
        unread: vec![],
        entries: vec![],
        applied: 1,
        configuration,
    }
}

#[derive(Clone, Default)]
struct Sent(Arc<Mutex<Vec<Outgoing>>>);

impl Sent {
    fn take(&self) -> Vec<Outgoing> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl Outbox for Sent {
    fn send(&mut self, message: Outgoing) -> bool {
        self.0.lock().push(message);
        true
    }

    fn make_snapshot(&mut self, _to: u64, _first_index: u64) {}
}

/// A log that records what is done to it. Its next sync fails if `fails` is set.
#[derive(Clone, Default)]
struct Disk {
    calls: Arc<Mutex<Vec<String>>>,
    fails: Arc<AtomicBool>,
}

impl Disk {
    fn note(&self, call: impl ToString) -> Result<(), LogError> {
        self.calls.lock().push(call.to_string());
        Ok(())
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.calls.lock())
    }
}

impl LogStore for Disk {
    fn append(
        &mut self,
        entries: &[Entry],
        _: Option<HardState>,
    ) -> Result<AppendReceipt, LogError> {
        let indexes: Vec<u64> = entries.iter().map(|entry| entry.index).collect();
        self.note(format!("append {indexes:?}"))
            .map(|()| AppendReceipt { last_index: 0, waiting_bytes: 0 })
    }

    fn sync(&mut self) -> Result<SyncStats, LogError> {
        if self.fails.swap(false, Ordering::Relaxed) {
            return Err(LogError::Locked { dir: "wal".into() });
        }
        self.note("sync").map(|()| SyncStats::default())
    }

    fn truncate_prefix(&mut self, _: LogId) -> Result<(), LogError> {
        self.note("truncate")
    }

    fn install(&mut self, _: LogId, _: HardState) -> Result<(), LogError> {
        self.note("install")
    }

    fn attest(&mut self) -> Result<(), LogError> {
        self.note("attest")
    }
}

/// Delivers the sent messages to the other member, and returns its answers to the thread.
fn answer(other: &mut Node, sent: &Sent, to_raft: &Mailbox<RaftInput>) {
    for message in sent.take() {
        other.step(&message.bytes).expect("a valid raft message");
        while let Some(effects) = other.effects().expect("effects") {
            if let Some(append) = effects.append {
                other.persisted(append.number);
            }
            for message in effects.messages {
                to_raft.send(RaftInput::Message(message.bytes)).expect("the receiver exists");
            }
        }
    }
}

/// A raft thread without the other threads, with all its inputs and outputs.
struct Rig {
    thread: RaftThread,
    to_raft: Mailbox<RaftInput>,
    appends: Receiver<LogTask>,
    applies: Inbox<ApplyTask>,
    sent: Sent,
    disk: Disk,
    shared: MemberHandles,
    _checkpoints: Receiver<CheckpointTask>,
}

impl Rig {
    fn new(node: Node, now: Instant) -> Rig {
        let (to_raft, mailbox) = mailbox::mailbox();
        let (log, appends) = mpsc::channel();
        let (apply, applies) = mailbox::mailbox();
        let (checkpoint, checkpoints) = mpsc::channel();
        let sent = Sent::default();
        let shared = MemberHandles::of_new_member();
        let (disk, sync_times) = (Disk::default(), SyncTimes::new(TICK, ELECTION_TIMEOUT));
        let metrics = Arc::clone(&shared.metrics);
        let parts = RaftParts {
            writer: LogWriter::new(Box::new(disk.clone()), sync_times, Box::new(|| false), metrics),
            node,
            replay: Replay::default(),
            mailbox,
            outbox: Box::new(sent.clone()),
            log,
            apply,
            checkpoint,
            shared: shared.clone(),
            tick: TICK,
            election_timeout: ELECTION_TIMEOUT,
        };
        let thread = RaftThread::new(parts, now);
        Rig { thread, to_raft, appends, applies, sent, disk, shared, _checkpoints: checkpoints }
    }

    fn tell(&self, input: RaftInput) {
        self.to_raft.send(input).expect("the receiver exists");
    }

    fn turn(&mut self, now: Instant) {
        assert_eq!(self.thread.take_turn(now).expect("the thread continues"), Flow::Continue);
    }

    /// Persists the appended entries, and returns the committed ones, until there are no more.
    fn settle(&mut self, now: Instant) -> Vec<Entry> {
        let mut committed = Vec::new();
        loop {
            self.turn(now);
            let appended: Vec<LogTask> = self.appends.try_iter().collect();
            for task in self.applies.try_iter() {
                let ApplyTask::Entries(entries) = task else { panic!("not entries") };
                committed.extend(entries);
            }
            if appended.is_empty() {
                return committed;
            }
            for task in appended {
                let LogTask::Append(append, _) = task else { panic!("{task:?}") };
                self.tell(RaftInput::Persisted(append.number));
            }
        }
    }
}

/// A learner may have applied an entry and told its client before the leader has. The same holds
/// for a removed member, for entries committed before its removal.
#[test]
fn a_leader_reads_without_a_round_once_nobody_else_can_know_more() {
    let configuration = Configuration { voters: vec![1], learners: vec![2] };
    let now = Instant::now();
    let mut rig = Rig::new(node_of(1, configuration), now);
    rig.thread.begin(now).expect("it leads");
    rig.settle(now);
    assert!(rig.shared.published.role.borrow().is_leader);
    let term = rig.shared.published.role.borrow().term;
    rig.tell(RaftInput::Applied(2));
    rig.settle(now);
    assert!(rig.shared.published.confirmed_ago().is_some(), "nobody else may lead");
    assert!(!rig.shared.published.is_lone_leader(), "a learner learns of committed entries");

    let propose = |sequence, change: Option<Change>| RaftInput::Propose {
        proposal: Proposal {
            command: Bytes::from_static(b"entry"),
            change: change.map(|change| ProposedChange { change, checked_at: None }),
            sequence,
            traced: None,
        },
        term,
    };
    rig.tell(propose(1, Some(Change::Remove(2))));
    rig.tell(propose(2, None));
    let committed: Vec<u64> = rig.settle(now).iter().map(|entry| entry.index).collect();
    assert_eq!(committed, [3, 4]);
    rig.tell(RaftInput::Changed { index: 3, is_accepted: true });
    rig.tell(RaftInput::Applied(3));
    rig.settle(now);
    assert!(
        !rig.shared.published.is_lone_leader(),
        "the removed member may know the entry after its removal"
    );
    rig.tell(RaftInput::Applied(4));
    rig.settle(now);
    assert!(rig.shared.published.is_lone_leader());
    // No other member learns of entries committed from here on.
    rig.tell(propose(3, None));
    assert_eq!(rig.settle(now).len(), 1);
    rig.tell(RaftInput::Applied(4));
    rig.settle(now);
    assert!(rig.shared.published.is_lone_leader());
    rig.tell(propose(4, Some(Change::AddLearner(3))));
    rig.settle(now);
    rig.tell(RaftInput::Changed { index: 6, is_accepted: true });
    rig.settle(now);
    assert!(!rig.shared.published.is_lone_leader());
}

#[test]
fn a_leader_whose_disk_hangs_says_nothing_whatever_it_is_asked() {
    let mut now = Instant::now();
    let rig = Rig::new(node(1), now);
    let Rig { mut thread, to_raft, appends, sent, shared, .. } = rig;
    let published = &shared.published;
    let mut other = node(2);
    let mut turn = |now| assert_eq!(thread.take_turn(now).expect("no error"), Flow::Continue);
    for _ in 0..60 {
        now += TICK;
        turn(now);
        for task in appends.try_iter() {
            let LogTask::Append(append, _) = task else { panic!("{task:?}") };
            to_raft.send(RaftInput::Persisted(append.number)).expect("the receiver exists");
        }
        answer(&mut other, &sent, &to_raft);
    }
    assert!(published.role.borrow().is_leader);

    // The disk is blocked, and the other member does not take over, because it never receives the
    // entries that it lacks.
    let proposal =
        Proposal { command: Bytes::from_static(b"one"), change: None, sequence: 1, traced: None };
    let term = published.role.borrow().term;
    to_raft.send(RaftInput::Propose { proposal, term }).expect("the receiver exists");
    turn(now);
    assert_eq!(appends.try_iter().count(), 1);
    let hangs_since = now;
    while now < hangs_since + 2 * ELECTION_TIMEOUT {
        sent.0.lock().retain(|message| message.kind == Kind::Urgent);
        answer(&mut other, &sent, &to_raft);
        now += TICK;
        turn(now);
    }
    assert!(published.role.borrow().is_leader);
    sent.take();
    let (reply, _confirmed) = oneshot::channel();
    to_raft.send(RaftInput::ReadIndex(reply)).expect("the receiver exists");
    now += TICK;
    turn(now);
    assert_eq!(sent.take(), [], "a heartbeat for a read would also prevent an election");

    // In a test cluster, a pause during a write looks the same. The member must not stay silent after it.
    shared.policies.keep_leader.set(true);
    for _ in 0..3 {
        now += TICK;
        turn(now);
    }
    assert_ne!(sent.take(), []);
}

/// Delivers messages between the thread and the other member until there are none. Both disks are
/// fast, and nothing is applied. Returns the entries that the thread has committed.
fn exchange(rig: &mut Rig, other: &mut Node, now: Instant) -> Vec<Entry> {
    let mut committed = Vec::new();
    loop {
        while let Some(effects) = other.effects().expect("effects") {
            effects.append.into_iter().for_each(|append| other.persisted(append.number));
            for message in effects.messages {
                rig.tell(RaftInput::Message(message.bytes));
            }
        }
        committed.extend(rig.settle(now));
        let sent = rig.sent.take();
        if sent.is_empty() {
            return committed;
        }
        for message in sent {
            other.step(&message.bytes).expect("a valid raft message");
        }
    }
}

/// The thread as the leader of two, and the other member.
fn leading(now: Instant) -> (Rig, Node) {
    let (mut own, mut other) = (node(1), node(2));
    own.campaign().expect("it may");
    let mut rig = Rig::new(own, now);
    exchange(&mut rig, &mut other, now);
    assert!(rig.shared.published.role.borrow().is_leader);
    (rig, other)
}

/// The answers to a round of heartbeats can be old when they arrive. The others may have elected a leader since.
#[test]
fn a_confirmation_of_leadership_dates_from_its_request_and_ends_with_the_term() {
    const DELAY: Duration = Duration::from_millis(30);
    let now = Instant::now();
    let (mut rig, mut other) = leading(now);
    let (reply, _confirmed) = oneshot::channel();
    rig.tell(RaftInput::ReadIndex(reply));
    rig.turn(now);
    std::thread::sleep(DELAY);
    exchange(&mut rig, &mut other, now);
    assert!(rig.shared.published.confirmed_ago().expect("it is confirmed") >= DELAY);

    rig.tell(RaftInput::Transfer(2));
    exchange(&mut rig, &mut other, now);
    assert_eq!(rig.shared.published.role.borrow().leader, 2);
    assert_eq!(rig.shared.published.confirmed_ago(), None);
}

#[test]
fn a_read_that_arrives_during_a_round_gets_the_next_round_at_once() {
    let now = Instant::now();
    let (mut rig, mut other) = leading(now);
    let mut reads = [(); 2].map(|()| {
        let (reply, confirmed) = oneshot::channel();
        rig.tell(RaftInput::ReadIndex(reply));
        rig.turn(now);
        confirmed
    });
    // Only an answer causes a turn, as on a member without other work.
    for read in &mut reads {
        assert!(read.try_recv().is_err(), "a read must not join a round that has begun");
        answer(&mut other, &rig.sent, &rig.to_raft);
        assert!(rig.to_raft.has_work(), "no round was started");
        rig.turn(now);
        assert!(read.try_recv().is_ok());
    }
}

#[test]
fn reads_do_not_keep_the_backoff_of_the_previous_leader() {
    let mut now = Instant::now();
    let (mut rig, mut other) = leading(now);
    // The clock of raft stands still, so that only the reads send messages.
    rig.thread.next_tick = now + 100 * ELECTION_TIMEOUT;
    let (reply, unconfirmed) = oneshot::channel();
    rig.tell(RaftInput::ReadIndex(reply));
    for _ in 0..10 {
        rig.turn(now);
        now += ELECTION_TIMEOUT;
    }
    drop(unconfirmed);
    rig.sent.take();
    rig.tell(RaftInput::Transfer(2));
    exchange(&mut rig, &mut other, now);
    assert_eq!(rig.shared.published.role.borrow().leader, 2);

    // The request for the read is lost, or the new leader has dropped it before its first commit.
    let (reply, _confirmed) = oneshot::channel();
    rig.tell(RaftInput::ReadIndex(reply));
    rig.turn(now);
    rig.sent.take();
    rig.turn(now + ELECTION_TIMEOUT / 2);
    assert_eq!(rig.sent.take().len(), 1, "the request is sent again");
}

/// Its proposer has given it up with that term, and may have proposed it again.
#[test]
fn a_proposal_for_an_earlier_term_is_not_appended() {
    let now = Instant::now();
    let (mut rig, mut other) = leading(now);
    let term = rig.shared.published.role.borrow().term;
    for (term, committed) in [(term - 1, 0), (term, 1)] {
        let proposal = Proposal {
            command: Bytes::from_static(b"put"),
            change: None,
            sequence: term,
            traced: None,
        };
        rig.tell(RaftInput::Propose { proposal, term });
        assert_eq!(exchange(&mut rig, &mut other, now).len(), committed, "term {term}");
    }
}

#[test]
fn an_expiry_is_appended_without_a_lease_that_has_not_expired() {
    let now = Instant::now();
    let (mut rig, mut other) = leading(now);
    let term = rig.shared.published.role.borrow().term;
    let header = Some(rig.shared.waiters.next_header());
    let expiry = |ids| {
        let request = Some(Request::LeaseExpire(LeaseExpire { term, ids }));
        Bytes::from(Command { header, identity: None, request }.encode_to_vec())
    };
    let proposal = Proposal { command: expiry(vec![7]), change: None, sequence: 1, traced: None };
    rig.tell(RaftInput::Propose { proposal, term });
    let committed = exchange(&mut rig, &mut other, now);
    assert_eq!(committed.last().and_then(raft::command), Some(&expiry(vec![])));
}

/// All in one turn: the leader's last entry, the end of its connection, its removal, and ticks.
#[test]
fn who_becomes_the_only_voter_waits_for_entries_of_the_same_turn_to_be_written() {
    let now = Instant::now();
    let configuration = Configuration { voters: vec![1, 2], learners: vec![] };
    // Without its leader it campaigns at the next tick.
    let start = Start { election_ticks: 5, ..start_of(1, configuration) };
    let mut rig = Rig::new(Node::new(start).expect("a consistent start state"), now);
    let mut other = node(2);
    other.campaign().expect("it may");
    exchange(&mut rig, &mut other, now);
    assert_eq!(rig.shared.published.role.borrow().leader, 2);
    // It has no member to transfer leadership to, and removes itself.
    other.peer_disconnected(1);
    other.propose_change(Change::Remove(2), Bytes::from_static(b"bye")).expect("it leads");
    other.tick();
    let committed = exchange(&mut rig, &mut other, now);
    let removal = committed.last().expect("the removal").index;

    other.propose(Bytes::from_static(b"late")).expect("it leads");
    while let Some(effects) = other.effects().expect("effects") {
        for message in effects.messages {
            rig.tell(RaftInput::Message(message.bytes));
        }
    }
    rig.tell(RaftInput::Unreachable { id: 2, campaigns_early: true });
    rig.tell(RaftInput::Changed { index: removal, is_accepted: true });
    rig.tell(RaftInput::Applied(removal));
    rig.turn(now + 2 * TICK);
    assert!(!rig.shared.published.role.borrow().is_leader);
    for ticks in 3..60 {
        rig.settle(now + ticks * TICK);
    }
    assert!(rig.shared.published.role.borrow().is_leader);
}

#[test]
fn a_change_is_appended_only_if_its_check_has_seen_the_last_one() {
    let now = Instant::now();
    let (mut rig, mut other) = leading(now);
    let term = rig.shared.published.role.borrow().term;
    let mut add_learner = |id, checked_at| {
        let change = Some(ProposedChange { change: Change::AddLearner(id), checked_at });
        let proposal = Proposal { command: "add".into(), change, sequence: id, traced: None };
        rig.tell(RaftInput::Applied(rig.shared.published.committed()));
        rig.tell(RaftInput::Propose { proposal, term });
        let index = exchange(&mut rig, &mut other, now).last()?.index;
        rig.tell(RaftInput::Changed { index, is_accepted: false });
        Some(index)
    };
    assert_eq!(add_learner(7, Some(2)), Some(3));
    assert_eq!(add_learner(8, Some(2)), None);
    assert_eq!(add_learner(8, Some(3)), Some(4));
    assert_eq!(add_learner(9, None), Some(5), "a change without an index is not refused");
}

fn propose(rig: &Rig, change: Option<Change>) {
    let change = change.map(|change| ProposedChange { change, checked_at: None });
    let proposal =
        Proposal { command: Bytes::from_static(b"put"), change, sequence: 1, traced: None };
    rig.tell(RaftInput::Propose { proposal, term: rig.shared.published.role.borrow().term });
}

/// A member that is alone and leads, with its last entry at index 2.
fn alone(now: Instant) -> Rig {
    let mut rig = Rig::new(node_of(1, Configuration { voters: vec![1], learners: vec![] }), now);
    rig.thread.begin(now).expect("it leads");
    assert_eq!(rig.settle(now).len(), 1);
    rig.tell(RaftInput::Applied(2));
    rig.turn(now);
    assert_eq!(rig.disk.take(), [""; 0], "the raft thread must not write while reads need it");
    rig
}

#[test]
fn a_member_that_is_alone_commits_the_waiting_proposals_with_one_sync_in_one_turn() {
    let now = Instant::now();
    let mut rig = alone(now);
    (0..3).for_each(|_| propose(&rig, None));
    rig.turn(now);
    assert_eq!(rig.disk.take(), ["append [3, 4, 5]", "sync"]);
    let Some(ApplyTask::Entries(committed)) = rig.applies.next() else { panic!("no entries") };
    assert_eq!(committed.len(), 3);
    assert!(
        rig.appends.try_recv().is_err(),
        "the log thread must not be woken while its timer runs"
    );

    let writer = Arc::clone(&rig.thread.parts.writer);
    assert_eq!(writer.lock().attest_if_idle(Instant::now() + TICK).expect("no error"), None);
    propose(&rig, None);
    rig.turn(now);
    assert_eq!(rig.disk.take(), ["attest", "append [6]", "sync"]);
    assert!(
        matches!(rig.appends.try_recv(), Ok(LogTask::Written)),
        "the idle log thread must be woken"
    );
}

#[test]
fn a_sender_does_a_turn_only_if_that_does_not_wait_for_the_disk() {
    let mut rig = alone(Instant::now());
    let quick_turn = |rig: &mut Rig, bytes: usize| {
        let command = vec![0; bytes].into();
        let proposal = Proposal { command, change: None, sequence: 1, traced: None };
        let term = rig.shared.published.role.borrow().term;
        rig.thread.quick_turn(vec![RaftInput::Propose { proposal, term }]).is_ok()
    };
    assert!(!quick_turn(&mut rig, 1), "the log is on disk");
    rig.thread.parts.writer.lock().is_quick = true;
    assert!(!quick_turn(&mut rig, QUICK_BYTES_MAX + 1));
    let writer = Arc::clone(&rig.thread.parts.writer);
    let busy = writer.lock();
    assert!(!quick_turn(&mut rig, 1), "the log thread writes");
    drop(busy);
    assert_eq!(rig.disk.take(), [""; 0]);
    assert!(quick_turn(&mut rig, 1));
    assert_eq!(rig.disk.take(), ["append [3]", "sync"]);
    assert!(rig.applies.next().is_some());
    (0..2).for_each(|_| propose(&rig, None));
    rig.turn(Instant::now() + Duration::from_secs(3600));
    assert!(!quick_turn(&mut rig, 1), "two writes have just formed a batch");
}

#[test]
fn a_failed_sync_of_a_member_that_is_alone_commits_nothing_and_is_not_retried() {
    let now = Instant::now();
    let mut rig = alone(now);
    rig.disk.fails.store(true, Ordering::Relaxed);
    for _ in 0..2 {
        propose(&rig, None);
        rig.turn(now);
    }
    assert!(rig.applies.next().is_none());
    let Rig { thread, appends, to_raft, shared, disk, .. } = rig;
    let writer = Arc::clone(&thread.parts.writer);
    drop(thread);
    let (fatal, metrics) = (shared.fatal.clone(), Arc::clone(&shared.metrics));
    LogThread { writer, tasks: appends, raft: to_raft, fatal, metrics }.run();
    assert!(shared.fatal.get().expect("a failure").to_string().starts_with("raft log: "));
    assert_eq!(disk.take(), ["append [3]"]);
}

#[test]
fn appends_stay_in_order_when_a_member_becomes_alone() {
    let now = Instant::now();
    let mut rig = Rig::new(node_of(1, Configuration { voters: vec![1], learners: vec![2] }), now);
    rig.thread.begin(now).expect("it leads");
    rig.settle(now);
    rig.tell(RaftInput::Applied(2));
    propose(&rig, Some(Change::Remove(2)));
    rig.settle(now);
    propose(&rig, None);
    rig.turn(now);
    rig.tell(RaftInput::Changed { index: 3, is_accepted: true });
    rig.tell(RaftInput::Applied(3));
    propose(&rig, None);
    rig.turn(now);
    assert!(rig.shared.published.is_lone_leader());
    assert_eq!(rig.disk.take(), [""; 0], "the raft thread must not write before entry 4 is synced");
    assert_eq!(rig.settle(now).len(), 2);
    propose(&rig, None);
    rig.turn(now);
    assert_eq!(rig.disk.take(), ["append [6]", "sync"]);
}

#[test]
fn a_replay_changes_the_configuration_and_hears_no_member_meanwhile() {
    let log_id = LogId { index: 2, term: 1 };
    let change = crate::raft::change_entry(log_id, Change::AddVoter(3), b"add".to_vec()).unwrap();
    let data = Bytes::from(vec![0; 5 << 20]);
    let large =
        |index| Entry { index, term: 1, kind: 0, data: data.clone(), context: Bytes::new() };
    let mut start = Start {
        hard_state: HardState { term: 1, vote: 0, commit: 4 },
        entries: vec![change, large(3), large(4), large(5)],
        ..start_of(1, Configuration { voters: vec![1, 2], learners: vec![] })
    };
    let replay = Replay::take_from(&mut start);
    let mut rig = Rig::new(Node::new(start).unwrap(), Instant::now());
    rig.thread.parts.replay = replay;
    let mut other = node(2);
    other.campaign().unwrap();
    for message in other.effects().unwrap().unwrap().messages {
        rig.tell(RaftInput::Message(message.bytes));
    }
    rig.tell(RaftInput::Changed { index: 2, is_accepted: true });
    rig.tell(RaftInput::Applied(3));
    rig.tell(RaftInput::Applied(4));
    assert_eq!(rig.thread.replay().unwrap(), Flow::Continue);
    rig.turn(Instant::now());

    let steps = rig.applies.try_iter().map(|task| match task {
        ApplyTask::Entries(entries) => entries.iter().map(|entry| entry.index).collect(),
        _ => Vec::new(),
    });
    assert_eq!(steps.collect::<Vec<_>>(), [vec![2, 3], vec![4]], "entry 5 is not committed");
    let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
    assert_eq!(rig.thread.node().configuration(), Some((4, configuration)));
    assert!(rig.sent.take().is_empty());
}

/// The leader in between may have acknowledged entries that this member has, but does not know to be committed.
#[test]
fn a_leader_that_returns_alone_needs_an_entry_of_its_new_term_to_read_without_a_round() {
    let mut now = Instant::now();
    let (mut rig, mut other) = leading(now);
    rig.tell(RaftInput::Transfer(2));
    exchange(&mut rig, &mut other, now);
    assert_eq!(rig.shared.published.role.borrow().leader, 2);
    other.applied(other.committed());
    // It has no member to transfer leadership to, and removes itself.
    other.peer_disconnected(1);
    other.propose_change(Change::Remove(2), Bytes::from_static(b"bye")).expect("it leads");
    other.tick();
    let removal = exchange(&mut rig, &mut other, now).last().expect("the removal").index;
    rig.tell(RaftInput::Changed { index: removal, is_accepted: true });
    rig.tell(RaftInput::Applied(removal));

    // The disk syncs nothing from here on, so the first entry of the new term is not committed.
    for _ in 0..60 {
        now += TICK;
        rig.turn(now);
    }
    assert!(rig.shared.published.role.borrow().is_leader);
    rig.tell(RaftInput::Applied(removal));
    rig.turn(now);
    assert!(!rig.shared.published.is_lone_leader());

    for task in rig.appends.try_iter() {
        if let LogTask::Append(append, _) = task {
            rig.tell(RaftInput::Persisted(append.number));
        }
    }
    let first_of_term = rig.settle(now).last().expect("an entry of the new term").index;
    rig.tell(RaftInput::Applied(first_of_term));
    rig.turn(now);
    assert!(rig.shared.published.is_lone_leader());
}
