//! Authentication and authorization: users, roles, permissions, and what they allow.
//!
//! * [`store`]: the users and roles, and how requests change them.
//! * [`permissions`]: the keys that a user may read and write.
//! * [`access`]: decides whether a user may do something.
//! * [`rows`]: the same data in etcd's encoding, for checkpoints and snapshots.
//!
//! The store is part of the replicated state, so all members decide equally at the same index.

pub(crate) mod access;
pub(crate) mod permissions;
pub(crate) mod rows;
pub(crate) mod store;

pub use access::Access;
pub(crate) use rows::{AuthRow, AuthTable};
pub(crate) use store::AuthStore;
