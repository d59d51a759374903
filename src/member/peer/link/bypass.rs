//! Lets small messages overtake a stream that is slow, but not one that is stuck.
//!
//! ```text
//! stream of messages ── entries, commands ──────────────▶ peer
//!                    ◀─ "bytes arrive; I have n batches" ─┘
//! bypass             ── heartbeats, votes, responses ───▶ peer     (on the connection for calls)
//! ```
//!
//! On a slow link, a large write fills the buffers of a connection for seconds. The peer reports that its bytes keep
//! arriving. If such a report shows that a batch is late, the link opens a *bypass*: a second stream of messages, on
//! the connection for calls. It ends two election timeouts after the last of these reports.
//!
//! The links of a member can share one slow uplink, on which a connection gets nothing through for seconds while the
//! others fill it. So a report on one link opens a bypass on each.
//!
//! A batch that is older than the timeout of a request counts no more. Such a link is too slow for the load, and the
//! election that follows may find a leader with a better one.
//!
//! Fast links thus have only one stream, which needs the fewest system calls. A link that drops large packets makes no
//! progress and causes no bypass. Its heartbeats are then stuck too, and raft treats it as dead.
//!
//! Each message leaves the queue once, on one of the two streams. Raft accepts them in any order: the commit index in
//! a heartbeat is at most what its receiver has acknowledged.
//!
//! There is no bypass to a peer that is only reached through the connection that it has opened itself.

use std::convert::Infallible;
use std::pin::pin;

use tokio::time::timeout;
use tonic::Status;

use super::LinkState;
use crate::peer::PeerEvent;
use crate::peer::queue::{Bypass, Overtaking};

/// A bypass ends after this many election timeouts without a report of late messages. When connections compete for a
/// slow link, one of them can wait for more than a second for its retransmissions.
const BYPASS_TIMEOUTS: u32 = 2;

impl LinkState {
    /// Handles the peer's report that bytes keep arriving, and that it has `arrived` batches. Notifies all links if
    /// the next batch is overdue.
    pub(super) fn note_progress(&self, arrived: u64) {
        let timeouts = self.shared.timeouts;
        if (timeouts.late_after()..timeouts.too_late_after()).contains(&self.queue.delay(arrived)) {
            self.shared.late.send_replace(());
            (self.shared.events)(PeerEvent::Receiving(self.id));
        }
    }

    /// Keeps a bypass open while the messages of any link are late. Dropping the future ends it.
    pub(super) async fn bypass_while_late(&self) -> Infallible {
        // The sender lives as long as `self`, so waiting for a change cannot fail.
        let mut late = self.shared.late.subscribe();
        let limit = BYPASS_TIMEOUTS * self.shared.timeouts.election();
        loop {
            let _ = late.changed().await;
            let (bypass, messages) = self.queue.bypass(self.metrics.clone());
            let mut call = pin!(self.call_bypass(&bypass, messages));
            let expired = async { while timeout(limit, late.changed()).await.is_ok() {} };
            let ended = tokio::select! {
                ended = &mut call => ended,
                () = expired => {
                    // Cancelling the call at once could lose its last messages.
                    bypass.end();
                    timeout(limit, call).await.unwrap_or(Ok(()))
                }
            };
            // The stream of messages takes over again. If the peer refuses this member, it says so there too.
            if let Err(error) = ended {
                tracing::debug!(peer = self.peer_id_hex(), %error, "a bypass has failed");
            }
        }
    }

    /// Makes the call that carries `messages`, and returns when it has ended.
    async fn call_bypass(&self, bypass: &Bypass, messages: Overtaking) -> Result<(), Status> {
        let Some(calls) = self.status.lock().calls.clone() else { return Ok(()) };
        let mut replies = calls.client(None).messages(messages).await?.into_inner();
        // Only the response shows that this connection works, so no message has taken it before.
        bypass.divert();
        while replies.message().await?.is_some() {}
        Ok(())
    }
}
