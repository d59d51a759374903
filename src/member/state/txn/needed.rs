//! Finds the values that a request reads while it holds the state's lock: those that it compares, and
//! those that a put keeps.
//!
//! The caller reads them before it takes the lock. They are then in the page cache, so that nobody
//! waits for the disk under the lock. The result of the request does not depend on this.

use super::store::Reads;
use crate::mvcc::KeyRange;
use crate::pb::etcdserverpb::compare::CompareTarget;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{PutRequest, TxnRequest};
use crate::values::Kv;

/// Maximum keys of one compared range whose values are read in advance.
const PREFETCHED_KEYS_MAX: usize = 256;

/// The keys whose values requests may need.
#[derive(Debug, Default)]
pub(crate) struct NeededValues(Vec<KeyRange>);

impl NeededValues {
    /// Adds the key of a put that keeps its value.
    pub(crate) fn add_put(&mut self, put: &PutRequest) {
        if put.ignore_value {
            self.0.push(KeyRange::single(put.key.clone()));
        }
    }

    /// Adds the keys whose values a transaction compares or keeps, in any branch.
    pub(crate) fn add_txn(&mut self, txn: &TxnRequest) {
        let compares = txn.compare.iter().filter(|one| one.target == CompareTarget::Value as i32);
        self.0.extend(
            compares.map(|one| KeyRange::from_wire(one.key.clone(), one.range_end.clone())),
        );
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => self.add_put(put),
                Some(Request::RequestTxn(nested)) => self.add_txn(nested),
                _ => {}
            }
        }
    }

    /// Whether no value is needed.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The current versions of the needed keys that are only on disk. Only the first `PREFETCHED_KEYS_MAX` keys of each
    /// range are examined.
    pub(crate) fn on_disk(&self, store: &impl Reads) -> Vec<Kv> {
        let mut found = Vec::new();
        let max = PREFETCHED_KEYS_MAX;
        for range in &self.0 {
            store.scan(range, store.revision(), max, max, &mut |_, version| {
                if version.kv.in_memory().is_none() {
                    found.push(version.kv.clone());
                }
            });
        }
        found
    }
}
