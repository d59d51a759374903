//! Tests of a snapshot installation, with a crash at each step and the next start.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;

use tokio::sync::oneshot;

use super::recover::{self, Bootstrap, DataLocation, Recovery};
use crate::log::{BOOTSTRAP, Entry, HardState, LogId};
use crate::metrics::Metrics;
use crate::os::boot_clock::BootClock;
use crate::pb::etcdserverpb::PutRequest;
use crate::pb::kvorumpb::{Command, command::Request};
use crate::peer::snapshot::SnapshotSource as _;
use crate::raft::Node;
use crate::runtime::checkpoint_thread::{CheckpointThread, PendingWork, Persisted, Store};
use crate::runtime::log_thread::LogThread;
use crate::runtime::log_writer::LogWriter;
use crate::runtime::mailbox::{Inbox, mailbox};
use crate::runtime::messages::{ApplyTask, CheckpointReason, CheckpointTask, Install, RaftInput};
use crate::runtime::shared::MemberHandles;
use crate::runtime::timing::SyncTimes;
use crate::snapshot::records;
use crate::snapshot::state_lock::StateLock;
use crate::snapshot::transfer::Source;
use crate::state::members::{Members, member_id};
use crate::state::{Effects, StateMachine};
use crate::storage::received_snapshot::{ReceivedSnapshot, ReceivedSnapshots};
use crate::storage::{Generations, MemoryGenerations, Storage, StorageError};

const TOKEN: &str = "etcd-cluster";

fn cluster() -> Vec<(String, Vec<String>)> {
    let member = |name: &str, port| (name.to_owned(), vec![format!("http://localhost:{port}")]);
    vec![member("one", 2380), member("two", 2381)]
}

fn open(dir: &Path) -> Recovery {
    let place = DataLocation::Disk { data_dir: dir.to_owned(), wal_dir: None, fsync: false };
    let bootstrap = Bootstrap {
        initial_cluster: cluster(),
        cluster_token: TOKEN.to_owned(),
        name: "one".to_owned(),
        cluster_version: "3.7.0".to_owned(),
        ..Bootstrap::default()
    };
    recover::open(&place, &bootstrap).expect("opened")
}

/// The state of the other member after this many entries of term 2.
fn other_state(entries: u64) -> StateMachine {
    let id = member_id(&["http://localhost:2381".to_owned()], TOKEN);
    let members = Members::bootstrap(&cluster(), TOKEN);
    let mut state = StateMachine::bootstrap(id, members, "3.7.0".to_owned());
    for index in 1..=entries {
        let key = Bytes::from(format!("key {index}"));
        let put = PutRequest { key, value: "v".into(), ..PutRequest::default() };
        let command = Command { request: Some(Request::Put(put)), ..Command::default() };
        state.apply(LogId { index, term: 2 }, command, &mut Effects::default()).expect("applied");
    }
    state
}

fn received_of(state: StateMachine) -> ReceivedSnapshot {
    let mut source = Source::new(1, &Arc::new(StateLock::new(state)), &Arc::default());
    let received_snapshots = ReceivedSnapshots::open(None).expect("in memory");
    let mut received_snapshot =
        received_snapshots.begin().expect("in memory").expect("there is room");
    while let Some(chunk) = source.next_chunk().expect("it is not lost") {
        received_snapshot.append(chunk).expect("in memory");
    }
    received_snapshot
}

fn install_of(received_snapshot: ReceivedSnapshot, index: u64) -> (Install, oneshot::Receiver<()>) {
    let (done, in_force) = oneshot::channel();
    let hard_state = HardState { term: 3, vote: 9, commit: index };
    (
        Install {
            received_snapshot,
            log_id: LogId { index, term: 2 },
            hard_state,
            number: 5,
            done,
        },
        in_force,
    )
}

/// The threads that still run, besides the checkpoint thread.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Works {
    Nothing,
    Apply,
    ApplyAndLog,
}

/// A member whose log has entries that were never committed.
struct Bench {
    thread: CheckpointThread,
    log: Option<thread::JoinHandle<()>>,
    apply: Option<thread::JoinHandle<()>>,
    persisted: Inbox<RaftInput>,
}

