//! The watch hub: one task that serves all watch streams of this member.
//!
//! ```text
//!   apply thread ── Feed::publish ──> feed queue ─┐
//!                                                 ├─> hub task ──> queue of a stream ──> Responses
//!   Requests::send ──> queue of a stream ─────────┘      │
//!                                                        └── History: missed events
//! ```
//!
//! The pure [`Watchers`] decide the effect of each request and change. This module adds the queues
//! and these rules for waiting:
//!
//! * Only a client with a request waits for the hub. The feed queue accepts what fits and drops the
//!   rest. Every message names the revision that it follows, so the hub sees a gap and reads the
//!   history instead. A dropped message costs time, but no event is lost.
//! * The hub does not wait for clients. A stream whose queue is full gets nothing more until its
//!   reader has emptied half of it, which wakes the hub; the stream's watchers then read the
//!   history. The hub handles a stream's requests only while its queue has space, so there is
//!   always space for a response, after the events that were sent before it.
//! * While the memory is low, a stream gets no events either, and its watchers fall behind in the same way. Nothing
//!   reports that memory is free again, so the hub checks that at intervals ([`memory`]).
//! * There is no other polling. The hub sleeps until it has work, or until the next periodic progress
//!   notification. While no stream is open, writes do not wake it.
//!
//! The hub works in turns of limited size: some requests, some feed messages, and one read of the
//! history for streams that are behind. So no kind of work delays the others for longer than a
//! turn. Turns that read the history or the disk, or deliver a large write, run on a thread that may
//! block.
//!
//! Waking the hub takes longer than delivering one event. So while the hub has nothing else to deliver, the apply
//! thread does that itself for a small write with few watchers ([`quick`]).
//!
//! The *history* is the store's past changes. The *position* of the watchers is the revision up to which the hub has
//! delivered changes. A watcher is *live* if it gets changes as they are delivered, and *behind* if it must read them
//! from the history. A stream's *gate* counts its queued responses for flow control.
//!
//! A slow client delays others only while its events are read from disk. It loses no event, unless a compaction removes events that it has yet to
//! read: then its watch is cancelled, as in etcd.
//!
//! Watches are served from this member's own state, like serializable reads: a member that is behind sends its
//! events later.

// etcd #20067 (the watcher count is decremented twice when a cancel and a close coincide) cannot
// occur here: the count is the size of the registry.
// etcd #13541 (a lock is released too early: segmentation fault) cannot occur here: `src/lib.rs`
// forbids unsafe code, and the watchers are only reached through the hub's lock.

mod admission;
mod early_progress;
mod feed;
mod memory;
mod permissions;
mod quick;
mod state;
mod stream;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::admission::NoMemory;
use self::early_progress::EarlyProgress;
pub use self::feed::Feed;
use self::feed::FeedMessage;
pub(crate) use self::permissions::Check;
use self::permissions::Permissions;
use self::state::{HubState, Limits};
pub(crate) use self::stream::HeaderSource;
use self::stream::{Control, HubEnd, StreamOutbox};
pub use self::stream::{HubHandle, Requests, Responses, StreamEnded, WatchStream};
use crate::mvcc::watch::{
    Compacted, History, Outbox, Page, StreamId, Watched, Watchers, change_bytes,
};
use crate::mvcc::{Change, is_after_missing_jump};
use crate::os::task;
use crate::pb::etcdserverpb::WatchRequest;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::random::Rng;
use crate::values::{Kv, is_short_read};

/// Maximum messages from the apply thread in the feed queue. A message only references records that
/// the store holds too.
pub(crate) const FEED_MESSAGES: usize = 1024;

/// Maximum feed changes that the hub delivers in one turn. A single message may exceed it.
pub(crate) const TURN_CHANGES: usize = 512;

/// Maximum bytes of feed records that the hub delivers in one turn. A single message may exceed it.
pub(crate) const TURN_BYTES: usize = 1 << 20;

/// A feed message with more changes is delivered on a thread that may block.
const TASK_CHANGES_MAX: usize = 4096;

/// Maximum streams that the hub handles in one turn.
pub(crate) const TURN_STREAMS: usize = 256;

/// Maximum requests of one stream that the hub handles in one turn.
pub(crate) const TURN_REQUESTS: usize = 64;

/// A response is split when it exceeds the largest request by more than this, in bytes, if the
/// client allows that; as in etcd.
const FRAGMENT_OVERHEAD_BYTES: usize = 512 << 10;

