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
//!
//! Faults of the network concern the connections between members. Clients always reach a member that
//! runs. [`Action`] describes an operation as text. [`Cluster::run`] carries out a [`schedule`] and reports
//! what clients noticed.
//!
//! All methods need a tokio runtime with I/O and time enabled. They take `&self`, so several tasks can
//! use one cluster.

mod action;
mod apply;
mod builder;
mod cleaner;
mod directory;
mod error;
mod faults;
mod in_process;
mod leader;
mod member;
mod members;
mod network;
mod process;
mod report;
mod run;
pub mod schedule;
mod status;
pub mod timeline;
mod wait;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::Mutex as AsyncMutex;
use tonic::transport::Channel;

use self::builder::Settings;
use self::directory::Directory;
use self::member::Member;
use self::network::Network;
use self::status::Disks;
use crate::client::Client;

pub use self::action::{Action, InvalidAction, Target};
pub use self::builder::{Builder, MEMBERS_MAX};
pub use self::error::Error;
pub use self::member::State;
pub use self::run::Run;
pub use self::schedule::Schedule;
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
        members.map(|member| member.identity().client_url.clone()).collect()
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
        // An error is reported when the last member is gone, and with it the directory.
        let _ = self.directory.remove();
    }
}

/// Runs an operation to its end, even if the caller no longer waits for it.
async fn complete(
    operation: impl Future<Output = Result<(), Error>> + Send + 'static,
) -> Result<(), Error> {
    match tokio::spawn(operation).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(Error::Nobody("the runtime is stopping, and the cluster with it")),
    }
}
