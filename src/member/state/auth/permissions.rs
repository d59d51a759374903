//! The keys that a user may read and write: the union of the ranges that its roles grant.

use bytes::Bytes;

use crate::pb::authpb::{Permission, permission::Type};

/// The range end that means "all keys from the start".
const OPEN: &[u8] = b"\0";

/// A set of keys, as ranges that neither overlap nor touch, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Ranges(Vec<(Bytes, Option<Bytes>)>);

impl Ranges {
    /// Merges ranges. An end of `None` means that the range has no end.
    fn new(mut ranges: Vec<(Bytes, Option<Bytes>)>) -> Ranges {
        ranges.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let mut merged: Vec<(Bytes, Option<Bytes>)> = Vec::with_capacity(ranges.len());
        for (start, end) in ranges {
            match merged.last_mut() {
                // The range overlaps or touches the previous one.
                Some((_, last)) if last.as_ref().is_none_or(|last| start <= *last) => {
                    let is_longer = match (&end, &*last) {
                        (_, None) => false,
                        (None, Some(_)) => true,
                        (Some(end), Some(last)) => end > last,
                    };
                    if is_longer {
                        *last = end;
                    }
                }
                _ => merged.push((start, end)),
            }
        }
        Ranges(merged)
    }

    /// The end of the only range that can contain `key`: the last one that starts at or before it.
    fn end_at(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let after = self.0.partition_point(|(start, _)| start.as_ref() <= key);
        self.0.get(after.checked_sub(1)?).map(|(_, end)| end)
    }

    /// Whether the set has every key of the range. As in etcd, an empty `range_end` means the one
    /// key, and a range that ends before it starts counts as its first key.
    fn contains(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(end) = self.end_at(key) else { return false };
        match end {
            None => true,
            // A bounded range cannot cover a request without an end. An empty `range_end` passes the last comparison.
            Some(end) => end.as_ref() > key && range_end != OPEN && range_end <= end.as_ref(),
        }
    }
}

/// The keys that a user may read and write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Permissions {
    read: Ranges,
    write: Ranges,
}

impl Permissions {
    /// The union of `granted`.
    pub(crate) fn new<'a>(granted: impl Iterator<Item = &'a Permission> + Clone) -> Permissions {
        // This collects the keys that are granted as `wanted` or as `Readwrite`.
        let ranges = |wanted: Type| {
            let ranges = granted
                .clone()
                // A type that does not exist allows nothing. `perm_type()` would take it for `Read`.
                .filter(|one| [Type::Readwrite as i32, wanted as i32].contains(&one.perm_type))
                .map(|one| {
                    // As in etcd, an empty end means the single key, and `OPEN` (a zero byte) means no upper bound.
                    let end = match one.range_end.as_ref() {
                        b"" => Some([one.key.as_ref(), b"\0"].concat().into()),
                        OPEN => None,
                        _ => Some(one.range_end.clone()),
                    };
                    (one.key.clone(), end)
                });
            Ranges::new(ranges.collect())
        };
        Permissions { read: ranges(Type::Read), write: ranges(Type::Write) }
    }

    /// Whether all keys of the range may be read.
    pub(crate) fn may_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.read.contains(key, range_end)
    }

    /// For a key that may be read, the first later one that may not. `None` if all may.
    pub(crate) fn end_of_readable(&self, key: &[u8]) -> Option<&Bytes> {
        self.read.end_at(key)?.as_ref()
    }

    /// For a key that may be written, the first later one that may not. `None` if all may.
    pub(crate) fn end_of_writable(&self, key: &[u8]) -> Option<&Bytes> {
        self.write.end_at(key)?.as_ref()
    }

    /// Whether all keys of the range may be written.
    pub(crate) fn may_write(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.write.contains(key, range_end)
    }
}

/// Whether a permission can have this range.
pub(crate) fn is_valid_range(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == OPEN || key < range_end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn permission(of: Type, key: &str, end: &str) -> Permission {
        let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
        Permission { perm_type: of.into(), key, range_end }
    }

    #[test]
    fn touching_and_overlapping_ranges_count_as_one() {
        let granted = [
            permission(Type::Read, "b", "d"),
            permission(Type::Readwrite, "a", "b"),
            permission(Type::Read, "c", "e"),
            permission(Type::Write, "x", "\0"),
            permission(Type::Read, "k", ""),
        ];
        let permissions = Permissions::new(granted.iter());
        let cases = [
            ("a", "", true, true),
            ("a", "b", true, true),
            ("a", "e", true, false),
            ("a", "f", false, false),
            ("a", "\0", false, false),
            ("e", "", false, false),
            ("k", "", true, false),
            ("k", "k\0", true, false),
            ("k", "l", false, false),
            ("k\0", "", false, false),
            ("x", "\0", false, true),
            ("y", "z", false, true),
            ("w", "\0", false, false),
            // These ranges are empty.
            ("c", "a", true, false),
            ("c", "c", true, false),
            ("f", "a", false, false),
        ];
        for (key, end, read, write) in cases {
            let (key_bytes, end_bytes) = (key.as_bytes(), end.as_bytes());
            assert_eq!(permissions.may_read(key_bytes, end_bytes), read, "read {key:?} {end:?}");
            assert_eq!(permissions.may_write(key_bytes, end_bytes), write, "write {key:?} {end:?}");
        }
    }

    #[test]
    fn a_type_that_does_not_exist_allows_nothing() {
        let unknown = Permission { perm_type: 7, ..permission(Type::Read, "a", "") };
        let permissions = Permissions::new([unknown].iter());
        assert!(!permissions.may_read(b"a", b"") && !permissions.may_write(b"a", b""));
    }

    proptest! {
        /// Compares with a set of single letters.
        #[test]
        fn a_range_is_contained_when_each_of_its_keys_is(
            granted in proptest::collection::vec((b'a'..b'k', 1u8..5), 0..6),
            key in b'a'..b'k',
            length in 1u8..8,
        ) {
            let end = |from: u8, length: u8| char::from(from + length).to_string();
            let permissions: Vec<_> = granted
                .iter()
                .map(|&(from, length)| {
                    permission(Type::Read, &char::from(from).to_string(), &end(from, length))
                })
                .collect();
            let has = |key: u8| granted.iter().any(|&(from, length)| (from..from + length).contains(&key));
            let expected = (key..key + length).all(has);
            let found = Permissions::new(permissions.iter())
                .may_read(&[key], end(key, length).as_bytes());
            prop_assert_eq!(found, expected);
        }
    }
}
