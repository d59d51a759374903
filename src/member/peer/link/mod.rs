//! The connection to one peer, with automatic reconnects.
//!
//! ```text
//!            ┌───────────── pause, next route ◀ Unreachable, queue dropped ◀─┐
//!            ▼                                                               │
//!  new channel ─▶ Messages(Outgoing) ─▶ answer begins: up ─▶ answer ends, ───┤
//!            └── refused, no route, no answer in ACCEPT_TIMEOUT ─────────────┘
//! ```
//!
//! The task in this module does not handle the messages. [`Outgoing`](super::queue::Outgoing) is
//! the body of the request, and the connection reads from it when it can send more. The task
//! handles the response stream: its start means that the peer accepts messages, its end means that
//! it no longer does, and in between it contains the responses to probes, and the reports
//! of progress on which a [`bypass`] depends.
//!
//! Before the task opens the stream, it asks the peer for its protocol version and its directory IDs on the same
//! connection.
//!
//! While there is no connection, messages wait for the current or next attempt, and are dropped if
//! it fails. So a vote request that is sent while a peer restarts does not have to wait for another
//! election.
//!
//! A *route* is one of the peer's URLs, or a tunnel through a connection that the peer has opened. A URL is *listed* if
//! it is in the member list. *Calls* are the RPCs beside the stream of messages, and usually have their own connection.
//! A *probe* is a number that the peer echoes, which measures the round-trip time. A *contact* tells the server who has
//! answered at the peer's URL, so that it can offer a tunnel or stop a second cluster.
//!
//! A *promise* is a message that peers rely on, such as a vote or an acknowledgement. Until its first promise, a
//! member's new data directory is *unused*, and the member withholds the random ID of that directory.

// etcd #16986 (the server that answers a new member's request can redirect it elsewhere) cannot
// occur: peers use gRPC, and the client follows no HTTP redirects.

mod bypass;
mod report;
mod route;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::{Status, Streaming};

use self::route::{Connection, Route};
use super::directories::{DirectoryIds, Refused};
use super::identity::responder_of;
use super::queue::{Dropped, Queue};
use super::reverse::Reverse;
use super::{
    ACCEPT_TIMEOUT, BadUrl, Client, Contact, ContactKind, LINGER, Lane, LinkContext,
    PROBE_INTERVAL, PeerEvent, RECONNECT_BACKOFF, REFUSED_BACKOFF, refusal,
};
use crate::metrics::PeerMetrics;
use crate::os::task;
use crate::pb::kvorumpb::refusal::Reason;
use crate::pb::kvorumpb::{Identity, MemberRecord, MembersRequest, Proposal, RaftMessagesReply};
use crate::version::ProtocolVersion;

/// The link to a peer. Dropping it closes the connection after the queued messages are sent, or
/// after [`LINGER`].
pub(super) struct Link {
    state: Arc<LinkState>,
    closing: watch::Sender<bool>,
}

/// Data shared by a link and its task.
struct LinkState {
    shared: Arc<LinkContext>,
    /// The member ID of the peer.
    id: u64,
    /// The peer's URLs in the member list.
    urls: watch::Sender<Vec<String>>,
    queue: Arc<Queue>,
    metrics: PeerMetrics,
    status: Mutex<LinkStatus>,
}

/// The mutable state of a link.
#[derive(Default)]
struct LinkStatus {
    /// The time since which messages reach the peer.
    active_since: Option<Instant>,
    /// The connection for calls, on the route that last worked.
    calls: Option<Connection>,
    /// The connection that the peer has offered, until the link uses it.
    reverse: Option<Reverse>,
    /// The published contact, and the sender whose drop tells its users that the link has left the connection.
    contact: Option<(Contact, watch::Sender<()>)>,
    /// Whether the link was dropped. Its task must then not change the gauges, because a new link
    /// may use them.
    dropped: bool,
}

/// A stream of messages that the peer has accepted.
struct MessageStream {
    replies: Streaming<RaftMessagesReply>,
    /// The protocol version of the peer.
    protocol: ProtocolVersion,
    /// Whether this member's directory was unused, so that the call lacks its ID. Such a stream ends before the first
    /// vote or acknowledgement that peers rely on.
    is_unused: bool,
}

