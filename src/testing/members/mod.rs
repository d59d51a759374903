//! What a test cluster needs from a member, in whatever way it runs: in this process
//! ([`self::in_process`]) or as a process of its own ([`self::process`]).

pub(super) mod admin;
mod cleaner;
pub mod directory;
pub(super) mod in_process;
pub(super) mod own_runtime;
mod policies;
pub mod port;
pub(super) mod process;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_member::engine::RaftStatus;
use kvorum_server::client::Client;
use kvorum_server::config::Url;
use tonic::transport::Channel;

use self::admin::Admin;
use crate::error::Error;
use crate::faults::layer::Layer;
use crate::faults::network::Network;
use crate::state::State;

/// What does not change while a member exists.
pub(crate) struct Identity {
    pub(crate) index: usize,
    pub(crate) name: String,
    pub(crate) client_url: Url,
    /// Where the other members reach it.
    pub(crate) peer_urls: Vec<Url>,
}

/// What all members of a cluster share.
#[derive(Clone)]
pub(crate) struct Common {
    pub(crate) network: Network,
    pub(crate) layer: Arc<Layer>,
    pub(crate) root_password: Option<String>,
    pub(crate) has_etcd_errors: bool,
}

/// What a member knows about its cluster.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct View {
    /// Its own member ID.
    pub(crate) id: u64,
    /// The member ID of the leader; 0 if it knows none.
    pub(crate) leader: u64,
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
}

impl View {
    pub(crate) fn new(id: u64, raft: &RaftStatus) -> View {
        View { id, leader: raft.leader, is_leader: raft.is_leader, term: raft.term }
    }
}

/// A change that a member is asked for through etcd's API.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    /// Transfers leadership to the member with this ID.
    MoveLeader(u64),
    /// Adds a member with these peer URLs.
    Add(Vec<String>),
    /// Removes the member with this ID.
    Remove(u64),
}

/// One member, which can end and start again.
#[tonic::async_trait]
pub(crate) trait Member: Send + Sync {
    fn identity(&self) -> &Identity;

    fn index(&self) -> usize {
        self.identity().index
    }

    fn name(&self) -> &str {
        &self.identity().name
    }

    fn state(&self) -> State;

    /// What it knows, or knew when it last answered; `None` before that.
    fn view(&self) -> Option<View>;

    /// [`Member::view`], if the member runs and is not paused.
    fn running(&self) -> Option<View> {
        self.view().filter(|_| self.state() == State::Running)
    }

    /// Whether clients can connect.
    fn is_listening(&self) -> bool {
        matches!(self.state(), State::Running | State::Paused)
    }

    /// Why it has ended by itself, if no fault has caused that.
    fn failure(&self) -> Option<Error>;

    /// Whether it knows the client URLs of all members.
    fn knows_client_urls(&self) -> bool;

    /// Starts the member, unless it runs. It has no leader yet when this returns.
    async fn start(self: Arc<Self>) -> Result<(), Error>;

    /// Ends the member at once. This also ends an operation that waits for the member.
    async fn kill(&self) -> Result<(), Error>;

    /// [`Member::kill`], but blocks the calling thread, and does nothing if the member is down.
    fn kill_blocking(&self);

    /// Ends the member, if it runs, because it was removed from the cluster.
    async fn remove(&self);

    /// Shuts the member down in an orderly way.
    async fn stop(&self) -> Result<(), Error>;

    /// Pauses the member. Nothing happens if it is paused.
    async fn pause(&self) -> Result<(), Error>;

    /// Ends a pause. Nothing happens if the member is not paused.
    async fn resume(&self) -> Result<(), Error>;

    /// Asks the member for a change of the cluster.
    async fn request(&self, change: Change) -> Result<(), kvorum_member::error::Error>;

    /// A channel that reaches the member again after a restart.
    fn channel(&self) -> Channel;

    fn client(&self) -> Client;

    /// For the cluster's own calls.
    fn admin(&self) -> &Admin;

    /// Where clients reach its [layer](crate::faults::layer).
    fn layer_url(&self) -> &Url;

    /// Its disk and its clock, if they can be changed.
    fn simulated(&self) -> Option<&dyn Simulated>;

    /// An error that says what the member does and what to do first.
    fn state_error(&self) -> Error {
        state_error(self.name(), self.state())
    }
}

/// An error that says what a member in this state does and what to do first.
pub(crate) fn state_error(member: &str, state: State) -> Error {
    let (is, next) = match state {
        State::Running => ("is running", "stop or kill it first"),
        State::Paused => ("is paused", "resume it first"),
        State::Down => ("is down", "restart it first"),
        State::Removed => ("was removed from the cluster", "use another member"),
    };
    Error::State { member: member.to_owned(), is, next }
}

/// The disk and the clock of a member in this process.
#[tonic::async_trait]
pub(crate) trait Simulated: Send + Sync {
    /// Lets each sync of the log take longer by this time, also a sync that has begun.
    fn set_sync_delay(&self, delay: Duration);

    /// Lets the next sync of the log fail, or not.
    fn set_fails(&self, fails: bool);

    fn is_full(&self) -> bool;

    /// Tells the member whether it and its leader are free of faults. Then it causes no election, unless
    /// it knows another number of members than the test cluster: a client has added one.
    fn set_steady(&self, is_steady: bool, members: usize);

    /// Writes a snapshot file.
    async fn save(&self, file: &Path) -> std::io::Result<()>;

    /// Removes the data of a member that is down. Its next start restores the file, for this cluster.
    fn restore(&self, file: &Path, cluster: BTreeMap<String, Vec<Url>>) -> std::io::Result<()>;

    /// Lets the disk be full or not, and waits until the member has noticed, if it runs.
    async fn set_full(&self, is_full: bool) -> Result<(), Error>;

    /// Whether it leads and knows when each lease expires.
    async fn knows_deadlines(&self) -> bool;

    /// Advances the clock of its leases.
    fn advance_leases(&self, by: Duration);

    /// Whether it has leases that have expired and are not revoked yet.
    fn has_expired_leases(&self) -> bool;
}
