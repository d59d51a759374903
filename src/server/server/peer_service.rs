//! Implements the gRPC service that the other members call.
//!
//! A snapshot from the leader also arrives here. `peer::snapshot` receives it, `storage::received_snapshot` stores it,
//! and the raft thread passes it on to `runtime::checkpoint_thread`, which installs it.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::engine::{Credentials, Engine, RaftStatus};
use kvorum_member::error::Error;
use kvorum_member::metrics::PeerMetrics;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::*;
use kvorum_member::pb::kvorumpb::join_response::Outcome;
use kvorum_member::pb::kvorumpb::responder::Content;
use kvorum_member::pb::kvorumpb::{
    self, CanServeResponse, JoinRequest, JoinResponse, MembersResponse, Refusal, Responder,
    RollingHash, RollingHashesRequest, RollingHashesResponse, SnapshotChunk, SnapshotProgress,
};
use kvorum_member::pb::rpc;
use kvorum_member::peer::directories::Directories;
use kvorum_member::peer::identity::{Identity, Secret};
use kvorum_member::peer::pull::{self, ImageChunks};
use kvorum_member::peer::reverse::Reverse;
use kvorum_member::peer::snapshot::{Incoming, SnapshotSource as _};
use kvorum_member::peer::{PeerCall, Receiver, Refusals, SnapshotReplies};
use kvorum_member::raft::Refused;
use kvorum_member::runtime::fatal::FatalCell;
use kvorum_member::runtime::mailbox::Mailbox;
use kvorum_member::runtime::messages::{Proposal, ProposedChange, RaftInput, Traced};
use kvorum_member::runtime::proposer::change_of;
use kvorum_member::runtime::stop_file::StopFile;
use kvorum_member::snapshot::transfer::OutgoingSnapshots;
use kvorum_member::startup::preview::content_at;
use kvorum_member::state::{Access, protocol};
use tokio::sync::Semaphore;
use tokio_stream::StreamExt as _;
use tonic::{Status, Streaming};

use crate::config::Config;

/// How long a request waits for a majority to confirm the member list, or that authentication is off.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of members with a damaged checkpoint that this member sends snapshots to at the
/// same time.
/// A further member asks another peer, or asks again.
pub(super) const PULLS_MAX: usize = 2;

/// A member has read what arrived during a pause within this time after it.
const AFTER_PAUSE: Duration = Duration::from_secs(1);
/// No proposer waits for a command with this sequence number.
const NO_SEQUENCE: u64 = u64::MAX;

const NEEDS_CERTIFICATES: &str = "the cluster demands certificates of its clients, but not of its peers; give \
    its members https peer URLs and --peer-trusted-ca-file, or use `etcdctl member add`";

const NEEDS_SAME_LIMITS: &str = "the cluster has one CA for clients and peers, and refuses some of its \
    certificates only on the client port; give the peers a CA of their own, or use `etcdctl member add`";

const OTHER_CLUSTER: &str =
    "a member of another cluster has taken the address that this node calls";

/// See the module documentation.
pub(super) struct PeerService {
    pub(super) engine: Engine,
    /// Who this member says that it is, and what its store had at its start.
    pub(super) responder: Responder,
    pub(super) raft: Mailbox<RaftInput>,
    pub(super) incoming: Incoming,
    /// Snapshots for members that request one.
    pub(super) snapshots: Arc<OutgoingSnapshots>,
    /// Maximum bytes per second of a snapshot sent to one member; 0 means no limit.
    pub(super) bytes_per_sec: u64,
    pub(super) pulls: Arc<Semaphore>,
    pub(super) fatal: FatalCell,
    /// `None` for a member in memory.
    pub(super) member_dir: Option<PathBuf>,
    /// Whether the client port admits only those who have a certificate.
    pub(super) demands_client_certificates: bool,
    /// See [`join_refusal`].
    pub(super) join_refusal: Option<&'static str>,
}

