//! The rules by which a member compares and merges directory IDs. This module does no I/O, so `simulation/operator`
//! runs the same rules against random actions of an operator.
//!
//! A *directory ID* is the random ID of a member's data directory. A directory is *unused* until peers may rely on its
//! votes or entries. `own` is this member's ID, and `theirs` are the directory IDs that another member knows. Two sets
//! of IDs *conflict* if they differ for some member, and *overlap* if they agree for some member.
//!
//! A member is *forced* if it was started with `--force-new-cluster`. Its directory then gets a new ID, and the old
//! members are told that they were removed.
//!
//! Invariant: no other member learns the ID of a directory before it is stored as used.

use std::collections::BTreeSet;

use super::ids::DirectoryIds;
use crate::error::advice::re_add;
use crate::pb::kvorumpb::MemberRecord;

/// Above this number of IDs, a member evicts the IDs of removed members. All IDs must fit into one header.
pub(super) const IDS_MAX: usize = 128;

/// How far a member has used its data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Usage {
    /// No other member relies on the directory, so an empty one can replace it.
    Unused,
    /// The member has created an empty cluster of one, and has not connected to another member since.
    Alone,
    /// Other members may rely on the votes and entries in the directory.
    #[default]
    Used,
}

impl Usage {
    /// The initial usage of a new directory. `may_be_mistake` is true if the directory may have been created only
    /// because an earlier one was lost, which is not the case after a restore. A cluster of one then starts as `Alone`,
    /// so that a member of the original cluster can still stop it (see `is_second_cluster`).
    pub fn first(members: &[MemberRecord], may_be_mistake: bool) -> Usage {
        if members.len() == 1 && may_be_mistake { Usage::Alone } else { Usage::Unused }
    }
}

/// The persistent state: the content of the file `directory-ids`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) ids: DirectoryIds,
    pub(crate) usage: Usage,
}

impl Stored {
    /// The state of a directory that was just created or restored.
    pub(crate) fn new(member: u64, directory: u64, usage: Usage) -> Stored {
        let mut ids = DirectoryIds::default();
        ids.add(member, directory);
        Stored { ids, usage }
    }
}

/// Why two members cannot exchange data.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The two members know different directories for these members.
    #[error(
        "kvorum: data directory mismatch: the two members know different data directories for these members: \
         {}. One side has started with empty or restored directories, or with --force-new-cluster. Keep all \
         data directories: each can have the only copy of some data. Check the --data-dir and the volumes. \
         If they are right, choose the side with the data that you need. For each member of the other \
         side, {}",
        .0.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(", "), re_add(0)
    )]
    Mismatch(Vec<u64>),
    /// The two members began with different data.
    #[error(
        "kvorum: snapshot mismatch: the two members were restored from different files, or with different \
         --initial-cluster or --bump-revision. Stop the members that have the wrong data, move their data \
         directories aside, and restore them like the others"
    )]
    OtherSnapshot,
    /// This member has run before with another directory, and has not used this one. The member stops.
    #[error(
        "member {0:x} has already been bootstrapped with another data directory: check --data-dir. If that \
         directory is lost, {again}. To restore the cluster or create it again, first stop all of its old \
         members, and keep their data directories",
        again = re_add(*.0)
    )]
    Replaced(u64),
    /// The file cannot be written.
    #[error(
        "kvorum: cannot store the IDs of the members' data directories: {0}; check the disk of --data-dir"
    )]
    WriteFailed(String),
}

/// One member's view of the data directories. A method that returns [`Stored`] only computes the new state. The caller
/// first writes that state to disk, and then calls [`KnownDirectories::set_stored`].
#[derive(Debug, Clone, Default)]
pub struct KnownDirectories {
    /// The ID of this member.
    own: u64,
    /// The ID that this member gives to its directory if nobody knows one, or if it is forced.
    random: u64,
    stored: Stored,
    members: Vec<MemberRecord>,
    /// The members that have reported their IDs since the start, while this one had none for its own directory.
    responded: BTreeSet<u64>,
}

impl KnownDirectories {
    pub(crate) fn new(own: u64, random: u64, stored: Stored) -> KnownDirectories {
        KnownDirectories { own, random, stored, ..KnownDirectories::default() }
    }

    pub(crate) fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Adopts a state that the caller has written.
    pub(crate) fn set_stored(&mut self, new: Stored) {
        // `set_members` may have marked the directory as used during the write, so never go back to `Unused`.
        let usage = if new.usage == Usage::Unused { self.stored.usage } else { new.usage };
        self.stored = Stored { usage, ..new };
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.stored.usage == Usage::Unused
    }

    /// The IDs that this member sends to its peers. The ID of its own directory is withheld while that is unused.
    pub fn advertised_ids(&self) -> DirectoryIds {
        let ids = self.stored.ids.clone();
        if self.is_unused() { ids.without(self.own) } else { ids }
    }

    /// Updates the member list. Marks the directory as used if this member has published its client URLs.
    pub(crate) fn set_members(&mut self, members: &[MemberRecord]) {
        self.members = members.to_vec();
        // The only member of a cluster publishes its URLs without any message to a peer, so `connect` never runs.
        if self.is_unused() && self.has_published(members) {
            self.stored.usage = Usage::Used;
        }
    }

    /// Whether `members` has client URLs for this member, which proves that it has run.
    fn has_published(&self, members: &[MemberRecord]) -> bool {
        members.iter().any(|member| member.id == self.own && !member.client_urls.is_empty())
    }

