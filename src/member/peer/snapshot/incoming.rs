//! Receives snapshots. At most one attempt at a time writes to a received snapshot.
//!
//! An *attempt* is one call of a sender. A *slot* keeps the partial data of one snapshot ID between attempts, so that a
//! transfer can resume. The running attempt holds the lock of that data, so a slot is idle if `try_lock` succeeds.
//! Dropping a `ReceivedSnapshot` deletes its files. `progress` is the stream of responses to the sender.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, mpsc, oneshot, watch};
use tokio::time::{Instant, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::STALL_TIMEOUT;
use crate::os::task;
use crate::pb::kvorumpb::snapshot_chunk::Part;
use crate::pb::kvorumpb::{SnapshotBegin, SnapshotChunk, SnapshotProgress};
use crate::storage::received_snapshot::{
    RECEIVED_SNAPSHOTS_MAX, ReceivedSnapshot, ReceivedSnapshots, SpaceNeeded,
};
use crate::storage::snapshot_stream::SnapshotError;

/// How long the receiver keeps the data of an interrupted transfer. Longer than the sender keeps
/// its side.
pub(crate) const INTERRUPTED_SNAPSHOT_KEPT_MAX: Duration = Duration::from_secs(90);
/// Interval of keep-alive messages from the receiver while the sender waits for the result.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of responses that wait for the transport.
const PROGRESS_MAX: usize = 4;

/// A received snapshot, complete and verified.
#[derive(Debug)]
pub struct Arrived {
    /// The data of the snapshot.
    pub received_snapshot: ReceivedSnapshot,
    /// The snapshot's ID, the index and term of its last entry, and the raft message that belongs to it.
    pub(crate) begin: SnapshotBegin,
    /// Send a value once the snapshot is installed, or ignored because this member's state is
    /// newer. If this is dropped, the snapshot was not installed, and the sender is told to try
    /// again.
    pub done: oneshot::Sender<()>,
}

/// Handles a received snapshot. Must not block.
pub(crate) type Deliver = Arc<dyn Fn(Arrived) + Send + Sync>;

/// Whether the disk has this space. Called before a transfer and for every chunk, on a thread that may block.
pub(crate) type HasRoom = Arc<dyn Fn(SpaceNeeded) -> bool + Send + Sync>;

type Chunks = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

/// The receiving side. Clones share their state.
#[derive(Clone)]
pub struct Incoming {
    inner: Arc<Inner>,
}

struct Inner {
    received_snapshots: ReceivedSnapshots,
    has_room: HasRoom,
    deliver: Deliver,
    /// Snapshots that are being received or partly kept, oldest first.
    slots: Mutex<Vec<Arc<Slot>>>,
}

/// The received part of a snapshot.
struct Slot {
    id: u64,
    /// The number of the current attempt. When it changes, the previous attempt ends.
    attempt: watch::Sender<u64>,
    /// Locked by the current attempt.
    received_snapshot: Arc<AsyncMutex<Option<ReceivedSnapshot>>>,
    /// The time of the last activity.
    last_activity: Mutex<Instant>,
}

impl Incoming {
    /// Creates a receiver that stores snapshots in `dir`, or in memory if it is `None`. Removes files left by an
    /// earlier process. Blocks on disk I/O.
    ///
    /// # Errors
    /// An I/O error.
    pub fn open(dir: Option<&Path>, has_room: HasRoom, deliver: Deliver) -> io::Result<Incoming> {
        let received_snapshots = ReceivedSnapshots::open(dir)?;
        let inner = Inner { received_snapshots, has_room, deliver, slots: Mutex::default() };
        Ok(Incoming { inner: Arc::new(inner) })
    }

    /// Receives a snapshot from `chunks` in a separate task. The returned stream contains the
    /// responses to the sender. Dropping it interrupts the transfer.
    pub fn receive(
        &self,
        chunks: impl Stream<Item = Result<SnapshotChunk, Status>> + Send + 'static,
    ) -> ReceiverStream<Result<SnapshotProgress, Status>> {
        let (progress, receiver) = mpsc::channel(PROGRESS_MAX);
        let incoming = self.clone();
        let chunks = Box::pin(chunks);
        task::spawn(async move {
            let received = tokio::select! {
                received = incoming.receive_and_install(chunks, &progress) => received,
                // The sender has disconnected. The received data stays in its slot.
                () = progress.closed() => Err(Status::cancelled("the sender is gone")),
            };
            if let Err(status) = received {
                tracing::warn!(
                    error = status.message(),
                    "failed to receive a snapshot; the sender will try again. If this repeats, \
                     check this member's disk and the network"
                );
                let _ = progress.send(Err(status)).await;
                drop(progress);
                // Keep the received data for a while, so that the sender can resume. The weak reference lets a server
                // that stops free the data earlier.
                let inner = Arc::downgrade(&incoming.inner);
                drop(incoming);
                sleep(INTERRUPTED_SNAPSHOT_KEPT_MAX).await;
                if let Some(inner) = inner.upgrade() {
                    let remove =
                        move || Incoming { inner }.remove_idle_for(INTERRUPTED_SNAPSHOT_KEPT_MAX);
                    let _ = blocking(remove).await;
                }
            }
        });
        ReceiverStream::new(receiver)
    }

    /// Receives a snapshot, delivers it to the member, and waits until it is installed.
    async fn receive_and_install(
        &self,
        mut chunks: Chunks,
        progress: &mpsc::Sender<Result<SnapshotProgress, Status>>,
    ) -> Result<(), Status> {
        let Some(Part::Begin(begin)) = next_part(&mut chunks).await? else {
            return Err(invalid_message());
        };
        let incoming = self.clone();
        let id = begin.id;
        let slot = blocking(move || incoming.slot(id)).await??;
        let received_snapshot =
            self.receive_into(&slot, begin.stored_bytes, &mut chunks, progress).await?;
        // The data has left the slot, so remove it. Another transfer of the same snapshot starts from the beginning.
        self.remove(&slot);
        let received = received_snapshot.len();
        let (done, installed) = oneshot::channel();
        tracing::info!(bytes = received, index = begin.index, "received a snapshot");
        (self.inner.deliver)(Arrived { received_snapshot, begin, done });
        with_keep_alives(progress, received, installed).await?.map_err(|_| {
            Status::unavailable("the snapshot was not installed: the member stops, or failed")
        })?;
        let _ = progress.send(Ok(SnapshotProgress { received, done: true })).await;
        Ok(())
    }

    /// Receives the missing part of a snapshot, takes the data out of `slot`, and checks that it is whole. Fails if a
    /// later attempt takes over the slot. `stored_bytes` is the sender's estimate of the disk space, or 0 if unknown.
    async fn receive_into(
        &self,
        slot: &Arc<Slot>,
        stored_bytes: u64,
        chunks: &mut Chunks,
        progress: &mpsc::Sender<Result<SnapshotProgress, Status>>,
    ) -> Result<ReceivedSnapshot, Status> {
        // Take the next attempt number, which supersedes any earlier attempt.
        let mut attempt = 0;
        slot.attempt.send_modify(|attempts| {
            *attempts += 1;
            attempt = *attempts;
        });
        let mut attempt_watch = slot.attempt.subscribe();
        let superseded = || Status::aborted("another attempt at the same snapshot took over");
        // Wait until the previous attempt sees the new number and releases the lock, unless a later one supersedes this
        // attempt first.
        let mut partial = tokio::select! {
            partial = Arc::clone(&slot.received_snapshot).lock_owned() => partial,
            _ = attempt_watch.wait_for(|latest| *latest != attempt) => return Err(superseded()),
        };
        let incoming = self.clone();
        let own_slot = Arc::clone(slot);
        // The lock guard moves to the blocking thread and back, so the slot stays locked during the I/O even if this
        // future is dropped.
        partial = blocking(move || {
            incoming.begin_or_resume(&own_slot, &mut partial, stored_bytes).map(|()| partial)
        })
        .await??;
        // `begin_or_resume` has succeeded, so `partial` is `Some`, here and in the loop below.
        let received = partial.as_ref().ok_or_else(too_many)?.len();
        tracing::info!(received, "receiving a snapshot");
        // The first response tells the sender at which offset to resume.
        let _ = progress.send(Ok(SnapshotProgress { received, done: false })).await;
        loop {
            let part = tokio::select! {
                part = next_part(chunks) => part?,
                _ = attempt_watch.wait_for(|latest| *latest != attempt) => return Err(superseded()),
            };
            *slot.last_activity.lock() = Instant::now();
            match part {
                Some(Part::Data(data)) => {
                    let incoming = self.clone();
                    let slot = Arc::clone(slot);
                    // If this future is dropped meanwhile, the received snapshot stays in the slot.
                    let append =
                        move || incoming.append(&slot, &mut partial, data).map(|()| partial);
                    partial = blocking(append).await??;
                }
                Some(Part::End(len)) => {
                    let received_snapshot = partial.take().ok_or_else(too_many)?;
                    let received = received_snapshot.len();
                    let checked = blocking(move || verify(received_snapshot, len));
                    return with_keep_alives(progress, received, checked).await??;
                }
                Some(Part::Begin(_)) => {
                    return Err(invalid_message());
                }
                None => {
                    return Err(Status::aborted(
                        "the sender ended the transfer early; its log has the cause",
                    ));
                }
            }
        }
    }

    /// Begins or resumes a snapshot that takes about `stored_bytes`, if the rest of it fits on the disk. Blocks
    /// on disk I/O. If the rest does not fit, the partial data and its slot are discarded.
    fn begin_or_resume(
        &self,
        slot: &Arc<Slot>,
        partial: &mut Option<ReceivedSnapshot>,
        stored_bytes: u64,
    ) -> Result<(), Status> {
        if partial.is_none() {
            *partial = self.inner.received_snapshots.begin().map_err(|error| disk_error(&error))?;
        }
        // `begin` returns `None` if `RECEIVED_SNAPSHOTS_MAX` snapshots exist already.
        let received_snapshot = partial.as_ref().ok_or_else(too_many)?;
        let more_bytes = stored_bytes.saturating_sub(received_snapshot.stored_bytes());
        self.check_room(received_snapshot, more_bytes).inspect_err(|_| self.discard(slot, partial))
    }

    /// Checks that `more_bytes` fit on the disk. If not, evicts the partial snapshots without an active sender, so that
    /// a retry can use their space. The current attempt fails even if the eviction frees enough.
    fn check_room(
        &self,
        received_snapshot: &ReceivedSnapshot,
        more_bytes: u64,
    ) -> Result<(), Status> {
        let needed = received_snapshot.space_needed(more_bytes);
        if (self.inner.has_room)(needed) {
            return Ok(());
        }
        self.remove_idle_for(Duration::ZERO);
        Err(Status::resource_exhausted(format!(
            "kvorum: the member that fell behind has too little disk space for a snapshot of {} MiB \
             or more, and for its raft log: free space there",
            needed.data_bytes.div_ceil(1 << 20)
        )))
    }

    /// Frees the space of partial data, which would otherwise be kept for a while.
    fn discard(&self, slot: &Arc<Slot>, partial: &mut Option<ReceivedSnapshot>) {
        *partial = None;
        self.remove(slot);
    }

    /// Appends a chunk to the partial snapshot, or discards the snapshot on failure. Blocks on disk I/O.
    fn append(
        &self,
        slot: &Arc<Slot>,
        partial: &mut Option<ReceivedSnapshot>,
        data: Bytes,
    ) -> Result<(), Status> {
        let received_snapshot = partial.as_mut().ok_or_else(too_many)?;
        self.check_room(received_snapshot, data.len() as u64)
            .and_then(|()| received_snapshot.append(data).map_err(|error| disk_error(&error)))
            .inspect_err(|_| self.discard(slot, partial))
    }

    /// Returns the slot of a snapshot, or creates one. If there are `RECEIVED_SNAPSHOTS_MAX` slots already, evicts the
    /// oldest idle one, or fails if none is idle. Blocks on disk I/O.
    fn slot(&self, id: u64) -> Result<Arc<Slot>, Status> {
        let mut removed = None;
        let mut slots = self.inner.slots.lock();
        if let Some(slot) = slots.iter().find(|slot| slot.id == id) {
            return Ok(Arc::clone(slot));
        }
        if slots.len() >= RECEIVED_SNAPSHOTS_MAX {
            // Replace a slot without an active sender. This also removes its received snapshot.
            let idle = slots.iter().position(|slot| slot.received_snapshot.try_lock().is_ok());
            let idle = idle.ok_or_else(too_many)?;
            removed = Some(slots.remove(idle));
        }
        let slot = Arc::new(Slot {
            id,
            attempt: watch::Sender::new(0),
            received_snapshot: Arc::default(),
            last_activity: Mutex::new(Instant::now()),
        });
        slots.push(Arc::clone(&slot));
        // Async tasks wait for this lock, so release it before the evicted slot's file is removed.
        drop(slots);
        drop(removed);
        Ok(slot)
    }

    fn remove(&self, slot: &Arc<Slot>) {
        self.inner.slots.lock().retain(|other| !Arc::ptr_eq(other, slot));
    }

    /// Removes partial snapshots whose transfer was not resumed within `time`. Blocks on disk I/O.
    fn remove_idle_for(&self, time: Duration) {
        let is_old = |slot: &mut Arc<Slot>| {
            slot.received_snapshot.try_lock().is_ok() && slot.last_activity.lock().elapsed() >= time
        };
        // Their files are removed after the lock is released.
        let _old: Vec<_> = self.inner.slots.lock().extract_if(.., is_old).collect();
    }
}

/// Checks that a snapshot has the length `len` that the sender reports, and is intact. Blocks on disk I/O.
fn verify(mut received_snapshot: ReceivedSnapshot, len: u64) -> Result<ReceivedSnapshot, Status> {
    let received = received_snapshot.len();
    if received != len {
        return Err(Status::data_loss(format!(
            "{received} bytes of a snapshot of {len} have arrived"
        )));
    }
    match received_snapshot.verify() {
        Ok(()) => Ok(received_snapshot),
        Err(SnapshotError::Io(cause)) => Err(disk_error(&io::Error::other(cause))),
        Err(damage) => Err(Status::data_loss(damage.to_string())),
    }
}

/// Runs disk I/O on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))
}

