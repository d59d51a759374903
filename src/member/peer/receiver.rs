//! The interface that handles calls from other members.

use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::{Status, Streaming};

use super::directories::Directories;
use super::identity::{CallerClaims, Identity, Secret};
use super::pull::ImageChunks;
use super::reverse::Reverse;
use crate::error::Error;
use crate::pb::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, MemberPromoteResponse,
};
use crate::pb::kvorumpb::{
    self, CanServeResponse, JoinRequest, JoinResponse, MembersResponse, Proposal, Refusal,
    RollingHashesRequest, RollingHashesResponse, SnapshotChunk, SnapshotProgress,
};

/// Progress messages that are sent while a snapshot is being received.
pub type SnapshotReplies = Pin<Box<dyn Stream<Item = Result<SnapshotProgress, Status>> + Send>>;

/// Receives the refusals of commands. Their number is limited by the caller, which limits its commands in flight.
pub type Refusals = mpsc::UnboundedSender<Refusal>;

/// The origin of an incoming call.
#[derive(Clone)]
pub struct PeerCall {
    /// The IDs and the proof that the caller has sent.
    pub claims: CallerClaims,
    /// The client on whose behalf the call is made.
    pub client: Option<kvorumpb::Identity>,
    /// The common name in the caller's verified certificate.
    pub certificate: Option<String>,
    /// Whether that certificate proves that the caller is a member, because the peers have a CA of their own.
    pub has_member_certificate: bool,
    /// Whether the call arrived over a reverse connection, which this member opened to a URL of the claimed member.
    pub is_reverse: bool,
    /// The caller's address, for the log.
    pub remote: Option<SocketAddr>,
    /// The method, for the log.
    pub method: &'static str,
}

/// A member, as seen by other members. Before a method is called, the peer port checks that the caller belongs to this
/// cluster, was not removed, meant to call this member, and is admitted. Only [`Receiver::members`], [`Receiver::join`]
/// and [`Receiver::downgrade_enabled`] are called without these checks.
#[tonic::async_trait]
pub trait Receiver: Send + Sync + 'static {
    /// The identity of this member.
    fn identity(&self) -> Identity;
    /// Whether a member was permanently removed from the cluster. Called for each batch of
    /// messages.
    fn is_removed(&self, member: u64) -> bool;
    /// Whether a quorum confirms that this cluster has no such member.
    async fn lacks_member(&self, member: u64) -> bool;
    /// The key of the proofs in this member's own calls.
    fn secret(&self) -> Secret;
    /// The IDs of the data directories that this member knows.
    fn directories(&self) -> Directories {
        Directories::default()
    }
    /// Handles the request of a node, a server that wants to join the cluster. By default, joins are not supported.
    async fn join(
        &self,
        _node: JoinRequest,
        _remote: Option<SocketAddr>,
    ) -> Result<JoinResponse, Error> {
        Err(Error::UnknownMethod)
    }
    /// Whether another member may still be running.
    async fn may_run(&self, _member: u64) -> bool {
        true
    }
    /// Whether this member can serve clients now.
    async fn can_serve(&self) -> CanServeResponse {
        CanServeResponse::default()
    }
    /// Checks that a member answers at one of these URLs. The error is the reason, and is not empty.
    async fn reach(&self, _member: u64, _urls: &[String]) -> Result<(), String> {
        Err("this member makes no calls".to_owned())
    }
    /// Stops this member, which has created a second cluster by mistake, if the caller can be trusted. The caller
    /// reports that the original cluster has a leader.
    async fn stop_as_second_cluster(&self, _call: &PeerCall) {}
    /// Authenticates the caller if necessary, and checks its protocol version.
    async fn admit(&self, call: &PeerCall) -> Result<(), Status>;
    /// Whether [`Receiver::admit`] would succeed at once. Called for each batch of messages.
    fn is_admitted(&self, call: &PeerCall) -> bool;
    /// Keeps a connection to the caller, for use when its URLs fail.
    fn keep_reverse(&self, call: &PeerCall, reverse: Reverse);
    /// Handles raft messages from the member `from`, in the order in which they were sent. Never
    /// blocks.
    fn messages(&self, from: u64, messages: Vec<Bytes>);
    /// Appends commands to the log, if this member is the leader in the term of the command. Never
    /// blocks. Refused commands are reported to `refusals`, at once or later.
    fn propose(&self, proposals: Vec<Proposal>, refusals: &Refusals);
    /// Receives a snapshot from the member `from`. The returned stream is dropped when the caller
    /// disconnects.
    fn snapshot(&self, from: u64, chunks: Streaming<SnapshotChunk>) -> SnapshotReplies;
    /// Returns a snapshot of this member's state to the caller, if it reaches at least the
    /// entry `at_least`.
    async fn pull_image(&self, call: &PeerCall, at_least: u64) -> Result<ImageChunks, Status>;
    /// Keeps a lease alive, if this member is the leader. The renewal has `waited` at the caller.
    async fn lease_keep_alive(
        &self,
        call: &PeerCall,
        id: i64,
        waited: Duration,
    ) -> Result<LeaseKeepAliveResponse, Error>;
    /// Returns the remaining time of a lease, if this member is the leader.
    async fn lease_time_to_live(
        &self,
        call: &PeerCall,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error>;
    /// Promotes a learner to a voter, if this member is the leader.
    async fn member_promote(
        &self,
        call: &PeerCall,
        id: u64,
    ) -> Result<MemberPromoteResponse, Error>;
    /// This member's hash of the keys.
    async fn hash_kv(&self, request: HashKvRequest) -> Result<HashKvResponse, Error>;
    /// This member's rolling hashes at the requested indexes, as far as it still has them.
    fn rolling_hashes(&self, request: RollingHashesRequest) -> RollingHashesResponse;
    /// The cluster and its members, as known to this member. If `linearizable`, this member first
    /// tries to catch up with a quorum. If that fails, it returns its own list.
    async fn members(&self, linearizable: bool) -> Result<MembersResponse, Error>;
    /// Whether a downgrade is enabled, as confirmed by a quorum.
    async fn downgrade_enabled(&self) -> Result<bool, Error>;
}
