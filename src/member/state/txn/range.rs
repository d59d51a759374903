//! Reads a range in steps.
//!
//! A range over many keys would block others that need the store. The store may change between the
//! steps, because all steps read the same revision. The caller must keep this revision from being
//! compacted.
//!
//! A *row* is a key-value pair of the response. The response's `count` covers all keys of the range, regardless of the
//! limit and the filters, so a scan may have to continue after its last row.

use super::rows::Rows;
use super::store::Reads;
use crate::error::Error;
use crate::mvcc::KeyRange;
use crate::pb::etcdserverpb::RangeRequest;
use crate::state::answer::RangeAnswer;
use crate::state::header;
use crate::values::Kv;

/// Maximum number of changes that the store may examine to count the keys at an older revision. If
/// there are more, the keys are counted by a scan.
const COUNT_BUDGET: usize = 10_000;

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScanProgress {
    /// Take another step.
    More,
    /// Everything was read: call `finish`.
    Done,
}

/// A range that is read in steps, all at one revision.
///
/// With the default sort order, it stops at the limit if the store knows the count. Otherwise it
/// reads the whole range.
#[derive(Debug)]
pub(crate) struct RangeScan {
    /// The rest of the range.
    rest: KeyRange,
    at: i64,
    pub(in crate::state) header_revision: i64,
    started: bool,
    pub(super) done: bool,
    /// The number of keys in the range, regardless of limit and filters.
    count: u64,
    /// Whether the store knows `count`. If not, the keys are counted while the whole range is read.
    is_count_known: bool,
    rows: Rows,
}

impl RangeScan {
    /// Starts a range on `store`.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision`.
    pub(crate) fn of(request: RangeRequest, store: &impl Reads) -> Result<RangeScan, Error> {
        let scan = RangeScan::new(request, store.revision(), store.compact_revision())?;
        if store.is_lost(scan.at) { Err(Error::Compacted) } else { Ok(scan) }
    }

    /// Starts a range on a store whose newest revision is `current_revision`. The response header
    /// contains this revision. It is also the revision to read, unless the request specifies
    /// another.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision`.
    pub(crate) fn new(
        request: RangeRequest,
        current_revision: i64,
        compact_revision: i64,
    ) -> Result<RangeScan, Error> {
        if request.revision > current_revision {
            return Err(Error::FutureRevision);
        }
        let at = if request.revision <= 0 { current_revision } else { request.revision };
        if at < compact_revision {
            return Err(Error::Compacted);
        }
        Ok(RangeScan {
            rest: KeyRange::from_wire(request.key.clone(), request.range_end.clone()),
            at,
            header_revision: current_revision,
            started: false,
            done: false,
            count: 0,
            is_count_known: false,
            rows: Rows::new(request),
        })
    }

    /// The revision that is read. It must not be compacted before the last step.
    pub(crate) fn at(&self) -> i64 {
        self.at
    }

    /// Reads at most `max_keys` more keys (at least one), live or deleted, to limit the time of a
    /// step. The first step also counts the keys, which may examine up to 10,000 changes.
    pub(crate) fn step(&mut self, store: &impl Reads, max_keys: usize) -> ScanProgress {
        self.step_to(store, usize::MAX, max_keys)
    }

    /// Continues the scan in `self.rest`, the unread part of the range. The step ends after `max_rows` rows, or after
    /// examining `max_keys` keys, live or deleted. A limit of 0 counts as 1.
    pub(crate) fn step_to(
        &mut self,
        store: &impl Reads,
        max_rows: usize,
        max_keys: usize,
    ) -> ScanProgress {
        if self.done {
            return ScanProgress::Done;
        }
        if !self.started {
            self.started = true;
            // If the store can count the keys, the scan need not continue past the last row.
            let may_stop_early = self.rows.request.count_only || self.rows.limit < usize::MAX;
            if may_stop_early && let Some(count) = store.count(&self.rest, self.at, COUNT_BUDGET) {
                self.count = count;
                self.is_count_known = true;
            }
        }
        let is_count_known = self.is_count_known;
        // `max` limits the live keys that this step visits. `wanted` is the number of keys that the rows may still
        // need.
        let max = match (self.rows.wanted(), is_count_known) {
            // The rows and the count are complete.
            (0, true) => {
                self.done = true;
                return ScanProgress::Done;
            }
            // All rows were found. The rest of the range is only counted.
            (0, false) => usize::MAX,
            (wanted, true) => wanted.min(max_rows.max(1)),
            (_, false) => max_rows.max(1),
        };
        let mut seen = 0_u64;
        let rows = &mut self.rows;
        let resume = store.scan(&self.rest, self.at, max, max_keys.max(1), &mut |key, version| {
            seen = seen.saturating_add(1);
            rows.offer(key, version);
        });
        if !is_count_known {
            self.count = self.count.saturating_add(seen);
        }
        // `resume` is the next key, if the range may have more. The scan continues while rows or the count are missing.
        match resume {
            Some(key) if !is_count_known || self.rows.wanted() > 0 => {
                self.rest.start = key;
                ScanProgress::More
            }
            _ => {
                self.done = true;
                ScanProgress::Done
            }
        }
    }

    /// Reads the whole range in one call.
    pub(in crate::state) fn run(mut self, store: &impl Reads) -> RangeAnswer {
        while self.step(store, usize::MAX) == ScanProgress::More {}
        self.finish()
    }

    /// About how much memory the rows that were found so far take, in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        self.rows.size_bytes()
    }

    /// The number of rows that [`RangeScan::take_kvs`] can take.
    pub(crate) fn ready(&self) -> usize {
        self.rows.kvs.len()
    }

    /// Takes the first `max` rows found so far, to send them before the rest. Use it only for a
    /// range [in key order](crate::state::check::is_in_key_order). Other ranges are not sorted yet.
    pub(crate) fn take_kvs(&mut self, max: usize) -> Vec<Kv> {
        self.rows.take_kvs(max)
    }

    /// Returns the response, after the last step. A sort by value may need the disk, so it is left to the caller in
    /// `by_value`.
    pub(crate) fn finish(self) -> RangeAnswer {
        let (kvs, more, by_value) = self.rows.finish();
        RangeAnswer {
            header: header(self.header_revision),
            kvs,
            more,
            count: i64::try_from(self.count).unwrap_or(i64::MAX),
            by_value,
        }
    }
}
