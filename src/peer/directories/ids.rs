//! The IDs of the data directories that one member knows, and their text form.
//!
//! Invariant: a member's directory ID changes only with `--force-new-cluster`.

use std::collections::BTreeMap;
use std::fmt;

/// `--force-new-cluster` adds at most this to each ID.
const FORCED_STEP_MAX: u64 = 1 << 20;
/// An ID that is larger than another by less than this comes from it, by any usual number of such steps. Two
/// random IDs are that close in one of 2^32 cases.
const FORCED_DISTANCE_MAX: u64 = 1 << 32;

/// For each member ID, the ID of that member's data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DirectoryIds(BTreeMap<u64, u64>);

impl DirectoryIds {
    /// Parses the text of [`fmt::Display`].
    pub(crate) fn parse(text: &str) -> Option<DirectoryIds> {
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let pairs = text.split_terminator(',').map(|pair| {
            let (member, directory) = pair.split_once('=')?;
            number(member).zip(number(directory))
        });
        pairs.collect::<Option<_>>().map(DirectoryIds)
    }

    /// The members for which the two know different directories.
    pub(crate) fn conflicts(&self, other: &DirectoryIds) -> Vec<u64> {
        let differs =
            |member: &u64| other.get(*member).is_some_and(|id| self.get(*member) != Some(id));
        self.0.keys().copied().filter(differs).collect()
    }

    /// Adds what another member knows.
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

    /// The IDs of a member that continues alone. They are all a little larger than before. So it exchanges
    /// nothing with the members that it has left, and these can tell it from one with a new directory.
    pub(super) fn forced(mut self, random: u64) -> DirectoryIds {
        self.0.values_mut().for_each(|id| *id = id.wrapping_add(1 + random % FORCED_STEP_MAX));
        self
    }

    /// Whether these IDs come from `earlier` ones by [`DirectoryIds::forced`].
    pub(super) fn is_forced_from(&self, earlier: &DirectoryIds) -> bool {
        let distance = |(member, id): (&u64, &u64)| Some(id.wrapping_sub(earlier.get(*member)?));
        self.0.iter().filter_map(distance).any(|by| (1..FORCED_DISTANCE_MAX).contains(&by))
    }

    /// The directory of a member.
    pub(crate) fn get(&self, member: u64) -> Option<u64> {
        self.0.get(&member).copied()
    }

    /// Adds the directory of a member, unless one is known.
    pub(crate) fn add(&mut self, member: u64, directory: u64) {
        self.0.entry(member).or_insert(directory);
    }

    /// The same without the directory of a member.
    pub(super) fn without(mut self, member: u64) -> DirectoryIds {
        self.0.remove(&member);
        self
    }

    /// If there are more than `limit`, forgets all but those of the current members.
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
