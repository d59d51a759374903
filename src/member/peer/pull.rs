//! Fetches a snapshot from another member, over `Peer.PullImage`. A member does this if its own
//! state is damaged. Without a state it cannot take part in raft, which would otherwise make the
//! leader send it a snapshot.
//!
//! ```text
//! requesting member                         responding member
//! at least up to entry 4711 ──────────────▶ does the state reach that entry?
//!       received snapshot ◀── begin, data …, end ─────  a snapshot of the current state
//! ```
//!
//! The data is the same as in [`super::snapshot`], but sent in the other direction, and the
//! protocol is simpler: a failed attempt leaves nothing behind, and the next one starts from the
//! beginning, with this peer or another. Both sides detect within [`STALL_TIMEOUT`] that the other one
//! is gone. At most [`CHUNKS_IN_FLIGHT`] chunks wait at the responding member.

use std::pin::Pin;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::refusal;
use super::snapshot::{
    CHUNKS_IN_FLIGHT, HasRoom, STALL_TIMEOUT, SnapshotSource, Throttle, begin_of, next_data,
};
use crate::os::task;
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::snapshot_chunk::Part;
use crate::pb::kvorumpb::{PullImageRequest, SnapshotBegin, SnapshotChunk};
use crate::storage::received_snapshot::{
    RECEIVED_SNAPSHOTS_MAX, ReceivedSnapshot, ReceivedSnapshots,
};
use crate::storage::snapshot_stream::SnapshotError;

/// The stream of a snapshot to the member that requested it.
pub type ImageChunks = Pin<Box<dyn Stream<Item = Result<SnapshotChunk, Status>> + Send>>;

/// A requested snapshot, complete and verified.
#[derive(Debug)]
pub struct Pulled {
    /// The data of the snapshot.
    pub(crate) received_snapshot: ReceivedSnapshot,
    /// The index of its last entry.
    pub index: u64,
    /// The term of that entry.
    pub(crate) term: u64,
}

