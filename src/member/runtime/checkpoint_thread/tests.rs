use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;
use std::sync::mpsc;

use super::*;
use crate::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use crate::pb::kvorumpb::{Command, command::Request};
use crate::state::{Effects, StateMachine};
use crate::storage::{FaultyDisk, Layout, MemoryGenerations, MemoryStorage, Storage};

/// Fails to create a checkpoint, because the disk is full.
pub(super) struct FullDisk;

impl Generations for FullDisk {
    fn begin(&mut self, _: Layout) -> Result<Box<dyn Storage>, StorageError> {
        let source = io::Error::from(io::ErrorKind::StorageFull);
        Err(StorageError::Io { dir: PathBuf::from("(full)"), action: "write", source })
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        self.begin(Layout::File)
    }

    fn discard(&mut self) {}
}

/// A checkpoint thread that is not running, with its inputs and outputs.
pub(super) struct Bench {
    pub(super) thread: CheckpointThread,
    tasks: Sender<CheckpointTask>,
    log: Receiver<LogTask>,
}

impl Bench {
    pub(super) fn new(
        storage: Option<Box<dyn Storage>>,
        generations: Box<dyn Generations>,
    ) -> Bench {
        let (tasks, receiver) = mpsc::channel();
        let (log_sender, log) = mpsc::channel();
        let thread = CheckpointThread {
            store: storage.map_or(Store::Damaged { file: None }, Store::Open),
            generations,
            sled_limit: SledLimit::of_bytes(0),
            shared: MemberHandles::of_new_member(),
            tasks: receiver,
            log: log_sender,
            apply: crate::runtime::mailbox::mailbox().0,
            durable: Persisted::default(),
            busy: Arc::default(),
            directory: None,
            has_compacted: false,
            sorts_by_key: true,
            full_retry: FULL_RETRY,
            catch_up_entries: 0,
            retired: Vec::new(),
            rewrite: None,
            returned_to_sled_at: None,
        };
        Bench { thread, tasks, log }
    }

    pub(super) fn apply(&self, index: u64, request: Request) {
        let command = Command { request: Some(request), ..Command::default() };
        let mut state = self.thread.shared.state.write();
        state.apply(LogId { index, term: 1 }, command, &mut Effects::default()).expect("applied");
    }

    pub(super) fn take_delta(&self) -> Box<Delta> {
        Box::new(self.thread.shared.state.write().take_delta())
    }

    fn send_task(&self, task: CheckpointTask) {
        self.tasks.send(task).expect("the receiver exists");
    }

    fn ask_for_rewrite(&self) -> oneshot::Receiver<Result<(), Error>> {
        let (done, answer) = oneshot::channel();
        self.send_task(CheckpointTask::Rewrite(done));
        answer
    }

    /// Lets the thread handle all messages so far.
    fn work(&mut self) {
        self.send_task(CheckpointTask::Stop);
        self.thread.run_until_stopped().expect("the thread continues");
    }

    fn truncations(&self) -> usize {
        self.log.try_iter().filter(|task| matches!(task, LogTask::Truncate(_))).count()
    }
}

fn put(key: &'static str, lease: i64) -> Request {
    Request::Put(PutRequest { key: key.into(), value: "v".into(), lease, ..PutRequest::default() })
}

#[test]
fn the_log_is_truncated_to_a_snapshot_that_is_durable() {
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    bench.apply(1, put("k", 0));
    bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Snapshot));
    bench.work();
    assert_eq!((bench.thread.durable.index, bench.truncations()), (1, 1));
}

/// Otherwise a start after a crash would take the short log for a damaged one.
#[test]
fn a_checkpoint_with_entries_that_the_log_lacks_is_marked() {
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    for (applied, logged) in [(1, 1), (2, 1), (3, 3)] {
        bench.thread.shared.published.set_logged(logged);
        bench.apply(applied, put("k", 0));
        bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Snapshot));
        bench.work();
        let storage = bench.thread.store.storage().expect("it is open");
        let head = crate::snapshot::records::recover(storage).expect("it is intact").head;
        assert_eq!((head.applied_index, head.installed), (applied, applied > logged));
    }
}

