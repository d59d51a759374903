//! The IDs of the data directories that one member knows, and their text form.
//!
//! Invariant: a member's directory ID changes only with `--force-new-cluster`.

use std::collections::BTreeMap;
use std::fmt;

/// The key of the snapshot's ID in the text form. No member has this ID.
const SNAPSHOT_KEY: u64 = 0;

/// The IDs that one member knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectoryIds {
    /// For each member ID, the ID of that member's data directory.
    members: BTreeMap<u64, u64>,
    /// Identifies the restored data with which the cluster began, if that is known.
    pub(super) snapshot: Option<u64>,
}

impl DirectoryIds {
    /// Parses `member=directory,member=directory,` with hexadecimal IDs; `None` if any pair is invalid.
    pub fn parse(text: &str) -> Option<DirectoryIds> {
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let pairs = text.split_terminator(',').map(|pair| {
            let (member, directory) = pair.split_once('=')?;
            number(member).zip(number(directory))
        });
        let mut members: BTreeMap<u64, u64> = pairs.collect::<Option<_>>()?;
        Some(DirectoryIds { snapshot: members.remove(&SNAPSHOT_KEY), members })
    }

    /// The members for which `self` and `other` have different directory IDs.
    pub(crate) fn conflicts(&self, other: &DirectoryIds) -> Vec<u64> {
        let differs =
            |member: &u64| other.get(*member).is_some_and(|id| self.get(*member) != Some(id));
        self.members.keys().copied().filter(differs).collect()
    }

    /// Merges in the directory IDs that another member knows.
    ///
    /// # Errors
    /// The [`DirectoryIds::conflicts`]. Nothing was added.
    pub(crate) fn learn(&mut self, other: &DirectoryIds) -> Result<(), Vec<u64>> {
        let conflicts = self.conflicts(other);
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        self.members.extend(&other.members);
        Ok(())
    }

    /// Whether `self` and `other` agree on the directory ID of any member. If so, they come from the same cluster.
    pub(super) fn overlaps(&self, other: &DirectoryIds) -> bool {
        self.members.iter().any(|(member, id)| other.get(*member) == Some(*id))
    }

    /// Whether no directory is known.
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// The directory of a member.
    pub fn get(&self, member: u64) -> Option<u64> {
        self.members.get(&member).copied()
    }

    /// Adds the directory of a member, unless one is known.
    pub(crate) fn add(&mut self, member: u64, directory: u64) {
        self.members.entry(member).or_insert(directory);
    }

    /// Returns the IDs without the entry of `member`.
    pub(super) fn without(mut self, member: u64) -> DirectoryIds {
        self.members.remove(&member);
        self
    }

    /// Evicts the IDs of former members if there are more than `limit` IDs.
    pub(super) fn limit(&mut self, limit: usize, is_member: impl Fn(u64) -> bool) {
        if self.members.len() > limit {
            self.members.retain(|member, _| is_member(*member));
        }
    }
}

/// `member=directory,member=directory,`, in hexadecimal.
impl fmt::Display for DirectoryIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(snapshot) = self.snapshot {
            write!(f, "{SNAPSHOT_KEY}={snapshot:x},")?;
        }
        self.members
            .iter()
            .try_for_each(|(member, directory)| write!(f, "{member:x}={directory:x},"))
    }
}
