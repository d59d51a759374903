//! The transport to the other members of the cluster.
//!
//! ```text
//!  raft thread ── send(to, bytes) ──▶ Queue ──▶ Outgoing ─ one gRPC stream ─▶ peer's port
//! forwarder ───── propose(to, …) ──▶               ▲
//!                 (never waits)              link: one task per peer connects,
//!                                            detects a broken connection, reconnects
//! others ──────── client(to) ──────▶ unary calls and snapshots, if possible on a separate connection
//! ```
//!
//! Raft does not need reliable transport, because it sends lost messages again. It needs a
//! transport that never blocks and does not keep old messages. So [`Peers::send`] pushes messages
//! into a bounded queue. If the queue is full or the connection breaks, messages are dropped, and
//! raft is told that the peer is unreachable. Raft then sends only probes until the peer responds.
//!
//! - **Order.** Entries arrive in the order in which they were sent, also across connections. The
//!   messages of the other [`Lane`]s overtake them in the queue: raft accepts messages in any order,
//!   and a heartbeat behind 64 MiB of entries would arrive too late.
//! - **Thin links.** All lanes share one stream, while etcd uses two. Up to 3 MiB can be on their way
//!   in it: the receiver's HTTP/2 window plus one batch. While they are late but keep arriving,
//!   the small messages take a second stream (`link/bypass.rs`).
//! - **Commands for the leader** use the same stream, so a write through a follower needs no
//!   separate call and response. They are sent once. [`PeerEvent::Refused`] reports the commands
//!   that were never sent or that the leader refused. The result of all others is unknown.
//! - **Few wake-ups.** All waiting messages are sent as one gRPC message, up to `BATCH_BYTES`. A
//!   push takes a lock and, if the stream was idle, wakes the one task that writes.
//! - **Dead connections** are detected by HTTP/2 pings, which the connector enables, because a
//!   network partition closes no connection. A ping can wait behind a large message, so any progress
//!   counts like its response. While a connection is being opened, [`ACCEPT_TIMEOUT`] applies.
//! - **Identity.** The metadata of each call contains the cluster, the caller and the intended
//!   receiver ([`identity`]). The receiving side is the service in `server/peer_port`, which passes
//!   incoming messages to a [`Receiver`]. `admission` checks that a caller is who it says,
//!   and [`directories`] that it still has the data with which it took part before.
//! - **One direction is enough.** If the URLs of a peer fail, a link uses a [`reverse`] connection.
//! - **Versions.** A member whose [`ProtocolVersion`] is lower than the one in use is sent nothing, and its calls are
//!   refused, until it is updated.
//!
//! A *link* is the queue and the connections for one peer. A *proof* is a token in a call that authenticates the
//! calling member. A *directory ID* is the random ID of a member's data directory.
//!
//! This module never decodes raft messages, and does not handle TLS or sockets: a [`Connector`]
//! creates the channels.

mod admission;
pub mod directories;
pub mod identity;
mod link;
mod new_urls;
mod probe;
pub mod proofs;
pub mod pull;
mod queue;
mod receiver;
pub mod refusal;
pub mod renewal;
pub mod reverse;
mod serving;
pub mod snapshot;
mod timeouts;
mod transit;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::RwLock;
use tokio::sync::{Notify, Semaphore, watch};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use self::admission::CONFIRMATIONS_MAX;
use self::directories::{Directories, DirectoryIds};
use self::identity::{Caller, CallerClaims, Identity, Secret};
use self::link::Link;
use self::proofs::Proofs;
use self::reverse::Reverse;
use crate::metrics::{Metrics, PeerMetrics};
use crate::os::backoff::Backoff;
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::refusal::Reason;
use crate::pb::kvorumpb::{self, MemberRecord, MembersRequest, MembersResponse, Proposal};
use crate::version::ProtocolVersion;

pub use self::queue::BULK_QUEUE_BYTES;
pub use self::receiver::{PeerCall, Receiver, Refusals, SnapshotReplies};
pub(crate) use self::serving::Ability;
pub use self::timeouts::Timeouts;

