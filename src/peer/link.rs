//! The connection to one peer, with automatic reconnects.
//!
//! ```text
//!            ┌───────────── pause, next URL ◀── Unreachable, queue dropped ◀─┐
//!            ▼                                                               │
//!  new channel ─▶ Messages(Outgoing) ─▶ answer begins: up ─▶ answer ends, ───┤
//!            └── refused, no route, no answer in ACCEPT_TIMEOUT ─────────────┘
//! ```
//!
//! The task in this module does not handle the messages. [`Outgoing`](super::queue::Outgoing) is
//! the body of the request, and the connection reads from it when it can send more. The task
//! handles the response stream: its start means that the peer accepts messages, its end means that
//! it no longer does, and in between it contains the responses to probes.
//!
//! Before it opens the stream, it asks the peer for its level and its directory IDs on the same
//! connection. The log lines about connections have etcd's texts and fields, because scripts wait
//! for them.
//!
//! While there is no connection, messages wait for the current or next attempt, and are dropped if
//! it fails. So a vote request that is sent while a peer restarts does not have to wait for another
//! election.

// etcd #16986 (the server that answers a new member's request can redirect it elsewhere) cannot
// occur: peers use gRPC, and the client follows no HTTP redirects.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::directories::{DirectoryIds, Refused};
use super::identity::{Caller, level_of};
use super::queue::{Dropped, Queue};
use super::{
    ACCEPT_TIMEOUT, BadUrl, Client, FIRST_RECONNECT_PAUSE, LINGER, Lane, PROBE_INTERVAL, PeerEvent,
    RECONNECT_PAUSE, REFUSED_PAUSE, Shared, client, refusal,
};
use crate::metrics::PeerMetrics;
use crate::os::task;
use crate::pb::kvorumpb::refusal::Reason;
use crate::pb::kvorumpb::{Identity, MemberRecord, MembersRequest, Proposal, RaftMessagesReply};
use crate::version::Level;

/// Number of recent errors that are remembered per peer, so that they are not logged again as
/// warnings.
const REASONS_TOLD: usize = 8;
/// etcd's name for a stream that carries all kinds of messages.
const STREAM_TYPE: &str = "stream Message";

/// The link to a peer. Dropping it closes the connection after the queued messages are sent, or
/// after [`LINGER`].
pub(super) struct Link {
    state: Arc<State>,
    closing: watch::Sender<bool>,
    /// Whether the peer has ever published its name.
    pub(super) has_started: bool,
}

/// Data shared by a link and its task.
struct State {
    shared: Arc<Shared>,
    address: MemberRecord,
    caller: Caller,
    queue: Arc<Queue>,
    metrics: PeerMetrics,
    standing: Mutex<Standing>,
}

struct Standing {
    /// The time since which messages reach the peer.
    active_since: Option<Instant>,
    /// The channel for calls, to the URL that last worked. It is separate from the connection for
    /// messages.
    calls: Option<(usize, Channel)>,
    /// The level that the peer had when it was last heard.
    level: Option<Level>,
    /// Whether the link was dropped. Its task must then not change the gauges, because a new link
    /// may use them.
    dropped: bool,
}

/// A stream of messages that the peer has accepted.
struct Opened {
    replies: Streaming<RaftMessagesReply>,
    /// The level of the peer.
    level: Level,
    /// Whether the call lacks the ID of this member's directory. Then it ends before the first promise.
    is_unused: bool,
}

