//! Reports connection events of peers to raft, and refused proposals to the callers that wait for them.
//! Stops a member that its peers no longer accept.

use std::sync::Arc;

use kvorum_member::os::task;
use kvorum_member::peer::directories::Refused;
use kvorum_member::peer::{Events, PeerEvent};
use kvorum_member::runtime::mailbox::Mailbox;
use kvorum_member::runtime::messages::RaftInput;
use kvorum_member::runtime::shared::MemberHandles;
use kvorum_member::runtime::stop_file::StopFile;

/// `campaigns_at_start`: the first election need not wait for the election timeout.
pub(super) fn peer_events(
    raft: Mailbox<RaftInput>,
    shared: &MemberHandles,
    campaigns_at_start: bool,
) -> Events {
    // Links can outlive the member, and must not keep its state open.
    let MemberHandles { identity, policies, waiters, fatal, member_dir, .. } = shared.clone();
    // An error means that the raft thread has stopped.
    let tell = move |input| _ = raft.send(input);
    Arc::new(move |event| match event {
        PeerEvent::Connected(id) if campaigns_at_start => tell(RaftInput::Connected(id)),
        PeerEvent::Connected(_) => {}
        PeerEvent::Receiving(id) => tell(RaftInput::Receiving(id)),
        PeerEvent::Broken(id) => {
            waiters.connection_broke();
            tell(RaftInput::Unreachable {
                id,
                campaigns_early: policies.campaign_early_after_disconnect,
            });
        }
        PeerEvent::Unreachable(id) => tell(RaftInput::Unreachable { id, campaigns_early: false }),
        PeerEvent::Refused { sequence, reason } => waiters.refuse(sequence, reason),
        PeerEvent::Replaced => fatal.raise("start", Refused::Replaced(identity.member_id)),
        // No file records this, because the operator can undo it.
        PeerEvent::RemovedByForce => fatal.raise_removal_by_force(),
        PeerEvent::Removed => {
            let (member_dir, fatal) = (member_dir.clone(), fatal.clone());
            let _detached = task::spawn_blocking(move || {
                StopFile::Removed.write(member_dir.as_deref());
                fatal.raise_removal();
            });
        }
    })
}
