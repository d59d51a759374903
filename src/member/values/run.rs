//! Runs: the parts of the version file that are sorted by key.
//!
//! New versions are appended in revision order. A rewrite divides the versions before the compact
//! revision into runs of consecutive revisions (4 MiB each), and sorts each run by key:
//!
//! ```text
//! revisions   2 … 4,000      4,001 … 8,000    8,001 = compact revision …
//! order       by key         by key           by revision
//! ```
//!
//! So a list finds its keys side by side in each run. Hashes, snapshots and the next rewrite need revision
//! order, and read a run at once. If the whole file were in key order, they would read a block for each
//! version. Watchers read older versions than the compact revision only for `prev_kv`.

use super::Kv;

/// Maximum sum of [`bytes_in_run`] of a run with more than one version. Readers need so much memory, and
/// a rewrite three times as much. This limit and that function are part of the disk format.
pub(crate) const RUN_BYTES: usize = 4 << 20;
/// A [`Portion`] outside of runs ends with the version that reaches this size, in bytes.
const PORTION_BYTES: usize = 256 << 10;
/// A version that ends so many bytes after all others of a portion may still belong to their run.
const NEAR_BYTES: u64 = 64 << 10;

/// What a `KeyValue` of this length counts in a run: about its size in memory.
pub(crate) fn bytes_in_run(kv_len: usize) -> usize {
    kv_len + 100
}

/// Versions in revision order that are read at once.
#[derive(Debug, Default)]
pub(crate) struct Portion {
    bytes: usize,
    /// The offset at which the last of them ends in the file.
    end: u64,
    /// Whether the file has them in another order.
    is_in_run: bool,
}

impl Portion {
    /// Adds the next version. Returns whether the portion is complete. It continues to the end of a run,
    /// so that each block is read once.
    pub(crate) fn add(&mut self, kv: &Kv) -> bool {
        self.bytes += bytes_in_run(kv.len());
        let end = if let Kv::Disk(place) = kv { place.end() } else { self.end };
        self.is_in_run |= end < self.end;
        let has_more = self.is_in_run && end <= self.end + NEAR_BYTES;
        self.end = self.end.max(end);
        self.bytes >= PORTION_BYTES + if has_more { RUN_BYTES } else { 0 }
    }
}
