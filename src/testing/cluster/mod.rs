//! A running test cluster: its members and named clients, its leader, and the operations on them.

mod apply;
pub(super) mod builder;
mod endpoints;
mod leader;
mod member_faults;
mod membership;
mod observer;
mod operator;
mod prefixes;
mod request_faults;
pub(super) mod settings;
pub(super) mod status;
mod unmet;

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvorum_server::client::Client;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Mutex as AsyncMutex, oneshot};
use tonic::transport::Channel;

pub(crate) use self::apply::AppliedActions;
use self::builder::Builder;
use self::observer::Observer;
use self::settings::{Certificates, Settings};
use self::status::Disks;
use self::unmet::UnmetFaults;
use crate::actions::Action;
use crate::error::Error;
use crate::faults::layer::{Held, Layer};
use crate::faults::named_clients::Names;
use crate::faults::network::Network;
use crate::members::Member;
use crate::members::admin::Admin;
use crate::members::directory::Directory;
use crate::members::own_runtime::OwnRuntime;
use crate::state::State;
use crate::timeline::Timeline;
use crate::trace::file::TraceFile;
use crate::trace::journal::{Journal, Recording};

/// Members with faults on demand, in this process or in processes of their own. See the
/// [module](super).
///
/// Dropping it ends all members, and waits for their threads and processes.
///
/// # Panics
/// When it is dropped, if a fault of requests, watchers or leases has affected nothing, because the test has then not
/// tested it. [`Builder::allow_faults_without_effect`] turns that into a warning in the log.
pub struct Cluster {
    /// By index. Removed members stay, so that the other indexes do not change.
    members: Arc<RwLock<Vec<Arc<dyn Member>>>>,
    network: Network,
    /// A member whose messages take so long to arrive cannot lead.
    leader_delay_max: Duration,
    /// See [`Builder::fail_without_majority`].
    fails_without_majority: bool,
    /// See [`Builder::allow_faults_without_effect`].
    allows_faults_without_effect: bool,
    applied: Mutex<AppliedActions>,
    disks: Arc<Disks>,
    pub(super) settings: Settings,
    /// Held while a member is added or removed.
    changes: Arc<AsyncMutex<()>>,
    /// Locked for reading during each action of a schedule.
    pub(super) acting: tokio::sync::RwLock<()>,
    /// Restarts the program under test.
    pub(super) command: Mutex<Option<oneshot::Sender<Held>>>,
    pub(super) names: Names,
    endpoints: Mutex<Vec<Weak<endpoints::Endpoint>>>,
    pub(super) layer: Arc<Layer>,
    pub(super) journal: Journal,
    /// What has happened since the start.
    history: Arc<Recording<Timeline>>,
    unmet: Arc<Recording<UnmetFaults>>,
    /// See [`Builder::save_traces`].
    _trace: Option<Arc<Recording<TraceFile>>>,
    runtime: OwnRuntime,
    directory: Arc<Directory>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("endpoints", &self.endpoints()).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Starts so many members, and waits until they have a leader.
    ///
    /// # Errors
    /// [`Error::Members`], [`Error::Io`], [`Error::Start`], [`Error::NoLeader`].
    pub async fn start(members: usize) -> Result<Cluster, Error> {
        Cluster::builder().members(members).start().await
    }

    /// Starts a cluster with other settings.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use kvorum_testing::Cluster;
    ///
    /// let cluster = Cluster::builder()
    ///     .members(1)
    ///     .config(|config| config.max_request_bytes = 1024)
    ///     .start()
    ///     .await?;
    /// assert!(cluster.client(0).put("key", vec![0; 2048]).await.is_err());
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// The client URLs, also of members that are down. They do not change when a member restarts.
    pub fn endpoints(&self) -> Vec<String> {
        let members = self.all();
        let members = members.iter().filter(|member| member.state() != State::Removed);
        members.map(|member| member.identity().client_url.as_str().to_owned()).collect()
    }

    /// A gRPC channel to a member, without a socket if the member is in this process. It survives
    /// restarts of the member: calls fail while it is down, and reach it again afterwards.
    ///
    /// # Panics
    /// If there is no member with this index.
    pub fn channel(&self, member: usize) -> Channel {
        self.expect(member).channel()
    }

    /// A client of a member, without a socket if the member is in this process. After the member has
    /// ended, its calls fail with [`Error::Stopped`](kvorum_member::error::Error::Stopped), so get a new client after a
    /// restart.
    ///
    /// While a member is paused, calls fail with a timeout, but serializable reads of a member in this
    /// process are answered. Clients of [`Cluster::channel`] and [`Cluster::endpoints`] get no answer at
    /// all.
    ///
    /// # Panics
    /// If there is no member with this index.
    pub fn client(&self, member: usize) -> Client {
        self.expect(member).client()
    }

    /// A client that uses [`Cluster::channel`]. Unlike [`Cluster::client`], it meets faults of requests and watchers,
    /// and reaches the member again after a restart.
    ///
    /// # Panics
    /// If there is no member with this index.
    pub fn connect(&self, member: usize) -> Client {
        Client::remote(self.channel(member))
    }

