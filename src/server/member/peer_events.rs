//! Reports connection events of peers to raft, and refused proposals to the callers that wait for them.
//! Stops a member that its peers no longer accept.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::os::task;
use crate::peer::directories::Refused;
use crate::peer::{Events, PeerEvent};
use crate::runtime::fatal::FatalCell;
use crate::runtime::mailbox::Mailbox;
use crate::runtime::messages::RaftInput;
use crate::runtime::published::Published;
use crate::runtime::shared::Shared;
use crate::runtime::stop_file::StopFile;

/// After `--force-new-cluster` on a peer, a running member stops if it has no leader for so many election
/// timeouts. With a leader, the majority was not lost, and the flag was a mistake.
const FORCED_ELECTIONS: u32 = 5;

/// What the handling of events depends on.
#[derive(Clone, Copy)]
pub(super) struct PeerEvents {
    /// The first election need not wait for the election timeout.
    pub(super) is_hasty: bool,
    pub(super) has_etcd_errors: bool,
    pub(super) election_timeout: Duration,
    /// The commit index that was on disk before the start.
    pub(super) recovered_commit: u64,
}

impl PeerEvents {
    pub(super) fn handler(self, raft: Mailbox<RaftInput>, shared: &Shared) -> Events {
        // Links can outlive the member, and must not keep its state open.
        let Shared { identity, waiters, fatal, published, member_dir, .. } = shared.clone();
        // An error means that the raft thread has stopped.
        let tell = move |input| _ = raft.send(input);
        Arc::new(move |event| match event {
            PeerEvent::Connected(id) if self.is_hasty => tell(RaftInput::Connected(id)),
            PeerEvent::Connected(_) => {}
            PeerEvent::Broken(id) => {
                waiters.connection_broke();
                // etcd waits for its election timeout.
                tell(RaftInput::Unreachable { id, is_broken: !self.has_etcd_errors });
            }
            PeerEvent::Unreachable(id) => tell(RaftInput::Unreachable { id, is_broken: false }),
            PeerEvent::Refused { sequence, reason } => waiters.refuse(sequence, reason),
            PeerEvent::Replaced => fatal.raise("start", Refused::Replaced(identity.member_id)),
            PeerEvent::Forced(peer) => {
                let _detached =
                    task::spawn(self.forced(peer, Arc::clone(&published), fatal.clone()));
            }
            PeerEvent::Removed => {
                let (member_dir, fatal) = (member_dir.clone(), fatal.clone());
                let _detached = task::spawn_blocking(move || {
                    StopFile::Removed.write(member_dir.as_deref());
                    fatal.raise_removal();
                });
            }
        })
    }

    /// Stops this member, unless its cluster works without the peer that has left it.
    async fn forced(self, peer: u64, published: Arc<Published>, fatal: FatalCell) {
        let (mut role, mut applied) = (published.role.subscribe(), published.applied.subscribe());
        let patience = FORCED_ELECTIONS * self.election_timeout;
        let stops = if published.has_caught_up() {
            timeout(patience, role.wait_for(|role| ![0, peer].contains(&role.leader)))
                .await
                .is_err()
        } else {
            // Old members that return must not serve beside the new cluster. But the log may have the
            // removal of that peer, for example if this member was forced too.
            timeout(patience, applied.wait_for(|index| *index >= self.recovered_commit))
                .await
                .is_ok()
        };
        if stops && !published.is_removed(peer) {
            let removed = "the member has been permanently removed from the cluster";
            fatal.raise_removal_as(&format!("{removed}: {}", Refused::Forced(peer)));
        }
    }
}
