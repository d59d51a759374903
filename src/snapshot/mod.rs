//! Reads of the whole state as of one revision, while writes and compactions continue.
//!
//! | Module | What it reads the state for |
//! |---|---|
//! | [`records`] | the checkpoint on disk |
//! | [`transfer`] | a snapshot for a follower that is far behind |
//! | [`save`] | a snapshot file, as `etcdctl snapshot save` writes it |
//! | [`hashes`] | `HashKV`, to compare members |
//! | [`history`] | watchers that missed events |
//!
//! [`pins`] keeps compaction from removing what such a read still needs, and [`held`] limits how
//! much that is.

pub mod hashes;
pub mod held;
pub mod history;
mod may_block;
pub mod pins;
pub mod records;
pub mod rolling_hashes;
pub mod save;
pub mod transfer;
