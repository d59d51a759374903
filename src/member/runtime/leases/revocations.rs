//! The revocations of leases that this leader has appended to its log, but not yet applied.
//!
//! The deadlines follow the applied state, so they can describe a lease that the log has already revoked, or replaced
//! by another lease with the same ID. A revocation can also fail when it is applied, for example for lack of a
//! permission.
//!
//! Only the entries of one term are recorded. A leader applies those of earlier terms before it sets any deadline.

use std::collections::{BTreeMap, VecDeque};

/// The log indexes of the revocations of one lease ID.
#[derive(Default)]
struct Indexes {
    /// The last revocation.
    last: u64,
    /// The last revocation that a grant of the ID follows.
    before_grant: Option<u64>,
}

/// See the module documentation. The limit on the proposals in flight bounds its size.
#[derive(Default)]
pub(super) struct Revocations {
    term: u64,
    by_id: BTreeMap<i64, Indexes>,
    /// Pairs of log index and lease ID, in the order of the log.
    by_index: VecDeque<(u64, i64)>,
}

impl Revocations {
    /// Records that the entry at `index` revokes this lease.
    pub(super) fn note_revocation(&mut self, id: i64, index: u64) {
        self.by_id.entry(id).or_default().last = index;
        self.by_index.push_back((index, id));
    }

    /// Records that the newest entry grants a lease with this ID.
    pub(super) fn note_grant(&mut self, id: i64) {
        if let Some(indexes) = self.by_id.get_mut(&id) {
            indexes.before_grant = Some(indexes.last);
        }
    }

    /// Forgets the revocations up to the index `applied`, and those of terms before `term`.
    pub(super) fn advance(&mut self, term: u64, applied: u64) {
        if term > self.term {
            *self = Revocations { term, ..Revocations::default() };
        }
        while let Some(&(index, id)) = self.by_index.front()
            && index <= applied
        {
            self.by_index.pop_front();
            let Some(indexes) = self.by_id.get_mut(&id) else { continue };
            if indexes.last == index {
                self.by_id.remove(&id);
            } else if indexes.before_grant == Some(index) {
                indexes.before_grant = None;
            }
        }
    }

    /// The index of the last revocation of this lease, if there is one.
    pub(super) fn last(&self, id: i64) -> Option<u64> {
        self.by_id.get(&id).map(|indexes| indexes.last)
    }

    /// Whether the log revokes this lease, and then grants another one with its ID.
    pub(super) fn is_replaced(&self, id: i64) -> bool {
        self.by_id.get(&id).is_some_and(|indexes| indexes.before_grant.is_some())
    }
}
