//! Selects the rows of a range's response: revision filters, sorting and the limit, like etcd.
//!
//! Only rows that can still be in the response are kept.
//!
//! A *row* is an encoded `KeyValue` of the response. The scan offers keys in key order. Their rows collect in `kvs`, or
//! in `ranked`, with a numeric sort key, if they need sorting. A sort by value is deferred, because values may be on
//! disk: its rows stay in `kvs`, and `versions` has the stored version of each.

use bytes::Bytes;
use prost::Message as _;

use crate::mvcc::Version;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::pb::mvccpb::KeyValue;
use crate::state::allowance::RECORD_OVERHEAD_BYTES;
use crate::state::by_value::ByValue;
use crate::state::check::{has_revision_filters, is_in_key_order};
use crate::values::Kv;

/// Number of extra rows that a sorted range collects before it drops those that cannot be in the
/// result.
pub(super) const SORT_SLACK_ROWS: usize = 1024;

/// The rows of a range that may be part of the response.
#[derive(Debug)]
pub(super) struct Rows {
    pub(super) request: RangeRequest,
    /// The maximum number of rows in the response; `usize::MAX` for no limit.
    pub(super) limit: usize,
    order: Order,
    filtered: bool,
    /// Number of accepted rows, including those that [`Rows::take_kvs`] has already returned.
    taken: usize,
    /// Without sorting: the rows of the response, at most `limit`.
    pub(super) kvs: Vec<Kv>,
    /// With sorting: the rows that may still be among the first `limit`.
    pub(super) ranked: Vec<Ranked>,
    more: bool,
    /// With sorting by value: the version of each row in `kvs`. They are sorted later, because values
    /// may be on disk.
    versions: Vec<Kv>,
}

/// How to sort the rows and apply the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// In key order. Rows beyond the limit can be dropped at once.
    AsStored,
    /// Sort all rows, then apply the limit.
    SortThenCut { target: SortTarget, descending: bool },
}

/// A row and its sort key.
#[derive(Debug)]
pub(super) struct Ranked {
    number: i64,
    kv: Kv,
}

impl Rows {
    /// Chooses how the rows of `request` are sorted and limited. A limit of 0 or less means no limit.
    pub(super) fn new(request: RangeRequest) -> Rows {
        let limit = match usize::try_from(request.limit) {
            Ok(limit) if limit > 0 => limit,
            _ => usize::MAX,
        };
        let filtered = has_revision_filters(&request);
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        let descending = request.sort_order == SortOrder::Descend as i32;
        // The sort order `NONE` means ascending. Unlike in etcd, it also sorts the keys beyond the limit.
        let order = if is_in_key_order(&request) {
            Order::AsStored
        } else {
            Order::SortThenCut { target, descending }
        };
        Rows {
            request,
            limit,
            order,
            filtered,
            taken: 0,
            kvs: Vec::new(),
            ranked: Vec::new(),
            more: false,
            versions: Vec::new(),
        }
    }

    /// The maximum number of keys still to read until the response is complete except for its
    /// count; `usize::MAX` if unknown.
    pub(super) fn wanted(&self) -> usize {
        if self.request.count_only || self.more {
            return 0;
        }
        match self.order {
            Order::SortThenCut { .. } => usize::MAX,
            Order::AsStored if self.filtered || self.limit == usize::MAX => usize::MAX,
            // One row beyond the limit shows that there are more.
            Order::AsStored => self.limit.saturating_add(1).saturating_sub(self.taken),
        }
    }

    /// About how much memory the rows take, in bytes. With `keys_only`, they are not those of the store.
    pub(super) fn size_bytes(&self) -> usize {
        let last = self.kvs.last().or(self.ranked.last().map(|row| &row.kv));
        let copy_bytes = last.filter(|_| self.request.keys_only).map_or(0, Kv::len);
        let rows = self.kvs.len() + self.ranked.len() + self.versions.len();
        rows * (RECORD_OVERHEAD_BYTES + copy_bytes)
    }