/// Maximum time until a peer accepts a stream of messages, from the first packet of the connection.
/// A member that is stopped by a signal (SIGSTOP) accepts connections, but never responds.
/// [`Timeouts`] extends it.
pub const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of a message or response from another member, in bytes. Same value as etcd. It is
/// the same for all members, whatever their `--max-request-bytes`: if another member refused an
/// entry in the leader's log, all writes would block. No command comes near this size, see
/// `PENDING_BYTES_MAX`.
pub const PEER_MESSAGE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Backoff between two attempts to connect to a peer. It is short only before the first connection, because the
/// members of a new cluster start at about the same time, and wait for the last one.
pub(crate) const RECONNECT_BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(5), max: Duration::from_millis(100) };
/// Backoff after the peer rejected the connection. Retries will fail until an operator changes something.
pub const REFUSED_BACKOFF: Duration = Duration::from_secs(1);
/// Time between two measurements of the round-trip time to a peer.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long to keep sending queued messages to a peer that was removed from the list. They may
/// include the entry that removes the member.
pub(crate) const LINGER: Duration = Duration::from_secs(1);

/// Creates a channel to a peer URL. The channel connects on its first call. Called within the
/// runtime, once for each connection.
pub type Connector = Arc<dyn Fn(&str) -> Result<Channel, BadUrl> + Send + Sync>;

/// A peer URL for which no channel can be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot connect to {url}: {reason}")]
pub struct BadUrl {
    /// The URL.
    pub url: String,
    /// The problem with the URL.
    pub reason: String,
}

/// An event on a peer's connection, or the result of a sent command. The sending tasks call the
/// handler, so it must not block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerEvent {
    /// From now on, messages reach this peer.
    Connected(u64),
    /// Messages to this peer are late, but their bytes keep arriving. Reported up to ten times per second.
    Receiving(u64),
    /// The connection to this peer broke, and the queued messages are lost.
    Broken(u64),
    /// An attempt to connect to this peer failed. Reported for each attempt.
    Unreachable(u64),
    /// A command for the leader is not in any log: the leader refused it, or it was never sent.
    Refused {
        /// The sequence number in its [`Proposal`].
        sequence: u64,
        /// The reason for the refusal.
        reason: Reason,
    },
    /// A peer reports that this member was permanently removed from the cluster. Reported each
    /// time.
    Removed,
    /// A peer knows that this member has run with another data directory, and this one is unused.
    Replaced,
    /// Like [`PeerEvent::Removed`], by `--force-new-cluster` on another member.
    RemovedByForce,
}

/// An outgoing connection to a peer's URL. The server uses it to offer a reverse connection, or to stop a peer that has
/// created a second cluster.
#[derive(Clone)]
pub struct Contact {
    pub peer: u64,
    pub found: ContactKind,
    pub client: Client,
    /// The sender of this channel is dropped when the link leaves this connection.
    pub in_use: watch::Receiver<()>,
}

/// The kind of server that responds at a peer's URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ContactKind {
    /// The peer, which accepts messages.
    Member,
    /// A member that knows another data directory for the peer.
    OtherDirectory,
}

/// The handler for events.
pub type Events = Arc<dyn Fn(PeerEvent) + Send + Sync>;

/// The priority of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Small messages that are useless when late: heartbeats, votes, their responses, timeout-now.
    Urgent,
    /// Entries.
    Bulk,
    /// The responses to entries. They are small too, and commits wait for them.
    Responses,
}

/// A client for calls to a peer. It adds the metadata that identifies both members.
pub type Client = PeerClient<InterceptedService<Channel, Caller>>;

/// The connections to the other members. Clones share them, and dropping the last clone closes
/// them.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<LinkContext>,
    links: Arc<RwLock<BTreeMap<u64, Link>>>,
}

