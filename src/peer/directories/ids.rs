//! The IDs of the data directories that one member knows, and their text form.
//!
//! Invariant: a member's directory ID changes only with `--force-new-cluster`.

use std::collections::BTreeMap;
use std::fmt;

/// For each member ID, the ID of that member's data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectoryIds(BTreeMap<u64, u64>);

impl DirectoryIds {
    /// Parses `member=directory,member=directory,` with hexadecimal IDs; `None` if any pair is invalid.
    pub(crate) fn parse(text: &str) -> Option<DirectoryIds> {
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let pairs = text.split_terminator(',').map(|pair| {
            let (member, directory) = pair.split_once('=')?;
            number(member).zip(number(directory))
        });
        pairs.collect::<Option<_>>().map(DirectoryIds)
    }

    /// The members for which `self` and `other` have different directory IDs.
    pub(crate) fn conflicts(&self, other: &DirectoryIds) -> Vec<u64> {
        let differs =
            |member: &u64| other.get(*member).is_some_and(|id| self.get(*member) != Some(id));
        self.0.keys().copied().filter(differs).collect()
    }

    /// Merges in the IDs that another member knows.
    ///
    /// # Errors
    /// The [`DirectoryIds::conflicts`]. Nothing was added.
    pub(crate) fn learn(&mut self, other: &DirectoryIds) -> Result<(), Vec<u64>> {
        let conflicts = self.conflicts(other);
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        self.0.extend(&other.0);
        Ok(())
    }

    /// Whether `self` and `other` agree on the directory ID of any member. If so, they come from the same cluster.
    pub(super) fn overlaps(&self, other: &DirectoryIds) -> bool {
        self.0.iter().any(|(member, id)| other.get(*member) == Some(*id))
    }

    /// The directory of a member.
    pub(crate) fn get(&self, member: u64) -> Option<u64> {
        self.0.get(&member).copied()
    }

    /// Adds the directory of a member, unless one is known.
    pub(crate) fn add(&mut self, member: u64, directory: u64) {
        self.0.entry(member).or_insert(directory);
    }

    /// Returns the IDs without the entry of `member`.
    pub(super) fn without(mut self, member: u64) -> DirectoryIds {
        self.0.remove(&member);
        self
    }

    /// Evicts the IDs of former members if there are more than `limit` IDs.
    pub(super) fn limit(&mut self, limit: usize, is_member: impl Fn(u64) -> bool) {
        if self.0.len() > limit {
            self.0.retain(|member, _| is_member(*member));
        }
    }
}

/// `member=directory,member=directory,`, in hexadecimal.
impl fmt::Display for DirectoryIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(member, directory)| write!(f, "{member:x}={directory:x},"))
    }
}