    /// The program that the members run, with its version: `etcd 3.7.4`.
    pub fn program(&self) -> &str {
        self.settings.program()
    }

    /// The files that clients need after [`Builder::tls`].
    pub fn certificates(&self) -> Option<&Certificates> {
        self.settings.certificates.as_ref()
    }

    /// What has happened since the start: the actions of [`Cluster::apply`], all faults, and what clients
    /// did. Unavailable times are measured only during a [`Cluster::run`].
    pub fn report(&self) -> Timeline {
        self.observer().look();
        self.history.timeline()
    }

    /// The warnings about faults that have affected nothing: all, or those that equal `only`. Each is returned once.
    #[doc(hidden)]
    pub fn take_warnings(&self, only: Option<&Action>) -> Vec<String> {
        self.unmet.reader().take_warnings(only)
    }

    /// The member that the named clients need most.
    pub(crate) fn most_needed(&self) -> Option<usize> {
        self.history.reader().clients.findings.model.most_needed(&Default::default())
    }

    /// Why a member has ended by itself, if no fault has caused that. A test that fails then may be correct.
    pub fn failure(&self) -> Option<Error> {
        self.all().iter().find_map(|member| member.failure())
    }

    /// The numbers of the clients' requests and of the faults so far. This is cheaper than a [report](Cluster::report).
    #[doc(hidden)]
    pub fn progress(&self) -> (u64, usize) {
        let timeline = self.history.reader();
        let faults = timeline.actions().iter().filter(|action| action.met.is_some()).count();
        (timeline.clients().iter().map(|client| client.requests).sum(), faults)
    }

    /// Adds what the program under test does to the trace.
    #[doc(hidden)]
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Creates a directory that is removed with the cluster.
    ///
    /// # Errors
    /// [`Error::Io`].
    #[doc(hidden)]
    pub fn scratch_directory(&self) -> Result<std::path::PathBuf, Error> {
        let (path, what, next) =
            (self.directory.member("scratch"), "create a directory", "check the free space");
        std::fs::create_dir_all(&path).map(|()| path).map_err(|error| Error::Io {
            what,
            error,
            next,
        })
    }

    /// For the cluster's own calls to its leader.
    pub(super) async fn admin(&self) -> Result<Admin, Error> {
        Ok(self.member(self.leader().await?)?.admin().clone())
    }

    pub(super) fn observer(&self) -> Observer {
        Observer {
            members: Arc::clone(&self.members),
            network: self.network.clone(),
            disks: Arc::clone(&self.disks),
            names: self.names.clone(),
            layer: self.layer.clone(),
            journal: self.journal.clone(),
        }
    }

    /// For `kvorum test-cluster`. When the process gets a SIGKILL, also removes the file with this
    /// absolute path, if it begins with this line then.
    #[doc(hidden)]
    pub fn remove_after_sigkill(&self, file: &Path, line: &str) {
        self.directory.add_file(file, line);
    }

    /// Ends all members at once, and removes their data, unless the directory was given. All
    /// acknowledged writes are in the data.
    ///
    /// # Errors
    /// [`Error::Io`] if the data cannot be removed.
    pub async fn shutdown(self) -> Result<(), Error> {
        self.kill_all().await;
        let removed = self.directory.remove();
        removed.map_err(|error| Error::Io {
            what: "remove the data of the cluster",
            error,
            next: "remove it manually",
        })
    }

    /// Ends all members. This is the end of the cluster, and no fault.
    #[doc(hidden)]
    pub async fn kill_all(&self) {
        // A member that is down needs no end.
        futures_util::future::join_all(self.all().iter().map(|member| member.kill())).await;
    }

    /// The members by index, also those that were removed.
    pub(crate) fn all(&self) -> Vec<Arc<dyn Member>> {
        self.members.read().clone()
    }

    pub(super) fn member(&self, index: usize) -> Result<Arc<dyn Member>, Error> {
        let members = self.members.read();
        let count = members.len();
        members.get(index).cloned().ok_or(Error::NoMember { index, count })
    }

    #[expect(clippy::panic, reason = "like a slice, and documented")]
    fn expect(&self, index: usize) -> Arc<dyn Member> {
        self.member(index).unwrap_or_else(|error| panic!("{error}"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let warnings = self.take_warnings(None);
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        self.members.read().iter().for_each(|member| member.kill_blocking());
        // A member that is stopping or starting would notice the loss of its files, and save them elsewhere.
        self.runtime.end();
        // An error is reported when the last member is gone, and with it the directory.
        let _ = self.directory.remove();
        assert!(
            warnings.is_empty() || self.allows_faults_without_effect || std::thread::panicking(),
            "{}\nIf the test expects that, call Builder::allow_faults_without_effect. That also shows the error of a test \
             that has returned early with `?`.",
            warnings.join("\n")
        );
    }
}
