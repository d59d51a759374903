//! Tests the hub with a fake history on one thread. The clock is paused and advances only when all
//! tasks are idle, so the tests do not wait.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::Poll;

use parking_lot::Mutex;
use prost::Message;

use super::state::{STREAM_BYTES, STREAM_RESPONSES};
use super::stream::UNREAD_BATCHES;
use super::*;
use crate::error::Error;
use crate::mvcc::watch::tests::{Client, Past, Seen, create_at_random};
use crate::mvcc::watch::{Compacted, Page, Watched};
use crate::os::task;
use crate::pb::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchResponse,
};
use crate::pb::mvccpb::Event;

/// A member that only serves watches.
struct Member {
    past: Arc<Mutex<Past>>,
    hub: HubHandle,
    feed: Feed,
}

impl History for Arc<Mutex<Past>> {
    fn revision(&self) -> i64 {
        self.lock().revision()
    }

    fn compact_revision(&self) -> i64 {
        self.lock().compact_revision()
    }

    fn changes_of(
        &self,
        watched: &Watched<'_>,
        from: i64,
        changes: usize,
        bytes: usize,
    ) -> Result<Page, Compacted> {
        self.lock().changes_of(watched, from, changes, bytes)
    }
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);

impl Member {
    fn start(seed: u64) -> Member {
        Member::with_limits(seed, Limits::default())
    }

    fn with_limits(seed: u64, limits: Limits) -> Member {
        let past = Arc::new(Mutex::new(Past::new()));
        let header: HeaderSource = Arc::new(|revision| ResponseHeader {
            cluster_id: 7,
            member_id: 8,
            revision,
            raft_term: 9,
        });
        let config =
            WatchConfig { progress_interval: PROGRESS_INTERVAL, max_request_bytes: 3 << 19, seed };
        let (hub, handle, feed) = WatchHub::with_limits(Arc::clone(&past), header, config, limits);
        // With a paused clock, the tests rely on the order of the tasks.
        match tokio::runtime::Handle::current().runtime_flavor() {
            tokio::runtime::RuntimeFlavor::MultiThread => task::spawn(hub.run()),
            _ => task::spawn(hub.run_without_threads()),
        };
        Member { past, hub: handle, feed }
    }

    fn put(&self, key: &str, value: &[u8]) {
        let mut past = self.past.lock();
        let previous = past.revision;
        let changes = past.write(&[(key, Some(value))]);
        self.feed.publish(previous, past.revision, changes.into());
    }

    /// Puts as if the hub were in a turn, so that the change goes to the feed queue.
    fn put_while_busy(&self, key: &str) {
        let hub = self.hub.shared.hub.get().unwrap().upgrade().unwrap();
        let _turn = hub.lock();
        self.put(key, b"");
    }

    fn revision(&self) -> i64 {
        self.past.lock().revision
    }

    /// Opens a stream with one watch, and waits until it is created.
    async fn watch(&self, request: WatchCreateRequest) -> WatchStream {
        let mut stream = self.hub.open_stream(None);
        stream.requests.send(create(request)).await.unwrap();
        let created = stream.responses.recv().await.unwrap();
        assert!(created.created && !created.canceled);
        stream
    }
}

fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}

fn cancel(watch_id: i64) -> WatchRequest {
    let cancel = WatchCancelRequest { watch_id };
    WatchRequest { request_union: Some(RequestUnion::CancelRequest(cancel)) }
}

fn progress() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

fn watch(key: &'static str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), start_revision, ..WatchCreateRequest::default() }
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    let events = response.events.iter().map(|event| Event::decode(event.clone()).unwrap());
    events.map(|event| event.kv.unwrap().mod_revision).collect()
}

/// Reads events up to revision `last`.
async fn read_through(stream: &mut WatchStream, last: i64) -> Vec<i64> {
    let mut got = Vec::new();
    while got.last() != Some(&last) {
        got.extend(revisions(&stream.responses.recv().await.unwrap()));
    }
    got
}

/// Lets the other tasks run until all are idle.
async fn idle() {
    tokio::time::sleep(Duration::from_nanos(1)).await;
}

