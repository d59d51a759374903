//! Finds the watchers of a key.
//!
//! Watchers of a single key are in a hash map under that key. Watchers of ranges are in an interval
//! tree: a balanced (AVL) search tree of distinct ranges, ordered by start. Every node also stores
//! the furthest end in its subtree:
//!
//! ```text
//!                  [d, k)  furthest k
//!                 /                  \
//!   [a, f)  furthest f        [e, g)  furthest g
//! ```
//!
//! A lookup skips subtrees whose furthest end is not after the key, and everything that starts
//! after the key. So it takes O(log ranges) per range found. Watchers with equal ranges share a
//! node and take one step; clients of Kubernetes often watch the same prefix.
//!
//! The order of the results depends only on the ranges and slots in the index, because the code
//! never iterates over the hash map.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use super::super::{KeyRange, RangeEnd};
use crate::invariant::{Must as _, invariant};

/// The position of a watcher in the registry.
pub(super) type Slot = usize;

const WAS_ADDED: &str = "a watcher that is removed from an index is in it";

/// A set of watchers that can be searched by key.
#[derive(Debug, Default)]
pub(super) struct Index {
    keys: HashMap<Bytes, Slots>,
    ranges: Tree,
}

impl Index {
    /// Adds `slot`, which watches `range`.
    pub(super) fn insert(&mut self, range: &KeyRange, slot: Slot) {
        match &range.end {
            RangeEnd::Single => self.keys.entry(range.start.clone()).or_default().add(slot),
            end => self.ranges = Some(insert(self.ranges.take(), &range.start, end, slot)),
        }
    }

    /// Removes `slot`, which must have been added with exactly this `range`.
    pub(super) fn remove(&mut self, range: &KeyRange, slot: Slot) {
        match &range.end {
            RangeEnd::Single => {
                let slots = self.keys.get_mut(&range.start).must(WAS_ADDED);
                slots.take(slot);
                if slots.0.is_empty() {
                    self.keys.remove(&range.start);
                }
            }
            end => self.ranges = remove(self.ranges.take(), &range.start, end, slot),
        }
    }

    /// Calls `visit` once for every watcher whose range contains `key`.
    pub(super) fn visit(&self, key: &[u8], visit: &mut impl FnMut(Slot)) {
        if let Some(slots) = self.keys.get(key) {
            slots.0.iter().copied().for_each(&mut *visit);
        }
        stab(&self.ranges, key, visit);
    }

    /// Whether any watcher has `key`.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        let mut has = false;
        self.visit(key, &mut |_| has = true);
        has
    }
}

/// Slots in ascending order.
#[derive(Debug, Default)]
struct Slots(BTreeSet<Slot>);

impl Slots {
    fn add(&mut self, slot: Slot) {
        let is_new = self.0.insert(slot);
        invariant!(is_new, "a watcher is in an index only once");
    }

    fn take(&mut self, slot: Slot) {
        self.0.take(&slot).must(WAS_ADDED);
    }
}

type Tree = Option<Box<Node>>;

#[derive(Debug)]
struct Node {
    start: Bytes,
    /// Never a single key.
    end: RangeEnd,
    /// The watchers of exactly this range.
    slots: Slots,
    /// The furthest end in this subtree.
    furthest: RangeEnd,
    height: u32,
    left: Tree,
    right: Tree,
}

impl Node {
    fn leaf(start: Bytes, end: RangeEnd, slot: Slot) -> Box<Node> {
        let furthest = end.clone();
        let slots = Slots(BTreeSet::from([slot]));
        Box::new(Node { start, end, slots, furthest, height: 1, left: None, right: None })
    }

    /// Recomputes the height and the furthest end after a change in the subtree.
    fn refresh(&mut self) {
        self.height = 1 + height(&self.left).max(height(&self.right));
        let below = [&self.left, &self.right].into_iter().flatten().map(|node| &node.furthest);
        let furthest = below.fold(&self.end, Ord::max);
        self.furthest = furthest.clone();
    }

    fn compare(&self, start: &Bytes, end: &RangeEnd) -> Ordering {
        (start, end).cmp(&(&self.start, &self.end))
    }
}

fn height(tree: &Tree) -> u32 {
    tree.as_ref().map_or(0, |node| node.height)
}

fn insert(tree: Tree, start: &Bytes, end: &RangeEnd, slot: Slot) -> Box<Node> {
    let Some(mut node) = tree else {
        return Node::leaf(start.clone(), end.clone(), slot);
    };
    match node.compare(start, end) {
        Ordering::Less => node.left = Some(insert(node.left.take(), start, end, slot)),
        Ordering::Greater => node.right = Some(insert(node.right.take(), start, end, slot)),
        Ordering::Equal => node.slots.add(slot),
    }
    balance(node)
}

fn remove(tree: Tree, start: &Bytes, end: &RangeEnd, slot: Slot) -> Tree {
    let mut node = tree.must(WAS_ADDED);
    match node.compare(start, end) {
        Ordering::Less => node.left = remove(node.left.take(), start, end, slot),
        Ordering::Greater => node.right = remove(node.right.take(), start, end, slot),
        Ordering::Equal => {
            node.slots.take(slot);
            if node.slots.0.is_empty() {
                return join(node.left.take(), node.right.take());
            }
        }
    }
    Some(balance(node))
}