impl Bench {
    fn new(dir: &Path, works: Works) -> Bench {
        let Recovery { state, mut log, storage, generations, start, .. } = open(dir);
        if start.entries.is_empty() && start.start == BOOTSTRAP {
            let entry = |index| Entry {
                index,
                term: 1,
                kind: 0,
                data: Bytes::new(),
                context: Bytes::new(),
            };
            let entries: Vec<Entry> = (2..=4).map(entry).collect();
            let hard_state = HardState { term: 1, vote: 7, commit: 1 };
            log.append(&entries, Some(hard_state)).expect("appended");
            log.sync().expect("synced");
        }
        let applied = state.applied();
        let durable_revision = state.store().revision();
        let metrics = Metrics::new().expect("metrics");
        let shared = MemberHandles::new(state, 1, BootClock::System, metrics);
        let (raft, persisted) = mailbox();
        let (log_sender, tasks) = mpsc::channel();
        let sync_times = SyncTimes::new(Duration::from_secs(1), Duration::from_secs(10));
        let log_thread = LogThread {
            writer: LogWriter::new(
                log,
                sync_times,
                Box::new(|| false),
                Arc::clone(&shared.metrics),
            ),
            tasks,
            raft,
            fatal: shared.fatal.clone(),
            metrics: Arc::clone(&shared.metrics),
        };
        let (apply_sender, apply_tasks) = mailbox();
        let apply = (works != Works::Nothing).then(|| {
            let state = Arc::clone(&shared.state);
            thread::spawn(move || {
                loop {
                    match apply_tasks.next_within(Duration::MAX) {
                        Some(ApplyTask::Install(replacement)) => {
                            *state.write() = replacement.state;
                            replacement.done.send(()).expect("it is waited for");
                        }
                        Some(ApplyTask::Stop) => return,
                        _ => {}
                    }
                }
            })
        });
        let log = (works == Works::ApplyAndLog).then(|| thread::spawn(move || log_thread.run()));
        let thread = CheckpointThread {
            store: Store::Open(storage),
            generations,
            shared,
            tasks: mpsc::channel().1,
            log: log_sender,
            apply: apply_sender,
            durable: Persisted {
                index: applied.index,
                revision: durable_revision,
                ..Persisted::default()
            },
            sled_limit: Default::default(),
            busy: Arc::default(),
            directory: None,
            has_compacted: false,
            sorts_by_key: true,
            full_retry: Duration::ZERO,
            catch_up_entries: 0,
            retired: Vec::new(),
            rewrite: None,
            returned_to_sled_at: None,
        };
        Bench { thread, log, apply, persisted }
    }

    /// Stops all writes, like the end of the process.
    fn end(self) {
        let Bench { thread, log, apply, persisted } = self;
        let _ = thread.apply.send(ApplyTask::Stop);
        drop((thread, persisted));
        for thread in [log, apply].into_iter().flatten() {
            thread.join().expect("no panic");
        }
    }
}

/// Checks the next start: the state is at `index`, and raft accepts the member.
fn assert_recovers(dir: &Path, index: u64, expected: &StateMachine) {
    let Recovery { state, start, .. } = open(dir);
    assert_eq!(state.applied().index, index);
    assert_eq!(state.member_id(), member_id(&["http://localhost:2380".to_owned()], TOKEN));
    assert_eq!(state.hash(), expected.hash());
    if index == BOOTSTRAP.index {
        assert_eq!((start.entries.len(), start.hard_state.vote), (3, 7), "the log as it was");
    } else {
        assert_eq!(start.start, expected.applied());
        assert!(start.entries.is_empty() && start.hard_state.commit == index);
        assert!(start.hard_state.term >= 2);
    }
    let start = crate::raft::Start { election_ticks: 10, ..start };
    Node::new(start).expect("log and checkpoint fit together");
}

/// After a crash at any step, the next start has either the old state and the old log, or the new
/// state and a log that starts after it.
// etcd #13933: the old index overwrites the index of an installed snapshot.
// etcd #13501: recovery from a snapshot file panics because a transaction is closed.
#[test]
fn a_crash_at_any_step_leaves_the_old_state_or_the_new() {
    for works in [Works::Nothing, Works::Apply, Works::ApplyAndLog] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut bench = Bench::new(dir.path(), works);
        let (install, mut in_force) = install_of(received_of(other_state(50)), 50);
        let goes_on = bench.thread.install(install).expect("installed");
        assert_eq!(goes_on, works == Works::ApplyAndLog);
        assert_eq!(in_force.try_recv().is_ok(), goes_on);
        let heard: Vec<RaftInput> = bench.persisted.try_iter().collect();
        let in_order = matches!(heard[..], [RaftInput::Persisted(_), RaftInput::Applied(50)]);
        assert_eq!(in_order, goes_on, "raft hears of it last, and in this order: {heard:?}");
        assert_eq!(heard.is_empty(), !goes_on);
        bench.end();
        // The first start completes the installation. The second finds it complete.
        assert_recovers(dir.path(), 50, &other_state(50));
        assert_recovers(dir.path(), 50, &other_state(50));
    }
}

#[test]
fn a_delta_from_before_an_installed_snapshot_does_not_truncate_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::new(dir.path(), Works::ApplyAndLog);
    let older = Box::new(bench.thread.shared.state.write().take_delta());
    let (install, _) = install_of(received_of(other_state(50)), 50);
    assert!(bench.thread.install(install).expect("installed"));
    let (to_log, log_tasks) = mpsc::channel();
    bench.thread.log = to_log;
    let write = CheckpointTask::Write(older, CheckpointReason::LargeLog);
    bench.thread.turn(Ok(write), &mut PendingWork::default()).expect("ignored");
    assert_eq!(log_tasks.try_iter().count(), 0);
    bench.end();
    assert_recovers(dir.path(), 50, &other_state(50));
}

