//! Opens or creates the data of this member, before it starts to serve.
//!
//! `decision` chooses what a start does. The content of the data directory determines how it is opened:
//!
//! | data directory     | action                                 | module                |
//! |--------------------|----------------------------------------|-----------------------|
//! | data of a member   | load the checkpoint and the raft log   | [`recover`]           |
//! | empty              | create a cluster or join a running one | [`recover`], [`join`] |
//! | a part of a member | refuse to create an empty store        | `leftovers`           |
//! | data of an etcd    | convert it                             | `import`              |
//! | damaged `CURRENT`  | write it again                         | `current`             |
//! | damaged checkpoint | replace it with the state of a peer    | `repair`              |
//!
//! [`rescue`] saves the data of a member that does not start. [`defragment`] rewrites the checkpoint of
//! a stopped one.
//!
//! `runtime::assemble` then creates the parts of the running member.

pub mod claim;
pub(crate) mod current;
pub mod decision;
pub mod defragment;
mod directories;
mod disposable;
pub mod error;
pub(crate) mod force;
pub mod force_marker;
pub(crate) mod import;
#[cfg(test)]
mod install_tests;
pub mod join;
pub mod leftovers;
mod overwritten;
pub mod preview;
pub mod recover;
pub mod repair;
pub mod rescue;
pub mod restore;
pub mod stage;
