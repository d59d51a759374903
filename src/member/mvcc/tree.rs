//! An ordered map that can count keys: a B+-tree whose inner nodes store the number of *live*
//! values in each subtree.
//!
//! ```text
//!                    [ "f" | "p" ]                inner: separators, and per child
//!                   live 2 | 3 | 1                its live values and the node
//!                  /       |       \
//!         a† b c          f g m      p q†         leaves: keys and values in key order
//!
//! live keys below "g":  2 (left of "f") + 1 ("f" in its leaf)  = 3
//! ```
//!
//! A dead value († above) stays in the map and can still be found and iterated, but it is not
//! counted. So counting the live keys of any range takes two descents, and an iteration over live
//! keys skips subtrees that contain only dead values.
//!
//! Invariants:
//! - all leaves have the same depth; only the root leaf may be empty;
//! - separator `i` is greater than every key of child `i` and not greater than any key of child `i
//!   + 1`. The map need not contain it any more;
//! - `live[i]` is exactly the number of live values in child `i`.
//!
//! Removal drops a node when it is empty and never merges nodes. Only compaction removes keys.
//! Sparse nodes cost memory (at most the fixed overhead of one node per key) but no depth: only
//! insertions increase the height. Keys that are created and deleted in large numbers usually have
//! similar names and lifetimes, so whole leaves become empty. A restart rebuilds the tree.
//!
//! The tree does not handle concurrency (its owner locks it) and does not decide which values are
//! dead.

use std::ops::Range;

use super::keys::{Key, Keys};
use crate::invariant::Must as _;

/// A value that can be live or dead.
pub(super) trait Counted {
    fn is_live(&self) -> bool;
}

/// Maximum number of keys in a leaf. With larger leaves, moving memory on insertion costs more than
/// the lower tree height saves.
const LEAF_KEYS_MAX: usize = 64;
/// Maximum number of children of an inner node.
const INNER_CHILDREN_MAX: usize = 64;
/// Capacity added to a full node, in keys. Doubling the capacity would leave nodes half empty
/// permanently.
const NODE_GROWTH: usize = 8;

const VALUE_PER_KEY: &str = "a leaf has a value for each key";

/// The map. `V` is the type of the values.
pub(super) struct Tree<V> {
    root: Node<V>,
    /// The number of live values.
    pub(super) live: usize,
}

enum Node<V> {
    Leaf(Leaf<V>),
    Inner(Inner<V>),
}

/// Keys are stored separately from values, because a search reads only keys.
struct Leaf<V> {
    keys: Keys,
    values: Vec<V>,
}

struct Inner<V> {
    /// One fewer than `children`.
    separators: Keys,
    /// One per child.
    live: Vec<usize>,
    children: Vec<Node<V>>,
}

/// The right half of a split node, to be inserted into its parent.
struct Split<V> {
    separator: Key,
    live: usize,
    node: Node<V>,
}

/// The result of an insertion into a subtree.
struct Upsert<V, R> {
    result: R,
    /// Change in the number of live values in the subtree, including the split-off half.
    live_delta: isize,
    split: Option<Split<V>>,
}

