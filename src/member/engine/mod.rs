//! The handle for all requests: the API uses it for clients, and Rust programs that embed kvorum call it directly.
//!
//! For a write, it checks the request and the available space, and then proposes the command. For a read, it waits until the
//! member may answer. `src/doc/engine.md` has the guarantees, which users read as the page of `kvorum::engine`.

// The requests, mostly by etcd's services.
mod auth;
mod join;
mod kv;
mod lease;
mod maintenance;
mod members;
mod range_stream;
mod snapshot;
pub mod tally;
mod usage;
mod versions;

// Steps that the requests share: `space` checks the space for a write, `throttle` slows it, `commit` proposes it,
// `read` waits until a read may run, `response_size` reserves memory for a response, `leader` sends a request to
// the leader, `jump` raises the revision of a restored store first, and `spans` traces requests.
mod commit;
mod jump;
mod leader;
mod read;
mod response_size;
mod root_user;
mod space;
mod spans;
mod throttle;

// The caller's identity and permissions, and the audit log.
mod audit;
mod caller;
mod watch_access;

// Comparisons of the members' data.
mod corruption;

// `--drain-after-leader-loss`.
mod drain;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::Sender;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};

use self::watch_access::WatchAccess;
use crate::auth::passwords::Passwords;
use crate::auth::tokens::Tokens;
use crate::error::Error;
use crate::metrics::Metrics;
use crate::os::paused_clock;
use crate::pb::etcdserverpb::ResponseHeader;
use crate::peer::Peers;
use crate::runtime::drain::{DrainSignals, RefusableCall};
use crate::runtime::gauges::Gauges;
use crate::runtime::mailbox::QUICK_BYTES_MAX;
use crate::runtime::messages::CheckpointTask;
use crate::runtime::proposer::Proposer;
use crate::runtime::shared::MemberHandles;
use crate::runtime::watch_hub::{Check, HubHandle, NoMemory};
pub use crate::runtime::watch_hub::{Requests, Responses, StreamEnded, WatchStream};
use crate::snapshot::hashes::CompactionHashes;
use crate::snapshot::outline::Outline;
use crate::trace::{Trace, Tracer};
use crate::values::ReadCache;
pub use audit::Audit;
pub use caller::Credentials;
pub use corruption::Inconsistent;
pub use snapshot::Snapshot;
pub use throttle::Throttle;
pub use usage::Traffic;

/// Maximum number of snapshot files that are saved at the same time. Each uses about 25 MiB of
/// memory.
pub const SAVES_MAX: usize = 4;

