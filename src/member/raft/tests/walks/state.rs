//! The state machine of a member. It keeps only the membership, and refuses the changes that the real one refuses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::log::{Entry, LogId};
use crate::raft::{Change, Configuration};

/// The state as of an entry. A copy of it is a checkpoint or a snapshot.
#[derive(Debug, Clone, Default)]
pub(super) struct State {
    pub(super) applied: LogId,
    pub(super) voters: BTreeSet<u64>,
    pub(super) learners: BTreeSet<u64>,
    /// The removed members, each with the term of the entry that has removed it.
    pub(super) removed: BTreeMap<u64, u64>,
}

impl State {
    pub(super) fn members(&self) -> Vec<u64> {
        self.voters.union(&self.learners).copied().collect()
    }

    pub(super) fn configuration(&self) -> Configuration {
        Configuration {
            voters: self.voters.iter().copied().collect(),
            learners: self.learners.iter().copied().collect(),
        }
    }

    /// Applies the change in an entry. Returns whether it is accepted.
    pub(super) fn change(&mut self, entry: &Entry) -> bool {
        match decode(&entry.context) {
            Change::AddVoter(id) if !self.voters.contains(&id) && !self.is_removed(id) => {
                self.learners.remove(&id);
                self.voters.insert(id);
            }
            Change::AddLearner(id) if !self.is_member(id) && !self.is_removed(id) => {
                self.learners.insert(id);
            }
            Change::Remove(id) if self.is_member(id) && !self.is_only_voter(id) => {
                self.voters.remove(&id);
                self.learners.remove(&id);
                self.removed.insert(id, entry.term);
            }
            _ => return false,
        }
        true
    }

    pub(super) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains_key(&id)
    }

    fn is_member(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    fn is_only_voter(&self, id: u64) -> bool {
        self.voters.len() == 1 && self.voters.contains(&id)
    }
}

/// The command that tells the state machine of a change.
pub(super) fn encode(change: Change) -> Bytes {
    match change {
        Change::AddVoter(id) => format!("voter {id}").into(),
        Change::AddLearner(id) => format!("learner {id}").into(),
        Change::Remove(id) => format!("remove {id}").into(),
    }
}

fn decode(command: &[u8]) -> Change {
    let (word, id) = str::from_utf8(command).unwrap().split_once(' ').unwrap();
    let id = id.parse().unwrap();
    match word {
        "voter" => Change::AddVoter(id),
        "learner" => Change::AddLearner(id),
        "remove" => Change::Remove(id),
        _ => panic!("{word:?} is no change"),
    }
}