/// Gives a proposal to the current leader, in any term, as etcd does with those that it reads after a pause. So a
/// write can be applied after later ones of its client. See the policy `forward_stale_proposals_after`.
async fn pass_on(engine: Engine, raft: Mailbox<RaftInput>, proposal: Proposal, refusals: Refusals) {
    // This ends, also with an error, when the member knows who leads now.
    let _ = engine.linearizable_barrier().await;
    let RaftStatus { leader, is_leader, term, .. } = engine.raft_status();
    if is_leader {
        // An error means that this member is stopping.
        let _ = raft.handle(vec![RaftInput::Forwarded { proposal, term, refusals }]);
    } else {
        let (command, traceparent) = (proposal.command, String::new());
        let checked_at = proposal.change.and_then(|change| change.checked_at);
        engine.peers().propose(
            leader,
            kvorumpb::Proposal { command, sequence: NO_SEQUENCE, term, traceparent, checked_at },
        );
    }
}

#[tonic::async_trait]
impl Receiver for PeerService {
    fn identity(&self) -> Identity {
        let header = self.engine.header();
        Identity { cluster_id: header.cluster_id, member_id: header.member_id }
    }

    fn is_removed(&self, member: u64) -> bool {
        self.engine.is_removed(member)
    }

    async fn lacks_member(&self, member: u64) -> bool {
        self.is_up_to_date().await
            && self.engine.member_records().iter().all(|one| one.id != member)
    }

    fn secret(&self) -> Secret {
        self.engine.peers().secret().clone()
    }

    fn directories(&self) -> Directories {
        self.engine.peers().directories().clone()
    }

    async fn join(
        &self,
        node: JoinRequest,
        remote: Option<SocketAddr>,
    ) -> Result<JoinResponse, Error> {
        let method = Some(http::uri::PathAndQuery::from_static(rpc::PEER_JOIN.path));
        let caller = Credentials { remote, method, ..Credentials::default() };
        let is_meant = node.cluster_id == 0 || node.cluster_id == self.identity().cluster_id;
        let outcome = match node.existing {
            0 if !is_meant => Some(Outcome::Unreachable(OTHER_CLUSTER.to_owned())),
            0 => Some(match self.join_refusal {
                Some(reason) => Outcome::Refused(reason.to_owned()),
                None => self.engine.join_step(node, caller).await?,
            }),
            id => self.is_removed(id).then_some(Outcome::Removed(id)),
        };
        Ok(JoinResponse { outcome, cluster: Some(self.engine.members_response()) })
    }

    async fn may_run(&self, member: u64) -> bool {
        self.engine.peers().may_run(member).await
    }

    async fn can_serve(&self) -> CanServeResponse {
        self.engine.can_serve().await
    }

    async fn reach(&self, member: u64, urls: &[String]) -> Result<(), String> {
        self.engine.peers().reach(member, urls).await
    }

    async fn stop_as_second_cluster(&self, call: &PeerCall) {
        // This member knows no address at which it could check a proof. The call gets no data and changes none.
        let is_trusted = call.certificate.is_some()
            || self.is_up_to_date().await && !self.engine.auth_status().enabled;
        if !is_trusted {
            return;
        }
        let (member_dir, fatal) = (self.member_dir.clone(), self.fatal.clone());
        let at = call.remote.map(|remote| format!(" at {}", remote.ip())).unwrap_or_default();
        let (caller, own) = (call.claims.from, self.engine.member_id());
        let _detached = task::spawn_blocking(move || {
            let stop = StopFile::SecondCluster;
            stop.write(member_dir.as_deref());
            let found = format!("member {caller:x}{at} knows another data directory for {own:x}");
            fatal.raise("start", format!("{found}; {stop}"));
        });
    }

    async fn admit(&self, call: &PeerCall) -> Result<(), Status> {
        self.engine.peers().admit(call.claims, self.needs_proof(call)).await
    }

    fn is_admitted(&self, call: &PeerCall) -> bool {
        self.engine.peers().is_admitted(&call.claims, self.needs_proof(call))
    }