#[test]
fn a_large_log_keeps_only_the_entries_after_the_previous_snapshot_of_that_kind() {
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    bench.thread.catch_up_entries = 5000;
    let reasons =
        [CheckpointReason::LargeLog, CheckpointReason::Snapshot, CheckpointReason::LargeLog];
    for (index, reason) in (1..).zip(reasons) {
        bench.apply(index, put("k", 0));
        bench.send_task(CheckpointTask::Write(bench.take_delta(), reason));
    }
    bench.work();
    assert!(matches!(bench.log.try_recv(), Ok(LogTask::Truncate(LogId { index: 1, .. }))));
    assert_eq!(bench.truncations(), 0);
}

#[test]
fn a_snapshot_that_a_rewrite_overtakes_still_truncates_the_log() {
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    bench.apply(1, put("k", 0));
    let older = bench.take_delta();
    bench.apply(2, put("k", 0));
    let _answer = bench.ask_for_rewrite();
    bench.send_task(CheckpointTask::Write(older, CheckpointReason::LargeLog));
    bench.work();
    assert_eq!((bench.thread.durable.index, bench.thread.durable.large_log_index), (2, 1));
    assert!(matches!(bench.log.try_recv(), Ok(LogTask::Truncate(LogId { index: 1, .. }))));
}

/// The server stops while the disk is full. The delta is dropped, and only the log holds the
/// acknowledged writes.
#[test]
fn the_log_is_not_truncated_to_a_snapshot_that_was_given_up() {
    let mut bench = Bench::new(None, Box::new(FullDisk));
    bench.apply(1, put("k", 0));
    bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Snapshot));
    bench.work();
    assert!(bench.thread.shared.shortage.is_present());
    assert_eq!((bench.thread.durable.index, bench.truncations()), (0, 0));
}

/// Defragmentation is often requested when a disk is almost full. If there is no space for it, the
/// existing checkpoint must survive.
#[test]
fn without_room_for_a_rewrite_the_checkpoint_stays_in_use() {
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(FullDisk));
    let mut answer = bench.ask_for_rewrite();
    bench.apply(1, put("k", 0));
    bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Dirty));
    bench.work();
    assert!(matches!(answer.try_recv().expect("an answer"), Err(Error::DiskFull(_))));
    assert_eq!(bench.thread.durable.index, 1);
    assert!(!bench.thread.shared.shortage.is_present(), "a refused rewrite must not block writes");
}

/// Counts the checkpoints created. Runs an action while the first one is being written.
struct Counted {
    begun: Arc<AtomicUsize>,
    meanwhile: Option<Box<dyn FnOnce() + Send>>,
}

impl Generations for Counted {
    fn begin(&mut self, _: Layout) -> Result<Box<dyn Storage>, StorageError> {
        self.begun.fetch_add(1, Ordering::Relaxed);
        if let Some(meanwhile) = self.meanwhile.take() {
            meanwhile();
        }
        MemoryGenerations.begin(Layout::File)
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        MemoryGenerations.reopen()
    }

    fn discard(&mut self) {}
}

#[test]
fn nothing_is_written_anew_for_somebody_who_has_gone() {
    let begun = Arc::new(AtomicUsize::new(0));
    let counted = Counted { begun: Arc::clone(&begun), meanwhile: None };
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(counted));
    drop(bench.ask_for_rewrite());
    bench.work();
    assert_eq!(begun.load(Ordering::Relaxed), 0);
    drop(bench.ask_for_rewrite());
    let mut answer = bench.ask_for_rewrite();
    bench.work();
    assert_eq!(answer.try_recv().expect("an answer"), Ok(()));
    assert_eq!(begun.load(Ordering::Relaxed), 1);
}

/// While the checkpoint is rewritten for one caller, two more calls arrive, with a delta between
/// them that becomes obsolete. The later callers need a second rewrite, because their data may have
/// changed after the first one started.
#[test]
fn who_waits_while_a_checkpoint_is_written_anew_shares_the_next_one() {
    let begun = Arc::new(AtomicUsize::new(0));
    let counted = Counted { begun: Arc::clone(&begun), meanwhile: None };
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(counted));
    bench.apply(1, put("k", 0));
    let answers = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let meanwhile = {
        let (tasks, answers) = (bench.tasks.clone(), Arc::clone(&answers));
        let delta = bench.take_delta();
        let ask = move || {
            let (done, answer) = oneshot::channel();
            answers.lock().push(answer);
            CheckpointTask::Rewrite(done)
        };
        move || {
            let between = CheckpointTask::Write(delta, CheckpointReason::Snapshot);
            for task in [ask(), between, ask(), CheckpointTask::Stop] {
                tasks.send(task).expect("the receiver exists");
            }
        }
    };
    let counted = Counted { begun: Arc::clone(&begun), meanwhile: Some(Box::new(meanwhile)) };
    bench.thread.generations = Box::new(counted);
    let mut first = bench.ask_for_rewrite();
    bench.thread.run_until_stopped().expect("the thread continues");
    assert_eq!(first.try_recv().expect("an answer"), Ok(()));
    for answer in answers.lock().iter_mut() {
        assert_eq!(answer.try_recv().expect("an answer"), Ok(()));
    }
    assert_eq!((answers.lock().len(), begun.load(Ordering::Relaxed)), (2, 2));
    assert_eq!((bench.thread.durable.index, bench.truncations()), (1, 1), "the delta is not lost");
    assert_eq!(
        bench.thread.shared.metrics.disk_backend_defrag_duration_seconds.get_sample_count(),
        2
    );
    assert_eq!(bench.thread.shared.metrics.disk_defrag_inflight.get(), 0);
}

