use std::sync::mpsc;

use prost::Message as _;

use super::*;
use crate::log::BOOTSTRAP;
use crate::pb::etcdserverpb::CompactionRequest;
use crate::pb::kvorumpb::command::Request;
use crate::runtime::watch_history::StateHistory;
use crate::runtime::watch_hub::{WatchConfig, WatchHub};
use crate::snapshot::hashes::{HashedCompactions, Hasher, hasher};

/// The number of compactions that are hashed when these entries are applied. The entries up to
/// `recovered_index` were in the log when the member started.
fn hashed(recovered_index: u64, entries: Vec<Entry>) -> usize {
    // Versions are pinned until they are hashed.
    apply(recovered_index, entries).pinned
}

/// What is left when the thread has ended.
struct Outputs {
    /// The number of pins.
    pinned: usize,
    /// Whether raft was told of applied entries.
    is_reported: bool,
}

/// A thread that has not run yet, its reports to raft, and the queue of the compactions to hash.
fn new_thread(recovered_index: u64) -> (ApplyThread, Inbox<RaftInput>, Hasher) {
    let shared = MemberHandles::of_new_member();
    let watch_config =
        WatchConfig { progress_interval: Duration::MAX, max_request_bytes: 1 << 20, seed: 1 };
    let history =
        StateHistory::new(&shared.state, crate::values::ReadCache::new(0).into(), |error| {
            panic!("{error}")
        });
    let (_hub, _handle, feed) =
        WatchHub::new(history, Arc::new(|_| Default::default()), watch_config);
    let (hashes, work) = hasher(Arc::clone(&shared.state), Arc::default(), HashedCompactions::All);
    let (raft, reports) = mailbox::mailbox();
    let (checkpoint, _checkpoints) = mpsc::channel();
    let thread = ApplyThread {
        shared,
        tasks: mailbox::mailbox().1,
        raft,
        feed,
        recovered_index: BOOTSTRAP.index + recovered_index,
        hashes,
        checkpointer: Checkpointer::new(checkpoint, Arc::default(), Arc::default(), 10_000, 0, 0),
        resident: Resident::new(usize::MAX),
        pace: CompactionPace { keys_per_step: 1000, pause: Duration::from_millis(10) },
        slow_apply: Duration::MAX,
    };
    (thread, reports, work)
}

/// Applies the entries, and stops the thread before any delay is over.
fn apply(recovered_index: u64, entries: Vec<Entry>) -> Outputs {
    let (thread, reports, _work) = new_thread(recovered_index);
    let (shared, tasks) = (thread.shared.clone(), thread.tasks.mailbox());
    tasks.send(ApplyTask::Entries(entries)).expect("the receiver exists");
    tasks.send(ApplyTask::Stop).expect("the receiver exists");
    thread.run();
    let is_reported = reports.try_iter().any(|input| matches!(input, RaftInput::Applied(_)));
    Outputs { pinned: shared.pins.readers(), is_reported }
}

/// An entry whose index counts from the start of a new log.
fn entry(index: u64, request: Option<Request>) -> Entry {
    let command = request.map(|request| Command { request: Some(request), ..Command::default() });
    let data = command.map(|command| command.encode_to_vec()).unwrap_or_default();
    let index = BOOTSTRAP.index + index;
    Entry { index, term: 1, kind: 0, data: data.into(), context: Default::default() }
}

#[test]
fn a_compaction_is_hashed_unless_it_was_in_the_log_at_the_start() {
    let put = || Request::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    let compact = |revision| Request::Compaction(CompactionRequest { revision, physical: false });
    // Entries from the recovered log and the new leader's empty entry may be committed together.
    let entries = |count: usize| {
        let requests =
            [Some(put()), Some(put()), Some(compact(2)), None, Some(compact(3))].into_iter();
        (1..).zip(requests).take(count).map(|(index, request)| entry(index, request)).collect()
    };
    assert_eq!(hashed(3, entries(3)), 0);
    assert_eq!(hashed(3, entries(4)), 0);
    assert_eq!(hashed(3, entries(5)), 1);
    assert_eq!(hashed(0, entries(5)), 2);
}