/// Minimum interval of periodic progress notifications; as in etcd.
pub(crate) const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Settings of the hub.
#[derive(Debug, Clone)]
pub struct WatchConfig {
    /// Interval of progress notifications for idle watchers with `progress_notify`. It varies by
    /// 10% in both directions, so that streams opened together do not stay in step. At least
    /// [`MIN_PROGRESS_INTERVAL`].
    pub progress_interval: Duration,
    /// The largest request that a client may send, in bytes. Responses that exceed it by more than
    /// 512 KiB are split, if the client allows that.
    pub max_request_bytes: usize,
    /// Seed for the variation of the intervals.
    pub seed: u64,
}

/// The hub's data for one stream.
struct HubStream {
    outbox: StreamOutbox,
    requests: mpsc::Receiver<WatchRequest>,
    /// Whether the stream has an entry in `progress_timers`.
    has_progress_timer: bool,
}

/// The hub. [`WatchHub::run`] is its task.
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub struct WatchHub<H> {
    history: H,
    header: HeaderSource,
    config: WatchConfig,
    random: Rng,
    shared: Arc<HubState>,
    feed: mpsc::Receiver<FeedMessage>,
    control: mpsc::UnboundedReceiver<Control>,
    watchers: Watchers<StreamOutbox>,
    streams: HashMap<StreamId, HubStream>,
    /// The time of each stream's next progress notifications.
    progress_timers: BTreeSet<(Instant, StreamId)>,
    early_progress: EarlyProgress,
    /// The next feed message, if it was left for a turn that may block.
    postponed: Option<FeedMessage>,
    /// Whether the last turn has left work that may block.
    needs_blocking_turn: bool,
}

/// A history that reads only from the page cache.
struct PageCacheOnly<'a, H> {
    history: &'a H,
    /// Whether the last `load` failed, because it needed the disk or was too large.
    has_missed: Cell<bool>,
}

impl<H: History> History for PageCacheOnly<'_, H> {
    fn revision(&self) -> i64 {
        self.history.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.history.compact_revision()
    }

    /// Returns an empty page, because this type is only used to load values.
    fn changes_of(
        &self,
        _: &Watched<'_>,
        from: i64,
        _: usize,
        _: usize,
    ) -> Result<Page, Compacted> {
        Ok(Page { changes: Vec::new(), through: from - 1 })
    }

    /// Loads the values if they are few, small and in the page cache. Otherwise returns `false` and sets
    /// `has_missed`, so that the hub retries on a thread that may block.
    fn load(&self, mut on_disk: Vec<&mut Kv>) -> bool {
        let bytes = on_disk.iter().map(|kv| kv.len()).sum();
        let is_loaded =
            is_short_read(on_disk.len(), bytes) && on_disk.iter_mut().all(|kv| kv.load_now());
        self.has_missed.set(!is_loaded);
        is_loaded
    }
}