/// A delta may wait while a rewrite includes later entries. If it was written after that, its older
/// head would make the log replay on a state whose leases are already gone, and their keys would
/// remain.
#[test]
fn a_delta_older_than_a_rewrite_is_not_written() {
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    bench.apply(1, Request::LeaseGrant(LeaseGrantRequest { ttl: 60, id: 7 }));
    bench.apply(2, put("leased", 7));
    let older = bench.take_delta();
    bench.apply(3, Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    let _answer = bench.ask_for_rewrite();
    bench.send_task(CheckpointTask::Write(older, CheckpointReason::Dirty));
    bench.work();
    let storage = bench.thread.store.storage_mut().expect("a store");
    let restored = StateMachine::restore(records::recover(storage).expect("a checkpoint"));
    assert_eq!(restored.applied(), LogId { index: 3, term: 1 });
    assert_eq!(restored.hash(), bench.thread.shared.state.blocking_read().hash());
}

/// Checkpoints on one disk. Reopening a checkpoint loses everything that was not synced.
struct LosingGenerations(FaultyDisk);

impl Generations for LosingGenerations {
    fn begin(&mut self, _: Layout) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(self.0.open()))
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        self.0.power_cut(0);
        self.begin(Layout::File)
    }

    fn discard(&mut self) {}
}

/// A rewritten checkpoint lacks compacted versions, but the next delta still has them. A crash
/// while that delta is written must not bring back a version without its tombstone.
#[test]
fn a_crash_after_a_rewrite_brings_no_key_back() {
    let disk = FaultyDisk::new();
    let storage = Some(Box::new(MemoryStorage::new()) as Box<dyn Storage>);
    let mut bench = Bench::new(storage, Box::new(LosingGenerations(disk.clone())));
    bench.apply(1, put("k", 0));
    // Put more than one batch between the version and its tombstone.
    for index in 2..302 {
        bench.apply(index, put("other", 0));
    }
    let delete = DeleteRangeRequest { key: "k".into(), ..DeleteRangeRequest::default() };
    bench.apply(302, Request::DeleteRange(delete));
    bench.apply(303, put("other", 0));
    let revision = bench.thread.shared.state.blocking_read().store().revision();
    let request = CompactionRequest { revision, physical: false };
    bench.apply(304, Request::Compaction(request));
    while !bench.thread.shared.state.write().compact_step(i64::MAX, 10) {}
    let _answer = bench.ask_for_rewrite();
    bench.work();
    assert_eq!(bench.thread.durable.index, 304);

    bench.apply(305, put("other", 0));
    disk.fail_write_after(1);
    let delta = WaitingDelta {
        delta: bench.take_delta(),
        reason: CheckpointReason::Dirty,
        since: Instant::now(),
    };
    let _ = bench.thread.write(&delta);
    disk.power_cut(1);
    let restored = records::recover(&disk.open()).expect("a checkpoint");
    assert_eq!(restored.store.keys_total(), 1, "k was deleted");
}

