//! An embedded, etcd-compatible key-value store.
//!
//! kvorum has etcd's API, flags and guarantees, as a library. Any etcd client can connect to it.
//! The program that embeds it can call it directly, without a connection.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use kvorum::{Config, Server};
//!
//! let server = Server::start(Config::in_memory()).await?;
//! let client = server.client();
//!
//! let put = client.put("greeting", "hello").await?;
//! assert_eq!(client.get("greeting").await?.unwrap().value, "hello");
//!
//! let mut watcher = client.watch_prefix("greet").start_revision(put.revision).await?;
//! assert_eq!(watcher.recv().await?.events.len(), 1);
//!
//! println!("etcdctl --endpoints={} get greeting", server.client_urls()[0]);
//! server.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Ways to access a server
//!
//! | Access | Use it for |
//! |---|---|
//! | [`Server::client`] | Rust code that works with [keys, watches, locks and elections](client). |
//! | [`Server::engine`] | Rust code that uses [etcd's messages](pb::etcdserverpb). |
//! | [`Server::channel`] | An etcd client crate built on tonic, without a socket. |
//! | [`Client::connect`] | The same client for kvorum or etcd in other processes. |
//! | [`Server::client_urls`] | Other clients: gRPC, JSON, `/health`, `/metrics` on one port. |
//!
//! # Configuration
//!
//! A [`Config`] has a field for every etcd flag. [`Config::in_memory`] uses no files and listens on
//! any free port. [`Config::on_disk`] stores data in a directory, and opens no port.
//! [`Config::member`] is for a member of a cluster, [`Config::join`] adds one, and [`Config::without_sockets`] turns off all listeners.
//! [`Config::default`] has etcd's defaults. [`config::parse`] reads a command line, `ETCD_*`
//! variables and etcd's YAML file. `docs/embedding.md` in the repository is the guide.
//!
//! ```no_run
//! # async fn example() -> Result<(), kvorum::StartError> {
//! let config = kvorum::Config {
//!     data_dir: "/var/lib/my-program".into(),
//!     auto_compaction_retention: "1h".to_owned(),
//!     ..kvorum::Config::default()
//! };
//! let server = kvorum::Server::start(config).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Durability
//!
//! | Mode | When a write returns `Ok` |
//! |---|---|
//! | On disk | It is synced to the raft log. It survives a crash of program and machine. |
//! | `unsafe_no_fsync` | It survives a crash of the program, but not of the machine. |
//! | In memory | It is lost when the server stops. |
//!
//! In each mode, every read that starts afterwards sees the write, and watchers will receive it. A
//! write that returns an error did not happen, unless [`Error::is_ambiguous`] returns true: then it
//! may have happened. Dropping the future of a write discards the response; it does not cancel the
//! write.
//!
//! # Running inside your process
//!
//! - Servers are independent. One process can run several; each has its own state, threads
//!   (named `kvorum-…` and, with a log on disk, `log-spares`), sockets and metrics. Only one server
//!   at a time can use a data directory. Servers in one process share some internals of sled, the
//!   database that stores the checkpoints. So in rare cases, a hung disk of one server delays the
//!   checkpoints, the start and the stop of the others.
//! - Call [`Server::start`] within a tokio runtime of either flavor, with I/O and time enabled. The
//!   server's tasks run on that runtime, and end with it. Only the traffic between members has threads of
//!   its own, so that a busy program causes no election.
//! - [`Server::shutdown`] stops all threads and closes all sockets and files. Dropping a server
//!   also stops it, but does not wait. Handles may outlive the server: their calls fail with
//!   [`Error::Stopped`].
//! - The library never exits or aborts the process, and installs no signal handler, panic hook or
//!   logger. A disk failure or a violated invariant stops the server, not the program: see
//!   [`Server::wait_for_failure`].
//! - Logs are `tracing` events. The program's subscriber receives them.
//! - Panics must unwind (do not set `panic = "abort"`): sled panics on a damaged file, and kvorum
//!   on a violated invariant. The server catches these panics and returns errors.
//!
//! # Features
//!
//! All features are enabled by default. A program that needs few of them compiles faster with
//! `default-features = false`, and a list of those that it needs.
//!
//! | Feature | Gives |
//! |---|---|
//! | `tls` | `https` and `unixs` URLs, and JSON Web Tokens (`auth_token: "jwt,…"`). It needs a C compiler. |
//! | `gateway` | The JSON gateway, `/v3/…`. |
//! | `discovery` | Members that find each other in DNS (`discovery_srv`). |
//! | `distributed-tracing` | Spans for an OpenTelemetry collector (`enable_distributed_tracing`). |
//! | `testing` | The modules [`testing`] and [`saved_state`]: clusters with faults, for your tests. |
//! | `program` | The program `kvorum`. The library does not use it. |
//!
//! gRPC, `/health`, `/metrics` and clusters are always included. [`Server::start`] refuses settings that
//! need a missing feature, and its error names the feature. Without `gateway`, requests to `/v3/…` get
//! the status 404.
//!
//! # Tests with a cluster
//!
//! [`testing::Cluster`] runs several members in your test's process, and causes faults on demand: it
//! kills or pauses the leader, cuts the network, fills a disk, or lets leases expire.
//! [`saved_state`] gives each test the same keys, without a restart.
//!
//! # Supported features
//!
//! | etcd feature | kvorum |
//! |---|---|
//! | KV, transactions, history, compaction | yes |
//! | Watch: history, progress, fragments, `prev_kv` | yes |
//! | Leases, Lock, Election | yes |
//! | Maintenance: status, alarms, hashes, defragment, snapshots | yes |
//! | JSON gateway, health, metrics, TLS | yes |
//! | Clusters: membership changes, learners, snapshots to members that fell behind | yes |
//! | Users, roles, tokens, client certificates | yes |
//!
//! `docs/compatibility.md` in the repository has the details, and `ARCHITECTURE.md` describes the crates behind this one.