/// Returns the next part of a snapshot, or `None` if the sender has ended the call.
async fn next_part(chunks: &mut Chunks) -> Result<Option<Part>, Status> {
    match timeout(STALL_TIMEOUT, chunks.next()).await {
        Err(_) => Err(Status::deadline_exceeded(format!(
            "received no data for {} s",
            STALL_TIMEOUT.as_secs()
        ))),
        Ok(None) => Ok(None),
        Ok(Some(Err(status))) => Err(status),
        Ok(Some(Ok(SnapshotChunk { part: Some(part) }))) => Ok(Some(part)),
        Ok(Some(Ok(SnapshotChunk { part: None }))) => Err(invalid_message()),
    }
}

/// Waits for `work`, and periodically sends keep-alive messages, so that the sender does not time out. Each one repeats
/// `received`, the number of bytes that have arrived. Fails if the sender has disconnected.
async fn with_keep_alives<W: Future>(
    progress: &mpsc::Sender<Result<SnapshotProgress, Status>>,
    received: u64,
    work: W,
) -> Result<W::Output, Status> {
    let mut work = std::pin::pin!(work);
    let mut ticks = interval(KEEP_ALIVE_INTERVAL);
    loop {
        tokio::select! {
            finished = &mut work => return Ok(finished),
            _ = ticks.tick() => {
                let keep_alive = SnapshotProgress { received, done: false };
                progress.send(Ok(keep_alive)).await.map_err(|_| Status::cancelled("the sender is gone"))?;
            }
        }
    }
}

fn invalid_message() -> Status {
    Status::invalid_argument("invalid snapshot message: run the same kvorum version on all members")
}

fn disk_error(error: &io::Error) -> Status {
    Status::unavailable(format!("cannot keep the snapshot: {error}"))
}

fn too_many() -> Status {
    Status::resource_exhausted(format!("{RECEIVED_SNAPSHOTS_MAX} snapshots are arriving already"))
}
