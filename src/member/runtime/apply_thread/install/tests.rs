use std::sync::mpsc::{self, sync_channel};
use std::thread;
use std::time::Duration;

use prost::Message as _;

use super::*;
use crate::log::Entry;
use crate::os::task;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{
    Command, CommandHeader, Identity, MemberChange, MemberRecord, command::Request,
};
use crate::pb::mvccpb::Event;
use crate::raft::Role;
use crate::runtime::apply_thread::CompactionPace;
use crate::runtime::checkpoint_thread::Checkpointer;
use crate::runtime::mailbox::{Mailbox, mailbox};
use crate::runtime::messages::{ApplyTask, CheckpointTask};
use crate::runtime::resident::Resident;
use crate::runtime::shared::MemberHandles;
use crate::runtime::waiters::Answer;
use crate::runtime::watch_history::StateHistory;
use crate::runtime::watch_hub::{HubHandle, Responses, WatchConfig, WatchHub};
use crate::snapshot::hashes::{HashedCompactions, hasher};
use crate::state::StateMachine;
use crate::state::auth::store::tests::history;

fn put(index: u64) -> Entry {
    let put = PutRequest { key: "k".into(), value: index.to_string().into(), ..Default::default() };
    entry(index, Request::Put(put))
}

fn entry(index: u64, request: Request) -> Entry {
    let command = Command { request: Some(request), ..Command::default() };
    let data = command.encode_to_vec().into();
    Entry { index, term: 1, kind: 0, data, context: Default::default() }
}

/// The state after puts up to `index`, which create one revision each, starting with 2. The last
/// entry is a compaction if `compact_revision` is set.
fn state_at(index: u64, compact_revision: Option<i64>) -> StateMachine {
    let mut state = StateMachine::of_new_member();
    let mut entries: Vec<Entry> = (1..=index).map(put).collect();
    if let Some(revision) = compact_revision {
        let compaction = CompactionRequest { revision, physical: false };
        entries.push(entry(index + 1, Request::Compaction(compaction)));
    }
    for entry in entries {
        let command = Command::decode(entry.data).expect("a command");
        let mark = crate::log::LogId { index: entry.index, term: 1 };
        state.apply(mark, command, &mut Default::default()).expect("applied");
    }
    state
}

/// The state after these requests, the first of which has the index 1.
fn state_after(requests: &[Request]) -> StateMachine {
    let mut state = StateMachine::of_new_member();
    for (index, request) in (1..).zip(requests) {
        let command = Command { request: Some(request.clone()), ..Command::default() };
        let mark = crate::log::LogId { index, term: 1 };
        state.apply(mark, command, &mut Default::default()).expect("applied");
    }
    state
}

/// A running apply thread with a watch hub.
struct Bench {
    shared: MemberHandles,
    tasks: Mailbox<ApplyTask>,
    hub: HubHandle,
    checkpoints: mpsc::Receiver<CheckpointTask>,
    thread: thread::JoinHandle<()>,
}

impl Bench {
    /// Must be called within a tokio runtime.
    fn new() -> Bench {
        let shared = MemberHandles::of_new_member();
        // The entries of these tests begin at index 1.
        shared.state.write().apply_empty(crate::log::LogId::default());
        let config =
            WatchConfig { progress_interval: Duration::MAX, max_request_bytes: 1 << 20, seed: 1 };
        let history =
            StateHistory::new(&shared.state, crate::values::ReadCache::new(0).into(), |error| {
                panic!("{error}")
            });
        let header = Arc::new(|revision| crate::pb::etcdserverpb::ResponseHeader {
            revision,
            ..Default::default()
        });
        let (task, hub, feed) = WatchHub::new(history, header, config);
        task::spawn(task.run());
        let (hashes, _work) =
            hasher(Arc::clone(&shared.state), Arc::default(), HashedCompactions::All);
        let (tasks, receiver) = mailbox();
        let (checkpoint, checkpoints) = mpsc::channel();
        let thread = ApplyThread {
            shared: shared.clone(),
            tasks: receiver,
            raft: mailbox().0,
            feed,
            recovered_index: 0,
            hashes,
            checkpointer: Checkpointer::new(
                checkpoint,
                Arc::default(),
                Arc::default(),
                10_000,
                0,
                0,
            ),
            resident: Resident::new(usize::MAX),
            pace: CompactionPace { keys_per_step: 1000, pause: Duration::from_millis(1) },
            slow_apply: Duration::MAX,
        };
        let thread = thread::spawn(move || thread.run());
        Bench { shared, tasks, hub, checkpoints, thread }
    }

    fn apply(&self, indexes: std::ops::RangeInclusive<u64>) {
        self.tasks.send(ApplyTask::Entries(indexes.map(put).collect())).expect("it runs");
    }

    fn install(&self, state: StateMachine) {
        let (done, wait) = sync_channel(1);
        let replacement = Box::new(Replacement { state, done });
        self.tasks.send(ApplyTask::Install(replacement)).expect("it runs");
        wait.recv().expect("the state is replaced");
    }

