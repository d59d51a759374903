//! Sends raft's messages to other members, and the snapshots that some of them need.
//!
//! A *source* is a view of the state as of one entry, which produces a snapshot's bytes step by step during a transfer.
//!
//! ```text
//! raft ── wants a snapshot for 7 ──▶ make ──▶ a source, kept here ── SnapshotMade ──▶ raft
//! raft ── the message for 7 ───────▶ source and message are sent together
//!                                    ── installed there, or failed: SnapshotSent ───▶ raft
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::mailbox::Mailbox;
use super::messages::RaftInput;
use super::raft_thread::Outbox;
use crate::log::LogId;
use crate::os::task;
use crate::peer::snapshot::{self, SnapshotSource as _};
use crate::peer::{Lane, Peers};
use crate::raft::{Kind, Outgoing, Promise};
use crate::snapshot::transfer::{Kept, OutgoingSnapshots, RESUME_MAX, Source};

/// After a receiver rejects a snapshot for lack of space, the backoff is this multiple of the attempt's duration. So
/// transfers that are rejected late use only a small part of the bandwidth.
const NO_SPACE_BACKOFF_FACTOR: u32 = 10;
/// Lower bound of that backoff.
const NO_SPACE_BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Upper bound of that backoff.
const NO_SPACE_BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Sends messages to the other members.
pub struct PeerOutbox {
    shared: Arc<OutboxState>,
}

struct OutboxState {
    peers: Peers,
    snapshots: Arc<OutgoingSnapshots>,
    raft: Mailbox<RaftInput>,
    runtime: Handle,
    /// Rate limit for snapshots, in bytes per second and member; 0: no limit.
    bytes_per_sec: u64,
    sources: Mutex<Sources>,
}

/// Snapshot sources that raft knows of or will be told of; at most one per member.
#[derive(Default)]
struct Sources {
    making: BTreeSet<u64>,
    made: BTreeMap<u64, Kept>,
}

impl PeerOutbox {
    /// Sends to these peers; reports the results of snapshots to `raft`. Must be called within a
    /// runtime, in which the snapshots are sent.
    pub fn new(
        peers: Peers,
        snapshots: Arc<OutgoingSnapshots>,
        raft: Mailbox<RaftInput>,
        bytes_per_sec: u64,
    ) -> PeerOutbox {
        let runtime = Handle::current();
        let sources = Mutex::default();
        let shared = OutboxState { peers, snapshots, raft, runtime, bytes_per_sec, sources };
        PeerOutbox { shared: Arc::new(shared) }
    }
}

impl Outbox for PeerOutbox {
    /// Queues a message with the priority of its kind, and returns `false` if the message is dropped. A snapshot is
    /// sent by a task of its own, which reports the result to raft later.
    fn send(&mut self, message: Outgoing) -> bool {
        let Outgoing { to, bytes, kind, promise } = message;
        // A *promise* is a message that the receiver relies on, such as a vote or an acknowledgement. A member that
        // loses its data directory forgets its promises, and peers detect that by the directory's ID. So
        // `Peers::promise` makes sure that each peer gets this ID before the first promise.
        match promise {
            // A vote needs no ID if this member and `to` are the only voters: forgetting it cannot elect a second
            // leader, because every leader also needs the vote of `to`.
            Some(Promise::Vote) if self.shared.peers.directories().known().may_forget_vote(to) => {}
            Some(_) => self.shared.peers.promise(),
            None => {}
        }
        match kind {
            Kind::Log => self.shared.peers.send(to, bytes, Lane::Bulk),
            Kind::AppendResponse => self.shared.peers.send(to, bytes, Lane::Responses),
            Kind::Urgent => self.shared.peers.send(to, bytes, Lane::Urgent),
            Kind::Snapshot(log_id) => {
                let shared = Arc::clone(&self.shared);
                self.shared.runtime.spawn(task::boxed(async move {
                    let is_installed = shared.send_snapshot(to, log_id, bytes).await;
                    // The send fails only when raft has stopped. Then the result does not matter.
                    let index = log_id.index;
                    let _ = shared.raft.send(RaftInput::SnapshotSent { to, index, is_installed });
                }));
                true
            }
        }
    }

    /// Prepares a source for member `to` that ends at or after `first_index`, and announces it with `SnapshotMade`.
    /// Raft repeats its request until then, so a suitable source is reused, and only one per member is made at a time.
    fn make_snapshot(&mut self, to: u64, first_index: u64) {
        let mut sources = self.shared.sources.lock();
        let made = sources.made.get(&to).map(|made| &made.source);
        if let Some(made) = made.filter(|made| made.index() >= first_index) {
            // Raft has forgotten this source, or the first notification is still in flight.
            let _ = self.shared.raft.send(snapshot_made_input(to, made));
            return;
        }
        if !sources.making.insert(to) {
            return;
        }
        // If a source is left for this member, it ends before `first_index` and is of no use.
        sources.made.remove(&to);
        drop(sources);
        let shared = Arc::clone(&self.shared);
        self.shared
            .runtime
            .spawn(task::boxed(async move { shared.create_source(to, first_index).await }));
    }
}

