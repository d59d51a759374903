//! Which keys a saved state is about.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvorum_server::client::prefix_range;

/// The smallest key. As the end of a range, it means that there is no end.
const ZERO: Bytes = Bytes::from_static(b"\0");

/// Keys that begin with one of some prefixes, and with none of some others. The default is all keys.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Selection {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    prefixes: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    excluded: Vec<Bytes>,
}

impl Selection {
    /// Selects only keys with this prefix, or with the prefix of another call.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Selection {
        self.prefixes.push(prefix.into());
        self
    }

    /// Leaves out the keys with this prefix.
    #[must_use]
    pub fn exclude(mut self, prefix: impl Into<Bytes>) -> Selection {
        self.excluded.push(prefix.into());
        self
    }

    /// Whether one of its prefixes begins so.
    pub(super) fn names(&self, beginning: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| {
            prefix.starts_with(beginning)
                || *prefix == beginning.strip_suffix(b"/").unwrap_or(beginning)
        })
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let begins = |prefix: &Bytes| key.starts_with(prefix);
        (self.prefixes.is_empty() || self.prefixes.iter().any(begins))
            && !self.excluded.iter().any(begins)
    }
}

/// The key ranges that are in all selections, in order. Other keys are not read, so a user needs no
/// permission for them.
pub(super) fn ranges(selections: &[Selection]) -> Vec<(Bytes, Bytes)> {
    let prefixes = selections.iter().flat_map(|one| one.prefixes.iter().chain(&one.excluded));
    // Between two of these keys, either all keys are selected or none.
    let bounds = prefixes.flat_map(|prefix| <[Bytes; 2]>::from(prefix_range(prefix.clone())));
    let (mut ranges, mut start) = (Vec::new(), None);
    for bound in bounds.chain([ZERO]).collect::<BTreeSet<Bytes>>() {
        if selections.iter().all(|selection| selection.contains(&bound)) {
            start.get_or_insert(bound);
        } else if let Some(start) = start.take() {
            ranges.push((start, bound));
        }
    }
    ranges.extend(start.map(|start| (start, ZERO)));
    ranges
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key(least: usize) -> impl Strategy<Value = Bytes> {
        vec(prop_oneof![Just(0), Just(1), Just(254), Just(255)], least..4).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn each_selected_key_is_in_one_range(
            selections in vec((vec(key(0), 0..3), vec(key(0), 0..3)), 1..3),
            keys in vec(key(1), 20),
        ) {
            let selections: Vec<Selection> =
                selections.into_iter().map(|(prefixes, excluded)| Selection { prefixes, excluded }).collect();
            let ranges = ranges(&selections);
            for key in keys {
                let found = ranges.iter().filter(|(start, end)| *start <= key && (key < *end || *end == ZERO));
                let is_selected = selections.iter().all(|selection| selection.contains(&key));
                prop_assert_eq!(found.count(), usize::from(is_selected), "{:?} in {:?}", key, ranges);
            }
        }
    }
}