#[tokio::test(start_paused = true)]
async fn events_come_at_once_with_complete_headers() {
    let member = Member::start(1);
    let began = Instant::now();
    let mut stream = member.watch(watch("a", 0)).await;
    member.put("b", b"");
    member.put("a", b"");
    let response = stream.responses.recv().await.unwrap();
    assert_eq!(revisions(&response), [3]);
    let header = ResponseHeader { cluster_id: 7, member_id: 8, revision: 3, raft_term: 9 };
    assert_eq!(response.header, Some(header));

    // Events from the history also arrive without waiting for a timer.
    let mut late = member.watch(watch("a", 1)).await;
    assert_eq!(revisions(&late.responses.recv().await.unwrap()), [3]);
    late.requests.send(progress()).await.unwrap();
    let response = late.responses.recv().await.unwrap();
    assert_eq!((response.watch_id, response.header.unwrap().revision), (-1, 3));
    late.requests.send(cancel(0)).await.unwrap();
    assert!(late.responses.recv().await.unwrap().canceled);
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn writes_reach_the_hub_only_while_a_stream_is_open() {
    let member = Member::start(1);
    let queued = || FEED_MESSAGES - member.feed.queue.capacity();
    for _ in 0..2 {
        member.put("a", b"");
        assert_eq!(queued(), 0);
        let missed = member.revision();

        let mut new = member.watch(watch("a", 0)).await;
        let mut old = member.watch(watch("a", missed)).await;
        member.put_while_busy("a");
        assert_eq!(queued(), 1);
        assert_eq!(read_through(&mut new, missed + 1).await, [missed + 1]);
        assert_eq!(read_through(&mut old, missed + 1).await, [missed, missed + 1]);
        drop((new, old));
        idle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_write_queues_its_events_without_the_hub_and_does_not_overtake_another() {
    let member = Member::start(1);
    let mut stream = member.watch(watch("a", 0)).await;
    member.put("a", b"");
    assert_eq!(revisions(&stream.responses.try_recv().unwrap()), [2]);
    assert_eq!(member.hub.stats().events_total.load(Ordering::Relaxed), 1);

    member.put_while_busy("a");
    member.put("a", b"");
    assert_eq!(stream.responses.try_recv(), None);
    assert_eq!(read_through(&mut stream, 4).await, [3, 4]);
}

#[tokio::test(start_paused = true)]
async fn the_hub_delivers_a_write_that_is_large_or_has_many_watchers() {
    let member = Member::start(1);
    let mut stream = member.watch(watch("a", 0)).await;
    member.put("a", &[0; crate::runtime::mailbox::QUICK_BYTES_MAX]);
    assert_eq!(stream.responses.try_recv(), None);
    assert_eq!(read_through(&mut stream, 2).await, [2]);

    let mut others = Vec::new();
    for _ in 0..quick::EVENTS_MAX {
        others.push(member.watch(watch("a", 0)).await);
    }
    member.put("a", b"");
    assert_eq!(stream.responses.try_recv(), None);
    assert_eq!(read_through(&mut stream, 3).await, [3]);
}

// etcd #21443: events kept for the next round of a slow watch were outdated (reverted).
#[tokio::test(start_paused = true)]
async fn what_the_feed_drops_is_read_from_history() {
    let member = Member::start(2);
    let mut stream = member.watch(watch("a", 0)).await;
    // The hub does not run before the next await.
    let last = 3 * FEED_MESSAGES as i64;
    while member.revision() < last {
        member.put_while_busy("a");
    }
    let dropped = member.hub.stats().feed_dropped_total.load(Ordering::Relaxed);
    assert_eq!(dropped, last as u64 - 1 - FEED_MESSAGES as u64);
    assert_eq!(read_through(&mut stream, last).await, Vec::from_iter(2..=last));
    // After that, the feed is used again.
    member.put("a", b"");
    assert_eq!(revisions(&stream.responses.recv().await.unwrap()), [last + 1]);
}

#[tokio::test(start_paused = true)]
async fn a_store_replaced_as_a_whole_is_read_from_history() {
    let member = Member::start(3);
    let mut stream = member.watch(watch("a", 0)).await;
    {
        let mut past = member.past.lock();
        for _ in 0..10 {
            past.write(&[("a", Some(b""))]);
        }
        member.feed.publish(past.revision, past.revision, Arc::new([]));
    }
    assert_eq!(read_through(&mut stream, 11).await, Vec::from_iter(2..=11));
}

// etcd #17529: events are lost when a stream is starved.
#[tokio::test(start_paused = true)]
async fn a_slow_reader_costs_a_queue_and_loses_nothing() {
    let member = Member::start(4);
    let mut slow = member.watch(watch("a", 0)).await;
    let mut quick = member.watch(watch("a", 0)).await;
    let last = 1 + 2 * STREAM_RESPONSES as i64;
    for revision in 2..=last {
        member.put("a", b"");
        assert_eq!(revisions(&quick.responses.recv().await.unwrap()), [revision]);
    }
    let stats = member.hub.stats();
    let count = |count: &AtomicUsize| count.load(Ordering::Relaxed);
    idle().await;
    assert_eq!(count(&stats.pending_events), STREAM_RESPONSES);
    assert_eq!((count(&stats.watchers), count(&stats.slow_watchers)), (2, 1));
    assert_eq!(read_through(&mut slow, last).await, Vec::from_iter(2..=last));
    idle().await;
    assert_eq!((count(&stats.pending_events), count(&stats.slow_watchers)), (0, 0));
    assert_eq!(stats.events_total.load(Ordering::Relaxed), 2 * (last as u64 - 1));
}

#[tokio::test(start_paused = true)]
async fn a_remote_client_that_stops_reading_gets_a_short_queue_and_loses_nothing() {
    let member = Member::start(1);
    let mut stream = member.watch(watch("a", 0)).await;
    stream.responses.set_remote();
    for _ in 0..3 * UNREAD_BATCHES {
        member.put("a", b"");
        idle().await;
    }
    assert_eq!(member.hub.stats().pending_events.load(Ordering::Relaxed), UNREAD_BATCHES);
    let last = member.revision();
    assert_eq!(read_through(&mut stream, last).await, Vec::from_iter(2..=last));
}

#[tokio::test(start_paused = true)]
async fn a_large_batch_of_writes_does_not_make_a_remote_client_fall_behind() {
    let member = Member::start(1);
    let mut stream = member.watch(watch("a", 0)).await;
    stream.responses.set_remote();
    let previous = member.revision();
    let write = |_| member.past.lock().write(&[("a", Some(b""))]);
    let changes: Vec<Change> = (0..4 * UNREAD_BATCHES).flat_map(write).collect();
    member.feed.publish(previous, member.revision(), changes.into());
    for revision in previous + 1..=member.revision() {
        assert_eq!(revisions(&stream.responses.recv().await.unwrap()), [revision]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_is_bounded_by_bytes_too() {
    let member = Member::start(5);
    let mut slow = member.watch(watch("a", 0)).await;
    let value = vec![0; STREAM_BYTES / 8];
    for _ in 0..100 {
        member.put("a", &value);
        idle().await;
    }
    assert_eq!(member.hub.stats().pending_events.load(Ordering::Relaxed), 8);
    assert_eq!(read_through(&mut slow, 101).await, Vec::from_iter(2..=101));
}

/// Allows all keys until the flag is set.
struct UntilRevoked(Arc<AtomicBool>);

impl Check for UntilRevoked {
    fn may_create(&mut self, _: &[u8], _: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn may_receive(&mut self, _: &[u8]) -> Result<(), Error> {
        if self.0.load(Ordering::SeqCst) { Err(Error::PermissionDenied) } else { Ok(()) }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_right_after_a_revocation_reaches_only_the_other_watchers() {
    let (member, is_revoked) = (Member::start(1), Arc::new(AtomicBool::new(false)));
    let mut other = member.watch(watch("k", 0)).await;
    let mut revoked = member.hub.open_stream(Some(Box::new(UntilRevoked(Arc::clone(&is_revoked)))));
    revoked.requests.send(create(watch("k", 0))).await.unwrap();
    assert!(revoked.responses.recv().await.unwrap().created);
    is_revoked.store(true, Ordering::SeqCst);
    member.feed.publish_auth_change();
    // The hub's task has not run since, so this thread tries to deliver the write.
    member.put("k", b"secret");

    assert_eq!(revoked.responses.recv().await, None);
    assert_eq!(revoked.responses.denial(), Some(Error::PermissionDenied));
    assert_eq!(read_through(&mut other, member.revision()).await, [member.revision()]);
}

#[test]
fn a_full_queue_calls_the_hub_once_when_half_of_it_is_read() {
    let (control_sender, mut control) = mpsc::unbounded_channel();
    let handle = HubHandle { control: control_sender, shared: Arc::default() };
    let (WatchStream { requests: _requests, mut responses }, hub_end) = handle.new_stream(None);
    let header: HeaderSource = Arc::new(|_| ResponseHeader::default());
    let outbox =
        StreamOutbox { queue: hub_end.responses, gate: hub_end.gate, header, permissions: None };
    for _ in 0..3 {
        while outbox.has_room() {
            outbox.push(WatchResponse::default());
        }
        for left in (0..STREAM_RESPONSES).rev() {
            assert!(control.try_recv().is_err(), "the reader still has {left} responses");
            responses.try_recv().unwrap();
            if left < STREAM_RESPONSES / 2 {
                break;
            }
        }
        assert!(matches!(control.try_recv(), Ok(Control::Serve(_))));
        while responses.try_recv().is_some() {}
        assert!(control.try_recv().is_err(), "the hub is notified only once");
        outbox.gate.attention.store(false, Ordering::SeqCst);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_wait_while_answers_are_not_read() {
    let member = Member::start(6);
    let mut stream = member.hub.open_stream(None);
    let requests = stream.requests.clone();
    let total = 2 * STREAM_RESPONSES as i64;
    let sender = task::spawn(async move {
        for _ in 0..total {
            requests.send(create(watch("a", 0))).await.unwrap();
        }
    });
    idle().await;
    assert!(!sender.is_finished());
    assert_eq!(member.hub.stats().watchers.load(Ordering::Relaxed), STREAM_RESPONSES);
    for id in 0..total {
        let response = stream.responses.recv().await.unwrap();
        assert_eq!((response.created, response.watch_id), (true, id), "in request order");
    }
    sender.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn progress_notifications_come_in_the_interval_and_to_the_quiet_only() {
    let member = Member::start(7);
    let began = Instant::now();
    let request = WatchCreateRequest { progress_notify: true, ..watch("a", 0) };
    let mut stream = member.watch(request).await;
    let mut silent = member.watch(watch("a", 0)).await;
    member.put("b", b"");
    let response = stream.responses.recv().await.unwrap();
    let first = began.elapsed();
    assert_eq!((response.watch_id, response.header.unwrap().revision), (0, 2));
    assert!(response.events.is_empty());
    let around = |elapsed: Duration, intervals: u32| {
        let off = elapsed.abs_diff(PROGRESS_INTERVAL * intervals);
        assert!(
            off <= PROGRESS_INTERVAL * intervals / 10 + Duration::from_millis(1),
            "{elapsed:?}"
        );
    };
    around(first, 1);
    member.put("a", b"");
    assert_eq!(revisions(&stream.responses.recv().await.unwrap()), [3]);
    assert_eq!(stream.responses.recv().await.unwrap().header.unwrap().revision, 3);
    around(began.elapsed() - first, 2);
    assert_eq!(revisions(&silent.responses.recv().await.unwrap()), [3]);
    assert_eq!(silent.responses.try_recv(), None);
}

#[tokio::test(start_paused = true)]
async fn after_a_progress_request_only_a_watch_cache_hears_of_each_revision_for_a_short_time() {
    let member = Member::start(7);
    // From Kubernetes 1.38 on, it does not ask for `prev_kv`.
    let cache = WatchCreateRequest {
        range_end: "/registry/b".into(),
        progress_notify: true,
        ..watch("/registry/a", 0)
    };
    let mut others = Vec::new();
    for request in [
        WatchCreateRequest { range_end: "".into(), ..cache.clone() },
        WatchCreateRequest { key: "/a".into(), ..cache.clone() },
        WatchCreateRequest { progress_notify: false, ..cache.clone() },
    ] {
        let mut other = member.watch(request).await;
        other.requests.send(progress()).await.unwrap();
        other.responses.recv().await.unwrap();
        others.push(other);
    }
    others.push(member.watch(cache.clone()).await);
    let mut stream = member.watch(cache).await;
    // The watch ID, the revision and the number of events of each response to a put.
    let put = async |stream: &mut WatchStream, key| {
        member.put(key, b"");
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        let responses = std::iter::from_fn(|| stream.responses.try_recv());
        Vec::from_iter(
            responses.map(|one| (one.watch_id, one.header.unwrap().revision, one.events.len())),
        )
    };
    let ask = async |stream: &mut WatchStream| {
        stream.requests.send(progress()).await.unwrap();
        assert_eq!(stream.responses.recv().await.unwrap().watch_id, -1);
    };
    ask(&mut stream).await;
    assert_eq!(put(&mut stream, "z").await, [(0, 2, 0)]);
    assert!(others.iter_mut().all(|other| other.responses.try_recv().is_none()));
    assert_eq!(put(&mut stream, "/registry/a").await, [(0, 3, 1), (0, 3, 0)]);
    tokio::time::sleep(early_progress::WINDOW).await;
    assert_eq!(put(&mut stream, "z").await, []);

    ask(&mut stream).await;
    for _ in 0..early_progress::NOTIFICATIONS_MAX {
        assert_eq!(put(&mut stream, "z").await, [(0, member.revision(), 0)]);
    }
    assert_eq!(put(&mut stream, "z").await, []);
}

#[tokio::test(start_paused = true)]
async fn intervals_are_spread_by_the_seed() {
    let config =
        |seed| WatchConfig { progress_interval: PROGRESS_INTERVAL, max_request_bytes: 1, seed };
    let mut random = Rng::new(42);
    let spread: BTreeSet<_> = (0..1000).map(|_| interval(&config(42), &mut random)).collect();
    assert!(*spread.first().unwrap() >= PROGRESS_INTERVAL * 9 / 10);
    assert!(*spread.last().unwrap() <= PROGRESS_INTERVAL * 11 / 10);
    assert!(spread.len() > 100);
    let mut again = Rng::new(42);
    assert!(spread.contains(&interval(&config(42), &mut again)));
    let tiny = WatchConfig { progress_interval: Duration::ZERO, ..config(1) };
    assert!(interval(&tiny, &mut again) >= MIN_PROGRESS_INTERVAL * 9 / 10);
}

#[tokio::test(start_paused = true)]
async fn closing_the_hub_ends_all_streams() {
    let member = Member::start(8);
    let mut stream = member.watch(watch("a", 0)).await;
    member.put("a", b"");
    idle().await;
    member.hub.close();
    assert_eq!(revisions(&stream.responses.recv().await.unwrap()), [2], "queued before the end");
    assert_eq!(stream.responses.recv().await, None);
    assert_eq!(stream.requests.send(progress()).await, Err(StreamEnded));
    let mut late = member.hub.open_stream(None);
    assert_eq!(late.responses.recv().await, None);
    assert_eq!(late.requests.send(progress()).await, Err(StreamEnded));
    member.put("a", b"");
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_feed_ends_all_streams() {
    let member = Member::start(9);
    let mut stream = member.watch(watch("a", 0)).await;
    drop(member.feed);
    assert_eq!(stream.responses.recv().await, None);
}

#[tokio::test(start_paused = true)]
async fn dropping_the_responses_ends_the_stream_and_dropping_the_requests_does_not() {
    let member = Member::start(10);
    let WatchStream { requests, mut responses } = member.watch(watch("a", 0)).await;
    drop(requests);
    member.put("a", b"");
    assert_eq!(revisions(&responses.recv().await.unwrap()), [2]);
    let stats = member.hub.stats();
    let open = || (stats.streams.load(Ordering::Relaxed), stats.watchers.load(Ordering::Relaxed));
    idle().await;
    assert_eq!(open(), (1, 1));
    member.put("a", b"");
    idle().await;
    drop(responses);
    member.put("a", b"");
    idle().await;
    assert_eq!(open(), (0, 0));
    assert_eq!(stats.pending_events.load(Ordering::Relaxed), 0);
}

/// Combines concurrent writers, dropped messages, compactions, and clients that read at their own
/// pace. Each client is checked against the model.
#[tokio::test(start_paused = true)]
async fn watches_are_what_they_promise_with_everyone_at_work() {
    let mut seen = Seen::default();
    let mut dropped = 0;
    for seed in 0..30 {
        println!("seed {seed}");
        let mut random = Rng::new(seed);
        let limits = match random.below(3) {
            0 => Limits::default(),
            _ => Limits { responses: 1 + random.below(20), bytes: 300 + random.below(10_000) },
        };
        let member = Member::with_limits(seed, limits);
        let mut clients: Vec<(WatchStream, Client)> = Vec::new();
        for _ in 0..400 {
            match random.below(12) {
                0 if clients.len() < 5 => {
                    clients.push((member.hub.open_stream(None), Client::default()))
                }
                0..=3 => {
                    // Some bursts are larger than the feed queue.
                    let burst =
                        if random.one_in(40) { FEED_MESSAGES + 10 } else { random.below(4) };
                    for _ in 0..burst {
                        let mut past = member.past.lock();
                        let previous = past.revision;
                        let changes = past.write_at_random(&mut random);
                        if past.revision > previous {
                            member.feed.publish(previous, past.revision, changes.into());
                        }
                    }
                }
                4 if random.one_in(3) => {
                    let mut past = member.past.lock();
                    let span = past.revision - past.compact_revision.max(0);
                    if span > 0 {
                        past.compact_revision = past.revision - random.below(span as usize) as i64;
                    }
                }
                5..=7 if !clients.is_empty() => {
                    let nth = random.below(clients.len());
                    let (stream, client) = &mut clients[nth];
                    let request = match random.below(6) {
                        0 => cancel(random.below(6) as i64),
                        1 | 2 => progress(),
                        _ => create(create_at_random(&mut random, member.revision())),
                    };
                    let compact_revision = member.past.compact_revision();
                    // Only requests that can be queued at once, because no task reads them in the
                    // meantime.
                    let created = match &request.request_union {
                        Some(RequestUnion::CreateRequest(create)) => Some(create.clone()),
                        _ => None,
                    };
                    let mut send = std::pin::pin!(stream.requests.send(request));
                    let sent = poll_fn(|context| Poll::Ready(send.as_mut().poll(context))).await;
                    if let (Poll::Ready(Ok(())), Some(create)) = (sent, created) {
                        client.creates(&create, compact_revision);
                    }
                }
                8 if !clients.is_empty() && random.one_in(10) => {
                    let nth = random.below(clients.len());
                    seen.add(clients.swap_remove(nth).1.seen);
                }
                9 if random.one_in(4) => tokio::time::advance(PROGRESS_INTERVAL).await,
                10 => tokio::task::yield_now().await,
                _ if !clients.is_empty() => {
                    let nth = random.below(clients.len());
                    let (stream, client) = &mut clients[nth];
                    for _ in 0..random.below(20) {
                        let Some(response) = stream.responses.try_recv() else { break };
                        client.got(response, &member.past.lock());
                    }
                }
                _ => {}
            }
        }
        loop {
            idle().await;
            let mut read = false;
            for (stream, client) in &mut clients {
                while let Some(response) = stream.responses.try_recv() {
                    client.got(response, &member.past.lock());
                    read = true;
                }
            }
            if !read {
                break;
            }
        }
        let past = member.past.lock();
        for (_, client) in &clients {
            client.finished(&past, past.revision);
            seen.add(client.seen);
        }
        let stats = member.hub.stats();
        assert_eq!(stats.slow_watchers.load(Ordering::Relaxed), 0);
        assert_eq!(stats.pending_events.load(Ordering::Relaxed), 0);
        dropped += stats.feed_dropped_total.load(Ordering::Relaxed);
    }
    println!("{seen:?}, {dropped} dropped");
    let Seen { events, progress, periodic, compacted, refused, canceled, .. } = seen;
    for count in [progress, periodic, compacted, refused, canceled] {
        assert!(count > 10, "every kind of event must occur");
    }
    assert!(events > 10_000 && dropped > 0);
}

/// Runs the hub, the apply thread and the readers on separate threads and checks that no wake-up is
/// lost. A lost wake-up would make this test hang. The queues are so small that they are often full
/// or empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn nobody_sleeps_through_a_wake_up() {
    let member = Member::with_limits(11, Limits { responses: 2, bytes: 1 << 20 });
    let mut readers = Vec::new();
    let last = 20_000;
    for _ in 0..4 {
        let mut stream = member.watch(watch("a", 1)).await;
        readers.push(task::spawn(async move {
            let mut next = 2;
            while next <= last {
                for revision in revisions(&stream.responses.recv().await.unwrap()) {
                    assert_eq!(revision, next);
                    next += 1;
                }
            }
        }));
    }
    let apply = std::thread::spawn(move || {
        while member.revision() < last {
            member.put("a", b"");
            // Let the hub run far enough that there is data to lose.
            if member.revision() % 3 == 0 {
                std::thread::yield_now();
            }
        }
        member
    });
    for reader in readers {
        reader.await.unwrap();
    }
    apply.join().unwrap();
}
