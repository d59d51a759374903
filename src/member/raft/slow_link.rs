//! Remembers which members are still receiving what this one has sent them.
//!
//! On a slow link a large append takes seconds, and heartbeats overtake it. To raft that looks like an append that was
//! lost. The transport knows better, and its reports keep a leader from repeating a probe or stepping down.

use super::Node;

impl Node {
    /// Reports that messages to a member are late, and that their bytes keep arriving there.
    pub(crate) fn peer_receiving(&mut self, id: u64) {
        let members = self.raw.raft.prs();
        self.receiving_at.insert(id, self.ticks);
        self.receiving_at.retain(|id, _| members.get(*id).is_some());
    }

    /// Whether the transport has made that report within the last election timeout.
    pub(super) fn is_receiving(&self, id: u64) -> bool {
        self.receiving_at.get(&id).is_some_and(|at| self.ticks - at < self.election_ticks())
    }
}