/// Single records cannot be removed from a rewritten checkpoint. The deletion of a key must not be
/// lost before the key itself is gone.
#[test]
fn what_is_deleted_after_a_rewrite_stays_deleted() {
    let storage = Some(Box::new(MemoryStorage::new()) as Box<dyn Storage>);
    let mut bench = Bench::new(storage, Box::new(MemoryGenerations));
    bench.apply(1, put("k", 0));
    bench.apply(2, put("other", 0));
    let _answer = bench.ask_for_rewrite();
    bench.work();
    let delete = DeleteRangeRequest { key: "k".into(), ..DeleteRangeRequest::default() };
    bench.apply(3, put("other", 0));
    bench.apply(4, Request::DeleteRange(delete));
    bench.apply(5, put("other", 0));
    let revision = bench.thread.shared.state.blocking_read().store().revision();
    let request = CompactionRequest { revision, physical: false };
    bench.apply(6, Request::Compaction(request));
    while !bench.thread.shared.state.write().compact_step(i64::MAX, 10) {}
    for index in 7..9 {
        bench.apply(index, put("other", 0));
        bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Dirty));
        bench.work();
    }
    let storage = bench.thread.store.storage_mut().expect("a store");
    let mut restored = StateMachine::restore(records::recover(storage).expect("a checkpoint"));
    assert_eq!(restored.store().keys_total(), 1, "k was deleted");
    while !restored.compact_step(i64::MAX, 10) {}
    assert_eq!(restored.hash(), bench.thread.shared.state.blocking_read().hash());
    let _answer = bench.ask_for_rewrite();
    bench.work();
    let storage = bench.thread.store.storage_mut().expect("a store");
    let restored = records::recover(storage).expect("a checkpoint").store;
    let state = bench.thread.shared.state.blocking_read();
    assert_eq!(restored.size_bytes(), state.store().size_bytes(), "nothing else is left");
}

/// Creates a checkpoint with two leases and more versions of one key than the rewrite threshold,
/// then a compaction of all but the last version, none of which is removed yet. Also returns the
/// next delta.
fn with_superseded_versions(generations: Box<dyn Generations>) -> (Bench, Box<Delta>) {
    const VALUE_BYTES: u64 = 1 << 20;
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), generations);
    let lease = |id| Request::LeaseGrant(LeaseGrantRequest { id, ttl: 60 });
    bench.apply(1, lease(7));
    bench.apply(2, lease(8));
    bench.apply(3, put("gone", 7));
    let value = bytes::Bytes::from(vec![7; VALUE_BYTES as usize]);
    let versions = space::REWRITE_FLOOR_BYTES / VALUE_BYTES + 1;
    for index in 4..4 + versions {
        let put = PutRequest { key: "k".into(), value: value.clone(), ..Default::default() };
        bench.apply(index, Request::Put(put));
    }
    bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Dirty));
    bench.work();
    let index = 4 + versions;
    let revision = bench.thread.shared.state.blocking_read().store().revision();
    bench.apply(index, Request::Compaction(CompactionRequest { revision, physical: false }));
    bench.apply(index + 1, Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    bench.apply(index + 2, lease(9));
    bench.apply(index + 3, put("other", 8));
    let delta = bench.take_delta();
    (bench, delta)
}

fn on_disk_bytes(bench: &Bench) -> u64 {
    bench.thread.store.storage().expect("a store").size_compressed().expect("a size")
}

pub(super) fn commits(bench: &Bench) -> u64 {
    bench.thread.shared.metrics.disk_backend_commit_duration_seconds.get_sample_count()
}

/// The checkpoint and the state after all compacted versions were removed from both.
fn hashes(bench: &mut Bench) -> [u32; 2] {
    let storage = bench.thread.store.storage_mut().expect("a store");
    let mut restored = StateMachine::restore(records::recover(storage).expect("a checkpoint"));
    let mut state = bench.thread.shared.state.write();
    [&mut restored, &mut *state].map(|state| {
        while !state.compact_step(i64::MAX, 10) {}
        state.hash().expect("records that can be read")
    })
}

/// Removing compacted versions takes a while. If the checkpoint waited for that, it would also
/// contain them and the data written in the meantime.
#[test]
fn what_compaction_gave_up_is_given_back_before_it_is_removed() {
    let (mut bench, delta) = with_superseded_versions(Box::new(MemoryGenerations));
    assert!(on_disk_bytes(&bench) > space::REWRITE_FLOOR_BYTES, "all of it is needed");
    let index = delta.head.applied_index;
    bench.send_task(CheckpointTask::Write(delta, CheckpointReason::Snapshot));
    bench.work();
    assert!(on_disk_bytes(&bench) < space::REWRITE_FLOOR_BYTES / 8);
    assert!(
        bench.thread.shared.state.blocking_read().store().size_bytes() > space::REWRITE_FLOOR_BYTES
    );
    assert_eq!((bench.thread.durable.index, bench.truncations()), (index, 1));
    assert_eq!(commits(&bench), 1, "a rewrite is not counted as a commit");
    let [restored, state] = hashes(&mut bench);
    assert_eq!(restored, state);
}