/// Why fetching a snapshot failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PullError {
    /// The peer or the connection failed, or the peer has no suitable snapshot.
    #[error("{}", refusal::reason(.0))]
    Refused(#[from] Status),
    /// The peer sent nothing for [`STALL_TIMEOUT`].
    #[error("received no data for {} s", STALL_TIMEOUT.as_secs())]
    Stalled,
    /// The data is not what a peer of this version sends.
    #[error("the received data is not a valid snapshot: {0}")]
    Malformed(String),
    /// This member has not enough disk space for the snapshot.
    #[error("this member has not enough disk space for the snapshot: free some space")]
    NoRoom,
    /// This member receives [`RECEIVED_SNAPSHOTS_MAX`] snapshots already.
    #[error("this member receives {RECEIVED_SNAPSHOTS_MAX} snapshots already")]
    TooMany,
    /// An I/O error on this member.
    #[error("cannot store the snapshot: {0}. Check the disk of --data-dir")]
    Disk(#[from] std::io::Error),
}

/// Responds to `PullImage`: sends a snapshot in a separate task, with at most `bytes_per_sec` (0: no limit). `hold` is
/// a guard, such as a semaphore permit. It is dropped when the task ends: after the last chunk or an error, or when the
/// requesting member has disconnected or has read nothing for `STALL_TIMEOUT`.
pub fn offer<I: SnapshotSource>(
    mut snapshot: I,
    bytes_per_sec: u64,
    hold: impl Send + 'static,
) -> ImageChunks {
    let (chunks, stream) = mpsc::channel(CHUNKS_IN_FLIGHT);
    task::spawn(async move {
        let _hold = hold;
        // An interrupted transfer may have left the snapshot at any offset.
        if snapshot.offset() > 0 {
            snapshot.restart();
        }
        // The raft message is empty, because raft takes no part in this transfer.
        let mut part = Part::Begin(begin_of(&snapshot, bytes::Bytes::new()));
        let mut throttle = Throttle::new(bytes_per_sec);
        loop {
            let is_end = matches!(part, Part::End(_));
            let chunk = SnapshotChunk { part: Some(part) };
            let is_sent =
                matches!(timeout(STALL_TIMEOUT, chunks.send(Ok(chunk))).await, Ok(Ok(())));
            if !is_sent || is_end {
                return;
            }
            part = match next_data(&mut snapshot).await {
                Ok(Some(data)) => {
                    throttle.admit(data.len()).await;
                    Part::Data(data)
                }
                Ok(None) => Part::End(snapshot.offset()),
                Err(lost) => {
                    // Free the snapshot's memory at once: the receiver may not read the error soon, or at all.
                    drop(snapshot);
                    let lost = Err(Status::aborted(lost.to_string()));
                    let _ = timeout(STALL_TIMEOUT, chunks.send(lost)).await;
                    return;
                }
            };
        }
    });
    Box::pin(ReceiverStream::new(stream))
}

/// Fetches a snapshot from a peer and stores it in a received snapshot. The snapshot must reach at
/// least the entry `at_least`. Dropping the future ends the call and leaves nothing behind.
///
/// # Errors
/// [`PullError`]. Nothing is kept then.
pub async fn pull<T>(
    mut client: PeerClient<T>,
    at_least: u64,
    received_snapshots: &ReceivedSnapshots,
    has_room: &HasRoom,
) -> Result<Pulled, PullError>
where
    T: tonic::client::GrpcService<tonic::body::Body>,
    T::Error: Into<tonic::codegen::StdError>,
    T::ResponseBody: tonic::codegen::Body<Data = bytes::Bytes> + Send + 'static,
    <T::ResponseBody as tonic::codegen::Body>::Error: Into<tonic::codegen::StdError> + Send,
{
    let malformed = |what: &str| PullError::Malformed(what.to_owned());
    let call = timeout(STALL_TIMEOUT, client.pull_image(PullImageRequest { at_least })).await;
    let mut chunks = call.map_err(|_| PullError::Stalled)??.into_inner();
    let mut begin: Option<SnapshotBegin> = None;
    let received_snapshots = received_snapshots.clone();
    // Create the empty snapshot that stores the data. Each step of disk I/O below moves it to a blocking thread and
    // back.
    let created = blocking(move || received_snapshots.begin()).await??;
    let mut received_snapshot = created.ok_or(PullError::TooMany)?;
    loop {
        let chunk =
            timeout(STALL_TIMEOUT, chunks.message()).await.map_err(|_| PullError::Stalled)??;
        match chunk.and_then(|chunk| chunk.part) {
            Some(Part::Begin(first)) if begin.is_none() => {
                // Fail early if the peer's estimate of the size does not fit on the disk. The snapshot moves into the
                // closure, so that a failed check deletes its files on the blocking thread.
                let needed = received_snapshot.space_needed(first.stored_bytes);
                let has_room = HasRoom::clone(has_room);
                let check = move || if has_room(needed) { Some(received_snapshot) } else { None };
                received_snapshot = blocking(check).await?.ok_or(PullError::NoRoom)?;
                begin = Some(first);
            }
            Some(Part::Data(data)) => {
                // The estimate may be too low or missing, so each chunk is checked too.
                let has_room = HasRoom::clone(has_room);
                let append = move || {
                    if !has_room(received_snapshot.space_needed(data.len() as u64)) {
                        return Err(PullError::NoRoom);
                    }
                    received_snapshot.append(data)?;
                    Ok(received_snapshot)
                };
                received_snapshot = blocking(append).await??;
            }
            Some(Part::End(len)) => {
                let begin = begin.ok_or_else(|| malformed("the begin message is missing"))?;
                if received_snapshot.len() != len {
                    return Err(malformed("some data is missing"));
                }
                // An I/O error comes from this member's disk. Any other error means that the data is damaged.
                let checked =
                    blocking(move || received_snapshot.verify().map(|()| received_snapshot))
                        .await?;
                let received_snapshot = checked.map_err(|error| match error {
                    SnapshotError::Io(cause) => PullError::Disk(std::io::Error::other(cause)),
                    damage => PullError::Malformed(damage.to_string()),
                })?;
                return Ok(Pulled { received_snapshot, index: begin.index, term: begin.term });
            }
            Some(Part::Begin(_)) => return Err(malformed("it has two begin messages")),
            None => return Err(malformed("the stream ended too early")),
        }
    }
}

/// Runs blocking disk I/O on a thread where this is allowed.
async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, PullError> {
    let done = task::spawn_blocking(work).await;
    done.map_err(|error| PullError::Disk(std::io::Error::other(error)))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::{Ready, ready};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use bytes::Bytes;
    use tonic::Response;

    use super::super::snapshot::SnapshotLost;
    use super::*;
    use crate::storage::Table;
    use crate::storage::snapshot_stream::SnapshotWriter;

    /// A snapshot in pieces. Piece number `lost_at` cannot be read.
    struct Pieces {
        pieces: Vec<Bytes>,
        next: usize,
        lost_at: usize,
    }

    impl SnapshotSource for Pieces {
        fn id(&self) -> u64 {
            7
        }
        fn index(&self) -> u64 {
            42
        }
        fn term(&self) -> u64 {
            3
        }
        fn offset(&self) -> u64 {
            self.pieces.iter().take(self.next).map(|piece| piece.len() as u64).sum()
        }
        fn restart(&mut self) {
            self.next = 0;
        }
        fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotLost> {
            if self.next == self.lost_at {
                return Err(SnapshotLost::Replaced);
            }
            self.next += 1;
            Ok(self.pieces.get(self.next - 1).cloned())
        }
    }

    fn pieces() -> Pieces {
        let mut writer = SnapshotWriter::default();
        for key in 0..4_u8 {
            writer.put(Table::Mvcc, &[key], [&[], &vec![key; 200_000]]);
        }
        writer.end(b"head", b"the head");
        let pieces = std::iter::from_fn(|| writer.take()).collect();
        // The state after an interrupted transfer to the same member.
        Pieces { pieces, next: 2, lost_at: usize::MAX }
    }

    /// A peer that responds with this stream, called without a socket.
    struct Answers(Option<ImageChunks>);

    impl tonic::server::ServerStreamingService<PullImageRequest> for Answers {
        type Response = SnapshotChunk;
        type ResponseStream = ImageChunks;
        type Future = Ready<Result<Response<ImageChunks>, Status>>;

        fn call(&mut self, _: tonic::Request<PullImageRequest>) -> Self::Future {
            ready(self.0.take().map(Response::new).ok_or_else(|| Status::aborted("once")))
        }
    }

    async fn pull_of(chunks: ImageChunks, room: bool) -> Result<Pulled, PullError> {
        pull_to(&ReceivedSnapshots::open(None).expect("in memory"), chunks, room).await
    }

    async fn pull_to(
        received_snapshots: &ReceivedSnapshots,
        chunks: ImageChunks,
        room: bool,
    ) -> Result<Pulled, PullError> {
        let answers = Arc::new(parking_lot::Mutex::new(Some(chunks)));
        let service = tower::service_fn(move |request: http::Request<tonic::body::Body>| {
            let answer = Answers(answers.lock().take());
            async move {
                let codec = tonic_prost::ProstCodec::default();
                let mut grpc = tonic::server::Grpc::new(codec);
                Ok::<_, Infallible>(grpc.server_streaming(answer, request).await)
            }
        });
        let has_room: HasRoom = Arc::new(move |_| room);
        pull(PeerClient::new(service), 1, received_snapshots, &has_room).await
    }

    fn answer(parts: Vec<Part>) -> ImageChunks {
        let chunks = parts.into_iter().map(|part| Ok(SnapshotChunk { part: Some(part) }));
        Box::pin(tokio_stream::iter(chunks.collect::<Vec<_>>()))
    }

    #[tokio::test]
    async fn a_snapshot_that_is_offered_arrives_from_its_beginning() {
        let held = Arc::new(());
        let mut pulled =
            pull_of(offer(pieces(), 0, Arc::clone(&held)), true).await.expect("it arrives");
        assert_eq!((pulled.index, pulled.term), (42, 3));
        let whole: usize = pieces().pieces.iter().map(Bytes::len).sum();
        assert_eq!(pulled.received_snapshot.len(), whole as u64);
        pulled.received_snapshot.verify().expect("as it was made");
        while Arc::strong_count(&held) > 1 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn what_is_no_whole_snapshot_is_refused() {
        let lost = Pieces { lost_at: 2, ..pieces() };
        let error = pull_of(offer(lost, 0, ()), true).await.expect_err("the rest is lost");
        assert!(error.to_string().contains("replaced while its snapshot"), "{error}");
        let error = pull_of(offer(pieces(), 0, ()), false).await.expect_err("no room");
        assert!(matches!(error, PullError::NoRoom), "{error}");
        let begin = || Part::Begin(SnapshotBegin::default());
        let error = pull_of(answer(vec![begin()]), false).await.expect_err("no room");
        assert!(matches!(error, PullError::NoRoom), "before any data: {error}");
        for (parts, words) in [
            (vec![], "the stream ended too early"),
            (vec![begin(), begin()], "two begin messages"),
            (vec![begin(), Part::Data("x".into())], "the stream ended too early"),
            (vec![begin(), Part::Data("x".into()), Part::End(2)], "some data is missing"),
            (vec![Part::End(0)], "the begin message is missing"),
            (vec![begin(), Part::Data(vec![7; 100].into()), Part::End(100)], "valid snapshot"),
        ] {
            let error = pull_of(answer(parts), true).await.expect_err(words).to_string();
            assert!(error.contains(words), "{words:?} is not in {error}");
        }
    }

    #[tokio::test]
    async fn too_many_snapshots_at_a_time_are_not_reported_as_a_full_disk() {
        let received_snapshots = ReceivedSnapshots::open(None).expect("in memory");
        let _others = [(); RECEIVED_SNAPSHOTS_MAX].map(|()| received_snapshots.begin());
        let pulled = pull_to(&received_snapshots, offer(pieces(), 0, ()), true).await;
        let error = pulled.expect_err("there are too many");
        assert!(matches!(error, PullError::TooMany), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_falls_silent_is_given_up() {
        let silent = tokio_stream::pending::<Result<SnapshotChunk, Status>>();
        let error = pull_of(Box::pin(silent), true).await.expect_err("nothing comes");
        assert!(matches!(error, PullError::Stalled), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_asked_and_takes_nothing_is_given_up() {
        /// A snapshot that never ends, or that is lost after this number of chunks.
        struct Endless(Arc<AtomicU64>, u64);
        impl SnapshotSource for Endless {
            fn id(&self) -> u64 {
                1
            }
            fn index(&self) -> u64 {
                1
            }
            fn term(&self) -> u64 {
                1
            }
            fn offset(&self) -> u64 {
                0
            }
            fn restart(&mut self) {}
            fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotLost> {
                match self.0.fetch_add(1, Ordering::Relaxed) < self.1 {
                    true => Ok(Some("x".into())),
                    false => Err(SnapshotLost::TooMuchHeld),
                }
            }
        }
        let fit = CHUNKS_IN_FLIGHT as u64 - 1;
        for (lost_after, keeps_until) in [(u64::MAX, STALL_TIMEOUT), (fit, Duration::ZERO)] {
            let (made, held) = (Arc::new(AtomicU64::new(0)), Arc::new(()));
            let chunks = offer(Endless(Arc::clone(&made), lost_after), 0, Arc::clone(&held));
            let began = tokio::time::Instant::now();
            let gone = async |what: &dyn Fn() -> bool| {
                while !what() {
                    assert!(began.elapsed() < 2 * STALL_TIMEOUT, "it is never given up");
                    tokio::time::sleep(STALL_TIMEOUT / 10).await;
                }
                began.elapsed()
            };
            // Dropping the snapshot also frees the memory that it uses.
            let kept = gone(&|| Arc::strong_count(&made) == 1).await;
            assert!(kept >= keeps_until && kept < keeps_until + STALL_TIMEOUT / 2, "{kept:?}");
            assert!(gone(&|| Arc::strong_count(&held) == 1).await >= STALL_TIMEOUT);
            assert!(made.load(Ordering::Relaxed) <= CHUNKS_IN_FLIGHT as u64 + 1);
            drop(chunks);
        }
    }
}
