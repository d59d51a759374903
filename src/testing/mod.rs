//! A cluster with faults on demand: for the tests of programs that use etcd.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum::testing::Cluster;
//!
//! let cluster = Cluster::start(3).await?;
//! // Any etcd client can connect to these URLs. This client needs no socket.
//! println!("{}", cluster.endpoints().join(","));
//! let old = cluster.leader().await?;
//! cluster.client(old).put("greeting", "hello").await?;
//!
//! cluster.kill(old).await?;
//!
//! let new = cluster.wait_for_leader_other_than(old).await?;
//! let greeting = cluster.client(new).get("greeting").await?.expect("it was acknowledged");
//! assert_eq!(greeting.value, "hello");
//! cluster.restart(old).await?;
//! cluster.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! Members are complete servers, with sockets, a raft log and a checkpoint. They have indexes from 0
//! and names from `m1`. An index is never used again. Faults are caused inside the process, so they
//! need no privileges, containers or proxies. With [`Builder::program`], the members are processes of
//! etcd or kvorum instead, so that the same test shows how both behave.
//!
//! | Fault | Methods |
//! |---|---|
//! | A process ends | [`kill`](Cluster::kill), [`stop`](Cluster::stop), [`restart`](Cluster::restart) |
//! | A process hangs | [`pause`](Cluster::pause), [`resume`](Cluster::resume) |
//! | The network fails | [`cut`](Cluster::cut), [`isolate`](Cluster::isolate), [`partition`](Cluster::partition), [`delay_network`](Cluster::delay_network), [`heal`](Cluster::heal) |
//! | A disk fails | [`delay_disk`](Cluster::delay_disk), [`fail_disk`](Cluster::fail_disk), [`fill_disk`](Cluster::fill_disk), [`free_disk`](Cluster::free_disk) |
//! | The members change | [`move_leader`](Cluster::move_leader), [`add_member`](Cluster::add_member), [`remove_member`](Cluster::remove_member) |
//! | Time passes | [`advance_clock`](Cluster::advance_clock) |
//! | There is no leader | [`no_leader`](Cluster::no_leader) |
//! | A client of [`add_client`](Cluster::add_client) loses the cluster | [`isolate_client`](Cluster::isolate_client), [`delay_client`](Cluster::delay_client), [`drop_connections`](Cluster::drop_connections) |
//! | A request fails | [`lose_response`](Cluster::lose_response), [`fail_request`](Cluster::fail_request), [`delay_request`](Cluster::delay_request) |
//! | A watcher falls behind | [`hold_watch`](Cluster::hold_watch), [`delay_watch`](Cluster::delay_watch), [`cancel_watch`](Cluster::cancel_watch), [`compact`](Cluster::compact) |
//! | A session ends | [`expire_lease`](Cluster::expire_lease) |
//!
//! kvorum hides most changes of leader from its clients, and etcd does not. Use [`Builder::etcd_errors`] to
//! test a program that will run with etcd.
//!
//! [`Action`] describes an operation as text. [`Cluster::run`] carries out a [`schedule`] and reports what
//! clients noticed.
//!
//! All methods need a tokio runtime with I/O and time enabled. They take `&self`, so several tasks can
//! use one cluster. The members have a runtime of their own.

mod action;
mod admin;
mod apply;
mod builder;
mod cleaner;
mod clients;
mod directory;
mod error;
mod faults;
mod in_process;
mod journal;
mod layer;
mod leader;
mod member;
mod members;
mod mix;
mod names;
mod network;
mod observer;
mod own_runtime;
mod process;
mod report;
mod requests;
mod run;
pub mod schedule;
mod selector;
mod status;
pub mod timeline;
mod wait;

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::Mutex as AsyncMutex;
use tonic::transport::Channel;

use self::builder::Settings;
use self::directory::Directory;
use self::journal::{Journal, Recording};
use self::layer::Layer;
use self::member::Member;
use self::names::Names;
use self::network::Network;
use self::observer::Observer;
use self::own_runtime::OwnRuntime;
use self::status::Disks;
use crate::client::Client;

pub use self::action::{Action, InvalidAction, Target};
pub use self::builder::{Builder, Certificates, MEMBERS_MAX};
pub use self::error::Error;
pub use self::member::State;
pub use self::run::Run;
pub use self::schedule::Schedule;
pub use self::selector::Selector;
pub use self::status::MemberStatus;
pub use self::timeline::{READS, Timeline, WRITES};

/// Members with faults on demand, in this process or in processes of their own. See the
/// [module](self).
///
/// Dropping it ends all members, and waits for their threads and processes.
pub struct Cluster {
    /// By index. Removed members stay, so that the other indexes do not change.
    members: Arc<RwLock<Vec<Arc<dyn Member>>>>,
    network: Network,
    /// A member whose messages take so long to arrive cannot lead.
    leader_delay_max: Duration,
    /// See [`Builder::fail_without_majority`].
    fails_without_majority: bool,
    disks: Arc<Disks>,
    settings: Settings,
    /// Held while a member is added or removed.
    changes: Arc<AsyncMutex<()>>,
    names: Names,
    endpoints: Mutex<Vec<Weak<clients::Endpoint>>>,
    layer: Layer,
    journal: Journal,
    /// What has happened since the start.
    history: Arc<Recording>,
    runtime: OwnRuntime,
    directory: Arc<Directory>,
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
    /// use kvorum::testing::Cluster;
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
    /// ended, its calls fail with [`Error::Stopped`](crate::Error::Stopped), so get a new client after a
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

    fn observer(&self) -> Observer {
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
        let members = self.all();
        // A member that is down needs no end.
        let ends = members.iter().map(|member| member.kill());
        futures_util::future::join_all(ends).await;
        let removed = self.directory.remove();
        removed.map_err(|error| Error::Io {
            what: "remove the data of the cluster",
            error,
            next: "remove it manually",
        })
    }

    /// The members by index, also those that were removed.
    fn all(&self) -> Vec<Arc<dyn Member>> {
        self.members.read().clone()
    }

    fn member(&self, index: usize) -> Result<Arc<dyn Member>, Error> {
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
        self.members.read().iter().for_each(|member| member.kill_blocking());
        // A member that is stopping or starting would notice the loss of its files, and save them elsewhere.
        self.runtime.end();
        // An error is reported when the last member is gone, and with it the directory.
        let _ = self.directory.remove();
    }
}