/// Limits and timeouts for requests.
#[derive(Debug, Clone)]
pub struct Limits {
    /// `--max-request-bytes`: maximum size of an encoded write request.
    pub max_request_bytes: usize,
    /// `--max-txn-ops`: maximum number of operations in one branch of a transaction.
    pub max_txn_ops: usize,
    /// `--quota-backend-bytes`; negative if there is no quota.
    pub quota_bytes: i64,
    /// `--strict-reconfig-check`: whether to refuse unsafe membership changes.
    pub strict_reconfig_check: bool,
    /// `--max-learners`.
    pub max_learners: u64,
    /// `--heartbeat-interval`.
    pub heartbeat: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--warning-unary-request-duration`: requests that take longer are logged.
    pub warning_unary_request_duration: Duration,
}

impl Limits {
    /// The election timeout in heartbeat intervals, the unit that raft counts in.
    #[doc(hidden)]
    pub fn election_ticks(&self) -> u32 {
        self.ticks(self.election_timeout).max(1)
    }

    /// The number of whole heartbeat intervals in `time`.
    #[doc(hidden)]
    pub fn ticks(&self, time: Duration) -> u32 {
        let ticks = time.as_millis() / self.heartbeat.as_millis().max(1);
        u32::try_from(ticks).unwrap_or(u32::MAX)
    }
}

/// The versions that a server reports to its clients.
#[derive(Debug, Clone)]
pub struct Versions {
    /// The etcd version that this server is compatible with, `X.Y.Z`.
    pub server: &'static str,
    /// The newest storage version that this server supports, `X.Y.0`. [`Engine::storage_version`]
    /// is the current one.
    pub storage: &'static str,
}

/// The raft state of this member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    /// The leader's id; 0 if there is no known leader.
    pub leader: u64,
    /// Whether this member is the leader.
    pub is_leader: bool,
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// The applied index.
    pub applied: u64,
}

/// The components that an engine uses. The server creates them.
#[doc(hidden)]
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub struct Parts {
    pub shared: MemberHandles,
    pub proposer: Arc<Proposer>,
    /// A semaphore with `SAVES_MAX` permits.
    pub saves: Arc<Semaphore>,
    pub throttle: Throttle,
    pub read_cache: Arc<ReadCache>,
    pub peers: Peers,
    pub hub: HubHandle,
    pub hashes: Arc<CompactionHashes>,
    pub checkpoint: Sender<CheckpointTask>,
    pub gauges: Gauges,
    /// `--auth-token`.
    pub tokens: Tokens,
    /// `--bcrypt-cost`.
    pub passwords: Passwords,
    /// `--client-cert-auth`: whether a client's certificate proves its user name.
    pub client_cert_auth: bool,
    pub audit: Audit,
    pub traffic: Arc<Traffic>,
    /// `None` unless distributed tracing is enabled.
    pub tracer: Option<Tracer>,
    /// True when the server is stopping and accepts no new work.
    pub stopping: watch::Receiver<bool>,
    /// See [`Engine::drain_signals`].
    pub drain: Option<DrainSignals>,
    /// See [`Engine::as_absent`].
    pub is_absent: AtomicBool,
    /// Whether the data has reached half of the quota since the start. Limits the warning about that to one.
    pub has_reached_half_of_quota: AtomicBool,
    pub limits: Limits,
    pub versions: Versions,
}

/// See the module documentation.
#[derive(Clone)]
pub struct Engine {
    parts: Arc<Parts>,
    /// The client for which the engine acts; `None` for the program and the member itself.
    client: Option<Arc<Credentials>>,
    /// The call that the engine acts for, if it is sampled.
    trace: Option<Trace>,
    /// The call that the engine acts for, if a drain can refuse it.
    call: Option<Arc<RefusableCall>>,
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Engine").field("header", &self.header()).finish_non_exhaustive()
    }
}

impl Engine {
    #[doc(hidden)]
    pub fn new(parts: Parts) -> Engine {
        Engine { parts: Arc::new(parts), client: None, trace: None, call: None }
    }

    /// The state without keys and leases. Does not wait for a write.
    fn outline(&self) -> Arc<Outline> {
        self.parts.shared.state.outline()
    }

    /// The member's shared data, for tests that cause faults.
    #[doc(hidden)]
    pub fn shared(&self) -> &MemberHandles {
        &self.parts.shared
    }

    /// Closes the connections to the other members, which handles of a stopped server would otherwise keep open.
    #[doc(hidden)]
    pub fn disconnect(&self) {
        self.parts.peers.close();
    }

    /// Opens a watch stream. It ends when its responses are dropped or the server stops.
    ///
    /// # Errors
    /// [`Error::Stopped`], [`Error::RuntimeEnded`].
    pub fn watch(&self) -> Result<WatchStream, Error> {
        self.check_tasks_running()?;
        // Only the watches of clients need permissions.
        let check: Option<Box<dyn Check>> = match self.client {
            Some(_) => Some(Box::new(WatchAccess::new(self.clone()))),
            None => None,
        };
        Ok(self.parts.hub.open_stream(check))
    }

    /// Checks that the member has the memory for another watch stream.
    #[doc(hidden)]
    pub fn check_memory_for_watch(&self) -> Result<(), NoMemory> {
        self.parts.hub.check_memory()
    }

    /// The header for a response that is sent now.
    pub fn header(&self) -> ResponseHeader {
        self.header_at(self.revision())
    }

    /// The header for a response that describes the state at `revision`. Take the revision together with the
    /// response's data, because a write can come between two reads of the state.
    fn header_at(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.parts.shared.identity.cluster_id,
            member_id: self.parts.shared.identity.member_id,
            revision,
            raft_term: self.parts.shared.published.applied_term(),
        }
    }

    /// Whether this member knows the leader.
    pub fn has_leader(&self) -> bool {
        self.parts.shared.published.role.borrow().has_leader()
    }

    /// Whether this member leads and has no other members.
    #[doc(hidden)]
    pub fn is_lone_leader(&self) -> bool {
        self.parts.shared.published.is_lone_leader()
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.parts.shared.published.is_learner()
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.parts.shared.identity.member_id
    }

    /// The raft state as this member knows it.
    pub fn raft_status(&self) -> RaftStatus {
        let role = *self.parts.shared.published.role.borrow();
        RaftStatus {
            leader: role.leader,
            is_leader: role.is_leader,
            term: role.term,
            committed: self.parts.shared.published.committed(),
            applied: *self.parts.shared.published.applied.borrow(),
        }
    }

    /// How long a request waits for the cluster before it times out.
    pub fn request_timeout(&self) -> Duration {
        self.parts.proposer.request_timeout()
    }

    /// The current revision.
    pub fn revision(&self) -> i64 {
        self.outline().revision
    }

    /// The cluster version that all members support, `X.Y.Z`.
    pub fn cluster_version(&self) -> String {
        self.outline().cluster_version.clone()
    }

    /// The versions that this server reports.
    pub fn versions(&self) -> &Versions {
        &self.parts.versions
    }

    /// The limits for requests.
    pub fn limits(&self) -> &Limits {
        &self.parts.limits
    }

    /// The metrics of this server. Call [`Engine::refresh_metrics`] before rendering them.
    #[doc(hidden)]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.parts.shared.metrics
    }

    /// Updates the metrics that are computed on demand: sizes, revisions, watchers, alarms.
    #[doc(hidden)]
    pub fn refresh_metrics(&self) {
        self.parts.gauges.refresh();
    }

    /// Becomes true when the server begins to stop. Streams use it to end, because the server waits
    /// for them.
    #[doc(hidden)]
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.parts.stopping.clone()
    }

    /// Whether the member sends its clients to the others. `None` without `--drain-after-leader-loss`.
    #[doc(hidden)]
    pub fn drain_signals(&self) -> Option<&DrainSignals> {
        self.parts.drain.as_ref()
    }

    /// Whether this is the only member and has writes in flight, of at most [`QUICK_BYTES_MAX`] in total.
    /// The API may then spin instead of sleeping, because such writes finish soon.
    #[doc(hidden)]
    pub fn has_small_local_write(&self) -> bool {
        let MemberHandles { published, waiters, .. } = &self.parts.shared;
        published.is_lone_leader() && (1..=QUICK_BYTES_MAX).contains(&waiters.bytes())
    }

    /// Whether the member has stopped or is about to, for any reason.
    #[doc(hidden)]
    pub fn has_stopped(&self) -> bool {
        *self.parts.stopping.borrow()
            || self.check_tasks_running().is_err()
            || self.is_removed(self.member_id())
    }

    /// Waits until a published value meets a condition. Fails when the server begins to stop.
    async fn wait_for<T>(
        &self,
        published: &watch::Sender<T>,
        condition: impl FnMut(&T) -> bool,
    ) -> Result<(), Error> {
        // If a user's test has paused tokio's clock, this guard keeps it from jumping to a timeout during the wait.
        let _slow = paused_clock::slow_down();
        let mut value = published.subscribe();
        let mut stopping = self.stopping();
        tokio::select! {
            met = value.wait_for(condition) => met.map(drop).map_err(|_| Error::Stopped),
            // An error means that the sender was dropped, which also means stop.
            _ = stopping.wait_for(|stopping| *stopping) => Err(Error::Stopped),
        }
    }

    /// Fills in the header fields that the state machine does not know. The revision stays
    /// unchanged.
    fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let header = header.get_or_insert_default();
        header.cluster_id = self.parts.shared.identity.cluster_id;
        header.member_id = self.parts.shared.identity.member_id;
        header.raft_term = self.parts.shared.published.applied_term();
    }
}
