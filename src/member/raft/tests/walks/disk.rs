//! What a member has synced, and so keeps in a crash.

use std::ops::RangeInclusive;

use super::state::State;
use crate::log::{Entry, HardState, LogId};

/// The default is the disk of a member that joins.
#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) checkpoint: State,
    pub(super) hard_state: HardState,
    /// The entry before the first one of the log.
    pub(super) start: LogId,
    pub(super) entries: Vec<Entry>,
}

impl Disk {
    pub(super) fn of_a_new_cluster(checkpoint: State) -> Disk {
        let start = checkpoint.applied;
        Disk { checkpoint, hard_state: HardState::of_start(start), start, entries: Vec::new() }
    }

    pub(super) fn last_index(&self) -> u64 {
        self.start.index + self.entries.len() as u64
    }

    /// The term of an entry of the log, or of its start.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        let position = index.checked_sub(self.start.index + 1)?;
        self.entries.get(position as usize).map(|entry| entry.term)
    }

    /// Whether a committed entry is in the log or in the checkpoint.
    pub(super) fn has(&self, id: LogId) -> bool {
        id.index <= self.checkpoint.applied.index || self.term(id.index) == Some(id.term)
    }

    /// Adds an entry, which replaces those from its index on.
    pub(super) fn append(&mut self, entry: Entry) {
        let possible = self.start.index + 1..=self.last_index() + 1;
        assert!(possible.contains(&entry.index), "entry {} is not in {possible:?}", entry.index);
        self.entries.truncate((entry.index - self.start.index - 1) as usize);
        self.entries.push(entry);
    }

    /// Returns nothing if the first entry was compacted.
    pub(super) fn read(&self, indexes: &RangeInclusive<u64>, count_max: usize) -> Vec<Entry> {
        let from_first = self.entries.iter().skip_while(|entry| entry.index != *indexes.start());
        let wanted = from_first.take_while(|entry| indexes.contains(&entry.index));
        wanted.take(count_max).cloned().collect()
    }

    /// Drops the entries up to `index`, unless the log is behind the checkpoint.
    pub(super) fn compact(&mut self, index: u64) {
        if self.log_reaches_checkpoint()
            && let Some(term) = self.term(index)
        {
            self.entries.retain(|entry| entry.index > index);
            self.start = LogId { index, term };
        }
    }

    /// Empties the log, so that it continues after the checkpoint.
    pub(super) fn reset_log(&mut self, hard_state: HardState) {
        self.start = self.checkpoint.applied;
        self.entries.clear();
        self.set_hard_state(hard_state);
    }

    pub(super) fn set_hard_state(&mut self, new: HardState) {
        let old = std::mem::replace(&mut self.hard_state, new);
        let keeps_vote = new.term == old.term && (old.vote == 0 || new.vote == old.vote);
        assert!(new.term > old.term || keeps_vote, "{new:?} forgets the vote of {old:?}");
    }

    /// Resets a log that is behind the checkpoint, as `complete_install` does at a start.
    pub(super) fn recover(&mut self) {
        if self.log_reaches_checkpoint() {
            return;
        }
        let applied = self.checkpoint.applied;
        if self.hard_state.term < applied.term {
            self.reset_log(HardState::of_start(applied));
        } else {
            self.reset_log(HardState { commit: applied.index, ..self.hard_state });
        }
    }

    pub(super) fn log_reaches_checkpoint(&self) -> bool {
        let applied = self.checkpoint.applied;
        self.term(applied.index) == Some(applied.term)
    }
}
