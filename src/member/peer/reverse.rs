//! A connection to a peer inside a connection that this peer has opened.
//!
//! As in etcd, two members work together if either can connect to the other. For that, a member that has connected to a
//! peer keeps the call `Reverse` open. The call is idle until that peer cannot reach any URL of the caller. Then the
//! call tunnels an HTTP/2 connection to the caller's peer port, with the usual calls and checks:
//!
//! ```text
//! A ── Messages, Reverse ──▶ URL of B
//! A ◀── inside Reverse: Members, Messages, Snapshot, … ── B
//! ```
//!
//! B admits the call `Reverse` like any other. A needs no proof for the calls inside, because it has connected to
//! B's URL itself, and that is all that a proof shows.

use tokio::task::JoinHandle;
use tonic::transport::Channel;

/// A channel that is tunnelled through a peer's `Reverse` call. Dropping it ends the call.
pub struct Reverse {
    pub(super) channel: Channel,
    /// The task that copies the bytes.
    copy_task: JoinHandle<()>,
}

impl Reverse {
    /// `channel` works until `copy_task` ends.
    pub fn new(channel: Channel, copy_task: JoinHandle<()>) -> Reverse {
        Reverse { channel, copy_task }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.copy_task.is_finished()
    }
}