    /// Whether this member may vote for `candidate` without marking its directory as used, so that the vote can be lost
    /// with the directory. True if these two are the only voters.
    ///
    /// This is safe, because every leader needs the candidate's own vote too, and the voters cannot change until this
    /// member acknowledges entries. It is needed, because the second member of a cluster must vote before it gets data.
    /// If its join then fails, it cannot be removed, so it must be able to retry with an empty directory.
    pub(crate) fn may_forget_vote(&self, candidate: u64) -> bool {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        voters.map(|voter| voter.id).collect::<BTreeSet<_>>() == [self.own, candidate].into()
    }

    /// Whether this member has created an empty cluster in place of the one in which `caller` has data. That is the
    /// case if this member has been alone since it created its cluster, and the caller knows another directory for it.
    pub fn is_second_cluster(&self, caller: u64, theirs: &DirectoryIds) -> bool {
        self.stored.usage == Usage::Alone
            && caller != self.own
            // A caller reveals the ID of its own directory only after it has used that directory.
            && theirs.get(caller).is_some()
            && self.stored.ids.conflicts(theirs).contains(&self.own)
    }

    /// Returns the state to store if the member still has exactly the restored data that `snapshot` identifies.
    pub(super) fn restored_from(&self, snapshot: u64) -> Stored {
        let mut new = self.stored.clone();
        new.ids.snapshot = Some(snapshot);
        new
    }

    /// Returns the state to store at a start with `--force-new-cluster`. The directory gets a new ID, because its log
    /// no longer matches those of the old members. So it exchanges nothing with them, even before it has applied their
    /// removal.
    pub(crate) fn forced(&self) -> Stored {
        let mut ids = self.stored.ids.clone();
        // A member without any IDs cannot recognize the old members. They then get the usual rejection of a removed
        // member.
        if !ids.is_empty() {
            ids = ids.without(self.own);
            ids.add(self.own, self.random);
        }
        Stored { ids, usage: Usage::Used }
    }

    /// Whether this member and `caller` come from one cluster, in which a member other than `caller` was forced. An
    /// overlap shows the common origin, and a conflict shows which member was forced. If the result is true and
    /// `caller` is not in the member list, `--force-new-cluster` has removed it.
    pub fn is_split_by_force(&self, caller: u64, theirs: &DirectoryIds) -> bool {
        let conflicts = self.stored.ids.conflicts(theirs);
        !conflicts.is_empty() && !conflicts.contains(&caller) && self.stored.ids.overlaps(theirs)
    }

    /// Whether another member with the same cluster ID belongs to another cluster, because one of the two was restored
    /// or created again.
    pub(crate) fn is_unrelated(&self, theirs: &DirectoryIds) -> bool {
        !self.stored.ids.conflicts(theirs).is_empty() && !self.stored.ids.overlaps(theirs)
    }

    /// Whether `new` must be on disk before it takes effect. That is the case if it changes the directory's `Usage` or
    /// its snapshot, or replaces a known ID. IDs that are only added can be learned from the peers again.
    pub(super) fn must_be_durable(&self, new: &Stored) -> bool {
        self.stored.usage != new.usage
            || self.stored.ids.snapshot != new.ids.snapshot
            || !self.stored.ids.conflicts(&new.ids).is_empty()
    }

    /// Merges a caller's IDs with the known ones. The result must be stored before the call is handled.
    ///
    /// # Errors
    /// [`Refused::Mismatch`], [`Refused::OtherSnapshot`].
    pub(crate) fn receive(&self, theirs: &DirectoryIds) -> Result<Stored, Refused> {
        let mut new = self.stored.clone();
        new.ids.learn(theirs).map_err(Refused::Mismatch)?;
        match (new.ids.snapshot, theirs.snapshot) {
            (Some(own), Some(theirs)) if own != theirs => return Err(Refused::OtherSnapshot),
            // This member will get the caller's data. A used one has its own, whatever a stray caller says.
            (None, snapshot) if self.is_unused() => new.ids.snapshot = snapshot,
            _ => {}
        }
        new.ids.limit(IDS_MAX, |id| id == self.own || contains_member(&self.members, id));
        Ok(new)
    }

    /// Returns the state to store before this member sends raft messages to `peer`. `theirs` and `members` are from the
    /// peer's response. `has_promised` is true if this member has queued a message that a peer will rely on.
    ///
    /// # Errors
    /// [`Refused`].
    pub(crate) fn connect(
        &mut self,
        peer: u64,
        theirs: &DirectoryIds,
        members: &[MemberRecord],
        has_promised: bool,
    ) -> Result<Stored, Refused> {
        let own = self.own;
        let ids = &self.stored.ids;
        let own_id_conflicts = ids.conflicts(theirs).contains(&own);
        // The peer knows that this member has run before. This directory is unused, so the earlier one is lost.
        if self.is_unused() && (own_id_conflicts || self.has_published(members)) {
            return Err(Refused::Replaced(own));
        }
        let mut new = self.receive(theirs)?;
        // A peer that does not list this joining member may belong to an earlier cluster that still runs at the same
        // address. So undo the merge.
        if self.is_unused() && !contains_member(members, own) {
            new.ids = ids.clone();
        }
        // A promise ends `Unused`, and any connection to a peer ends `Alone`.
        if has_promised || !self.is_unused() {
            new.usage = Usage::Used;
        }
        // This directory has no ID if its file was lost, or if an earlier kvorum created the directory. Choose a new ID
        // only after all members have responded, because any of them may be the last that knows the old one.
        if new.ids.get(own).is_none() {
            self.responded.extend([own, peer]);
            if self.members.iter().chain(members).all(|member| self.responded.contains(&member.id))
            {
                new.ids.add(own, self.random);
            }
        }
        Ok(new)
    }
}

fn contains_member(members: &[MemberRecord], id: u64) -> bool {
    members.iter().any(|member| member.id == id)
}