/// The input that tells raft that a snapshot source is ready.
fn snapshot_made_input(to: u64, source: &Source) -> RaftInput {
    let log_id = LogId { index: source.index(), term: source.term() };
    RaftInput::SnapshotMade { to, log_id, configuration: source.configuration() }
}

impl OutboxState {
    /// Creates a snapshot source for member `to`, and notifies raft. Evicts the source if it is still unused after
    /// [`RESUME_MAX`].
    ///
    /// This function does not retry after a failure. Raft still lacks the snapshot, so the raft thread calls
    /// `make_snapshot` again when raft next tries to send entries to `to`.
    async fn create_source(self: Arc<Self>, to: u64, first_index: u64) {
        let snapshots = Arc::clone(&self.snapshots);
        let made = task::spawn_blocking(move || snapshots.source(to, first_index)).await;
        // The outer error is a failure of the task, and the inner error comes from creating the source.
        let made = made.map_err(|error| error.to_string());
        let source = match made.and_then(|made| made.map_err(|error| error.to_string())) {
            Ok(source) => source,
            Err(error) => {
                // The removal lets the next `make_snapshot` begin another attempt.
                self.sources.lock().making.remove(&to);
                tracing::warn!(
                    member = format!("{to:x}"),
                    %error,
                    "cannot create a snapshot for a member that is behind; retrying. If this \
                     repeats, restart this member"
                );
                return;
            }
        };
        let notification = snapshot_made_input(to, &source);
        {
            let mut sources = self.sources.lock();
            sources.making.remove(&to);
            sources.made.insert(to, Kept::new(source));
        }
        let _ = self.raft.send(notification);
        tokio::time::sleep(RESUME_MAX).await;
        self.sources.lock().made.retain(|_, made| !made.is_old());
    }

    /// Sends the snapshot that ends at `log_id`; returns whether the receiver installed it.
    async fn send_snapshot(&self, to: u64, log_id: LogId, message: Bytes) -> bool {
        // The source may have been evicted or replaced since raft learned of it. The transfer then counts as failed.
        let made = self.sources.lock().made.remove(&to);
        let Some(Kept { mut source, .. }) = made else { return false };
        if source.index() != log_id.index {
            return false;
        }
        let Some(client) = self.peers.client(to) else { return false };
        let member = format!("{to:x}");
        tracing::info!(target: "kvorum::audit", member, index = log_id.index, "sending snapshot");
        let metrics = self.peers.metrics(to);
        let began = Instant::now();
        metrics.snapshot_send_inflights.inc();
        let sent = snapshot::send(client, &mut source, message, self.bytes_per_sec).await;
        metrics.snapshot_send_inflights.dec();
        match &sent {
            Ok(()) => {
                metrics.snapshot_send_success.inc();
                metrics.snapshot_send_seconds.observe(began.elapsed().as_secs_f64());
                tracing::info!(member, index = log_id.index, "member installed the snapshot");
            }
            Err(error) => {
                metrics.snapshot_send_failures.inc();
                tracing::warn!(
                    member,
                    %error,
                    "failed to send snapshot; retrying. Check the receiver's log, disk space and \
                     network"
                );
            }
        }
        let is_installed = sent.is_ok();
        // If the transfer can be resumed, this keeps the source for the next attempt.
        self.snapshots.ended(to, source, &sent);
        // Raft retries only after it learns the result, so delaying the result is the backoff.
        if sent.is_err_and(|error| error.is_lack_of_room()) {
            let backoff = began.elapsed() * NO_SPACE_BACKOFF_FACTOR;
            tokio::time::sleep(backoff.clamp(NO_SPACE_BACKOFF_MIN, NO_SPACE_BACKOFF_MAX)).await;
        }
        is_installed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::directories::Directories;
    use crate::peer::proofs::Proofs;
    use crate::peer::{Connector, Timeouts};
    use crate::runtime::mailbox::mailbox;
    use crate::runtime::shared::MemberHandles;

    /// A member that never had to vote makes its first promise with an acknowledgement.
    #[tokio::test]
    async fn a_vote_and_an_acknowledgement_each_reveal_the_id_of_the_directory() {
        for promise in [None, Some(Promise::Vote), Some(Promise::Entries)] {
            let shared = MemberHandles::of_new_member();
            let connector: Connector = Arc::new(|url| panic!("no peer is known at {url}"));
            let peers = Peers::new(
                shared.identity,
                Directories::default(),
                Proofs::open(None, true),
                Timeouts::of(Duration::from_secs(1)),
                connector,
                Arc::new(|_| {}),
                Arc::clone(&shared.metrics),
            );
            let snapshots = Arc::new(shared.outgoing_snapshots());
            let mut outbox = PeerOutbox::new(peers.clone(), snapshots, mailbox().0, 0);
            outbox.send(Outgoing { to: 2, bytes: Bytes::new(), kind: Kind::Log, promise });
            assert_eq!(peers.has_promised(), promise.is_some(), "{promise:?}");
        }
    }
}
