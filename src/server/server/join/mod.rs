//! The side of the node in `--join` and `--initial-cluster-state=auto`. [`kvorum_member::state::reconfig::join`] has the rules
//! of the cluster.
//!
//! ```text
//! serve the peer port ─▶ be added as a learner ─▶ create the data ─▶ catch up ─▶ be promoted ─▶ publish the name
//!    (`starting_node`)       (`request`)                                         (`promotion`)
//! ```
//!
//! [`kvorum_member::startup::decision`] decides whether a node joins at all.
//!
//! A joining node is a learner until it has caught up. If the cluster has no room for another learner, the next node
//! waits for at least 10 seconds. It then removes the earlier learner if that is gone, and otherwise joins beside it.
//! This also applies to a learner of `member add` that has never started.
//!
//! An empty node replaces the member with its name if that member is gone. If their peer URLs differ, the member must
//! have been gone for 10 seconds.
//!
//! If the learner of an interrupted join was removed and the node has a `--wal-dir`, the operator must empty both
//! directories.

mod calls;
mod promotion;
mod request;
mod set_aside;
mod starting_node;

pub(super) use self::calls::{Calls, SILENCE_MAX, backoff};
pub(super) use self::promotion::become_voter;
pub(super) use self::request::{Added, NotAdded, Target, be_added};
pub(super) use self::set_aside::set_aside;
pub(super) use self::starting_node::StartingNode;
