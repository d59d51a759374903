//! Transfers snapshots from one member to another, over `Peer.Snapshot`.
//!
//! ```text
//! sender                                   receiver
//! begin{id, index, term, message} ───────▶ is part of this id already here?
//!           ◀───────────────────────────── received: number of bytes already here
//! data … data … data … end{length} ──────▶ verify, and write to the received snapshot
//!           ◀───────────────────────────── received (keep-alive, sent periodically)
//!           ◀───────────────────────────── done: the snapshot is installed
//! ```
//!
//! This module only counts and forwards bytes; `storage::snapshot_stream` defines their format. `snapshot::transfer`
//! reads them from the state, `storage::received_snapshot` stores them, and `runtime` installs the snapshot.
//!
//! * **Interrupted transfers**: the receiver keeps partial data for
//!   `INTERRUPTED_SNAPSHOT_KEPT_MAX`, and the next attempt with the same id resumes there. Both
//!   sides detect an interruption within [`STALL_TIMEOUT`]. If the receiver no longer has any data of a
//!   partly sent snapshot, that snapshot is not sent again: after a newer one, the receiver has
//!   less to catch up with ([`SendError::Forgotten`]).
//! * **Repeated transfers**: a snapshot that was already delivered is not sent again either. A
//!   snapshot that is older than the receiver's state is delivered and then ignored; this is not an
//!   error.
//! * **Concurrent transfers**: snapshots from two senders have two ids and two received snapshots.
//!   The number of received snapshots is limited (`RECEIVED_SNAPSHOTS_MAX`): the oldest one
//!   without an active sender is removed to make room. If there are two attempts with the same id,
//!   the earlier one is ended and the later one resumes from there.
//! * **Disk space**: `begin` has an estimate of the size, so that the receiver can refuse before any data
//!   is sent. It also checks each chunk, because the estimate may be too low or missing.
//! * **Memory**: at most [`CHUNKS_IN_FLIGHT`] chunks wait at the sender, in addition to the data in
//!   the transport's windows.
//!
//! [`send`] returns the result of a transfer exactly once.

mod incoming;
mod sender;

use std::time::Duration;

use bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::incoming::HasRoom;
pub use self::incoming::{Arrived, Incoming};
pub use self::sender::{SendError, send};
use crate::pb::kvorumpb::SnapshotBegin;
use crate::values::ReadError;

/// Maximum number of chunks, of up to 320 KiB each, that wait to be sent.
pub(crate) const CHUNKS_IN_FLIGHT: usize = 8;
/// A transfer fails if the other side sends nothing for this time.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum delay that a throttle makes up for after it was late or had nothing to send.
const THROTTLE_CATCH_UP_MAX: Duration = Duration::from_millis(100);

/// Why a partly sent snapshot cannot be completed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotLost {
    /// The state from which the snapshot was created no longer exists.
    #[error("the state was replaced while its snapshot was being sent")]
    Replaced,
    /// The snapshot was sent so slowly that the memory it uses is needed for other purposes.
    #[error(
        "the snapshot was cancelled because it kept too much compacted data in memory; receive it \
         faster, or compact less often during the transfer"
    )]
    TooMuchHeld,
    /// A version of a key cannot be read from this member's disk.
    #[error("{0}")]
    Unreadable(#[from] ReadError),
}

/// A snapshot that is created while it is sent. Its bytes are always the same.
pub trait SnapshotSource: Send + 'static {
    /// The unique id of this snapshot.
    fn id(&self) -> u64;
    /// The index of its last entry.
    fn index(&self) -> u64;
    /// The term of that entry.
    fn term(&self) -> u64;
    /// The estimated disk space of the snapshot at the receiver; 0 if unknown.
    fn stored_bytes(&self) -> u64 {
        0
    }
    /// Number of bytes returned so far.
    fn offset(&self) -> u64;
    /// Starts again at offset 0.
    fn restart(&mut self);
    /// Returns the next bytes, or `None` at the end. May block. If the next bytes take long to find,
    /// it returns an empty chunk. The caller then calls again.
    ///
    /// # Errors
    /// [`SnapshotLost`]: the snapshot cannot be completed.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotLost>;
    /// [`SnapshotSource::next_chunk`] for async tasks. A source that blocks must override this. If the
    /// future is dropped, the source may start again.
    fn chunk(&mut self) -> impl Future<Output = Result<Option<Bytes>, SnapshotLost>> + Send {
        async { self.next_chunk() }
    }
}

/// The first message of a transfer.
pub(super) fn begin_of(snapshot: &impl SnapshotSource, message: Bytes) -> SnapshotBegin {
    let (id, index, term) = (snapshot.id(), snapshot.index(), snapshot.term());
    SnapshotBegin { id, index, term, message, stored_bytes: snapshot.stored_bytes() }
}

/// Waits for the next non-empty chunk. Returns `None` at the end.
pub(super) async fn next_data<I: SnapshotSource>(
    snapshot: &mut I,
) -> Result<Option<Bytes>, SnapshotLost> {
    loop {
        match snapshot.chunk().await? {
            Some(chunk) if chunk.is_empty() => yield_now().await,
            chunk => return Ok(chunk),
        }
    }
}

/// Limits the rate: after each chunk, the next one waits for the time that the chunk takes at this
/// rate.
pub(super) struct Throttle {
    bytes_per_sec: u64,
    next: Instant,
}

impl Throttle {
    /// Creates a throttle. A rate of 0 means no limit.
    pub(super) fn new(bytes_per_sec: u64) -> Throttle {
        Throttle { bytes_per_sec, next: Instant::now() }
    }

    /// Waits until the next chunk may be sent, and charges its `bytes` as a delay for the chunk after it. A rate of 0
    /// means no limit.
    pub(super) async fn admit(&mut self, bytes: usize) {
        if self.bytes_per_sec == 0 {
            return;
        }
        sleep_until(self.next).await;
        let send_time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec as f64);
        // A sleep lasts longer than requested, so the delay counts from the previous deadline and not from now. At most
        // `THROTTLE_CATCH_UP_MAX` is made up for, which limits the burst after a pause.
        self.next = self.next.max(Instant::now() - THROTTLE_CATCH_UP_MAX) + send_time;
    }
}

#[cfg(test)]
mod tests;
