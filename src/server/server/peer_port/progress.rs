//! Decides when to tell the sender of messages or of a snapshot that its bytes keep arriving.
//!
//! A batch is handled only when it is complete, which takes seconds on a thin link. With these reports, the sender can
//! tell such a link from one that is stuck. The bytes are those of the connection, because even one HTTP/2 frame can
//! take longer than an election timeout.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use kvorum_member::pb::kvorumpb::SnapshotProgress;
use kvorum_member::peer::SnapshotReplies;
use tonic::Request;

use crate::transport::counted::ReceivedBytes;

/// Minimum number of bytes between two reports. Heartbeats alone then cause hardly any.
const REPORT_BYTES_MIN: u64 = 16 * 1024;
/// Minimum time between two reports.
const REPORT_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The progress of one stream.
pub(super) struct Progress {
    /// `None` if the bytes of the connection are not counted, as in a reverse connection.
    received: Option<ReceivedBytes>,
    batches: u64,
    reported_bytes: u64,
    next_report_at: Instant,
}

impl Progress {
    /// Begins to watch the connection of a call.
    pub(super) fn of<T>(request: &Request<T>) -> Progress {
        let received = request.extensions().get::<ReceivedBytes>().cloned();
        let reported_bytes = received.as_ref().map_or(0, ReceivedBytes::get);
        Progress { received, batches: 0, reported_bytes, next_report_at: Instant::now() }
    }

    pub(super) fn note_batch(&mut self) {
        self.batches += 1;
    }

    /// Returns the number of complete batches if a report is due. Only new bytes make one due, so there is no timer.
    pub(super) fn poll_report(&mut self, context: &Context<'_>) -> Poll<u64> {
        let Some(received) = &self.received else { return Poll::Pending };
        let bytes = received.get_and_watch(context.waker());
        if bytes - self.reported_bytes < REPORT_BYTES_MIN {
            return Poll::Pending;
        }
        let now = Instant::now();
        if now < self.next_report_at {
            return Poll::Pending;
        }
        self.reported_bytes = bytes;
        self.next_report_at = now + REPORT_INTERVAL_MIN;
        Poll::Ready(self.batches)
    }
}

/// Repeats the last of the `replies` whenever a report is due, so that the sender keeps its connection. There is none
/// before the first reply, which says where the transfer resumes.
pub(super) fn with_reports(
    mut replies: SnapshotReplies,
    mut progress: Progress,
) -> SnapshotReplies {
    let mut last: Option<SnapshotProgress> = None;
    Box::pin(stream::poll_fn(move |context| {
        if let Poll::Ready(reply) = replies.poll_next_unpin(context) {
            last = reply.as_ref().and_then(|reply| reply.as_ref().ok()).copied();
            return Poll::Ready(reply);
        }
        let Some(last) = last else { return Poll::Pending };
        progress.poll_report(context).map(|_| Some(Ok(last)))
    }))
}