#![forbid(unsafe_code)]

/// The type of keys and values, from the crate `bytes`.
#[doc(no_inline)]
pub use bytes::Bytes;

#[doc(inline)]
pub use self::{
    client::Client,
    config::Config,
    engine::Engine,
    error::Error,
    server::{Fatal, Server, StartError},
};

pub mod client {
    #![doc = include_str!("doc/client.md")]

    pub use kvorum_server::client::{
        Changes, Client, Compare, Comparison, Connect, Copied, Data, Delete, DeleteResponse,
        Election, Event, Get, GetPrefix, GetResponse, Guard, KeyValue, Lease, LeaseTimeToLive,
        Member, Moved, Mutex, Observer, Op, OpResponse, Pages, Put, PutResponse, Session,
        SharedView, SortOrder, SortTarget, Status, Txn, TxnResponse, UrlList, View, Watch, Watcher,
        prefix_range,
    };
}

/// Reads etcd's flags, environment variables and YAML file into one [`Config`].
///
/// [`parse`](config::parse) gets its arguments and environment as values, and changes nothing in the process.
/// [`Config::validate`] reports all mistakes, not only the first. Addresses in use and unreadable certificates are reported
/// only when the server starts.
pub mod config {
    pub use kvorum_server::config::{
        Address, AutoCompaction, AutoCompactionMode, CipherSuite, ClusterState, Config,
        ConfigErrors, FeatureGates, Gate, InvalidUrl, LogFormat, LogLevel, LogOutput, LogRotation,
        MetricsLevel, Notice, Origin, Outcome, Problem, SAME_ORIGIN, Scheme, Stage, TlsVersion,
        Url, Warnings, parse, parse_int,
    };
}

pub mod engine {
    #![doc = include_str!("doc/engine.md")]

    pub use kvorum_member::engine::{
        Engine, Inconsistent, Limits, RaftStatus, Requests, Responses, Snapshot, StreamEnded,
        Versions, WatchStream,
    };
}

/// Errors, with etcd's names and texts.
pub mod error {
    pub use kvorum_member::error::Error;
}

/// etcd's messages and gRPC clients.
///
/// Responses with stored records (`RangeResponse::kvs`, `WatchResponse::events`, the `prev_kv`
/// fields) contain them encoded, as `bytes`, so the server sends the stored bytes without decoding
/// them. To read them, `decode` them as [`KeyValue`](pb::mvccpb::KeyValue) or [`Event`](pb::mvccpb::Event).
pub mod pb {
    pub use kvorum_member::pb::{
        DESCRIPTORS, authpb, etcdserverpb, health, mvccpb, v3electionpb, v3lockpb,
    };
}

#[cfg(feature = "testing")]
pub mod saved_state {
    #![doc = include_str!("doc/saved_state.md")]

    pub use kvorum_testing::saved_state::{
        Change, ChangeKind, Diff, Field, Object, Reset, SavedState, Selection, StateError, Store,
    };
}

pub mod server {
    #![doc = include_str!("doc/server.md")]

    pub use kvorum_server::server::{
        Fatal, NobodyAnswered, NotAdvertised, NotHealed, OpenSockets, Server, StartError, Status,
        StatusChanges, TlsError, TokenOptionError,
    };
}

#[cfg(feature = "testing")]
pub mod testing {
    #![doc = include_str!("doc/testing.md")]

    pub use kvorum_testing::{
        Action, Builder, Certificates, Cluster, Error, Exploration, Explorer, HeldRequests,
        InvalidAction, MEMBERS_MAX, MemberStatus, READS, Run, Schedule, Selector, State, Target,
        Timeline, WRITES, schedule, timeline,
    };

    pub mod explore {
        #![doc = include_str!("doc/explore.md")]

        pub use kvorum_testing::explore::{Exploration, Explorer, Group, Report, Symptom, Verdict};
    }
}

/// Version numbers of this build.
///
/// Clients use the server version to decide which requests they may send. So the API reports the version of the etcd release
/// whose behaviour is implemented.
pub mod version {
    pub use kvorum_member::version::{
        ETCD_STORAGE_VERSION, ETCD_VERSION, GIT_SHA, KVORUM_VERSION, text,
    };
}

/// Compiles and runs the examples in README.md.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Compiles and runs the examples in docs/embedding.md.
#[cfg(doctest)]
#[doc = include_str!("../docs/embedding.md")]
struct Embedding;