    async fn watch(&self, start_revision: i64) -> Responses {
        let stream = self.hub.open_stream(None);
        let create =
            WatchCreateRequest { key: "k".into(), start_revision, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        stream.requests.send(request).await.expect("the hub runs");
        let mut responses = stream.responses;
        assert!(next(&mut responses).await.created);
        responses
    }

    fn end(self) {
        self.tasks.send(ApplyTask::Stop).expect("it runs");
        self.thread.join().expect("no panic");
        for task in self.checkpoints.try_iter() {
            if let CheckpointTask::Write(cut, _) = task {
                assert!(cut.head.applied_index > 0);
            }
        }
    }
}

async fn next(responses: &mut Responses) -> WatchResponse {
    responses.recv().await.expect("the hub runs")
}

/// The revisions of the events up to `last`, in the order received.
async fn revisions_to(responses: &mut Responses, last: i64) -> Vec<i64> {
    let mut revisions = Vec::new();
    while revisions.last() != Some(&last) {
        let response = next(responses).await;
        assert!(!response.canceled, "after {revisions:?}");
        for event in response.events {
            let kv = Event::decode(event).expect("an event").kv.expect("a key");
            revisions.push(kv.mod_revision);
        }
    }
    revisions
}

/// A watch that continues across an installation receives each revision once and in order.
// etcd #15271: a watch goes back in time when its member installs a snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_goes_on_through_an_install_without_gap_or_repetition() {
    let bench = Bench::new();
    bench.apply(1..=10);
    let (mut live, mut behind) = (bench.watch(0).await, bench.watch(2).await);
    bench.apply(11..=12);
    // The live watch starts somewhere between revisions 2 and 14. Use the first one that it shows.
    bench.install(state_at(100, None));
    // An obsolete state that arrives late.
    bench.install(state_at(50, None));
    assert_eq!(bench.shared.state.blocking_read().applied().index, 100);
    assert_eq!(*bench.shared.published.applied.borrow(), 100);
    bench.apply(101..=110);
    assert_eq!(revisions_to(&mut behind, 111).await, (2..=111).collect::<Vec<_>>());
    let seen = revisions_to(&mut live, 111).await;
    let first = *seen.first().expect("some");
    assert!(first <= 14, "started at {first}");
    assert_eq!(seen, (first..=111).collect::<Vec<_>>());
    bench.end();
}

/// A watcher whose missed events are compacted in the new state is cancelled with an error. A
/// watcher that starts later is not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_whose_history_is_gone_is_cancelled() {
    let bench = Bench::new();
    bench.apply(1..=10);
    let mut applied = bench.shared.published.applied.subscribe();
    applied.wait_for(|applied| *applied == 10).await.expect("it runs");
    let (mut early, mut late) = (bench.watch(0).await, bench.watch(80).await);
    bench.install(state_at(100, Some(60)));
    let response = next(&mut early).await;
    assert!(response.canceled && response.compact_revision == 60, "{response:?}");
    assert_eq!(revisions_to(&mut late, 101).await, (80..=101).collect::<Vec<_>>());
    bench.end();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_go_on_or_are_told_and_proposers_are_told() {
    let bench = Bench::new();
    bench.apply(1..=70);
    let mut applied = bench.shared.published.applied.subscribe();
    applied.wait_for(|applied| *applied == 70).await.expect("it runs");
    let at = |revision| {
        let state = bench.shared.state.blocking_read();
        state.store().get(b"k", revision).map(|version| version.kv.clone())
    };
    let (old, new) = (bench.shared.pins.pin(59), bench.shared.pins.pin(65));
    let before = at(65);
    let header: CommandHeader = bench.shared.waiters.next_header();
    let until = tokio::time::Instant::now() + Duration::from_secs(60);
    let answer =
        bench.shared.waiters.register(&header, 10, 1, until, None).expect("there is space");
    bench.install(state_at(100, Some(60)));
    assert!(old.is_lost() && !new.is_lost());
    assert_eq!(at(65), before);
    assert!(matches!(answer.await.expect("an answer"), Answer::Lost(Error::Timeout)));
    // Versions that a reader needs are kept, and removed afterwards.
    let mut removed = bench.shared.published.removed_below.subscribe();
    drop((old, new));
    removed.wait_for(|removed| *removed == 60).await.expect("it runs");
    bench.end();
}

/// Requests are checked against these copies, without the state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissions_and_removed_members_of_a_snapshot_count_at_once() {
    let learner = MemberRecord {
        id: 9,
        peer_urls: vec!["http://b:1".to_owned()],
        is_learner: true,
        ..Default::default()
    };
    let change =
        |change| Request::MemberChange(MemberChange { change: Some(change), max_learners: None });
    let mut requests = history();
    requests.extend([change(Change::Add(learner)), change(Change::Remove(9))]);
    let bench = Bench::new();
    bench.install(state_after(&requests));
    assert!(bench.shared.published.is_auth_enabled());
    assert!(bench.shared.published.is_removed(9));

    let may_renew = || {
        let outline = bench.shared.state.outline();
        let alice = Identity { user: "alice".into(), auth_revision: outline.auth.revision() };
        bench.shared.lease_keys.may_write(&outline, &alice, 7)
    };
    requests.push(Request::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 }));
    bench.install(state_after(&requests));
    assert!(may_renew(), "the lease has no key");
    requests.push(Request::Put(PutRequest {
        key: "secret".into(),
        lease: 7,
        ..Default::default()
    }));
    bench.install(state_after(&requests));
    assert!(!may_renew(), "the lease has a key that she may not write");
    bench.end();
}

/// Another member can acknowledge the revocation while this one still deletes the keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_cannot_be_renewed_once_its_revocation_has_begun() {
    let bench = Bench::new();
    let shared = &bench.shared;
    bench.install(state_after(&[Request::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 600 })]));
    shared.published.role.send_replace(Role { leader: 1, is_leader: true, term: 1 });
    shared.leases.take_over(1, &shared.state, Duration::ZERO).await;
    assert!(shared.leases.remaining(7).is_some());
    // The gap before the second entry stops the thread in the middle of this batch.
    let revoke = entry(2, Request::LeaseRevoke(LeaseRevokeRequest { id: 7 }));
    bench.tasks.send(ApplyTask::Entries(vec![revoke, put(4)])).expect("it runs");
    bench.thread.join().expect_err("an invariant is violated");
    assert_eq!(shared.leases.remaining(7), None);
}
