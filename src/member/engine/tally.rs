//! Sums keys by prefix, and finds the largest and the most often written ones, for `kvorum top`.
//!
//! Keys arrive in order, so the keys of a prefix follow each other. Only the prefixes of the last key are
//! open. Of the closed ones and of the keys, only the best are kept, so memory does not grow with the store.

use std::cmp::Reverse;
use std::time::Duration;

use bytes::Bytes;

use crate::pb::kvorumpb::{ClientUsage, KeyUsage, KeysUsage};

/// Limit of the rows of each list.
pub const ROWS_MAX: usize = 1000;
/// Limit of the time for which calls and writes are counted.
pub const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Longer keys are cut, and longer prefixes are not counted apart.
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// Limit of the prefixes of one key.
const DEPTH_MAX: usize = 8;

/// Orders rows. A row with the rank 0 is not listed.
type Rank = fn(&KeyUsage) -> u128;

const BY_KEYS: Rank = |usage| usage.keys.into();
const BY_BYTES: Rank = |usage| usage.stored_bytes.into();
const BY_VERSIONS: Rank = |usage| usage.versions.into();
const BY_WRITES: Rank = |usage| usage.writes.into();
const BY_WRITES_THEN_VERSIONS: Rank =
    |usage| u128::from(usage.writes) << 64 | u128::from(usage.versions.saturating_sub(1));
/// A prefix is listed for its share of any of these.
const PREFIX_RANKS: [Rank; 4] = [BY_KEYS, BY_BYTES, BY_VERSIONS, BY_WRITES];

/// See the module documentation.
#[derive(Debug)]
pub struct Tally {
    total: KeyUsage,
    /// The prefixes of the last key, the longest last. Each lacks the sums of the longer ones.
    open: Vec<KeyUsage>,
    prefixes: [Best; 4],
    largest: Best,
    most_written: Best,
}

/// The `limit` rows of the highest rank. Of equal ones, the first are kept.
#[derive(Debug)]
struct Best {
    rank: Rank,
    limit: usize,
    /// The best first.
    rows: Vec<KeyUsage>,
}

impl Tally {
    /// Each list gets up to `limit` rows.
    pub fn new(limit: usize) -> Tally {
        let best = |rank| Best { rank, limit: limit.clamp(1, ROWS_MAX), rows: Vec::new() };
        Tally {
            total: KeyUsage::default(),
            open: Vec::new(),
            prefixes: PREFIX_RANKS.map(best),
            largest: best(BY_BYTES),
            most_written: best(BY_WRITES_THEN_VERSIONS),
        }
    }

    /// Adds a key that is greater than all before. The name in `usage` is ignored.
    pub fn add(&mut self, key: &[u8], usage: &KeyUsage) {
        let name = key.get(..NAME_BYTES_MAX).unwrap_or(key);
        self.close(name);
        let known = self.open.last().map_or(0, |prefix| prefix.name.len());
        for prefix in prefixes(name).filter(|prefix| prefix.len() > known) {
            self.open
                .push(KeyUsage { name: Bytes::copy_from_slice(prefix), ..KeyUsage::default() });
        }
        add_to(self.open.last_mut().unwrap_or(&mut self.total), usage);
        self.largest.offer(name, usage);
        self.most_written.offer(name, usage);
    }

    /// Closes the prefixes that `key` does not have.
    fn close(&mut self, key: &[u8]) {
        let mut inner = KeyUsage::default();
        while let Some(prefix) = self.open.pop_if(|prefix| !key.starts_with(&prefix.name)) {
            // A prefix that has only the keys of a longer one tells nothing.
            if PREFIX_RANKS.iter().any(|rank| rank(&prefix) != rank(&inner)) {
                self.prefixes.iter_mut().for_each(|best| best.offer(&prefix.name, &prefix));
            }
            add_to(self.open.last_mut().unwrap_or(&mut self.total), &prefix);
            inner = prefix;
        }
    }