/// Why a connection ended or could not be established.
#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error(transparent)]
    Url(#[from] BadUrl),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("{}", refusal::reason(.0))]
    Status(#[from] Status),
    #[error("{}", refusal::reason(.1))]
    OtherCluster(u64, Status),
    #[error(transparent)]
    Directories(#[from] Refused),
    #[error("the peer closed the stream")]
    Ended,
}

impl Link {
    /// Creates the link to the member `address`, and spawns the task that keeps it connected. Calls can be made at
    /// once, without waiting for that task.
    pub(super) fn new(shared: Arc<LinkContext>, address: &MemberRecord) -> Link {
        let metrics = shared.metrics.peer(shared.identity.member_id, address.id);
        metrics.known.set(1);
        let state = Arc::new(LinkState {
            shared,
            id: address.id,
            urls: watch::Sender::new(address.peer_urls.clone()),
            queue: Arc::new(Queue::new()),
            metrics,
            status: Mutex::default(),
        });
        state.route_calls_to_listed_url();
        let (closing, closed) = watch::channel(false);
        task::spawn(Arc::clone(&state).run(closed));
        Link { state, closing }
    }

    /// Queues a raft message. Returns `false` if its lane is full.
    pub(super) fn send(&self, message: Bytes, lane: Lane) -> bool {
        let queued = self.state.queue.push(message, lane);
        if !queued {
            self.state.metrics.sent_failures.inc();
        }
        queued
    }

    /// Queues a command, and reports the queued commands of earlier terms as refused.
    pub(super) fn propose(&self, proposal: Proposal) {
        self.state.refuse(self.state.queue.propose(proposal));
    }

    pub(super) fn wake(&self) {
        self.state.queue.wake();
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.state.urls.borrow().clone()
    }

    pub(super) fn set_urls(&self, urls: &[String]) {
        if self.urls() != urls {
            self.state.urls.send_replace(urls.to_vec());
        }
    }

    pub(super) fn keep_reverse(&self, reverse: Reverse) {
        self.state.status.lock().reverse = Some(reverse);
    }

    pub(super) fn contact(&self) -> Option<Contact> {
        self.state.status.lock().contact.as_ref().map(|(contact, _)| contact.clone())
    }

    pub(super) fn client(&self, on_behalf_of: Option<&Identity>) -> Option<Client> {
        Some(self.state.status.lock().calls.as_ref()?.client(on_behalf_of))
    }

    pub(super) fn active_since(&self) -> Option<Instant> {
        self.state.status.lock().active_since
    }
}

impl Drop for Link {
    /// Resets the peer's gauges, lets the stream end after the queued messages, and starts the task's `LINGER` timeout.
    fn drop(&mut self) {
        {
            let mut status = self.state.status.lock();
            // The task checks this flag under the same lock, so it cannot overwrite the gauges of a later link.
            status.dropped = true;
            self.state.metrics.active.set(0);
            self.state.metrics.known.set(0);
        }
        self.state.queue.close();
        // This fails only if the task has ended with its runtime.
        let _ = self.closing.send(true);
    }
}

impl LinkState {
    /// The link's task. `closed` becomes true when the link is dropped. The task then has `LINGER` to send the queued
    /// messages, and drops those that remain.
    async fn run(self: Arc<LinkState>, mut closed: watch::Receiver<bool>) {
        let linger_expired = async {
            let _ = closed.wait_for(|closed| *closed).await;
            // After this time, the remaining messages cannot be delivered.
            sleep(self.shared.timeouts.exchange(LINGER)).await;
        };
        tokio::select! {
            () = self.keep_connected() => {}
            () = linger_expired => {}
        }
        self.drop_waiting();
    }

    /// Connects to the peer, and reconnects after each failure, trying the routes in turn. Returns when a connection or
    /// an attempt ends after the link was dropped.
    async fn keep_connected(&self) {
        let mut untried = VecDeque::new();
        let mut last_working = None;
        let mut urls = self.urls.subscribe();
        let mut logged_errors = Vec::new();
        let mut retries = 0_u32;
        loop {
            // Start a new round of attempts if the URLs have changed, or all routes have been tried.
            if urls.borrow_and_update().has_changed() || untried.is_empty() {
                untried = self.routes(last_working.as_ref());
            }
            // The link has no connection now. Calls may still try a listed URL, but the last contact is stale.
            self.route_calls_to_listed_url();
            self.status.lock().contact = None;
            // Try the next route. A change of the URLs cancels the attempt, and ends the wait if there is no route.
            let attempt = async {
                let Some(route) = untried.pop_front() else { return std::future::pending().await };
                (self.open_on(&route).await, route)
            };
            let (opened, route) = tokio::select! {
                attempted = attempt => attempted,
                _ = urls.changed() => {
                    untried.clear();
                    continue;
                }
            };
            // Use the connection until it fails.
            let (failure, route) = match opened {
                Ok((mut connection, stream)) => {
                    // This may switch `connection` to another route.
                    let ended = self.run_streams(&mut connection, stream).await;
                    (ended.err().unwrap_or(LinkError::Ended), connection.route)
                }
                Err(failure) => (failure, route),
            };
            let was_active = self.mark_inactive();
            if self.status.lock().dropped {
                return;
            }
            // Drop the queued messages, report the failure, and back off.
            let dropped = self.drop_waiting();
            let event = if was_active { PeerEvent::Broken } else { PeerEvent::Unreachable };
            (self.shared.events)(event(self.id));
            let refused = self.report_failure(
                route.name(),
                &failure,
                was_active,
                dropped,
                &mut logged_errors,
            );
            if was_active {
                // This route has worked. Emptying `untried` starts a new round, which begins with it if it is listed.
                last_working = Some(route);
                untried.clear();
                // Calls must not stay on an unlisted route during the backoff.
                self.route_calls_to_listed_url();
            }
            let backoff = if refused {
                REFUSED_BACKOFF
            } else if last_working.is_some() {
                RECONNECT_BACKOFF.max
            } else {
                RECONNECT_BACKOFF.delay(retries)
            };
            sleep(backoff).await;
            retries = retries.saturating_add(1);
        }
    }

    /// Ends the current stream, drops all waiting messages and commands, and returns their number. Reports the commands
    /// as refused.
    fn drop_waiting(&self) -> usize {
        let Dropped { messages, proposals } = self.queue.disconnect();
        let dropped = messages + proposals.len();
        self.metrics.sent_failures.inc_by(u64::try_from(dropped).unwrap_or(u64::MAX));
        self.refuse(proposals);
        dropped
    }

    /// Reports commands that were never sent as refused. The reason `NotLeader` tells the proposer that a command is in
    /// no log, so that a retry is safe.
    fn refuse(&self, proposals: impl IntoIterator<Item = Proposal>) {
        for Proposal { sequence, .. } in proposals {
            (self.shared.events)(PeerEvent::Refused { sequence, reason: Reason::NotLeader });
        }
    }

    /// Connects on a route, and opens a stream of messages there. If the responder knows another data directory for the
    /// peer, the attempt fails, but still publishes a contact: the peer may have lost its data and created a second
    /// cluster, which the server then tries to stop.
    async fn open_on(&self, route: &Route) -> Result<(Connection, MessageStream), LinkError> {
        let connection = self.connect(route)?;
        let opened = self.open(&connection).await;
        if let Err(LinkError::Directories(Refused::Mismatch(members))) = &opened
            && members.contains(&self.id)
        {
            self.publish_contact(&connection, ContactKind::OtherDirectory);
        }
        Ok((connection, opened?))
    }

    /// Exchanges directory IDs with the peer, checks its protocol version, and opens a stream of messages
    /// to it. One timeout covers all steps.
    async fn open(&self, connection: &Connection) -> Result<MessageStream, LinkError> {
        let directories = &self.shared.directories;
        let mut client = connection.client(None);
        let opened = async {
            let (metadata, response, _) =
                client.members(MembersRequest::default()).await?.into_parts();
            let cluster_id = response.cluster_id;
            let protocol = ProtocolVersion(response.level);
            let is_same_cluster = cluster_id == self.shared.identity.cluster_id;
            // A member of another cluster skips these checks. It rejects the stream below, and gives the reason.
            if is_same_cluster {
                if protocol < ProtocolVersion::OLDEST {
                    return Err(refusal::too_old(self.id, protocol).into());
                }
                let theirs = DirectoryIds::read(&metadata).unwrap_or_default();
                let responder = responder_of(&response);
                // This merges and stores the peer's directory IDs, and fails if they conflict with the known ones.
                directories.connect(responder, &theirs, &response.members).await?;
                // Another member at this address rejects the stream below, and gives the reason.
                if responder == self.id && protocol < *self.shared.protocol.borrow() {
                    return Err(refusal::too_old(self.id, protocol).into());
                }
            }
            // The metadata of the stream lacks the ID of an unused directory, but the peer must learn that ID before
            // it gets a promise. So `end_flag` ends the stream at the first promise, and `run_streams` reopens it.
            let is_unused = directories.known().is_unused();
            let end_flag =
                if is_unused { Some(Arc::clone(directories.has_promised())) } else { None };
            match client.messages(self.queue.connect(self.metrics.clone(), end_flag)).await {
                Ok(replies) => {
                    Ok(MessageStream { replies: replies.into_inner(), protocol, is_unused })
                }
                Err(status) if is_same_cluster => Err(LinkError::Status(status)),
                Err(status) => Err(LinkError::OtherCluster(cluster_id, status)),
            }
        };
        let limit = self.shared.timeouts.nested(ACCEPT_TIMEOUT);
        timeout(limit, opened).await.map_err(|_| LinkError::Timeout(limit))?
    }

    /// Marks the peer as active, and runs message streams until one fails, or ends without a reason to reopen it. If
    /// this member ends a stream to replace it, it opens the next one, and no message is lost in between.
    async fn run_streams(
        &self,
        connection: &mut Connection,
        mut opened: MessageStream,
    ) -> Result<(), LinkError> {
        self.mark_active(connection);
        self.report_connected(connection.route.name());
        loop {
            let listed = self.read_replies(&mut opened, connection).await?;
            let has_promised = self.shared.directories.has_promised().load(Ordering::SeqCst);
            // This member ends a stream for two reasons: to change the route, or to send the ID of its directory.
            if let Some(listed) = listed {
                // A URL in the member list works now, so switch to it.
                *connection = listed;
                opened = self.open(connection).await?;
                self.mark_active(connection);
                tracing::info!(
                    peer = self.peer_id_hex(),
                    url = connection.route.name(),
                    "connected to peer at its URL"
                );
            } else if opened.is_unused && has_promised {
                // The first promise has ended the stream. The new stream carries the ID of the directory.
                opened = self.open(connection).await?;
            } else {
                // The peer has ended the stream, or the link was dropped.
                return Ok(());
            }
        }
    }

    /// Reads responses and sends probes until the stream ends. If the route is not in the member list and a listed URL
    /// starts to work, ends the stream and returns the connection to that URL. Reports the commands that the peer
    /// refuses, and fails if the cluster begins to use a protocol version that the peer lacks.
    async fn read_replies(
        &self,
        opened: &mut MessageStream,
        connection: &Connection,
    ) -> Result<Option<Connection>, LinkError> {
        let mut cluster_protocol = self.shared.protocol.subscribe();
        // The protocol version may have changed while the stream was opened, so force a first check below.
        cluster_protocol.mark_changed();
        // This future stays pending while the route of `connection` is listed.
        let mut search = Box::pin(self.find_listed_url(connection));
        let mut listed = None;
        let mut bypass = Box::pin(self.bypass_while_late());
        let mut probes = interval(PROBE_INTERVAL);
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probe_id = 0;
        let mut probe_sent_at = Instant::now();
        loop {
            tokio::select! {
                reply = opened.replies.message() => {
                    let Some(reply) = reply? else { return Ok(listed) };
                    // A reply without a probe has 0. Only the latest probe counts, because only its send time is kept.
                    if reply.probe != 0 && reply.probe == probe_id {
                        let seconds = probe_sent_at.elapsed().as_secs_f64();
                        self.metrics.round_trip_time_seconds.observe(seconds);
                    }
                    if let Some(arrived) = reply.arrived {
                        self.note_progress(arrived);
                    }
                    for refusal in reply.refusals {
                        let (sequence, reason) = (refusal.sequence, refusal.reason());
                        (self.shared.events)(PeerEvent::Refused { sequence, reason });
                    }
                }
                // A bypass could carry a promise before the peer has the ID of an unused directory.
                never = &mut bypass, if !opened.is_unused => match never {},
                found = &mut search, if listed.is_none() => {
                    listed = Some(found);
                    // End only the request stream, which keeps the queued messages. The loop reads the remaining
                    // replies until the peer ends its side.
                    self.queue.interrupt();
                }
                Ok(()) = cluster_protocol.changed() => {
                    if opened.protocol < *cluster_protocol.borrow() {
                        return Err(refusal::too_old(self.id, opened.protocol).into());
                    }
                }
                _ = probes.tick() => {
                    probe_id += 1;
                    probe_sent_at = Instant::now();
                    self.queue.probe(probe_id);
                }
            }
        }
    }

    /// Marks the peer as active, which means that messages reach it. Routes calls the same way as `connection`, and
    /// publishes the contact. A change of route keeps the time since which the peer is active.
    fn mark_active(&self, connection: &Connection) {
        self.route_calls_like(connection);
        self.publish_contact(connection, ContactKind::Member);
        let mut status = self.status.lock();
        status.active_since.get_or_insert_with(Instant::now);
        // The gauge of a dropped link may already belong to a new link to the same peer.
        if !status.dropped {
            self.metrics.active.set(1);
        }
    }

    /// Marks the peer as inactive. Returns whether it was active before.
    fn mark_inactive(&self) -> bool {
        let mut status = self.status.lock();
        let was_active = status.active_since.take().is_some();
        // After a failed attempt, a contact that reports another data directory stays until the next attempt.
        if was_active {
            status.contact = None;
        }
        // The metrics of a dropped link may already belong to a new link to the same peer.
        if was_active && !status.dropped {
            self.metrics.active.set(0);
            self.metrics.disconnected.inc();
        }
        was_active
    }
}