/// Why a connection ended or could not be established.
#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error(transparent)]
    Url(#[from] BadUrl),
    #[error("no answer within {ACCEPT_TIMEOUT:?}")]
    Silence,
    #[error("{}", refusal::reason(.0))]
    Status(#[from] Status),
    #[error("{}", refusal::reason(.1))]
    OtherCluster(u64, Status),
    #[error(transparent)]
    Directories(#[from] Refused),
    #[error("the peer ended the stream")]
    Ended,
}

impl Link {
    /// Starts connecting.
    pub(super) fn new(shared: Arc<Shared>, address: MemberRecord) -> Link {
        let metrics = shared.metrics.peer(shared.identity.member_id, address.id);
        metrics.known.set(1);
        let standing = Standing { active_since: None, calls: None, level: None, dropped: false };
        let state = Arc::new(State {
            caller: shared.caller(address.id),
            shared,
            address,
            queue: Arc::new(Queue::new()),
            metrics,
            standing: Mutex::new(standing),
        });
        for at in 0..state.address.peer_urls.len() {
            if state.call_at(at) {
                break;
            }
        }
        let (closing, closed) = watch::channel(false);
        task::spawn(Arc::clone(&state).run(closed));
        Link { state, closing, has_started: false }
    }

    pub(super) fn send(&self, message: Bytes, lane: Lane) -> bool {
        let queued = self.state.queue.push(message, lane);
        if !queued {
            self.state.metrics.sent_failures.inc();
        }
        queued
    }

    pub(super) fn propose(&self, proposal: Proposal) {
        self.state.refuse(self.state.queue.propose(proposal));
    }

    pub(super) fn wake(&self) {
        self.state.queue.wake();
    }

    pub(super) fn urls(&self) -> &[String] {
        &self.state.address.peer_urls
    }

    pub(super) fn client(&self, of: Option<&Identity>) -> Option<Client> {
        let channel = self.state.standing.lock().calls.as_ref()?.1.clone();
        Some(client(channel, self.state.caller.clone().for_client(of)))
    }

    pub(super) fn level(&self) -> Option<Level> {
        self.state.standing.lock().level
    }

    /// Notes the level in a call of the peer, unless the peer has answered this link.
    pub(super) fn note_level(&self, level: Level) {
        self.state.standing.lock().level.get_or_insert(level);
    }

    pub(super) fn active_since(&self) -> Option<Instant> {
        self.state.standing.lock().active_since
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        {
            let mut standing = self.state.standing.lock();
            standing.dropped = true;
            self.state.metrics.active.set(0);
            self.state.metrics.known.set(0);
        }
        self.state.queue.close();
        // This fails only if the task has ended with its runtime.
        let _ = self.closing.send(true);
    }
}

impl State {
    async fn run(self: Arc<State>, mut closed: watch::Receiver<bool>) {
        let given_up = async {
            let _ = closed.wait_for(|closed| *closed).await;
            // After this time, the remaining messages cannot be delivered.
            sleep(LINGER).await;
        };
        tokio::select! {
            () = self.keep_connected() => {}
            () = given_up => {}
        }
        self.drop_waiting();
    }

    /// Reconnects until the link is dropped and all messages are sent.
    async fn keep_connected(&self) {
        let mut at = 0;
        let mut told = Vec::new();
        let mut pause = FIRST_RECONNECT_PAUSE;
        loop {
            let Some(url) = self.address.peer_urls.get(at) else {
                // Without URLs there is nothing to do until the link is replaced.
                return std::future::pending().await;
            };
            let broken = self.messages(at, url).await.err().unwrap_or(Broken::Ended);
            let was_active = self.inactive();
            if self.standing.lock().dropped {
                return;
            }
            let dropped = self.drop_waiting();
            let id = self.address.id;
            let event = if was_active { PeerEvent::Broken(id) } else { PeerEvent::Unreachable(id) };
            (self.shared.events)(event);
            let refused = self.report(url, &broken, was_active, dropped, &mut told);
            if was_active {
                pause = RECONNECT_PAUSE;
            } else {
                at = (at + 1) % self.address.peer_urls.len();
            }
            sleep(if refused { REFUSED_PAUSE } else { pause }).await;
            pause = RECONNECT_PAUSE.min(2 * pause);
        }
    }

    /// Drops all waiting messages and returns their number. Reports dropped commands as refused.
    fn drop_waiting(&self) -> usize {
        let Dropped { messages, proposals } = self.queue.disconnect();
        let dropped = messages + proposals.len();
        self.metrics.sent_failures.inc_by(u64::try_from(dropped).unwrap_or(u64::MAX));
        self.refuse(proposals);
        dropped
    }

    /// Reports commands that were never sent as refused.
    fn refuse(&self, proposals: impl IntoIterator<Item = Proposal>) {
        for Proposal { sequence, .. } in proposals {
            (self.shared.events)(PeerEvent::Refused { sequence, reason: Reason::NotLeader });
        }
    }

    /// Checks the peer, and opens a stream of messages to it.
    async fn open(&self, client: &mut Client) -> Result<Opened, Broken> {
        let directories = &self.shared.directories;
        let opened = async {
            let (metadata, answer, _) =
                client.members(MembersRequest::default()).await?.into_parts();
            let (cluster_id, level) = (answer.cluster_id, level_of(&answer));
            let is_same_cluster = cluster_id == self.shared.identity.cluster_id;
            if is_same_cluster {
                let theirs = DirectoryIds::read(&metadata);
                directories.connect(self.address.id, theirs.as_ref(), &answer.members).await?;
                self.standing.lock().level = Some(level);
                if level < *self.shared.level.borrow() {
                    return Err(refusal::too_old(self.address.id).into());
                }
            }
            let is_unused = directories.known().is_unused();
            let until = is_unused.then(|| Arc::clone(directories.has_promised()));
            match client.messages(self.queue.connect(self.metrics.clone(), until)).await {
                Ok(replies) => Ok(Opened { replies: replies.into_inner(), level, is_unused }),
                Err(status) if is_same_cluster => Err(Broken::Status(status)),
                Err(status) => Err(Broken::OtherCluster(cluster_id, status)),
            }
        };
        timeout(ACCEPT_TIMEOUT, opened).await.map_err(|_| Broken::Silence)?
    }

    /// Runs one connection from its first packet to its end.
    async fn messages(&self, at: usize, url: &str) -> Result<(), Broken> {
        // Each connection uses a new channel, so that problems of the previous one do not persist.
        let mut client = client((self.shared.connector)(url)?, self.caller.clone());
        let mut used = self.shared.level.subscribe();
        let mut opened = self.open(&mut client).await?;
        self.active(at);
        (self.shared.events)(PeerEvent::Connected(self.address.id));
        tracing::info!("peer-id" = self.name(), url, "peer became active");
        tracing::info!(
            "stream-writer-type" = STREAM_TYPE,
            "local-member-id" = self.own_name(),
            "remote-peer-id" = self.name(),
            "established TCP streaming connection with remote peer"
        );

        let mut probes = interval(PROBE_INTERVAL);
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probe = (0, Instant::now());
        loop {
            tokio::select! {
                reply = opened.replies.message() => {
                    let Some(reply) = reply? else {
                        let has_promised = self.shared.directories.has_promised();
                        if !(opened.is_unused && has_promised.load(Ordering::SeqCst)) {
                            return Ok(());
                        }
                        opened = self.open(&mut client).await?;
                        continue;
                    };
                    if reply.probe != 0 && reply.probe == probe.0 {
                        let seconds = probe.1.elapsed().as_secs_f64();
                        self.metrics.round_trip_time_seconds.observe(seconds);
                    }
                    for refusal in reply.refusals {
                        let (sequence, reason) = (refusal.sequence, refusal.reason());
                        (self.shared.events)(PeerEvent::Refused { sequence, reason });
                    }
                }
                Ok(()) = used.changed() => {
                    if opened.level < *used.borrow() {
                        return Err(refusal::too_old(self.address.id).into());
                    }
                }
                _ = probes.tick() => {
                    probe = (probe.0 + 1, Instant::now());
                    self.queue.probe(probe.0);
                }
            }
        }
    }

    fn active(&self, at: usize) {
        self.call_at(at);
        let mut standing = self.standing.lock();
        standing.active_since = Some(Instant::now());
        if !standing.dropped {
            self.metrics.active.set(1);
        }
    }

    /// Marks the peer as inactive. Returns whether it was active before.
    fn inactive(&self) -> bool {
        let mut standing = self.standing.lock();
        let was_active = standing.active_since.take().is_some();
        if was_active && !standing.dropped {
            self.metrics.active.set(0);
            self.metrics.disconnected.inc();
        }
        was_active
    }

    /// Directs calls to this URL. Returns whether there is a channel to it.
    fn call_at(&self, at: usize) -> bool {
        if self.standing.lock().calls.as_ref().is_some_and(|(calls, _)| *calls == at) {
            return true;
        }
        let Some(url) = self.address.peer_urls.get(at) else { return false };
        let Ok(channel) = (self.shared.connector)(url) else { return false };
        self.standing.lock().calls = Some((at, channel));
        true
    }

    /// Logs an error as a warning only once until the connection works again, instead of ten times
    /// a second. Returns whether the peer refused the connection, so that an early retry is
    /// useless.
    fn report(
        &self,
        url: &str,
        broken: &Broken,
        was_active: bool,
        dropped: usize,
        told: &mut Vec<String>,
    ) -> bool {
        let mut refused = matches!(broken, Broken::OtherCluster(..) | Broken::Directories(_));
        if let Broken::Directories(Refused::Replaced(_)) = broken {
            (self.shared.events)(PeerEvent::Replaced);
            return true;
        }
        if let Broken::Directories(Refused::Forced(peer)) = broken {
            (self.shared.events)(PeerEvent::Forced(*peer));
        }
        if let Broken::Status(status) = broken {
            refused = status.code() == Code::FailedPrecondition;
            if refusal::is_removed(status) {
                (self.shared.events)(PeerEvent::Removed);
            }
        }
        let peer = self.name();
        let error = broken.to_string();
        if was_active {
            told.clear();
        }
        let is_new = !told.contains(&error);
        if was_active {
            tracing::warn!(
                "stream-writer-type" = STREAM_TYPE,
                "local-member-id" = self.own_name(),
                "remote-peer-id" = peer,
                url,
                error,
                dropped,
                "lost TCP streaming connection with remote peer"
            );
            tracing::warn!(
                "peer-id" = peer,
                error,
                advice = "if this repeats, check the network",
                "peer became inactive (message send to peer failed)"
            );
        } else if let Broken::OtherCluster(cluster_id, _) = broken
            && is_new
        {
            tracing::warn!(
                "remote-peer-id" = peer,
                "remote-peer-cluster-id" = format!("{cluster_id:x}"),
                "local-member-id" = self.own_name(),
                "local-member-cluster-id" = format!("{:x}", self.shared.identity.cluster_id),
                url,
                error = "cluster ID mismatch",
                advice = error,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            );
        } else if is_new && matches!(broken, Broken::Directories(_)) {
            tracing::error!(peer, url, error, "refused to exchange data with peer");
        } else if is_new {
            tracing::warn!(
                peer,
                url,
                error,
                dropped,
                "cannot connect to peer; check that it runs and that its URL is right"
            );
        } else {
            tracing::debug!(peer, url, error, dropped, "cannot connect to peer");
        }
        if is_new {
            // A refused connection can cause different errors in turn.
            told.truncate(REASONS_TOLD - 1);
            told.insert(0, error);
        }
        refused
    }

    fn own_name(&self) -> String {
        format!("{:x}", self.shared.identity.member_id)
    }

    fn name(&self) -> String {
        format!("{:x}", self.address.id)
    }
}