/// Data shared by all links.
struct LinkContext {
    identity: Identity,
    connector: Connector,
    events: Events,
    metrics: Arc<Metrics>,
    secret: Secret,
    directories: Directories,
    proofs: Proofs,
    /// Limits the proofs that are being confirmed.
    confirmations: Arc<Semaphore>,
    timeouts: Timeouts,
    new_contact: Notify,
    /// Changes whenever a link learns that its messages are late, and keep arriving.
    late: watch::Sender<()>,
    /// The protocol version that the cluster uses.
    protocol: watch::Sender<ProtocolVersion>,
}

impl LinkContext {
    fn caller(&self, to: u64) -> Caller {
        Caller::new(self.identity, &self.secret, to).with(self.directories.clone())
    }
}

fn client(channel: Channel, caller: Caller) -> Client {
    // Some responses are as large as a client's request may be, for example the keys of a lease.
    PeerClient::with_interceptor(channel, caller).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

impl Peers {
    /// Creates an instance without peers; [`Peers::update`] adds them. `identity` is this member. The cluster is
    /// assumed to use the oldest protocol version until `set_protocol` is called.
    pub fn new(
        identity: Identity,
        directories: Directories,
        proofs: Proofs,
        timeouts: Timeouts,
        connector: Connector,
        events: Events,
        metrics: Arc<Metrics>,
    ) -> Peers {
        let shared = LinkContext {
            identity,
            connector,
            events,
            metrics,
            secret: proofs.secret(),
            directories,
            proofs,
            confirmations: Arc::new(Semaphore::new(CONFIRMATIONS_MAX)),
            timeouts,
            new_contact: Notify::new(),
            late: watch::Sender::new(()),
            protocol: watch::Sender::new(ProtocolVersion::OLDEST),
        };
        Peers { shared: Arc::new(shared), links: Arc::default() }
    }

    /// Sets the protocol version that is in use. Only a change wakes the links, which then disconnect from peers with a
    /// lower version.
    pub(crate) fn set_protocol(&self, protocol: ProtocolVersion) {
        self.shared.protocol.send_if_modified(|used| std::mem::replace(used, protocol) != protocol);
    }

    /// The key of the proofs in this member's calls.
    pub fn secret(&self) -> &Secret {
        &self.shared.secret
    }

    /// The IDs of the data directories that this member knows.
    pub fn directories(&self) -> &Directories {
        &self.shared.directories
    }

    /// The timeouts for calls to other members.
    pub fn timeouts(&self) -> Timeouts {
        self.shared.timeouts
    }

    /// The contacts that the links have now.
    pub fn contacts(&self) -> Vec<Contact> {
        self.links.read().values().filter_map(Link::contact).collect()
    }

    /// Waits until there has been a new contact since the last call. Only one task may wait.
    pub async fn next_contact(&self) {
        self.shared.new_contact.notified().await;
    }

    /// Keeps the reverse connection that an admitted caller offers: a tunnel back to the caller, for use when its URLs
    /// fail. Also starts to confirm the caller's proof in the background. If the caller is not a known member yet, the
    /// connection is dropped, and the caller retries later.
    pub fn keep_reverse(&self, caller: CallerClaims, reverse: Reverse) {
        if let Some(link) = self.links.read().get(&caller.from) {
            link.keep_reverse(reverse);
            self.confirm_early(caller);
        }
    }

    /// Records that this member is about to queue a *promise*: a message that a peer will rely on, such as a vote or an
    /// acknowledgement. A member withholds the ID of a new directory until its first promise. After this call, each
    /// peer learns that ID before it gets another message. Must be called before the message is queued. Never blocks.
    pub fn promise(&self) {
        // This runs for each append and acknowledgement, so a cheap load comes before the swap.
        let has_promised = self.shared.directories.has_promised();
        if !has_promised.load(Ordering::SeqCst) && !has_promised.swap(true, Ordering::SeqCst) {
            // A stream that was opened without the directory ID checks the flag before each batch, and ends when it is
            // set. Its link then opens a stream with the ID. An idle stream must be woken to see the flag.
            self.links.read().values().for_each(Link::wake);
        }
    }

    /// Whether [`Peers::promise`] was called.
    #[cfg(test)]
    pub(crate) fn has_promised(&self) -> bool {
        self.shared.directories.has_promised().load(Ordering::SeqCst)
    }

    /// Asks all peers for their member lists. Omits peers that fail, time out, belong to another cluster, or know
    /// conflicting directory IDs.
    pub(crate) async fn ask_members(&self) -> Vec<MembersResponse> {
        // `None` makes the calls in this member's own name, and not on behalf of a client.
        let clients: Vec<_> = self.links.read().values().filter_map(|to| to.client(None)).collect();
        let requests = clients.into_iter().map(|mut client| async move {
            let response = client.members(MembersRequest::default());
            let limit = self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
            let response = tokio::time::timeout(limit, response).await.ok()?.ok()?;
            let theirs = DirectoryIds::read(response.metadata()).unwrap_or_default();
            self.shared.directories.check(&theirs).ok()?;
            let response = response.into_inner();
            let is_same_cluster = response.cluster_id == self.shared.identity.cluster_id;
            if is_same_cluster { Some(response) } else { None }
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Queues an encoded raft message for the member `to`. Never blocks. Returns `false` if the
    /// message was dropped because the member is unknown or its queue is full. The caller then
    /// reports to raft that the member is unreachable.
    pub fn send(&self, to: u64, message: Bytes, lane: Lane) -> bool {
        self.links.read().get(&to).is_some_and(|link| link.send(message, lane))
    }

    /// Queues a command for the leader `to`. Never blocks. Returns `false` if the member is unknown. The queue has no
    /// limit of its own: the caller limits the number of commands in flight in a term, and a command of a newer term
    /// removes those of older terms.
    pub fn propose(&self, to: u64, proposal: Proposal) -> bool {
        let links = self.links.read();
        let Some(link) = links.get(&to) else { return false };
        link.propose(proposal);
        true
    }

    /// Updates the list of members. This member is ignored if it is in the list. Connects to new
    /// members. Closes connections to removed members after sending the queued messages. A connection
    /// to an earlier URL stays until a new URL works. Must be called within a runtime, in which the connections
    /// run. Nothing else here keeps a reference to the runtime, because handles may outlive it.
    pub fn update(&self, peers: &[MemberRecord]) {
        // The rules for directory IDs depend on the member list too.
        self.shared.directories.known().set_members(peers);
        let mut links = self.links.write();
        links.retain(|id, _| {
            let is_member = peers.iter().any(|peer| peer.id == *id);
            if !is_member {
                self.shared.metrics.forget_peer(self.shared.identity.member_id, *id);
            }
            is_member
        });
        for peer in peers.iter().filter(|peer| peer.id != self.shared.identity.member_id) {
            let link =
                links.entry(peer.id).or_insert_with(|| Link::new(Arc::clone(&self.shared), peer));
            link.set_urls(&peer.peer_urls);
        }
    }

    /// Returns a client for calls to the member `to`, at its URL on a separate connection from raft's
    /// messages. `None` if the member is unknown or its URLs are unusable.
    pub fn client(&self, to: u64) -> Option<Client> {
        self.client_for(to, None)
    }

    /// Like [`Peers::client`], for calls on behalf of a client.
    pub(crate) fn client_for(
        &self,
        to: u64,
        client: Option<&kvorumpb::Identity>,
    ) -> Option<Client> {
        self.links.read().get(&to)?.client(client)
    }

    /// Whether there are no other members.
    pub fn is_empty(&self) -> bool {
        self.links.read().is_empty()
    }

    /// The metrics of a member.
    pub(crate) fn metrics(&self, id: u64) -> PeerMetrics {
        self.shared.metrics.peer(self.shared.identity.member_id, id)
    }

    /// The time since which messages have reached the member without interruption; `None` if they
    /// do not reach it now.
    pub fn active_since(&self, id: u64) -> Option<Instant> {
        self.links.read().get(&id)?.active_since()
    }

    /// Closes all connections after the queued messages are sent, or after [`LINGER`]. Does not
    /// wait for this. Also ends all writes to the file of proofs, and waits for one that is in progress.
    pub fn close(&self) {
        self.links.write().clear();
        self.shared.proofs.close();
    }
}