    fn keep_reverse(&self, call: &PeerCall, reverse: Reverse) {
        self.engine.peers().keep_reverse(call.claims, reverse);
    }

    fn messages(&self, _from: u64, messages: Vec<Bytes>) {
        // An error means that this member is stopping. The sender notices that by other means.
        let _ = self.raft.handle(messages.into_iter().map(RaftInput::Message).collect());
    }

    fn propose(&self, proposals: Vec<kvorumpb::Proposal>, refusals: &Refusals) {
        // An error means that the sender has disconnected.
        let refuse =
            |sequence| _ = refusals.send(Refusal { sequence, reason: Refused::NotLeader.into() });
        let (mut inputs, mut sequences) = (Vec::new(), Vec::new());
        for kvorumpb::Proposal { command, sequence, term, traceparent, checked_at } in proposals {
            // Reject a proposal that cannot be decoded: it would stop every member that applies it.
            // Derive the membership change from the command itself, not from what the sender says
            // about it.
            let Ok(decoded) = protocol::decode(&command) else {
                refuse(sequence);
                continue;
            };
            let change = decoded.request.as_ref().and_then(change_of);
            let change = change.map(|change| ProposedChange { change, checked_at });
            let proposal =
                Proposal { command, change, sequence, traced: self.traced(&traceparent) };
            let gate = &self.engine.shared().policies.forward_stale_proposals_after;
            if gate.as_ref().is_some_and(|gate| gate.was_held(AFTER_PAUSE)) {
                task::spawn(pass_on(
                    self.engine.clone(),
                    self.raft.clone(),
                    proposal,
                    refusals.clone(),
                ));
                continue;
            }
            inputs.push(RaftInput::Forwarded { proposal, term, refusals: refusals.clone() });
            sequences.push(sequence);
        }
        // A stopping member accepts no proposals.
        if self.raft.handle(inputs).is_err() {
            sequences.into_iter().for_each(refuse);
        }
    }

    fn snapshot(&self, from: u64, chunks: Streaming<SnapshotChunk>) -> SnapshotReplies {
        let metrics = self.engine.metrics().peer(self.engine.member_id(), from);
        metrics.snapshot_receive_inflights.inc();
        let mut counted = Counted { metrics, began: Instant::now(), is_done: false };
        Box::pin(self.incoming.receive(chunks).map(move |reply| {
            counted.note(&reply);
            reply
        }))
    }

    async fn pull_image(&self, call: &PeerCall, at_least: u64) -> Result<ImageChunks, Status> {
        let from = call.claims.from;
        // The proof is needed even without authentication: this member may have yet to receive the entry that enables it.
        self.engine.peers().admit(call.claims, !call.has_member_certificate).await?;
        self.engine.serializable_check().map_err(|error| Status::unavailable(error.to_string()))?;
        if !self.engine.member_records().iter().any(|member| member.id == from) {
            return Err(Status::failed_precondition(format!(
                "it knows no member {from:x}: it was removed, or this one has yet to hear of it"
            )));
        }
        let own = self.engine.member_id();
        // An alarm for member 0 concerns the whole cluster: no majority could tell which member is
        // corrupt.
        let is_in_doubt = |alarm: &AlarmMember| {
            alarm.alarm == AlarmType::Corrupt as i32 && [0, own].contains(&alarm.member_id)
        };
        if self.engine.alarms().iter().any(is_in_doubt) {
            return Err(Status::failed_precondition(
                "its own state is in doubt: the CORRUPT alarm is active (etcdctl alarm list)",
            ));
        }
        let Ok(permit) = Arc::clone(&self.pulls).try_acquire_owned() else {
            return Err(Status::resource_exhausted(format!(
                "it sends its state to {PULLS_MAX} members already: wait until one has it"
            )));
        };
        let snapshots = Arc::clone(&self.snapshots);
        // Copying the leases may take long.
        let made = task::spawn_blocking(move || snapshots.source(from, at_least)).await;
        let source = made.map_err(|error| Status::internal(error.to_string()))?;
        let source = source.map_err(|error| Status::unavailable(error.to_string()))?;
        let index = source.index();
        if index < at_least || index == 0 {
            return Err(Status::failed_precondition(format!(
                "it has applied entries up to {index}, but the caller needs at least {at_least}: \
                 wait until it has caught up"
            )));
        }
        tracing::info!(
            target: "kvorum::audit",
            member = format!("{from:x}"),
            certificate = call.certificate,
            remote = call.remote.map(tracing::field::display),
            index,
            "sending a snapshot to a member that requested it"
        );
        Ok(pull::offer(source, self.bytes_per_sec, permit))
    }