#[test]
fn a_snapshot_that_is_not_what_raft_was_told_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::new(dir.path(), Works::ApplyAndLog);
    let (install, _) = install_of(received_of(other_state(50)), 49);
    bench.thread.install(install).expect_err("it ends elsewhere");
    let mut cut_short = ReceivedSnapshots::open(None).unwrap().begin().unwrap().unwrap();
    cut_short.append(Bytes::from_static(b"KVORUMIM\x01\0\0\0")).unwrap();
    bench.thread.install(install_of(cut_short, 50).0).expect_err("it is no snapshot");
    // The server stops while the checkpoint is being filled.
    bench.thread.shared.published.set_stopped();
    let (install, _) = install_of(received_of(other_state(1000)), 1000);
    assert!(!bench.thread.install(install).expect("stopped"));
    bench.end();
    assert_recovers(dir.path(), BOOTSTRAP.index, &other_state(0));
}

/// A disk that is full for the first `full_for` attempts.
struct FullAtFirst {
    generations: Box<dyn Generations>,
    full_for: usize,
}

impl Generations for FullAtFirst {
    fn begin(&mut self, layout: crate::storage::Layout) -> Result<Box<dyn Storage>, StorageError> {
        if self.full_for > 0 {
            self.full_for -= 1;
            let source = std::io::Error::from(std::io::ErrorKind::StorageFull);
            return Err(StorageError::Io { dir: "(full)".into(), action: "write", source });
        }
        self.generations.begin(layout)
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        self.generations.switch()
    }

    fn discard(&mut self) {
        self.generations.discard();
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        self.generations.reopen()
    }
}

fn fill_disk(bench: &mut Bench, full_for: usize) {
    let placeholder = Box::new(MemoryGenerations);
    let generations = std::mem::replace(&mut bench.thread.generations, placeholder);
    bench.thread.generations = Box::new(FullAtFirst { generations, full_for });
}

#[test]
fn a_snapshot_waits_for_a_disk_that_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::new(dir.path(), Works::ApplyAndLog);
    fill_disk(&mut bench, 1);
    let (install, in_force) = install_of(received_of(other_state(50)), 50);
    assert!(bench.thread.install(install).expect("installed in the end"));
    in_force.blocking_recv().expect("in force");
    assert!(!bench.thread.shared.shortage.is_present(), "it waits no more");
    // If the server stops while it waits for disk space, the old state stays.
    fill_disk(&mut bench, usize::MAX);
    bench.thread.shared.published.set_stopped();
    let (install, _) = install_of(received_of(other_state(90)), 90);
    assert!(!bench.thread.install(install).expect("stopped"));
    bench.end();
    assert_recovers(dir.path(), 50, &other_state(50));
}

/// Two snapshots shortly after each other, and then an older one that arrives late.
// etcd #18055: two snapshots in a short time cause a panic.
#[test]
fn snapshots_follow_each_other_and_never_go_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::new(dir.path(), Works::ApplyAndLog);
    for index in [50, 51, 300] {
        // Left over from the previous checkpoint.
        bench.thread.durable.overhead_bytes = 7;
        let (install, in_force) = install_of(received_of(other_state(index)), index);
        assert!(bench.thread.install(install).expect("installed"));
        in_force.blocking_recv().expect("in force");
        assert_eq!((bench.thread.durable.index, bench.thread.durable.overhead_bytes), (index, 0));
    }
    let (install, _) = install_of(received_of(other_state(60)), 60);
    bench.thread.install(install).expect_err("it is behind");
    bench.end();
    assert_recovers(dir.path(), 300, &other_state(300));
}

/// A checkpoint is marked as installed only until the next one is written. The mark tells startup
/// that the log may not have been reset yet.
#[test]
fn the_next_checkpoint_is_not_an_installed_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut bench = Bench::new(dir.path(), Works::ApplyAndLog);
    let (install, _in_force) = install_of(received_of(other_state(50)), 50);
    assert!(bench.thread.install(install).expect("installed"));
    let storage = bench.thread.store.storage_mut().expect("a store");
    assert!(records::recover(storage).expect("a checkpoint").head.installed);
    let delta = bench.thread.shared.state.write().take_delta();
    records::write(storage, &delta, bench.thread.durable.revision).expect("written");
    let restored = records::recover(storage).expect("a checkpoint");
    assert!(!restored.head.installed);
    assert_eq!(StateMachine::restore(restored).hash(), other_state(50).hash());
    bench.end();
}