impl<H: History + Send + 'static> WatchHub<H> {
    /// Creates a hub that starts at the latest revision of `history`, with its handle and feed.
    pub fn new(history: H, header: HeaderSource, config: WatchConfig) -> (Self, HubHandle, Feed) {
        Self::with_limits(history, header, config, Limits::default())
    }

    /// Like `new`, but with the given limits for each stream's response queue.
    fn with_limits(
        history: H,
        header: HeaderSource,
        config: WatchConfig,
        limits: Limits,
    ) -> (Self, HubHandle, Feed) {
        let (feed_sender, feed) = mpsc::channel(FEED_MESSAGES);
        let (control_sender, control) = mpsc::unbounded_channel();
        let shared = Arc::new(HubState { limits, ..HubState::default() });
        let fragment_bytes = config.max_request_bytes.saturating_add(FRAGMENT_OVERHEAD_BYTES);
        let hub = WatchHub {
            watchers: Watchers::new(history.revision(), fragment_bytes),
            random: Rng::new(config.seed),
            history,
            header,
            config,
            shared: Arc::clone(&shared),
            feed,
            control,
            streams: HashMap::new(),
            progress_timers: BTreeSet::new(),
            early_progress: EarlyProgress::default(),
            postponed: None,
            needs_blocking_turn: false,
        };
        let handle = HubHandle { control: control_sender, shared: Arc::clone(&shared) };
        (hub, handle, Feed { queue: feed_sender, shared })
    }

    /// Runs until the hub is closed or the [`Feed`] is dropped, then ends all streams.
    pub async fn run(self) {
        self.run_with(|hub| async {
            // A violated invariant must not call the panic hook, with which an embedding program may exit. So the
            // blocking thread uses `without_hook`, and its panic is resumed below, in this task.
            match task::spawn_blocking(move || {
                crate::invariant::without_hook(|| hub.lock().blocking_turns())
            })
            .await
            {
                Ok(done) => Some(done),
                // Propagate a panic. Any other error means that the runtime is shutting down.
                Err(error) => std::panic::resume_unwind(error.try_into_panic().ok()?),
            }
        })
        .await;
    }

    /// Like [`WatchHub::run`], but deterministic: blocking turns run in the task too.
    #[cfg(test)]
    pub(crate) async fn run_without_threads(self) {
        self.run_with(|hub| async move { Some(hub.lock().blocking_turns()) }).await;
    }

    /// The hub's main loop. `blocking_turns` runs on a thread that may block, and returns whether there
    /// may be more work, or `None` if the runtime is shutting down.
    async fn run_with<F>(self, blocking_turns: impl Fn(Arc<Mutex<Self>>) -> F)
    where
        F: Future<Output = Option<bool>>,
    {
        let shared = Arc::clone(&self.shared);
        let hub = Arc::new(Mutex::new(self));
        shared.hub.get_or_init(|| Arc::<Mutex<Self>>::downgrade(&hub));
        while !shared.closed.load(Ordering::SeqCst) {
            // This turn runs on the async runtime, so it must not block (`false`). It sets `needs_blocking_turn` if
            // it leaves work that may block.
            let mut more = hub.lock().turn(false);
            if hub.lock().needs_blocking_turn {
                let Some(has_more) = blocking_turns(Arc::clone(&hub)).await else { return };
                more = has_more;
            }
            if more {
                tokio::task::yield_now().await;
                continue;
            }
            let woken = shared.wake.notified();
            let next_timer = hub.lock().next_timer();
            match next_timer {
                Some(at) => {
                    // After a timeout or a wake-up, the next turn finds the work.
                    let _ = timeout_at(at, woken).await;
                }
                None => woken.await,
            }
        }
    }

    /// When the hub has work without being woken.
    fn next_timer(&self) -> Option<Instant> {
        let progress = self.progress_timers.first().map(|&(at, _)| at);
        progress.into_iter().chain(self.shared.starved.lock().retry_at()).min()
    }

    /// Runs one turn that may block, and more while watchers catch up. Returns whether there may be more work.
    fn blocking_turns(&mut self) -> bool {
        loop {
            let more = self.turn(true);
            // `has_turns` is true while streams with watchers that are behind wait for a read of the history.
            if !more || !self.watchers.has_turns() || self.shared.closed.load(Ordering::SeqCst) {
                return more;
            }
        }
    }

    /// Does a limited amount of the waiting work. Returns whether there may be more. Without `may_block`, work that
    /// could block is left undone, and `needs_blocking_turn` is set.
    fn turn(&mut self, may_block: bool) -> bool {
        self.needs_blocking_turn = false;
        let mut more = self.handle_control_messages();
        more |= self.drain_feed(may_block);
        self.resume_starved();
        if may_block {
            // `catch_up` reads the history once for watchers that are behind, and `has_turns` says whether more
            // streams wait for such a read. A watcher that a read did not advance waits for the next wake-up, because
            // the history is not available yet.
            more |= self.watchers.catch_up(&self.history) && self.watchers.has_turns();
        } else {
            self.needs_blocking_turn |= self.watchers.has_turns();
        }
        self.send_periodic_progress();
        self.early_progress.send(&self.watchers);
        self.update_stats();
        more
    }

    /// Lets streams catch up that have waited for memory.
    fn resume_starved(&mut self) {
        let resumed = self.shared.starved.lock().take_due(crate::os::memory::is_low);
        for stream in resumed {
            self.watchers.room(stream);
        }
    }

    fn update_stats(&self) {
        let stats = &self.shared.stats;
        stats.watchers.store(self.watchers.watcher_count(), Ordering::Relaxed);
        stats.streams.store(self.watchers.stream_count(), Ordering::Relaxed);
        stats.slow_watchers.store(self.watchers.behind, Ordering::Relaxed);
        stats.events_total.store(self.watchers.events, Ordering::Relaxed);
    }

    /// Opens and closes streams, and serves streams that have requests or free space. Returns whether more messages
    /// may be queued.
    fn handle_control_messages(&mut self) -> bool {
        for _ in 0..TURN_STREAMS {
            match self.control.try_recv() {
                Ok(Control::Open(HubEnd { gate, requests, responses, check })) => {
                    if self.streams.is_empty() {
                        self.resume_feed();
                    }
                    let stream = gate.stream;
                    let header = Arc::clone(&self.header);
                    let permissions =
                        check.map(|check| Arc::new(Permissions::new(check, &self.shared)));
                    let outbox = StreamOutbox { queue: responses, gate, header, permissions };
                    self.watchers.open(stream, outbox.clone());
                    let stream_end = HubStream { outbox, requests, has_progress_timer: false };
                    self.streams.insert(stream, stream_end);
                }
                Ok(Control::Serve(stream)) => self.serve(stream),
                Ok(Control::Close(stream)) => self.close_stream(stream),
                Err(_) => return false,
            }
        }
        true
    }

    fn close_stream(&mut self, stream: StreamId) {
        self.watchers.close(stream);
        self.streams.remove(&stream);
        self.early_progress.forget(stream);
        self.shared.starved.lock().forget(stream);
        // Its entry in `progress_timers`, if any, is skipped later.
        if self.streams.is_empty() {
            self.shared.has_streams.store(false, Ordering::SeqCst);
        }
    }

    /// Re-enables the feed when the first stream opens. Skips the revisions in between, which no watcher needed.
    fn resume_feed(&mut self) {
        // The flag is set before `latest` is read, and `Feed::publish` uses the opposite order. So a concurrent write
        // is either included in `latest` or sent through the feed.
        self.shared.has_streams.store(true, Ordering::SeqCst);
        self.watchers.skip_to(self.shared.latest.load(Ordering::SeqCst));
    }

    /// Handles a stream's requests while there is space for the responses.
    fn serve(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        // Clear this first, so that later requests notify the hub again.
        stream.outbox.gate.attention.store(false, Ordering::SeqCst);
        // The queue may have space again, so the stream's watchers that are behind can resume catching up.
        self.watchers.room(id);
        for _ in 0..TURN_REQUESTS {
            if !stream.outbox.has_room() {
                return;
            }
            let Ok(request) = stream.requests.try_recv() else { return };
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => {
                    // A negative start revision skips the permission check, so that `create` reports the invalid
                    // revision first, as in etcd.
                    if create.start_revision >= 0
                        && let Some(permissions) = &stream.outbox.permissions
                        && let Err(reason) = permissions.admit(&create)
                    {
                        self.watchers.refuse(id, reason, self.history.revision());
                        continue;
                    }
                    let keys_bytes = create.key.len() + create.range_end.len();
                    let (watchers, streams) =
                        (self.watchers.watcher_count(), self.watchers.stream_count());
                    if let Err(error) = admission::check_memory(watchers, streams, keys_bytes) {
                        let reason = format!("rpc error: code = ResourceExhausted desc = {error}");
                        self.watchers.refuse(id, reason, self.history.revision());
                        continue;
                    }
                    if create.progress_notify && !stream.has_progress_timer {
                        stream.has_progress_timer = true;
                        let at = Instant::now() + interval(&self.config, &mut self.random);
                        self.progress_timers.insert((at, id));
                    }
                    let revision = self.history.revision();
                    // Until the first write after a jump of protocol version 3, its lost revisions are in the future.
                    let jump = self.history.last_jump();
                    // Such a watch would be silent for good. `Engine::before_watch` has checked that the member is not behind.
                    if is_after_missing_jump(create.start_revision, revision.max(jump.next)) {
                        self.watchers.create_compacted(id, &create, revision);
                        continue;
                    }
                    let compacted = jump
                        .oldest_for_watch(create.start_revision, self.history.compact_revision());
                    self.watchers.create(id, create, revision, compacted);
                }
                Some(RequestUnion::CancelRequest(cancel)) => {
                    self.watchers.cancel(id, cancel.watch_id, self.history.revision());
                }
                Some(RequestUnion::ProgressRequest(_)) => {
                    self.watchers.progress(id, self.history.revision());
                    // For a short time, Kubernetes watch caches on this stream are also notified of new revisions.
                    self.early_progress.on_request(id, self.history.revision());
                }
                // A request type from a later protocol version.
                None => {}
            }
        }
        // The stream has used up its share of requests, so requeue it behind the other streams.
        stream.outbox.gate.notify_hub();
    }

    /// Delivers the changes published by the apply thread, and reads missing ones from the history. Returns whether
    /// there may be more work.
    fn drain_feed(&mut self, may_block: bool) -> bool {
        // `latest` is read before the queue is drained. A revision up to `latest` that is not in the queue then is
        // read from the history.
        let latest = self.shared.latest.load(Ordering::SeqCst);
        let mut batch = Vec::new();
        let (mut changes, mut bytes) = (0, 0);
        // `through` is the last revision that is delivered or in `batch`.
        let mut through = self.watchers.position();
        // The loop collects one batch. Its result is `true` if the queue is empty, and `false` if work is left.
        let drained = loop {
            if changes >= TURN_CHANGES || bytes >= TURN_BYTES {
                break false;
            }
            let next = self.postponed.take().or_else(|| self.feed.try_recv().ok());
            let Some(message) = next else { break true };
            // A message after a gap is not usable: the hub reads its changes from the history,
            // together with the missing ones. A message that was already delivered is skipped too.
            if message.previous > through || message.revision <= through {
                continue;
            }
            let Some(loaded) = self.load_prev_kvs(&message.changes, may_block) else {
                // This message may block, so the next blocking turn begins with it.
                self.postponed = Some(message);
                self.needs_blocking_turn = true;
                break false;
            };
            through = message.revision;
            changes += loaded.len();
            bytes += loaded.iter().map(change_bytes).sum::<usize>();
            batch.push(loaded);
        };
        if !batch.is_empty() {
            let changes = batch.iter().flat_map(|changes| changes.iter());
            self.watchers.deliver(changes, through);
        }
        if !drained {
            return true;
        }
        // Without streams, nobody needs the changes of a gap, and `resume_feed` skips them.
        let has_gap = !self.streams.is_empty() && self.watchers.position() < latest;
        if !has_gap {
            return false;
        }
        // The feed lacks some revisions. `advance` delivers one page of them from the history, which may block.
        self.needs_blocking_turn = true;
        may_block && self.watchers.advance(&self.history)
    }

    /// Loads the previous values of `changes` into memory, if a watcher wants `prev_kv`. Watchers whose values
    /// cannot be loaded fall back to the history. Returns `None` if the changes need a blocking turn, because they
    /// are many or need the disk.
    fn load_prev_kvs(&self, changes: &Arc<[Change]>, may_block: bool) -> Option<Arc<[Change]>> {
        if changes.len() > TASK_CHANGES_MAX && !may_block {
            return None;
        }
        if !self.needs_prev_from_disk(changes) {
            return Some(Arc::clone(changes));
        }
        let mut changes = changes.to_vec();
        // The first attempt reads only the page cache, so it cannot block.
        let cached = PageCacheOnly { history: &self.history, has_missed: Cell::new(false) };
        self.watchers.load_for_live(&mut changes, &cached);
        if cached.has_missed.get() {
            if !may_block {
                return None;
            }
            self.watchers.load_for_live(&mut changes, &self.history);
        }
        Some(changes.into())
    }

    fn needs_prev_from_disk(&self, changes: &[Change]) -> bool {
        let is_on_disk =
            |change: &Change| change.prev.as_ref().is_some_and(|prev| prev.in_memory().is_none());
        self.watchers.want_prev() && changes.iter().any(is_on_disk)
    }

    /// Sends the due periodic progress notifications.
    fn send_periodic_progress(&mut self) {
        let now = Instant::now();
        while let Some(&(at, id)) = self.progress_timers.first()
            && at <= now
        {
            self.progress_timers.pop_first();
            // A closed stream leaves its timer behind.
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            // `tick` notifies the idle watchers, and returns whether any watcher still has `progress_notify`.
            stream.has_progress_timer = self.watchers.tick(id);
            if stream.has_progress_timer {
                self.progress_timers.insert((now + interval(&self.config, &mut self.random), id));
            }
        }
    }
}

/// The interval until the next progress notifications, with a jitter of ±10%.
fn interval(config: &WatchConfig, random: &mut Rng) -> Duration {
    let per_mille = 900 + u32::try_from(random.next() % 201).unwrap_or(0);
    config.progress_interval.max(MIN_PROGRESS_INTERVAL) / 1000 * per_mille
}