impl<V: Counted> Tree<V> {
    pub(super) fn new() -> Tree<V> {
        Tree { root: Node::empty(), live: 0 }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return Some(leaf.entry(leaf.find(key).ok()?).1),
                Node::Inner(inner) => node = inner.child(inner.child_of(key)),
            }
        }
    }

    /// Updates or inserts the value of `key` in one descent. `change` gets the tree's copy of the
    /// key, and the existing value, if any. If there was none, the value that it returns is
    /// inserted; otherwise the returned value is dropped.
    pub(super) fn upsert<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&Key, Option<&mut V>) -> (Option<V>, R),
    ) -> R {
        let Upsert { result, live_delta, split } = self.root.upsert(key, change);
        self.live = add_live(self.live, live_delta);
        if let Some(right) = split {
            let left = std::mem::replace(&mut self.root, Node::empty());
            self.root = Node::Inner(Inner {
                separators: Keys::from_sorted(vec![right.separator]),
                live: vec![self.live - right.live, right.live],
                children: vec![left, right.node],
            });
        }
        result
    }

    /// Calls `change` with the value of `key`, if the key exists.
    pub(super) fn update<R>(&mut self, key: &[u8], change: impl FnOnce(&mut V) -> R) -> Option<R> {
        self.upsert(key, |_, value| (None, value.map(change)))
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let value = self.root.remove(key)?;
        self.live -= usize::from(value.is_live());
        // Replace a root that has only one child by that child, and a root without children by an
        // empty leaf.
        while let Node::Inner(inner) = &mut self.root {
            if inner.children.len() > 1 {
                break;
            }
            self.root = inner.children.pop().unwrap_or_else(Node::empty);
        }
        Some(value)
    }

    /// The number of live values with keys in `[start, end)`, or `>= start` without `end`.
    pub(super) fn count(&self, start: &[u8], end: Option<&[u8]>) -> usize {
        let below_end = end.map_or(self.live, |end| self.live_below(end.max(start)));
        below_end.checked_sub(self.live_below(start)).must("a later key has no fewer keys below it")
    }

    /// The number of live values with a key less than `key`.
    fn live_below(&self, key: &[u8]) -> usize {
        let mut below = 0;
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (Ok(position) | Err(position)) = leaf.find(key);
                    let before = leaf.values.iter().take(position);
                    return below + before.filter(|value| value.is_live()).count();
                }
                Node::Inner(inner) => {
                    let child = inner.child_of(key);
                    below += inner.live.iter().take(child).sum::<usize>();
                    node = inner.child(child);
                }
            }
        }
    }

    /// Iterates over the entries from `key` to before `end` in ascending order; with `live_only`, only
    /// over live ones.
    pub(super) fn iter_from<'a>(
        &'a self,
        key: &[u8],
        end: Option<&'a [u8]>,
        live_only: bool,
    ) -> Iter<'a, V> {
        let mut iter = Iter { above: Vec::new(), leaf: None, live_only, end };
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (Ok(position) | Err(position)) = leaf.find(key);
                    iter.enter(leaf, position);
                    return iter;
                }
                Node::Inner(inner) => {
                    let child = inner.child_of(key);
                    iter.above.push((inner, child + 1));
                    node = inner.child(child);
                }
            }
        }
    }
}

impl<V: Counted> Node<V> {
    fn empty() -> Node<V> {
        Node::Leaf(Leaf { keys: Keys::default(), values: Vec::new() })
    }

    fn is_empty(&self) -> bool {
        match self {
            Node::Leaf(leaf) => leaf.keys.is_empty(),
            Node::Inner(inner) => inner.children.is_empty(),
        }
    }

    fn upsert<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&Key, Option<&mut V>) -> (Option<V>, R),
    ) -> Upsert<V, R> {
        match self {
            Node::Leaf(leaf) => leaf.upsert(key, change),
            Node::Inner(inner) => inner.upsert(key, change),
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<V> {
        match self {
            Node::Leaf(leaf) => leaf.remove(key),
            Node::Inner(inner) => inner.remove(key),
        }
    }
}

impl<V: Counted> Leaf<V> {
    fn live(&self) -> usize {
        self.values.iter().filter(|value| value.is_live()).count()
    }

    fn entry(&self, position: usize) -> (&Key, &V) {
        self.keys.get(position).zip(self.values.get(position)).must(VALUE_PER_KEY)
    }

    /// Returns the position of `key`, or the position at which to insert it.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.keys.find(key)
    }

    fn upsert<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&Key, Option<&mut V>) -> (Option<V>, R),
    ) -> Upsert<V, R> {
        match self.find(key) {
            Ok(position) => {
                let entry = self.keys.get(position).zip(self.values.get_mut(position));
                let (key, value) = entry.must(VALUE_PER_KEY);
                let was_live = value.is_live();
                let (_, result) = change(key, Some(&mut *value));
                let live_delta = isize::from(value.is_live()) - isize::from(was_live);
                Upsert { result, live_delta, split: None }
            }
            Err(position) => {
                let key = Key::from(key);
                let (value, result) = change(&key, None);
                let Some(value) = value else {
                    return Upsert { result, live_delta: 0, split: None };
                };
                let live_delta = isize::from(value.is_live());
                if self.values.len() == self.values.capacity() {
                    self.values.reserve_exact(NODE_GROWTH);
                }
                self.keys.insert(position, key, NODE_GROWTH);
                self.values.insert(position, value);
                let split = (self.keys.len() > LEAF_KEYS_MAX).then(|| self.split(position));
                Upsert { result, live_delta, split }
            }
        }
    }

    /// Splits off the right half. If the last insertion was at the very end, splits off only that
    /// entry, so that keys inserted in ascending order leave full leaves behind.
    fn split(&mut self, inserted: usize) -> Split<V> {
        let at = split_point(self.keys.len(), inserted);
        let right = Leaf { keys: self.keys.split_off(at), values: self.values.split_off(at) };
        self.values.shrink_to_fit();
        let separator = right.keys.first().must("each half of a leaf has a key").clone();
        Split { separator, live: right.live(), node: Node::Leaf(right) }
    }

    fn remove(&mut self, key: &[u8]) -> Option<V> {
        let position = self.find(key).ok()?;
        self.keys.remove(position, NODE_GROWTH);
        let value = self.values.remove(position);
        if self.values.len() * 2 < self.values.capacity() {
            self.values.shrink_to(self.values.len() + NODE_GROWTH);
        }
        Some(value)
    }
}