    async fn lease_keep_alive(
        &self,
        call: &PeerCall,
        id: i64,
        waited: Duration,
    ) -> Result<LeaseKeepAliveResponse, Error> {
        self.engine.authorize_forwarded(call.client.as_ref(), Access::WriteLease(id)).await?;
        self.engine.keep_alive_here(id, waited).await
    }

    async fn lease_time_to_live(
        &self,
        call: &PeerCall,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let access = Engine::time_to_live_access(request);
        // The check follows the read barrier of the answer, so it knows of each revoked permission.
        let response = self.engine.time_to_live_here(request).await?;
        self.engine.authorize_forwarded(call.client.as_ref(), access).await?;
        Ok(response)
    }

    async fn member_promote(
        &self,
        call: &PeerCall,
        id: u64,
    ) -> Result<MemberPromoteResponse, Error> {
        self.engine.authorize_forwarded(call.client.as_ref(), Access::Root).await?;
        self.engine.promote_here(call.client.clone(), id).await
    }

    async fn hash_kv(&self, request: HashKvRequest) -> Result<HashKvResponse, Error> {
        self.engine.hash_kv(request).await
    }

    fn rolling_hashes(&self, request: RollingHashesRequest) -> RollingHashesResponse {
        let known = |index| {
            let hash = self.engine.rolling_hash(index)?;
            Some(RollingHash { index, hash })
        };
        RollingHashesResponse { hashes: request.indexes.into_iter().filter_map(known).collect() }
    }

    async fn members(&self, linearizable: bool) -> Result<MembersResponse, Error> {
        // If a cluster of one has added a voter, it has no majority until that voter has
        // joined. Answer with this member's own list then.
        let has_leader =
            if linearizable { self.is_up_to_date().await } else { self.engine.has_leader() };
        let last_removed = self.engine.shared().published.last_removed();
        // The revisions alone do not tell, because the member may have yet to apply its log.
        let content = self.responder.content().max(content(&self.engine)).into();
        let responder =
            Some(Responder { has_leader, last_removed, content, ..self.responder.clone() });
        Ok(MembersResponse { responder, ..self.engine.members_response() })
    }

    async fn downgrade_enabled(&self) -> Result<bool, Error> {
        self.engine.linearizable_barrier().await?;
        Ok(self.engine.downgrade_target().is_some())
    }
}

impl PeerService {
    /// Tries to catch up with a majority. Returns whether that has succeeded in time.
    async fn is_up_to_date(&self) -> bool {
        let limit = self.engine.peers().timeouts().exchange(BARRIER_TIMEOUT);
        matches!(tokio::time::timeout(limit, self.engine.linearizable_barrier()).await, Ok(Ok(_)))
    }

    /// Whether the client port may refuse somebody. The peer port must then not serve that client either.
    fn may_restrict_clients(&self) -> bool {
        self.demands_client_certificates || self.engine.may_have_auth()
    }

    /// Whether the caller must prove that it is a member. A member can do all that root can do.
    fn needs_proof(&self, call: &PeerCall) -> bool {
        !call.is_reverse && !call.has_member_certificate && self.may_restrict_clients()
    }

    /// Continues the trace of a command, if the sender sampled it and this member sends spans, too.
    fn traced(&self, traceparent: &str) -> Option<Traced> {
        let tracer = self.engine.tracer().filter(|_| !traceparent.is_empty())?;
        let trace = tracer.continued(traceparent)?;
        let queue = trace.stage("queue");
        Some(Traced { trace, queue })
    }
}

