//! The versions of a key before its newest one, oldest first, with little memory beside them.

use std::collections::VecDeque;

use super::{Revision, Version};

/// Up to this many versions have an allocation of their exact size, which each change copies.
const FEW_MAX: usize = 8;
/// A full queue grows by this fraction (a quarter). Doubling would leave up to half of it unused.
const GROWTH_PART: usize = 4;

pub(super) enum Older {
    Few(Box<[Version]>),
    /// A queue, because compaction removes versions from the front.
    #[expect(clippy::box_collection, reason = "every key has an `Older`, and few have a queue")]
    Many(Box<VecDeque<Version>>),
}

impl Default for Older {
    /// No versions, and no allocation.
    fn default() -> Older {
        Older::Few(Box::default())
    }
}

impl Older {
    pub(super) fn len(&self) -> usize {
        match self {
            Older::Few(versions) => versions.len(),
            Older::Many(versions) => versions.len(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Version> {
        let (front, back) = match self {
            Older::Few(versions) => (versions.as_ref(), [].as_slice()),
            Older::Many(versions) => versions.as_slices(),
        };
        front.iter().chain(back)
    }

    pub(super) fn get(&self, position: usize) -> Option<&Version> {
        match self {
            Older::Few(versions) => versions.get(position),
            Older::Many(versions) => versions.get(position),
        }
    }

    pub(super) fn get_mut(&mut self, position: usize) -> Option<&mut Version> {
        match self {
            Older::Few(versions) => versions.get_mut(position),
            Older::Many(versions) => versions.get_mut(position),
        }
    }

    /// The number of versions that were created before `bound`.
    pub(super) fn count_below(&self, bound: Revision) -> usize {
        match self {
            Older::Few(versions) => versions.partition_point(|version| version.revision < bound),
            Older::Many(versions) => versions.partition_point(|version| version.revision < bound),
        }
    }

    pub(super) fn push(&mut self, version: Version) {
        match self {
            Older::Few(few) => {
                let mut versions = std::mem::take(few).into_vec();
                versions.reserve_exact(1);
                versions.push(version);
                *self = Older::of(versions);
            }
            Older::Many(versions) => {
                if versions.len() == versions.capacity() {
                    versions.reserve_exact(versions.len() / GROWTH_PART);
                }
                versions.push_back(version);
            }
        }
    }

    /// Removes the first `count` versions, which must exist.
    pub(super) fn remove_oldest(&mut self, count: usize) {
        match self {
            Older::Few(few) => {
                let mut versions = std::mem::take(few).into_vec();
                versions.drain(..count);
                *self = Older::of(versions);
            }
            Older::Many(versions) => {
                versions.drain(..count);
                if versions.len() <= FEW_MAX {
                    *self = Older::of(versions.drain(..).collect());
                } else if versions.len() * 4 < versions.capacity() {
                    versions.shrink_to(versions.len() * 2);
                }
            }
        }
    }

    fn of(versions: Vec<Version>) -> Older {
        if versions.len() <= FEW_MAX {
            Older::Few(versions.into_boxed_slice())
        } else {
            Older::Many(Box::new(versions.into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_keep_their_order_while_their_number_grows_and_shrinks() {
        let mut older = Older::default();
        let (mut first, mut end) = (0, 0);
        for (pushed, removed) in [(3, 1), (6, 0), (1, 1), (100, 95), (10, 23), (1, 0)] {
            for _ in 0..pushed {
                older.push(Version::tombstone(Revision::new(end, 0)));
                end += 1;
            }
            older.remove_oldest(removed);
            first += removed as i64;
            assert!(older.iter().map(|version| version.revision.main).eq(first..end));
            assert_eq!(matches!(older, Older::Few(_)), older.len() <= FEW_MAX);
            for (position, main) in (first..end).enumerate() {
                assert_eq!(older.count_below(Revision::new(main, 0)), position);
                assert_eq!(older.get(position).unwrap().revision.main, main);
                assert_eq!(older.get_mut(position).unwrap().revision.main, main);
            }
        }
    }
}