impl<V: Counted> Inner<V> {
    fn child(&self, position: usize) -> &Node<V> {
        self.children.get(position).must("a node has one more child than separators")
    }

    /// The child that would contain `key`.
    fn child_of(&self, key: &[u8]) -> usize {
        // A key equal to a separator belongs to the child on its right.
        self.separators.find(key).map_or_else(|position| position, |position| position + 1)
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "child_of gives at most separators.len(), and live and children have one more"
    )]
    fn upsert<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&Key, Option<&mut V>) -> (Option<V>, R),
    ) -> Upsert<V, R> {
        let child = self.child_of(key);
        let below = self.children[child].upsert(key, change);
        let live = add_live(self.live[child], below.live_delta);
        self.live[child] = live;
        let mut split = None;
        if let Some(right) = below.split {
            self.live[child] = live - right.live;
            self.separators.insert(child, right.separator, NODE_GROWTH);
            self.live.insert(child + 1, right.live);
            self.children.insert(child + 1, right.node);
            if self.children.len() > INNER_CHILDREN_MAX {
                split = Some(self.split(child + 1));
            }
        }
        Upsert { result: below.result, live_delta: below.live_delta, split }
    }

    /// Like [`Leaf::split`]. The separator between the halves moves to the parent.
    fn split(&mut self, inserted: usize) -> Split<V> {
        let at = split_point(self.children.len(), inserted);
        let right = Inner {
            separators: self.separators.split_off(at),
            live: self.live.split_off(at),
            children: self.children.split_off(at),
        };
        let separator = self.separators.pop().must("two children have a separator");
        Split { separator, live: right.live.iter().sum(), node: Node::Inner(right) }
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "child_of gives at most separators.len(), and live and children have one more"
    )]
    fn remove(&mut self, key: &[u8]) -> Option<V> {
        let child = self.child_of(key);
        let value = self.children[child].remove(key)?;
        self.live[child] -= usize::from(value.is_live());
        if self.children[child].is_empty() {
            self.live.remove(child);
            self.children.remove(child);
            // A neighbour takes over the key range of the removed child.
            if !self.separators.is_empty() {
                self.separators.remove(child.saturating_sub(1), NODE_GROWTH);
            }
        }
        Some(value)
    }
}

fn add_live(live: usize, delta: isize) -> usize {
    live.checked_add_signed(delta).must("a node counts all its live values")
}

/// The position at which to split a node with `len` entries, where the entry at `inserted` was
/// inserted last. Each side gets at least one entry.
fn split_point(len: usize, inserted: usize) -> usize {
    if inserted + 1 == len { len - 1 } else { len / 2 }
}

