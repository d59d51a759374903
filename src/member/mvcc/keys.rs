//! The sorted keys of one tree node, with an index that speeds up searches.
//!
//! Each key has its own allocation, so comparing it costs a cache miss. Therefore a node also has
//! an array with the *head* of each key: the first eight bytes after the prefix that all keys of
//! the node share, as a number that sorts like the keys:
//!
//! ```text
//! prefix "/registry/pods/"      heads: default/  kube-sys  kube-sys  prod/api
//! ```
//!
//! A search compares heads, and compares whole keys only if the heads are equal. Short keys are
//! padded with zeros, so equal heads do not mean equal keys.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::invariant::Must as _;

/// A key. The tree shares it with the history.
pub(super) type Key = Arc<[u8]>;

/// Keys in strictly ascending order.
#[derive(Default)]
pub(super) struct Keys {
    keys: Vec<Key>,
    /// The head of each key.
    heads: Vec<u64>,
    /// Length of the shared prefix. All keys share at least this many bytes.
    prefix_len: usize,
}

/// The eight bytes of `key` after `prefix_len`, padded with zeros.
fn head(key: &[u8], prefix_len: usize) -> u64 {
    let rest = key.get(prefix_len..).unwrap_or_default();
    if let Some(whole) = rest.first_chunk() {
        return u64::from_be_bytes(*whole);
    }
    let mut padded = [0; 8];
    padded.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
    u64::from_be_bytes(padded)
}

fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

impl Keys {
    /// Creates a node's keys from `keys`, which must be in strictly ascending order.
    pub(super) fn from_sorted(mut keys: Vec<Key>) -> Keys {
        keys.shrink_to_fit();
        let mut keys = Keys { keys, ..Keys::default() };
        keys.find_prefix();
        keys
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn get(&self, position: usize) -> Option<&Key> {
        self.keys.get(position)
    }

    pub(super) fn first(&self) -> Option<&Key> {
        self.keys.first()
    }

    /// Returns the position of `key`, or the position at which to insert it.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let head = head(key, self.prefix_len);
        let start = self.heads.partition_point(|other| *other < head);
        // Most searches end here after one key comparison. The prefix is compared only if this key
        // does not match.
        if self.heads.get(start) == Some(&head)
            && self.get(start).is_some_and(|other| **other == *key)
        {
            return Ok(start);
        }
        let prefix =
            self.first().map(|first| first.get(..self.prefix_len).must("each key has the prefix"));
        match key.get(..self.prefix_len).unwrap_or(key).cmp(prefix.unwrap_or_default()) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(self.keys.len()),
            Ordering::Equal => {}
        }
        let equal = self.heads.iter().skip(start).take_while(|other| **other == head).count();
        let candidates = self.keys.get(start..start + equal).must("each head has a key");
        match candidates.binary_search_by(|other| other.as_ref().cmp(key)) {
            Ok(position) => Ok(start + position),
            Err(position) => Err(start + position),
        }
    }

    /// Inserts `key` at `position`, which `find` returned for it. If the arrays are full, they grow
    /// by `growth` keys.
    pub(super) fn insert(&mut self, position: usize, key: Key, growth: usize) {
        if self.keys.len() == self.keys.capacity() {
            self.keys.reserve_exact(growth);
            self.heads.reserve_exact(growth);
        }
        let first = self.keys.first().unwrap_or(&key);
        let prefix_len = common_prefix_len(first, &key).min(self.prefix_len);
        self.heads.insert(position, head(&key, prefix_len));
        self.keys.insert(position, key);
        if prefix_len < self.prefix_len {
            self.prefix_len = prefix_len;
            self.find_heads();
        }
    }

    /// Removes the key at `position`, which must exist.
    pub(super) fn remove(&mut self, position: usize, spare: usize) {
        self.keys.remove(position);
        self.heads.remove(position);
        if self.keys.len() * 2 < self.keys.capacity() {
            self.keys.shrink_to(self.keys.len() + spare);
            self.heads.shrink_to(self.heads.len() + spare);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Key> {
        self.heads.pop();
        self.keys.pop()
    }

    /// Removes and returns the keys from position `at` on.
    pub(super) fn split_off(&mut self, at: usize) -> Keys {
        let right = Keys::from_sorted(self.keys.split_off(at));
        self.keys.shrink_to_fit();
        self.find_prefix();
        self.heads.shrink_to_fit();
        right
    }

    /// Sets the prefix to the longest prefix that all keys share: the common prefix of the first
    /// and the last key.
    fn find_prefix(&mut self) {
        let (Some(first), Some(last)) = (self.keys.first(), self.keys.last()) else {
            return;
        };
        self.prefix_len = common_prefix_len(first, last);
        self.find_heads();
    }

    fn find_heads(&mut self) {
        let heads = self.keys.iter().map(|key| head(key, self.prefix_len));
        self.heads.clear();
        self.heads.extend(heads);
    }
}

#[cfg(test)]
impl Keys {
    /// Panics unless the keys are ascending and the heads match them.
    pub(super) fn check(&self) {
        assert!(self.keys.is_sorted_by(|left, right| left < right));
        let prefix = self.keys.first().map(|first| &first[..self.prefix_len]);
        assert!(self.keys.iter().all(|key| Some(&key[..self.prefix_len]) == prefix));
        let heads: Vec<_> = self.keys.iter().map(|key| head(key, self.prefix_len)).collect();
        assert_eq!(self.heads, heads);
    }
}