    /// The lists.
    pub fn finish(mut self) -> KeysUsage {
        self.close(b"");
        let share = |row: &KeyUsage| {
            let share = |rank: Rank| (rank(row) << 32) / rank(&self.total).max(1);
            PREFIX_RANKS.map(share).into_iter().max()
        };
        let mut prefixes: Vec<KeyUsage> =
            self.prefixes.into_iter().flat_map(|best| best.rows).collect();
        prefixes.sort_by_cached_key(|row| (Reverse(share(row)), row.name.clone()));
        prefixes.dedup();
        prefixes.truncate(self.largest.limit);
        prefixes.sort_by(|one, other| one.name.cmp(&other.name));
        let (largest, most_written) = (self.largest.rows, self.most_written.rows);
        KeysUsage { total: Some(self.total), prefixes, largest, most_written }
    }
}

impl Best {
    fn offer(&mut self, name: &[u8], usage: &KeyUsage) {
        let rank = (self.rank)(usage);
        if rank > self.rows.get(self.limit - 1).map_or(0, self.rank) {
            let at = self.rows.partition_point(|row| (self.rank)(row) >= rank);
            self.rows.insert(at, KeyUsage { name: Bytes::copy_from_slice(name), ..*usage });
            self.rows.truncate(self.limit);
        }
    }
}

/// Orders clients. A request counts as much as a kibibyte.
pub fn load_of(client: &ClientUsage) -> u64 {
    (client.requests << 10) + client.request_bytes + client.response_bytes
}

fn add_to(sum: &mut KeyUsage, part: &KeyUsage) {
    sum.keys += part.keys;
    sum.bytes += part.bytes;
    sum.versions += part.versions;
    sum.stored_bytes += part.stored_bytes;
    sum.writes += part.writes;
}

/// The prefixes of a key, the shortest first. They end with `/` or `:`. The first one can also end with `-`,
/// `_` or `.`, as in `job-17`.
pub(crate) fn prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let first = key.iter().position(|byte| b"/:-_.".contains(byte));
    let is_end = move |(at, byte): &(usize, &u8)| {
        *at > 0 && (matches!(byte, b'/' | b':') || Some(*at) == first)
    };
    key.iter().enumerate().filter(is_end).filter_map(|(at, _)| key.get(..=at)).take(DEPTH_MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::random::Rng;

    fn tally(keys: &BTreeMap<String, (u64, u64)>, limit: usize) -> KeysUsage {
        let mut tally = Tally::new(limit);
        for (key, &(bytes, writes)) in keys {
            let (keys, versions, stored_bytes) = (1, 1 + writes, bytes);
            let usage =
                KeyUsage { keys, bytes, versions, stored_bytes, writes, name: Bytes::new() };
            tally.add(key.as_bytes(), &usage);
        }
        tally.finish()
    }

    fn names(rows: &[KeyUsage]) -> Vec<&str> {
        rows.iter().map(|row| str::from_utf8(&row.name).unwrap()).collect()
    }

    #[test]
    fn a_small_prefix_is_found_by_its_bytes_or_writes() {
        let mut keys: BTreeMap<String, (u64, u64)> =
            (0..5000).map(|number| (format!("/registry/pods/{number}/a"), (10, 0))).collect();
        keys.insert("/team-b/dumps/large".to_owned(), (1_000_000, 0));
        keys.extend([("job-1".to_owned(), (1, 7)), ("job-2".to_owned(), (20, 9))]);
        let found = tally(&keys, 3);
        assert_eq!(names(&found.prefixes), ["/registry/pods/", "/team-b/dumps/", "job-"]);
        assert_eq!(names(&found.largest)[..2], ["/team-b/dumps/large", "job-2"]);
        assert_eq!(names(&found.most_written), ["job-2", "job-1"]);
        assert_eq!(found.total.unwrap().keys, 5003);
    }

    #[test]
    fn each_prefix_has_the_sums_of_its_keys() {
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut key = || {
                let key = (0..1 + rng.below(12)).map(|_| b"ab/:-"[rng.below(5)] as char);
                (key.collect::<String>(), (1 + rng.below(100) as u64, rng.below(3) as u64))
            };
            let keys: BTreeMap<String, (u64, u64)> = (0..300).map(|_| key()).collect();
            let found = tally(&keys, 20);
            assert_eq!(found.prefixes.len(), 20, "seed {seed}");
            for row in found.prefixes.iter().chain(&found.total) {
                let own = || keys.iter().filter(|(key, _)| key.as_bytes().starts_with(&row.name));
                let expected = (own().count() as u64, own().map(|(_, (bytes, _))| bytes).sum());
                assert_eq!((row.keys, row.bytes), expected, "seed {seed}: {row:?}");
            }
        }
    }
}