/// Iterator in key order, created by [`Tree::iter_from`].
pub(super) struct Iter<'a, V> {
    /// The path from the root: each inner node and the child to enter next.
    above: Vec<(&'a Inner<V>, usize)>,
    /// The current leaf and the positions to yield.
    leaf: Option<(&'a Leaf<V>, Range<usize>)>,
    live_only: bool,
    end: Option<&'a [u8]>,
}

impl<'a, V> Iter<'a, V> {
    /// Looks for the end once in each leaf. To compare each key would cost a cache miss for each.
    fn enter(&mut self, leaf: &'a Leaf<V>, position: usize) {
        let (Ok(end) | Err(end)) = self.end.map_or(Err(leaf.keys.len()), |end| leaf.keys.find(end));
        if end < leaf.keys.len() {
            self.above.clear();
        }
        self.leaf = Some((leaf, position..end));
    }
}

impl<'a, V: Counted> Iterator for Iter<'a, V> {
    type Item = (&'a [u8], &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((leaf, positions)) = &mut self.leaf {
                for position in positions {
                    let (key, value) = leaf.entry(position);
                    if !self.live_only || value.is_live() {
                        return Some((key, value));
                    }
                }
                self.leaf = None;
            }
            let (inner, next) = self.above.last_mut()?;
            let Some(child) = inner.children.get(*next) else {
                self.above.pop();
                continue;
            };
            let live = inner.live.get(*next).must("a node has a count for each child");
            *next += 1;
            if self.live_only && *live == 0 {
                continue;
            }
            match child {
                Node::Leaf(leaf) => self.enter(leaf, 0),
                Node::Inner(inner) => self.above.push((inner, 0)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl Counted for (bool, u32) {
        fn is_live(&self) -> bool {
            self.0
        }
    }

    #[derive(Debug, Clone)]
    enum Op {
        Upsert(u16, bool, u32),
        Update(u16, bool),
        Remove(u16),
        /// Removes this many keys from here on.
        RemoveRun(u16, u16),
        /// Inserts this many keys from here on.
        InsertRun(u16, u16),
    }

    fn ops() -> impl Strategy<Value = Vec<Op>> {
        let key = 0u16..6000;
        let op = prop_oneof![
            4 => (key.clone(), any::<bool>(), any::<u32>()).prop_map(|(k, l, v)| Op::Upsert(k, l, v)),
            2 => (key.clone(), any::<bool>()).prop_map(|(k, l)| Op::Update(k, l)),
            2 => key.clone().prop_map(Op::Remove),
            1 => (key.clone(), 0u16..3000).prop_map(|(k, n)| Op::RemoveRun(k, n)),
            1 => (key, 0u16..3000).prop_map(|(k, n)| Op::InsertRun(k, n)),
        ];
        proptest::collection::vec(op, 0..40)
    }

    /// Keys with different lengths and shared prefixes. Their order differs from the order of the
    /// numbers.
    fn key(n: u16) -> Vec<u8> {
        format!("{:x}/{}", n % 17, n).into_bytes()
    }

    type Model = BTreeMap<Vec<u8>, (bool, u32)>;

    fn check_same(tree: &Tree<(bool, u32)>, model: &Model, probes: &[u16]) {
        check_nodes(&tree.root);
        let all: Vec<_> = tree.iter_from(b"", None, false).map(|(k, v)| (k.to_vec(), *v)).collect();
        assert_eq!(all, model.clone().into_iter().collect::<Vec<_>>());
        assert_eq!(tree.live, model.values().filter(|v| v.0).count());
        for pair in probes.windows(2) {
            let (start, end) = (key(pair[0]), key(pair[1]));
            assert_eq!(tree.get(&start), model.get(&start));
            let live: Vec<_> =
                tree.iter_from(&start, None, true).take(5).map(|(k, _)| k.to_vec()).collect();
            let expected: Vec<_> = model
                .range(start.clone()..)
                .filter(|(_, v)| v.0)
                .take(5)
                .map(|(k, _)| k.clone())
                .collect();
            assert_eq!(live, expected);
            let open = model.range(start.clone()..).filter(|(_, v)| v.0).count();
            assert_eq!(tree.count(&start, None), open);
            let until = if start < end {
                model.range(start.clone()..end.clone()).filter(|(_, v)| v.0).count()
            } else {
                0
            };
            assert_eq!(tree.count(&start, Some(&end)), until);
        }
    }

    /// Checks the invariants in the module documentation. Returns the depth and the number of live
    /// values.
    fn check_nodes(node: &Node<(bool, u32)>) -> (usize, usize) {
        match node {
            Node::Leaf(leaf) => {
                assert_eq!(leaf.keys.len(), leaf.values.len());
                assert!(leaf.keys.len() <= LEAF_KEYS_MAX);
                leaf.keys.check();
                (1, leaf.live())
            }
            Node::Inner(inner) => {
                assert!(!inner.children.is_empty());
                assert!(inner.children.len() <= INNER_CHILDREN_MAX);
                assert_eq!(inner.separators.len() + 1, inner.children.len());
                inner.separators.check();
                let below: Vec<_> = inner.children.iter().map(check_nodes).collect();
                assert!(inner.children.iter().all(|child| !child.is_empty()));
                assert!(below.iter().all(|(depth, _)| *depth == below[0].0), "unequal depth");
                assert_eq!(inner.live, below.iter().map(|(_, live)| *live).collect::<Vec<_>>());
                (below[0].0 + 1, inner.live.iter().sum())
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn behaves_like_a_map(ops in ops(), probes in proptest::collection::vec(0u16..6000, 8)) {
            let mut tree = Tree::new();
            let mut model = Model::new();
            for op in ops {
                match op {
                    Op::Upsert(n, live, value) => {
                        let key = key(n);
                        let found = tree.upsert(&key, |_, old| match old {
                            Some(old) => {
                                *old = (live, value);
                                (None, true)
                            }
                            None => (Some((live, value)), false),
                        });
                        assert_eq!(found, model.insert(key, (live, value)).is_some());
                    }
                    Op::Update(n, live) => {
                        let updated = tree.update(&key(n), |value| {
                            value.0 = live;
                            value.1
                        });
                        let expected = model.get_mut(&key(n)).map(|value| {
                            value.0 = live;
                            value.1
                        });
                        assert_eq!(updated, expected);
                    }
                    Op::Remove(n) => assert_eq!(tree.remove(&key(n)), model.remove(&key(n))),
                    Op::RemoveRun(n, count) => {
                        for n in n..n + count {
                            assert_eq!(tree.remove(&key(n)), model.remove(&key(n)));
                        }
                    }
                    Op::InsertRun(n, count) => {
                        for n in n..n + count {
                            let value = (n % 3 != 0, u32::from(n));
                            tree.upsert(&key(n), |_, old| match old {
                                Some(old) => {
                                    *old = value;
                                    (None, ())
                                }
                                None => (Some(value), ()),
                            });
                            model.insert(key(n), value);
                        }
                    }
                }
            }
            check_same(&tree, &model, &probes);
        }
    }

    #[test]
    fn ascending_keys_fill_their_leaves() {
        let mut tree = Tree::new();
        for n in 0u32..10_000 {
            tree.upsert(&n.to_be_bytes(), |_, _| (Some((true, n)), ()));
        }
        let mut leaves = 0;
        let mut nodes = vec![&tree.root];
        while let Some(node) = nodes.pop() {
            match node {
                Node::Leaf(_) => leaves += 1,
                Node::Inner(inner) => nodes.extend(&inner.children),
            }
        }
        assert_eq!(leaves, 10_000_usize.div_ceil(LEAF_KEYS_MAX));
    }

    #[test]
    fn emptied_tree_is_a_single_leaf() {
        let mut tree = Tree::new();
        for n in 0u32..10_000 {
            tree.upsert(&n.to_le_bytes(), |_, _| (Some((n % 2 == 0, n)), ()));
        }
        for n in 0u32..10_000 {
            assert_eq!(tree.remove(&n.to_le_bytes()), Some((n % 2 == 0, n)));
        }
        assert_eq!(tree.live, 0);
        assert!(matches!(&tree.root, Node::Leaf(leaf) if leaf.keys.is_empty()));
        assert_eq!(tree.iter_from(b"", None, false).count(), 0);
    }
}