#[test]
fn replayed_and_large_entries_are_reported_to_raft_at_once() {
    let is_reported = |recovered_index, value_bytes| {
        let value = vec![0; value_bytes].into();
        let put = Request::Put(PutRequest { key: "k".into(), value, ..PutRequest::default() });
        apply(recovered_index, vec![entry(1, Some(put))]).is_reported
    };
    assert!(!is_reported(0, 1));
    assert!(is_reported(1, 1));
    assert!(is_reported(0, UNREPORTED_BYTES_MAX));
}

#[test]
fn an_entry_of_a_later_version_stops_the_member() {
    let mut later = entry(7, Some(Request::Put(PutRequest::default())));
    let mut data = later.data.to_vec();
    prost::encoding::bool::encode(999, &true, &mut data);
    later.data = data.into();
    let error = decode(&later).err().expect("it must not be applied in part").to_string();
    assert!(
        error.contains(&format!("entry {}", later.index))
            && error.contains("start the version that wrote it"),
        "{error}"
    );
}

#[test]
fn a_sender_applies_only_few_entries_that_need_no_scan_and_no_value() {
    use crate::pb::etcdserverpb::{
        Compare, DeleteRangeRequest, TxnRequest, compare::CompareTarget,
    };
    let is_quick =
        |request: Request, count| decode_if_quick(&vec![entry(1, Some(request)); count]).is_some();
    let put = |ignore_value| Request::Put(PutRequest { ignore_value, ..PutRequest::default() });
    let delete = |end: &'static str| {
        Request::DeleteRange(DeleteRangeRequest { range_end: end.into(), ..Default::default() })
    };
    let txn = |target: CompareTarget| {
        let compare = vec![Compare { target: target as i32, ..Compare::default() }];
        Request::Txn(TxnRequest { compare, ..TxnRequest::default() })
    };
    for (quick, slow) in [
        (put(false), put(true)),
        (delete(""), delete("z")),
        (txn(CompareTarget::Mod), txn(CompareTarget::Value)),
    ] {
        assert!(is_quick(quick.clone(), QUICK_ITEMS_MAX), "{quick:?}");
        assert!(!is_quick(quick, QUICK_ITEMS_MAX + 1));
        assert!(!is_quick(slow.clone(), 1), "{slow:?}");
    }
}

#[test]
fn the_pauses_of_a_compaction_step_add_up_to_the_sleep_interval() {
    let pauses_us = |pause_ms, parts: &[usize]| {
        let pace = CompactionPace { keys_per_step: 1000, pause: Duration::from_millis(pause_ms) };
        let mut before = 0;
        let pause = |keys: &usize| {
            before += keys;
            pace.pause_after(before - keys, *keys).as_micros()
        };
        parts.iter().map(pause).collect::<Vec<_>>()
    };
    assert_eq!(pauses_us(10, &[1000]), [10_000]);
    assert_eq!(pauses_us(10, &[128, 500, 372]), [512, 2_000, 7_488]);
    assert_eq!(pauses_us(1, &[128, 500, 372]), [128, 500, 372]);
    // A compaction of less than one step does not wait for a long interval.
    assert_eq!(pauses_us(60_000, &[128, 872]), [512, 59_999_488]);
}

/// These entries have left the mailbox, so the mailbox cannot keep the order.
#[test]
fn a_quick_turn_does_not_overtake_the_entries_that_a_turn_has_left() {
    let put = |index| {
        entry(index, Some(Request::Put(PutRequest { key: "k".into(), ..PutRequest::default() })))
    };
    let (thread, _reports, _work) = new_thread(0);
    let last = ENTRIES_PER_LOCK as u64 + 1;
    let entries = ApplyTask::Entries((1..=last).map(put).collect());
    thread.tasks.mailbox().send(entries).expect("the receiver exists");
    let mut running = thread.begin();
    let next = || vec![ApplyTask::Entries(vec![put(last + 1)])];

    assert_eq!(running.turn(), Flow::Continue);
    assert!(running.quick_turn(next()).is_err(), "an earlier entry is not applied");
    assert_eq!(running.turn(), Flow::Continue);
    assert!(matches!(running.quick_turn(next()), Ok(Flow::Continue)));
}
