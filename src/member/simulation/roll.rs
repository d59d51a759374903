//! The members of the simulated cluster after every committed entry.
//!
//! ```text
//!   index     2 … 30      31 … 77        78 …
//!   voters    a b c       a b c d        b c d       one more or one less at a time
//!   removed                              a           for good
//! ```
//!
//! **Commit rule.** A leader uses the configuration that it has applied. A change is proposed only
//! after the previous one is applied, so the leader's configuration is at most one change behind
//! the log. Therefore an entry is committed when it is on the disks of a majority of the voters as
//! of the previous entry, or of the voters before the last change: [`Roll::decide`]. Learners and
//! removed members do not count, whatever they acknowledge.
//!
//! **The rules for removed members** are in `judge.rs`.

use std::collections::BTreeSet;

use crate::pb::etcdserverpb::Member;
use crate::pb::kvorumpb::{MemberRecord, member_change::Change};
use crate::raft::Configuration;
use crate::state::members::{Members, changed};
use crate::state::reconfig::quorum;

/// The members as of an entry, until the next change.
struct Since {
    index: u64,
    members: Members,
}

/// Number of membership changes, by kind.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) added: u64,
    pub(super) promoted: u64,
    pub(super) removed: u64,
}

/// See the module documentation.
pub(super) struct Roll {
    history: Vec<Since>,
    /// The current voters, and the voters before the last change of raft's configuration.
    voters: [BTreeSet<u64>; 2],
    removed: BTreeSet<u64>,
    /// The last leader that has committed its own removal.
    removed_leader: Option<u64>,
    pub(super) changes: Changes,
}

fn ids<'a>(members: impl Iterator<Item = &'a MemberRecord>) -> BTreeSet<u64> {
    members.map(|member| member.id).collect()
}

impl Roll {
    pub(super) fn new(index: u64, members: &Members) -> Roll {
        let history = vec![Since { index, members: members.clone() }];
        let voters = ids(members.voters());
        let voters = [voters.clone(), voters];
        Roll {
            history,
            voters,
            removed: BTreeSet::new(),
            removed_leader: None,
            changes: Changes::default(),
        }
    }

    /// Records the members after the entry at `index` was applied. `is_change` tells whether the
    /// entry changes raft's configuration.
    pub(super) fn applied(
        &mut self,
        index: u64,
        is_change: bool,
        members: &Members,
    ) -> Result<(), String> {
        let before = self.last();
        if before == members {
            return Ok(());
        }
        let (old, new) = (ids(before.voters()), ids(members.voters()));
        let (old_learners, new_learners) = (ids(before.learners()), ids(members.learners()));
        let differ = old.symmetric_difference(&new).count();
        if differ > 1 || new.is_empty() {
            return Err(format!("entry {index} changes the voters from {old:x?} to {new:x?}"));
        }
        let is_other = (&old, &old_learners) != (&new, &new_learners);
        if is_other && !is_change {
            return Err(format!("entry {index} changes the members, but not raft's configuration"));
        }
        let all = &old | &old_learners;
        let left = &new | &new_learners;
        if let Some(id) = left.intersection(&self.removed).next() {
            return Err(format!("entry {index} adds the removed member {id:x} again"));
        }
        self.changes.added += left.difference(&all).count() as u64;
        self.changes.promoted += new.intersection(&old_learners).count() as u64;
        self.changes.removed += all.difference(&left).count() as u64;
        self.removed.extend(all.difference(&left));
        if members.removed().into_iter().collect::<BTreeSet<u64>>() != self.removed {
            return Err(format!("entry {index} lost removed members of {:x?}", self.removed));
        }
        self.history.push(Since { index, members: members.clone() });
        if is_other {
            self.voters = [new, old];
        }
        Ok(())
    }

    /// The current members.
    pub(super) fn last(&self) -> &Members {
        &self.history[self.history.len() - 1].members
    }

    /// The members as of an entry.
    fn at(&self, index: u64) -> Option<&Members> {
        let end = self.history.partition_point(|since| since.index <= index);
        self.history.get(end.checked_sub(1)?).map(|since| &since.members)
    }

    /// Whether the next entry is committed if these members have it on their disks.
    pub(super) fn decide(&self, holders: &[u64]) -> bool {
        self.voters.iter().any(|voters| {
            let holding = holders.iter().filter(|id| voters.contains(id)).count();
            holding >= quorum(voters.len())
        })
    }

    /// Records the leader that has committed the last entry.
    pub(super) fn committed_by(&mut self, leader: u64) {
        if self.removed.contains(&leader) {
            self.removed_leader = Some(leader);
        }
    }

    /// The only voter, if the last change was the removal of the other one, which has committed that itself.
    pub(super) fn voter_left_by_its_leader(&self) -> Option<u64> {
        let [now, before] = &self.voters;
        if now.len() == 1 && before.contains(&self.removed_leader?) {
            now.first().copied()
        } else {
            None
        }
    }

    /// Whether this was raft's configuration as of an entry.
    pub(super) fn is_configuration(&self, index: u64, found: &Configuration) -> bool {
        self.at(index).is_some_and(|members| {
            let (voters, learners) = members.voters_and_learners();
            *found == Configuration { voters, learners }
        })
    }

    /// The index of a change that began after `after` and was answered with these members.
    pub(super) fn made_at(&self, after: u64, change: &Change, answer: &[Member]) -> Option<u64> {
        let id = changed(change);
        let is_made = |members: &Members| match change {
            Change::Add(added) => {
                members.get(id).is_some_and(|found| found.is_learner == added.is_learner)
            }
            Change::Promote(_) => members.get(id).is_some_and(|found| !found.is_learner),
            Change::Update(update) => {
                members.get(id).is_some_and(|found| found.peer_urls == update.peer_urls)
            }
            Change::Remove(_) => members.is_removed(id),
        };
        let found = self
            .history
            .iter()
            .find(|since| is_made(&since.members) && since.members.list() == answer)?;
        // An update that changes nothing, for example to the same URLs, leaves no entry in the
        // history.
        (found.index > after || matches!(change, Change::Update(_))).then_some(found.index)
    }
}
