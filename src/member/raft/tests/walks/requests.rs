//! The requests of clients and operators.

use super::settings::Request;
use super::state;
use super::walk::Walk;
use crate::raft::Change;

impl Walk {
    /// Makes a request. It may be refused, as most are by a member that is not the leader.
    pub(super) fn request(&mut self, id: u64, request: Request) {
        let members = self.membership.members();
        let other = self.random.pick(&members);
        let has_room = members.len() < self.settings.members_max;
        self.print(id, format_args!("gets the request {request:?}, perhaps about {other}"));
        match request {
            Request::Write => {
                let command = self.random.next().to_string();
                let _ = self.node(id).propose(command.into());
            }
            Request::Read => {
                self.begin_read(id);
            }
            Request::AddVoter if has_room => self.add(id, Change::AddVoter(self.last_id + 1)),
            Request::AddLearner if has_room => self.add(id, Change::AddLearner(self.last_id + 1)),
            Request::AddVoter | Request::AddLearner => {}
            Request::Promote => {
                let learner = self.membership.learners.first().copied().unwrap_or(other);
                self.propose_change(id, Change::AddVoter(learner));
            }
            Request::Remove => {
                self.propose_change(id, Change::Remove(other));
            }
            Request::TransferLeadership if other == id => {
                self.node(id).transfer_leadership();
            }
            Request::TransferLeadership => self.node(id).transfer_leadership_to(other),
        }
    }

    /// Returns the context of the read.
    pub(super) fn begin_read(&mut self, id: u64) -> [u8; 24] {
        let term = self.node(id).term();
        let context = self.history.begin_read(id, term, self.now);
        self.node(id).read_index(context);
        context
    }

    fn add(&mut self, id: u64, change: Change) {
        if self.propose_change(id, change) {
            self.last_id += 1;
        }
    }

    /// Returns whether the change is appended.
    fn propose_change(&mut self, id: u64, change: Change) -> bool {
        self.node(id).propose_change(change, state::encode(change)).is_ok()
    }
}
