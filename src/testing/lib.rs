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
//! | A request fails | [`lose_response`](Cluster::lose_response), [`fail_request`](Cluster::fail_request), [`delay_request`](Cluster::delay_request), [`late_write`](Cluster::late_write), [`hold_response`](Cluster::hold_response), [`fail_read`](Cluster::fail_read) |
//! | A watcher falls behind | [`hold_watch`](Cluster::hold_watch), [`delay_watch`](Cluster::delay_watch), [`cancel_watch`](Cluster::cancel_watch), [`compact`](Cluster::compact), [`compact_watch`](Cluster::compact_watch) |
//! | A session ends | [`hold_renewals`](Cluster::hold_renewals), [`expire_tokens`](Cluster::expire_tokens) |
//! | An operator acts | [`expire_lease`](Cluster::expire_lease), [`save_snapshot`](Cluster::save_snapshot), [`restore_snapshot`](Cluster::restore_snapshot), [`quiet`](Cluster::quiet) |
//!
//! After a change of leader, the members return [etcd's errors](Builder::etcd_errors).
//!
//! [`Action`] describes an operation as text. [`Cluster::run`] carries out a [`schedule`] and reports what
//! clients noticed. An [`Explorer`] runs a test many times, each time with one fault, and needs no assertions.
//!
//! All methods need a tokio runtime with I/O and time enabled. They take `&self`, so several tasks can
//! use one cluster. The members have a runtime of their own.

// From the top down: a module uses only those after it.
pub mod explore;

pub(crate) mod failover;

pub mod schedule;

mod cluster;

pub(crate) mod members;

mod faults;

mod report;
mod rules;

pub mod timeline;

mod comparison;

mod model;

pub(crate) mod trace;

mod actions;

pub(crate) mod error;
mod state;
pub(crate) mod text;
mod wait;

pub use self::actions::selector::Selector;
pub use self::actions::{Action, InvalidAction, Target};
pub use self::cluster::Cluster;
pub use self::cluster::builder::{Builder, MEMBERS_MAX};
pub use self::cluster::settings::Certificates;
pub use self::cluster::status::MemberStatus;
pub use self::error::Error;
pub use self::explore::{Exploration, Explorer};
pub use self::schedule::Schedule;
pub use self::schedule::run::{HeldRequests, Run};
pub use self::state::State;
pub use self::timeline::{READS, Timeline, WRITES};
