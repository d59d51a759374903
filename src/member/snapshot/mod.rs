//! Reads of the whole state as of one revision, while writes and compactions continue.
//!
//! | Module | What it reads the state for |
//! |---|---|
//! | [`records`] | the checkpoint on disk |
//! | [`transfer`] | a snapshot for a follower that is far behind |
//! | `save` | a snapshot file, as `etcdctl snapshot save` writes it |
//! | `hashes` | `HashKV`, to compare members |
//!
//! [`pins`] keeps compaction from removing what such a read still needs, and `held` limits how
//! much that is. [`state_lock`] has the lock of the state, and `outline` what can be read without it.

pub(crate) mod hashes;
pub(crate) mod held;
pub(crate) mod outline;
pub mod pins;
pub mod records;
pub(crate) mod rolling_hashes;
pub(crate) mod save;
pub mod state_lock;
pub mod transfer;
