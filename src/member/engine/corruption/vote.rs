//! Finds the members with wrong data by comparing hashes.
//!
//! A majority of *all* members decides which hash is right. A member that did not answer does not
//! count as agreeing.

use crate::state::reconfig::quorum;

/// The result of comparing the members' hashes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Vote {
    /// All hashes that were received are equal.
    Equal,
    /// The hash of these members differs from the hash of a majority.
    Outvoted(Vec<u64>),
    /// The hashes differ, and no hash has a majority.
    NoMajority,
}

/// Compares the hashes of a cluster with `members` members. `hashes` has the id and hash of each that answered.
pub(super) fn vote<H: Eq + Copy>(members: usize, hashes: &[(u64, H)]) -> Vote {
    let other_than = |right: H| hashes.iter().filter(move |(_, hash)| *hash != right);
    let all_equal = hashes.first().is_none_or(|(_, first)| other_than(*first).next().is_none());
    if all_equal {
        return Vote::Equal;
    }
    match majority(members, hashes) {
        Some(right) => Vote::Outvoted(other_than(right).map(|(id, _)| *id).collect()),
        None => Vote::NoMajority,
    }
}

/// The hash that a majority of `members` has, if there is one.
pub(super) fn majority<H: Eq + Copy>(members: usize, hashes: &[(u64, H)]) -> Option<H> {
    let held_by = |hash: &H| hashes.iter().filter(|(_, other)| other == hash).count();
    hashes.iter().map(|(_, hash)| *hash).find(|hash| held_by(hash) >= quorum(members))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_are_judged_by_a_majority_of_all_members() {
        assert_eq!(vote(3, &[(1, 7), (2, 7)]), Vote::Equal);
        assert_eq!(vote(3, &[(1, 7), (2, 7), (3, 8)]), Vote::Outvoted(vec![3]));
        assert_eq!(vote(3, &[(1, 8), (2, 7), (3, 7)]), Vote::Outvoted(vec![1]));
        assert_eq!(vote(3, &[(1, 7), (3, 8)]), Vote::NoMajority);
        assert_eq!(vote(2, &[(1, 7), (2, 8)]), Vote::NoMajority);
        assert_eq!(vote(4, &[(1, 7), (2, 7), (3, 8), (4, 8)]), Vote::NoMajority);
    }
}
