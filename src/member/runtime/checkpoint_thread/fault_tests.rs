//! The checkpoint thread on real files, whose operations fail or whose content is damaged, while a slow
//! reader holds versions.

use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::{fs, iter};

use bytes::Bytes;
use tempfile::TempDir;

use super::tests::{Bench, commits};
use super::*;
use crate::log::HardState;
use crate::pb::etcdserverpb::{CompactionRequest, PutRequest};
use crate::pb::kvorumpb::{Command, command::Request};
use crate::peer::snapshot::SnapshotSource as _;
use crate::runtime::mailbox::{Inbox, mailbox};
use crate::runtime::messages::Install;
use crate::runtime::resident::Resident;
use crate::snapshot::state_lock::StateLock;
use crate::snapshot::transfer::Source;
use crate::state::{Effects, StateMachine};
use crate::storage::failpoint::{Operation, PLAN};
use crate::storage::received_snapshot::ReceivedSnapshots;
use crate::storage::{DiskGenerations, Layout};
use crate::values::{DataFile as _, Kv};

const NO_SLED: SledLimit = SledLimit::of_bytes(0);
const ALL_IN_SLED: SledLimit = SledLimit::of_bytes(u64::MAX);

/// A member that keeps no values of the version file in memory, and another one without a disk that applies the same entries.
struct Rig {
    bench: Bench,
    applies: Inbox<ApplyTask>,
    leader: Arc<StateLock>,
    /// The hash of the state after each entry.
    hashes: Vec<(u64, u32)>,
    /// The versions that the reader holds, and their content.
    held: Vec<(Kv, Bytes)>,
    dir: TempDir,
}

impl Rig {
    /// The checkpoint has the key `old`, and the reader holds it.
    fn new() -> Rig {
        Rig::with(NO_SLED)
    }

    fn with(limit: SledLimit) -> Rig {
        let layout = limit.layout_for(0);
        // Syncs take most of the time on a disk.
        let dir = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let (mut generations, storage) = DiskGenerations::begin_first(dir.path(), layout).unwrap();
        generations.switch().unwrap();
        let mut bench = Bench::new(Some(Box::new(storage)), Box::new(generations));
        bench.thread.sled_limit = limit;
        let (apply, applies) = mailbox();
        (bench.thread.apply, bench.thread.full_retry) = (apply, Duration::ZERO);
        let leader = Arc::new(StateLock::new(StateMachine::of_new_member()));
        let mut rig = Rig { bench, applies, leader, hashes: Vec::new(), held: Vec::new(), dir };
        rig.put("old");
        rig.write().unwrap();
        let kv = rig
            .bench
            .thread
            .shared
            .state
            .blocking_read()
            .store()
            .get(b"old", 2)
            .unwrap()
            .kv
            .clone();
        assert_eq!(kv.in_memory().is_some(), layout == Layout::Sled);
        rig.held.push((kv.clone(), kv.read().unwrap()));
        rig
    }

    /// Applies an entry on the leader only, and returns its index.
    fn lead(&mut self, request: Request) -> u64 {
        let mut leader = self.leader.write();
        let index = leader.applied().index + 1;
        let command = Command { request: Some(request), ..Command::default() };
        leader.apply(LogId { index, term: 1 }, command, &mut Effects::default()).unwrap();
        self.hashes.push((index, leader.hash().unwrap()));
        index
    }

    fn apply(&mut self, request: Request) {
        let index = self.lead(request.clone());
        self.bench.apply(index, request);
    }

    fn put(&mut self, key: &'static str) {
        self.apply(put(key));
    }

    /// Replaces `old`, and compacts its first version.
    fn compact_old(&mut self) {
        self.put("old");
        self.put("other");
        let revision = self.leader.blocking_read().store().revision();
        self.apply(Request::Compaction(CompactionRequest { revision, physical: false }));
    }