/// The delta is then added to the existing checkpoint.
#[test]
fn where_the_next_checkpoint_has_no_room_a_delta_is_written_all_the_same() {
    let (mut bench, delta) = with_superseded_versions(Box::new(FullDisk));
    let before_bytes = on_disk_bytes(&bench);
    let index = delta.head.applied_index;
    bench.send_task(CheckpointTask::Write(delta, CheckpointReason::Dirty));
    bench.work();
    assert!(on_disk_bytes(&bench) > before_bytes);
    assert_eq!(bench.thread.durable.index, index);
    assert!(!bench.thread.shared.shortage.is_present());
    assert_eq!(commits(&bench), 2);
    let [restored, state] = hashes(&mut bench);
    assert_eq!(restored, state);
}

/// Data written during a rewrite is included in the new checkpoint and again in the next delta.
#[test]
fn what_the_checkpoint_holds_already_does_not_make_it_due_again() {
    let (mut bench, first) = with_superseded_versions(Box::new(MemoryGenerations));
    let mut index = first.head.applied_index;
    let value = bytes::Bytes::from(vec![7; 6 << 20]);
    for key in ["a", "b"] {
        index += 1;
        let put = PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
        bench.apply(index, Request::Put(put));
    }
    bench.send_task(CheckpointTask::Write(first, CheckpointReason::Dirty));
    bench.work();
    let second = bench.take_delta();
    assert!(second.dirty.records_bytes >= 2 * value.len());
    assert_eq!(bench.thread.durable.index, index, "the rewrite includes the current state");
    space::FLOOR_BYTES.set(1 << 20);
    let new_bytes = records::new_bytes(&second, bench.thread.durable.revision);
    assert!(!bench.thread.is_worth_rewriting(new_bytes, false).expect("a size"));
}

#[test]
fn deltas_are_written_during_a_long_rewrite_and_the_new_checkpoint_has_them() {
    space::FLOOR_BYTES.set(1 << 10);
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    (1..=200).for_each(|index| bench.apply(index, put("k", 0)));
    bench.send_task(CheckpointTask::Write(bench.take_delta(), CheckpointReason::Dirty));
    bench.work();
    let (mut pending_work, (done, mut answer)) = (PendingWork::default(), oneshot::channel());
    bench.thread.turn(Ok(CheckpointTask::Rewrite(done)), &mut pending_work).expect("a turn");
    let mut index = 200;
    while bench.thread.rewrite.is_some() {
        assert!(answer.try_recv().is_err() && index < 1000, "index {index}");
        let (id, revision) = (index as i64, bench.thread.durable.revision);
        bench.apply(index + 1, Request::LeaseGrant(LeaseGrantRequest { id, ttl: 60 }));
        bench.apply(index + 2, put("other", id));
        bench
            .apply(index + 3, Request::Compaction(CompactionRequest { revision, physical: false }));
        index += 3;
        let write = CheckpointTask::Write(bench.take_delta(), CheckpointReason::Dirty);
        bench.thread.turn(Ok(write), &mut pending_work).expect("a turn");
        assert_eq!(bench.thread.durable.index, index);
    }
    assert!(index > 230, "it took several steps");
    assert_eq!(answer.try_recv(), Ok(Ok(())));
    let [restored, state] = hashes(&mut bench);
    assert_eq!(restored, state);
}

#[test]
fn only_a_defragmentation_without_writes_runs_at_full_pace() {
    use crate::storage::Pace;
    space::FLOOR_BYTES.set(1 << 10);
    let mut bench = Bench::new(Some(Box::new(MemoryStorage::new())), Box::new(MemoryGenerations));
    (1..=200).for_each(|index| bench.apply(index, put("k", 0)));
    let pace = |bench: &Bench| bench.thread.pace_of(bench.thread.rewrite.as_ref().expect("begun"));
    bench.thread.begin_rewrite().expect("a store").expect("space");
    assert_eq!(pace(&bench), Pace::Gentle);
    let (done, _answer) = oneshot::channel();
    bench.thread.defragment(vec![done]).expect("a store");
    assert_eq!(pace(&bench), Pace::Full);
    bench.thread.shared.published.set_committed(201);
    assert_eq!(pace(&bench), Pace::Usual);
}