/// Joins the two subtrees of a removed node.
fn join(left: Tree, right: Tree) -> Tree {
    let Some(right) = right else { return left };
    let (mut least, rest) = take_least(right);
    least.left = left;
    least.right = rest;
    Some(balance(least))
}

fn take_least(mut node: Box<Node>) -> (Box<Node>, Tree) {
    match node.left.take() {
        None => {
            let rest = node.right.take();
            (node, rest)
        }
        Some(left) => {
            let (least, rest) = take_least(left);
            node.left = rest;
            (least, Some(balance(node)))
        }
    }
}

/// Rebalances `node`: its subtree heights may differ by up to two before, and by at most one after.
fn balance(mut node: Box<Node>) -> Box<Node> {
    node.refresh();
    let (left, right) = (height(&node.left), height(&node.right));
    if left > right + 1 {
        node.left = node.left.map(|left| {
            if height(&left.left) < height(&left.right) { rotate_left(left) } else { left }
        });
        rotate_right(node)
    } else if right > left + 1 {
        node.right = node.right.map(|right| {
            if height(&right.right) < height(&right.left) { rotate_right(right) } else { right }
        });
        rotate_left(node)
    } else {
        node
    }
}

/// Moves the left child above `node`.
fn rotate_right(mut node: Box<Node>) -> Box<Node> {
    let mut left = node.left.take().must("the higher subtree has a node");
    node.left = left.right.take();
    node.refresh();
    left.right = Some(node);
    left.refresh();
    left
}

/// Moves the right child above `node`.
fn rotate_left(mut node: Box<Node>) -> Box<Node> {
    let mut right = node.right.take().must("the higher subtree has a node");
    node.right = right.left.take();
    node.refresh();
    right.left = Some(node);
    right.refresh();
    right
}

fn stab(tree: &Tree, key: &[u8], visit: &mut impl FnMut(Slot)) {
    let Some(node) = tree else { return };
    if !node.furthest.is_after(&node.start, key) {
        return;
    }
    stab(&node.left, key, visit);
    if node.start.as_ref() <= key {
        if node.end.is_after(&node.start, key) {
            node.slots.0.iter().copied().for_each(&mut *visit);
        }
        stab(&node.right, key, visit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Rng;

    fn key(random: &mut Rng) -> Bytes {
        let letters = (0..1 + random.below(3)).map(|_| b'a' + random.below(4) as u8);
        letters.collect::<Vec<u8>>().into()
    }

    fn range(random: &mut Rng) -> KeyRange {
        let start = key(random);
        let end = match random.below(4) {
            0 => Bytes::new(),
            1 => Bytes::from_static(b"\0"),
            _ => key(random),
        };
        KeyRange::from_wire(start, end)
    }

    /// Checks order, balance and furthest ends, and returns the height.
    fn check(tree: &Tree) -> u32 {
        let Some(node) = tree else { return 0 };
        let (left, right) = (check(&node.left), check(&node.right));
        assert!(left.abs_diff(right) <= 1, "a node with heights {left} and {right} below");
        assert_eq!(node.height, 1 + left.max(right));
        let mut furthest = node.end.clone();
        if let Some(left) = &node.left {
            assert!((&left.start, &left.end) < (&node.start, &node.end));
            furthest = furthest.max(left.furthest.clone());
        }
        if let Some(right) = &node.right {
            assert!((&right.start, &right.end) > (&node.start, &node.end));
            furthest = furthest.max(right.furthest.clone());
        }
        assert_eq!(node.furthest, furthest);
        node.height
    }

    #[test]
    fn finds_what_a_walk_over_all_ranges_finds() {
        for seed in 0..20 {
            println!("seed {seed}");
            let mut random = Rng::new(seed);
            let mut index = Index::default();
            let mut model: Vec<(Slot, KeyRange)> = Vec::new();
            for slot in 0..600 {
                if !model.is_empty() && random.below(5) < 2 {
                    let (slot, range) = model.swap_remove(random.below(model.len()));
                    index.remove(&range, slot);
                } else {
                    let range = range(&mut random);
                    index.insert(&range, slot);
                    model.push((slot, range));
                }
                check(&index.ranges);
                let key = key(&mut random);
                let mut found = Vec::new();
                index.visit(&key, &mut |slot| found.push(slot));
                found.sort_unstable();
                let holding = model.iter().filter(|(_, range)| range.contains(&key));
                let mut expected: Vec<Slot> = holding.map(|(slot, _)| *slot).collect();
                expected.sort_unstable();
                assert_eq!(found, expected, "key {key:?}");
            }
            for (slot, range) in model {
                index.remove(&range, slot);
            }
            assert!(index.keys.is_empty() && index.ranges.is_none(), "nothing is left behind");
        }
    }

    #[test]
    fn ascending_ranges_do_not_make_a_list() {
        let mut index = Index::default();
        for slot in 0..4096_usize {
            let start = Bytes::from(format!("{slot:08}"));
            let end = Bytes::from(format!("{:08}", slot + 1));
            index.insert(&KeyRange::from_wire(start, end), slot);
        }
        assert!(check(&index.ranges) <= 18, "1.44 * log2(4096)");
    }
}