    /// Lets the thread do a task completely, and does the part of the apply thread.
    fn run(&mut self, task: Option<CheckpointTask>) -> Result<(), CheckpointError> {
        let (mut pending_work, mut task) = (PendingWork::default(), task);
        let state = Arc::clone(&self.bench.thread.shared.state);
        for _ in 0..100 {
            let is_idle = task.is_none()
                && !pending_work.waits_for_space()
                && self.bench.thread.rewrite.is_none();
            let turn = self
                .bench
                .thread
                .turn(task.take().ok_or(RecvTimeoutError::Timeout), &mut pending_work);
            let mut resident = Resident::new(0);
            for task in self.applies.try_iter() {
                match task {
                    ApplyTask::Written(written) => resident.add(written),
                    ApplyTask::Moved(moved) => resident.relocate(moved, &state),
                    ApplyTask::Install(replacement) => *state.write() = replacement.state,
                    _ => {}
                }
            }
            resident.evict_oldest(&state, usize::MAX);
            for (kv, expected) in &self.held {
                assert_eq!(kv.read().as_ref(), Ok(expected), "the reader");
            }
            turn?;
            if is_idle {
                return Ok(());
            }
        }
        panic!("the task does not end");
    }

    fn write(&mut self) -> Result<(), CheckpointError> {
        self.run(Some(CheckpointTask::Write(self.bench.take_delta(), CheckpointReason::Snapshot)))
    }

    fn defragment(&mut self) -> Result<Result<(), Error>, CheckpointError> {
        let (done, mut answer) = oneshot::channel();
        self.run(Some(CheckpointTask::Rewrite(done)))?;
        Ok(answer.try_recv().expect("an answer"))
    }

    fn install(&mut self) -> Result<(), CheckpointError> {
        let log_id = LogId { index: self.lead(put("missed")), term: 1 };
        let mut source = Source::new(1, &self.leader, &Arc::default());
        // A failure while it arrives only ends the transfer.
        let plan = PLAN.take();
        let snapshots = ReceivedSnapshots::open(Some(&self.dir.path().join("snap"))).unwrap();
        let mut received_snapshot = snapshots.begin().unwrap().unwrap();
        iter::from_fn(|| source.next_chunk().unwrap())
            .for_each(|chunk| received_snapshot.append(chunk).unwrap());
        received_snapshot.verify().unwrap();
        PLAN.set(plan);
        let (hard_state, done) = (HardState::of_start(log_id), oneshot::channel().0);
        let install = Install { received_snapshot, log_id, hard_state, number: 1, done };
        self.run(Some(CheckpointTask::Install(Box::new(install))))
    }

    fn checkpoints(&self) -> Vec<PathBuf> {
        let mut found = crate::os::files::entries(self.dir.path()).unwrap();
        found.retain(|path| path.file_name().unwrap().to_str().unwrap().starts_with("ckpt-"));
        found.sort();
        found
    }

    /// Damages the first version of `old`.
    fn damage_old(&mut self) {
        self.held.clear();
        let path = self.checkpoints()[0].join("frozen");
        fs::File::options().write(true).open(path).unwrap().write_all_at(b"\xff\xff", 30).unwrap();
    }

    /// Stops the member, and checks that a start finds all that the thread has reported as durable.
    fn restart(self) -> Result<(), records::RecoverError> {
        PLAN.set(None);
        let durable_index = self.bench.thread.durable.index;
        drop(self.bench);
        let (_, storage) = DiskGenerations::open(self.dir.path())?;
        let state = StateMachine::restore(records::recover(&storage)?);
        assert!(state.applied().index >= durable_index);
        assert!(self.hashes.contains(&(state.applied().index, state.hash().unwrap())));
        Ok(())
    }
}

fn put(key: &'static str) -> Request {
    Request::Put(PutRequest {
        key: key.into(),
        value: key.repeat(99).into(),
        ..PutRequest::default()
    })
}

/// Fails each operation of `work` in turn, once with a full disk and once with another error. The limit for sled
/// changes from `before` to `after` when the work begins.
fn fail_each_operation(
    [before, after]: [SledLimit; 2],
    work: fn(&mut Rig) -> Result<(), CheckpointError>,
) {
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        for nth in 0.. {
            let mut rig = Rig::with(before);
            rig.bench.thread.sled_limit = after;
            let (failed, mut count) = (Rc::new(Cell::new(None)), 0);
            let noted = Rc::clone(&failed);
            PLAN.set(Some(Box::new(move |operation| {
                count += 1;
                (count == nth + 1).then(|| noted.set(Some(operation))).map(|()| kind)
            })));
            let worked = work(&mut rig);
            PLAN.set(None);
            let Some(operation) = failed.get() else {
                // A delta for sled is one write and two syncs.
                let least = if before == ALL_IN_SLED { 3 } else { 6 };
                assert!(worked.is_ok() && nth >= least, "{worked:?} after {nth} operations");
                break;
            };
            eprintln!("operation {nth}, {operation:?}, fails with {kind:?}: {worked:?}");
            if worked.is_ok() {
                // The version file is replaced while the reader still needs it.
                assert_eq!(rig.defragment().unwrap(), Ok(()));
                assert_eq!(
                    rig.bench.thread.shared.state.blocking_read().hash(),
                    rig.leader.blocking_read().hash()
                );
                rig.held.clear();
                rig.run(None).unwrap();
                assert_eq!(rig.checkpoints().len(), 1);
            } else {
                assert!(kind == ErrorKind::Other && operation != Operation::Remove, "it is fatal");
            }
            rig.restart().unwrap();
        }
    }
}