    /// Takes the next key of the scan, and keeps its row if the filters and the limit allow it.
    pub(super) fn offer(&mut self, key: &[u8], version: &Version) {
        if self.request.count_only || self.more || self.is_filtered_out(version) {
            return;
        }
        match self.order {
            Order::AsStored => {
                if self.taken == self.limit {
                    self.more = true;
                    return;
                }
                self.taken += 1;
                self.kvs.push(self.row(key, version));
            }
            Order::SortThenCut { target, .. } => {
                self.taken = self.taken.saturating_add(1);
                self.rank(target, key, version);
                // Occasional truncation bounds the memory. One row beyond the limit stays, to show that there are more.
                let keep = self.limit.saturating_add(1);
                if self.ranked.len() >= keep.saturating_mul(2).saturating_add(SORT_SLACK_ROWS) {
                    self.sort();
                    self.ranked.truncate(keep);
                }
            }
        }
    }

    /// The record for the response.
    fn row(&self, key: &[u8], version: &Version) -> Kv {
        if self.request.keys_only { without_value(key, version) } else { version.kv.clone() }
    }

    /// Adds a row to `ranked`, with its sort key for `target`. For a sort by value, adds it to `kvs` instead.
    fn rank(&mut self, target: SortTarget, key: &[u8], version: &Version) {
        let kv = self.row(key, version);
        let number = match target {
            // Rows arrive in key order, so the count of rows so far sorts like the key.
            SortTarget::Key => i64::try_from(self.taken).unwrap_or(i64::MAX),
            SortTarget::Version => version.version,
            SortTarget::Create => version.create_revision,
            SortTarget::Mod => version.revision.main,
            // The value may be on disk, so this row is sorted later, without the state's lock.
            SortTarget::Value => {
                self.kvs.push(kv);
                return self.versions.push(version.kv.clone());
            }
        };
        self.ranked.push(Ranked { number, kv });
    }

    /// Whether the version's mod or create revision is outside the request's bounds. A bound of 0 is not set.
    fn is_filtered_out(&self, version: &Version) -> bool {
        let request = &self.request;
        let outside = |revision: i64, min: i64, max: i64| {
            (min != 0 && revision < min) || (max != 0 && revision > max)
        };
        self.filtered
            && (outside(version.revision.main, request.min_mod_revision, request.max_mod_revision)
                || outside(
                    version.create_revision,
                    request.min_create_revision,
                    request.max_create_revision,
                ))
    }

    fn is_descending(&self) -> bool {
        matches!(self.order, Order::SortThenCut { descending: true, .. })
    }

    /// Sorts `ranked`. Rows with equal sort keys stay in key order. (In etcd their order is undefined.)
    fn sort(&mut self) {
        let descending = self.is_descending();
        self.ranked.sort_by(|left, right| {
            let ascending = left.number.cmp(&right.number);
            if descending { ascending.reverse() } else { ascending }
        });
    }

    /// Removes and returns the first `max` rows of `kvs`.
    pub(super) fn take_kvs(&mut self, max: usize) -> Vec<Kv> {
        let rest = self.kvs.split_off(max.min(self.kvs.len()));
        std::mem::replace(&mut self.kvs, rest)
    }

    /// Returns the rows, whether there are more, and the sort by value that is still to be done, if any.
    pub(super) fn finish(mut self) -> (Vec<Kv>, bool, Option<Box<ByValue>>) {
        // Only a sort by value fills `versions`. That sort also applies the limit, so all rows are returned.
        if !self.versions.is_empty() {
            let descending = self.is_descending();
            let limit = self.limit;
            let more = self.kvs.len() > limit;
            return (
                self.kvs,
                more,
                Some(Box::new(ByValue { versions: self.versions, descending, limit })),
            );
        }
        // Any other sort has collected its rows in `ranked`. The first `limit` of them move to `kvs`.
        if self.order != Order::AsStored {
            self.sort();
            self.more = self.ranked.len() > self.limit;
            self.ranked.truncate(self.limit);
            self.kvs = std::mem::take(&mut self.ranked).into_iter().map(|row| row.kv).collect();
        }
        let kvs = self.take_kvs(usize::MAX);
        (kvs, self.more, None)
    }
}

/// The record of a version without its value. (etcd 3.7 also drops the lease here; etcd up to 3.6 and
/// kvorum keep it.)
fn without_value(key: &[u8], version: &Version) -> Kv {
    let record = KeyValue {
        key: Bytes::copy_from_slice(key),
        create_revision: version.create_revision,
        mod_revision: version.revision.main,
        version: version.version,
        value: Bytes::new(),
        lease: version.lease,
    };
    Kv::Memory(record.encode_to_vec().into())
}