/// What the entries that a member has applied have written.
pub(super) fn content(engine: &Engine) -> Content {
    content_at(engine.header().revision, engine.auth_status().auth_revision)
}

fn verifies_peers(config: &Config) -> bool {
    config.peer_trusted_ca_file.is_some()
        && config.listen_peer_urls.iter().all(|url| url.scheme().is_tls())
}

/// Why no node may join: the peer port would admit a caller whom the client port refuses `member add`.
pub(super) fn join_refusal(config: &Config) -> Option<&'static str> {
    let clients_ca = config.trusted_ca_file.as_ref()?;
    let Some(peers_ca) = config.peer_trusted_ca_file.as_ref().filter(|_| verifies_peers(config))
    else {
        return Some(NEEDS_CERTIFICATES);
    };
    let names_peers =
        !config.peer_cert_allowed_cn.is_empty() || !config.peer_cert_allowed_hostname.is_empty();
    let names_clients = !config.client_cert_allowed_hostname.is_empty();
    let revokes_only_clients = config.client_crl_file.is_some() && config.peer_crl_file.is_none();
    if names_peers || !(names_clients || revokes_only_clients) {
        return None;
    }
    let is_same_ca = fs::read(clients_ca).ok() == fs::read(peers_ca).ok();
    is_same_ca.then_some(NEEDS_SAME_LIMITS)
}

/// Warns if authentication is enabled and a peer listener accepts callers without a certificate.
pub(super) fn warn_if_unverified(config: &Config, engine: &Engine) {
    if engine.auth_status().enabled && !verifies_peers(config) {
        tracing::warn!(
            "authentication is enabled, but peers are not verified by certificates: whoever can \
             read the traffic between members, or use the address of a member, can read and \
             change all data. Use https in --listen-peer-urls, with --peer-trusted-ca-file and \
             --peer-client-cert-auth"
        );
    }
}

/// The replies to the sender of a snapshot. Counts successes and failures.
struct Counted {
    metrics: PeerMetrics,
    began: Instant,
    is_done: bool,
}

impl Counted {
    fn note(&mut self, reply: &Result<SnapshotProgress, Status>) {
        self.is_done |= matches!(reply, Ok(progress) if progress.done);
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.metrics.snapshot_receive_inflights.dec();
        if self.is_done {
            self.metrics.snapshot_receive_success.inc();
            self.metrics.snapshot_receive_seconds.observe(self.began.elapsed().as_secs_f64());
        } else {
            self.metrics.snapshot_receive_failures.inc();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_node_joins_with_a_certificate_that_the_client_port_refuses() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, text).unwrap();
            Some(path)
        };
        let plain_peers = Config { trusted_ca_file: file("clients", "one"), ..Config::default() };
        let one_ca = Config {
            peer_trusted_ca_file: file("copy", "one"),
            listen_peer_urls: vec!["https://127.0.0.1:1".parse().unwrap()],
            ..plain_peers.clone()
        };
        let revoking = Config { client_crl_file: file("crl", ""), ..one_ca.clone() };
        let naming = Config { client_cert_allowed_hostname: vec!["app".into()], ..one_ca.clone() };
        for (config, refusal) in [
            (Config::default(), None),
            (plain_peers, Some(NEEDS_CERTIFICATES)),
            (one_ca, None),
            (revoking.clone(), Some(NEEDS_SAME_LIMITS)),
            (naming.clone(), Some(NEEDS_SAME_LIMITS)),
            (Config { peer_crl_file: file("crl", ""), ..revoking }, None),
            (Config { peer_cert_allowed_cn: vec!["n1".into()], ..naming.clone() }, None),
            (Config { peer_trusted_ca_file: file("peers", "two"), ..naming }, None),
        ] {
            assert_eq!(join_refusal(&config), refusal, "{config:?}");
        }
    }
}
