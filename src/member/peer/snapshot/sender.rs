//! Sends a snapshot. After an interruption, it sends only what the receiver does not have.

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{
    CHUNKS_IN_FLIGHT, STALL_TIMEOUT, SnapshotLost, SnapshotSource, Throttle, begin_of, next_data,
};
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::snapshot_chunk::Part;
use crate::pb::kvorumpb::{SnapshotChunk, SnapshotProgress};

/// Why sending a snapshot failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The receiver or the connection failed.
    #[error("sending the snapshot failed: {}", crate::peer::refusal::reason(.0))]
    Refused(#[from] Status),
    /// The receiver sent nothing for [`STALL_TIMEOUT`].
    #[error("sending the snapshot failed: no response for {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
    /// The receiver ended the call before the end of the snapshot.
    #[error("sending the snapshot failed: the receiver ended the call")]
    Ended,
    /// The receiver has more data than the snapshot, or different data.
    #[error("the receiver's snapshot data differs from what was sent")]
    Mismatch,
    /// The receiver has no data of a partly sent snapshot, for example because it was restarted or
    /// has already delivered the snapshot. A newer snapshot is better then.
    #[error("the receiver no longer has the partly sent snapshot; it will be sent a newer one")]
    Forgotten,
    /// The snapshot cannot be completed.
    #[error(transparent)]
    Lost(#[from] SnapshotLost),
}

impl SendError {
    /// Whether the receiver has no room for the snapshot: it lacks disk space, or receives too many snapshots already.
    /// The receiver then has no partial data of it.
    pub(crate) fn is_lack_of_room(&self) -> bool {
        matches!(self, SendError::Refused(status) if status.code() == Code::ResourceExhausted)
    }

    /// Whether another attempt with the same snapshot may succeed.
    pub(crate) fn may_be_resumed(&self) -> bool {
        match self {
            // `DataLoss` means that the snapshot failed the receiver's verification. After that, as after a lack of
            // room, the receiver has discarded the data.
            SendError::Refused(status) => {
                status.code() != Code::DataLoss && !self.is_lack_of_room()
            }
            SendError::Stalled | SendError::Ended => true,
            SendError::Mismatch | SendError::Forgotten | SendError::Lost(_) => false,
        }
    }
}

/// Sends a snapshot, starting with the first byte that the receiver does not have. Returns when the
/// snapshot is installed there. `message` is the raft message that belongs to it. `bytes_per_sec`
/// limits the rate; 0 means no limit.
///
/// Dropping the future interrupts the transfer, as an error does. The snapshot can then be sent
/// again.
///
/// # Errors
/// [`SendError`].
pub async fn send<T, I: SnapshotSource>(
    mut client: PeerClient<T>,
    snapshot: &mut I,
    message: Bytes,
    bytes_per_sec: u64,
) -> Result<(), SendError>
where
    T: tonic::client::GrpcService<tonic::body::Body>,
    T::Error: Into<tonic::codegen::StdError>,
    T::ResponseBody: tonic::codegen::Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as tonic::codegen::Body>::Error: Into<tonic::codegen::StdError> + Send,
{
    let (chunks, queue) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let begin = begin_of(snapshot, message);
    let mut call = SnapshotCall { chunks, progress: None };
    // The first message waits in the channel until the call starts. Only then is there a response stream, `progress`.
    call.push(Part::Begin(begin)).await?;
    let response = timeout(STALL_TIMEOUT, client.snapshot(ReceiverStream::new(queue))).await;
    let response = response.map_err(|_| SendError::Stalled)??;
    call.progress = Some(response.into_inner());

    // The first response says how many bytes the receiver has from an earlier attempt.
    let received = next_progress(&mut call.progress).await?.received;
    // An earlier attempt has read from this snapshot, but the receiver has none of it. A transfer that starts from the
    // beginning should use a newer snapshot.
    if received == 0 && snapshot.offset() > 0 {
        return Err(SendError::Forgotten);
    }
    let mut throttle = Throttle::new(bytes_per_sec);
    let mut chunk = seek(snapshot, received).await?;
    while let Some(data) = chunk {
        throttle.admit(data.len()).await;
        call.push(Part::Data(data)).await?;
        chunk = next_data(snapshot).await?;
    }
    call.push(Part::End(snapshot.offset())).await?;
    // Skip the keep-alive messages until the snapshot is installed.
    while !next_progress(&mut call.progress).await?.done {}
    Ok(())
}

/// Returns the first chunk from byte `offset` on, or `None` if the snapshot ends there. A snapshot can only be read in
/// order, so earlier chunks are read and discarded. If the snapshot is already past that offset, it is created again
/// from the beginning.
async fn seek<I: SnapshotSource>(
    snapshot: &mut I,
    offset: u64,
) -> Result<Option<Bytes>, SendError> {
    if snapshot.offset() > offset {
        snapshot.restart();
    }
    while snapshot.offset() < offset {
        let Some(chunk) = snapshot.chunk().await? else { return Err(SendError::Mismatch) };
        // `snapshot.offset()` is now the end of this chunk. If that is past `offset`, return the last `beyond` bytes.
        if let Some(beyond @ 1..) = snapshot.offset().checked_sub(offset) {
            let beyond = usize::try_from(beyond).unwrap_or(usize::MAX);
            return Ok(Some(chunk.slice(chunk.len().saturating_sub(beyond)..)));
        }
        // Let other tasks on this thread run first.
        yield_now().await;
    }
    Ok(next_data(snapshot).await?)
}

/// The sender's side of the call.
struct SnapshotCall {
    chunks: mpsc::Sender<SnapshotChunk>,
    /// The receiver's responses; `None` until the call has started.
    progress: Option<tonic::Streaming<SnapshotProgress>>,
}

impl SnapshotCall {
    /// Queues a chunk as soon as there is room, or fails after `STALL_TIMEOUT`. Reads the receiver's responses while it
    /// waits, so that it returns the receiver's error at once if the call ends.
    async fn push(&mut self, part: Part) -> Result<(), SendError> {
        let SnapshotCall { chunks, progress } = self;
        let permit = timeout(STALL_TIMEOUT, async {
            loop {
                tokio::select! {
                    biased;
                    permit = chunks.reserve() => return Ok(permit.ok()),
                    // A keep-alive message is ignored. The end of the call is an error.
                    message = next_progress(progress), if progress.is_some() => message?,
                };
            }
        });
        match permit.await {
            Err(_) => Err(SendError::Stalled),
            Ok(Err(error)) => Err(error),
            Ok(Ok(Some(permit))) => {
                permit.send(SnapshotChunk { part: Some(part) });
                Ok(())
            }
            // The channel is closed, so the call has ended. Skip the remaining responses to get the receiver's error.
            Ok(Ok(None)) => loop {
                next_progress(progress).await?;
            },
        }
    }
}

/// Waits for the next response of the receiver, for at most [`STALL_TIMEOUT`]. The end of the stream is an error, and
/// so is a `progress` of `None`, which means that the call has not started.
async fn next_progress(
    progress: &mut Option<tonic::Streaming<SnapshotProgress>>,
) -> Result<SnapshotProgress, SendError> {
    let Some(progress) = progress else { return Err(SendError::Ended) };
    let next = timeout(STALL_TIMEOUT, progress.message()).await;
    next.map_err(|_| SendError::Stalled)??.ok_or(SendError::Ended)
}
