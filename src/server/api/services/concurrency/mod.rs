//! The queues of keys that the Lock and Election services share.
//!
//! Both services keep a queue of keys under `<name>/`. Each lease has one key, which is named after it. The keys are
//! ordered by their create revisions, and the oldest key holds the lock or is the leader:
//!
//! ```text
//! jobs/694d8c…01   created at 12   holds the lock
//! jobs/694d8c…07   created at 15   waits until the key of 12 is deleted
//! jobs/694d8c…0a   created at 18   waits until the key of 15 is deleted
//! ```
//!
//! Each waiter watches only the key before its own, so a release wakes one waiter. The key names and their order are
//! the same as in etcd's client library, so users of that library and of these services can share a queue.

mod call_lease;
mod failure;
mod release;
mod requests;
mod waiter;
mod watcher;

pub(super) use self::call_lease::CallLease;
pub(super) use self::failure::Failure;
pub(super) use self::release::release;
pub(super) use self::requests::{Queue, first_kv, put_if, revision};
pub(super) use self::waiter::acquire;
pub(super) use self::watcher::Watcher;