fn write_a_delta(rig: &mut Rig) -> Result<(), CheckpointError> {
    rig.compact_old();
    rig.write()
}

fn rewrite(rig: &mut Rig) -> Result<(), CheckpointError> {
    rig.compact_old();
    rig.defragment().map(drop)
}

#[test]
fn a_failure_in_a_delta_harms_neither_readers_nor_the_checkpoint() {
    fail_each_operation([ALL_IN_SLED; 2], write_a_delta);
}

#[test]
fn a_failure_in_a_rewrite_harms_neither_readers_nor_the_checkpoint() {
    fail_each_operation([ALL_IN_SLED; 2], rewrite);
}

#[test]
fn a_failure_in_an_installation_harms_neither_readers_nor_the_checkpoint() {
    fail_each_operation([ALL_IN_SLED; 2], Rig::install);
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_failure_harms_nothing_in_the_version_file_or_during_a_move() {
    for limits in [[NO_SLED, NO_SLED], [NO_SLED, ALL_IN_SLED], [ALL_IN_SLED, NO_SLED]] {
        for work in [write_a_delta, rewrite, Rig::install] {
            fail_each_operation(limits, work);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_that_has_shrunk_returns_to_sled_at_its_first_rewrite_once_in_an_hour() {
    let layout = |rig: &Rig| rig.bench.thread.store.storage().unwrap().usage().layout;
    let grow_and_shrink = |rig: &mut Rig| {
        (0..50).for_each(|_| rig.put("large"));
        rig.write().unwrap();
        assert_eq!(layout(rig), Layout::File);
        rig.compact_old();
        assert_eq!(rig.defragment().unwrap(), Ok(()));
        layout(rig)
    };
    let mut rig = Rig::with(SledLimit::of_bytes(20_000));
    assert_eq!(grow_and_shrink(&mut rig), Layout::Sled);
    assert_eq!(grow_and_shrink(&mut rig), Layout::File);
    tokio::time::advance(Duration::from_secs(60 * 60)).await;
    assert_eq!(grow_and_shrink(&mut rig), Layout::Sled);
    rig.restart().unwrap();
}

#[test]
fn the_delta_that_exceeds_the_limit_is_written_only_to_the_new_checkpoint() {
    let mut rig = Rig::with(ALL_IN_SLED);
    rig.bench.thread.sled_limit = SledLimit::of_bytes(2_000);
    ["first", "second", "third"].into_iter().for_each(|key| rig.put(key));
    let before = commits(&rig.bench);
    rig.write().unwrap();
    assert_eq!(commits(&rig.bench), before);
    assert_eq!(rig.bench.thread.store.storage().unwrap().usage().layout, Layout::File);
    assert_eq!(rig.bench.thread.durable.index, rig.leader.blocking_read().applied().index);
    rig.restart().unwrap();
}

#[test]
fn damage_that_a_write_finds_in_sled_is_repaired_from_memory() {
    let mut rig = Rig::with(ALL_IN_SLED);
    // The versions fill several pages, which sled does not have in memory after it was opened again.
    let value = Bytes::from(vec![7; 20_000]);
    for number in 0..100 {
        let key = number.to_string().into();
        rig.apply(Request::Put(PutRequest { key, value: value.clone(), ..PutRequest::default() }));
    }
    rig.write().unwrap();
    let CheckpointThread { store, generations, .. } = &mut rig.bench.thread;
    *store = Store::ClosedWhileFull { file: None };
    store.try_reopen(generations.as_mut());
    assert!(store.is_open());
    let before = rig.checkpoints();
    let file = fs::File::options().write(true).open(before[0].join("db")).unwrap();
    file.write_all_at(&vec![0xff; 3 << 20], 0).unwrap();

    rig.put("new");
    rig.write().unwrap();
    assert_ne!(rig.checkpoints(), before);
    assert_eq!(rig.bench.thread.durable.index, rig.leader.blocking_read().applied().index);
    rig.restart().unwrap();
}

#[test]
fn a_checkpoint_that_cannot_be_reopened_at_once_keeps_its_readers() {
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        // sled's file, the version file and the index.
        for nth in 0..3 {
            let mut rig = Rig::new();
            let (mut writes, mut opens) = (0.., 0..);
            PLAN.set(Some(Box::new(move |operation| match operation {
                Operation::Write => (writes.next() == Some(0)).then_some(ErrorKind::StorageFull),
                Operation::Open => (opens.next() == Some(nth)).then_some(kind),
                _ => None,
            })));
            rig.compact_old();
            rig.write().unwrap();
            assert_eq!(rig.defragment().unwrap(), Ok(()));
            rig.restart().unwrap();
        }
    }
}

/// NFS and FUSE keep a removed file under another name while it is open.
#[test]
fn checkpoints_that_cannot_be_removed_stop_nothing_and_are_removed_later() {
    let mut rig = Rig::new();
    let mut writes = 0..;
    PLAN.set(Some(Box::new(move |operation| match operation {
        Operation::Remove => Some(ErrorKind::DirectoryNotEmpty),
        // The first new checkpoint is left incomplete, and must not be used again.
        Operation::Write => (writes.next() == Some(2)).then_some(ErrorKind::StorageFull),
        _ => None,
    })));
    assert!(matches!(rig.defragment().unwrap(), Err(Error::DiskFull(_))));
    for _ in 0..2 {
        assert_eq!(rig.defragment().unwrap(), Ok(()));
        rig.install().unwrap();
    }
    assert_eq!((rig.checkpoints().len(), rig.bench.thread.retired.len()), (6, 1));
    PLAN.set(None);
    rig.held.clear();
    rig.run(None).unwrap();
    assert_eq!((rig.checkpoints().len(), rig.bench.thread.retired.len()), (1, 0));
    rig.restart().unwrap();
}

#[test]
fn only_damage_in_a_version_that_can_be_read_stops_the_member_or_its_start() {
    for (is_compacted, has_space) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut rig = Rig::new();
        let (kv, _) = rig.held[0].clone();
        if is_compacted {
            rig.compact_old();
            rig.write().unwrap();
        }
        rig.damage_old();
        kv.read().expect_err("it is damaged");
        let before = rig.checkpoints();
        PLAN.set(Some(Box::new(move |operation| {
            (!has_space && operation == Operation::Open).then_some(ErrorKind::StorageFull)
        })));
        assert_eq!(rig.bench.thread.verify_some().is_ok(), is_compacted);
        assert!(!is_compacted || has_space == (rig.checkpoints() != before));
        match rig.restart() {
            Ok(()) => assert!(is_compacted),
            Err(error) => {
                assert!(!is_compacted && error.to_string().contains("is damaged"), "{error}")
            }
        }
    }
}

#[test]
fn a_rewrite_begins_again_if_the_damaged_version_was_compacted_meanwhile() {
    let mut rig = Rig::new();
    rig.bench.thread.begin_rewrite().unwrap().unwrap();
    rig.damage_old();
    rig.compact_old();
    rig.run(None).unwrap();
    assert_eq!(rig.bench.thread.durable.index, rig.leader.blocking_read().applied().index);
    rig.restart().unwrap();
}

#[test]
fn the_space_for_a_delta_is_that_of_its_compressed_records() {
    let mut rig = Rig::new();
    let first = rig.bench.thread.durable.index + 1;
    (first..first + 500).for_each(|index| rig.bench.apply(index, put("text")));
    let (delta, held) = (rig.bench.take_delta(), rig.bench.thread.durable.revision);
    let size_bytes = |rig: &Rig| fs::metadata(rig.checkpoints()[0].join("frozen")).unwrap().len();
    let (expected, before) = (records::new_stored_bytes(&delta, held), size_bytes(&rig));
    rig.run(Some(CheckpointTask::Write(delta, CheckpointReason::Dirty))).unwrap();
    let written = size_bytes(&rig) - before;
    assert!(expected.abs_diff(written) < written / 4, "{expected} instead of {written}");
}
