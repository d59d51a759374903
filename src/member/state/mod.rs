//! The state of a member, and how requests change it. This module is deterministic: it uses no clock, threads,
//! locks, randomness or sockets, and opens no file. Equal logs lead to equal states on all members.
//!
//! Responses, comparisons and hashes read stored values through `values`, and responses reserve memory for them.
//! The changes that an entry makes depend neither on where a value is stored nor on the free memory.
//!
//! * `machine`: the state machine, and the only function that changes it.
//! * `response`: what applying a command returns.
//! * `answer`: responses whose records may still be on disk.
//! * `allowance`: the memory budget of a response.
//! * `auth`: users, roles and permissions.
//! * `check`: validates requests before they are proposed, with etcd's errors.
//! * `txn`: executes puts, deletes, ranges and transactions.
//! * `chunks`: splits a streamed range into messages.
//! * `downgrade`: the rules for the cluster version and for downgrades.
//! * `protocol`: which members can apply a command.
//! * [`members`]: the members of the cluster.
//! * `reconfig`: checks whether a membership change is safe now.
//! * `rolling`: a hash that differs between members that applied entries differently.

pub(crate) mod allowance;
pub mod answer;
pub(crate) mod auth;
mod by_value;
pub mod check;
pub(crate) mod chunks;
pub(crate) mod downgrade;
pub(crate) mod machine;
pub mod members;
pub mod protocol;
pub mod reconfig;
pub(crate) mod response;
pub(crate) mod rolling;
pub(crate) mod txn;

pub use auth::Access;
pub(crate) use auth::{AuthRow, AuthStore, AuthTable};
pub use machine::StateMachine;
#[cfg(test)]
pub(crate) use machine::TRUSTS_STALE_LEADERS;
pub(crate) use machine::{Delta, Dirty, Restored};
pub use response::{Effects, Response};
pub(crate) use response::{LeaseChange, Outcome};

use crate::mvcc::watch::header;
