//! Multi-version concurrency control: keys, their versions, and their history.
//!
//! Every write gets a *revision*, a number that counts the writes of the whole store. A key has a
//! chain of versions, one for each write that changed it. A delete ends a *generation* with a
//! tombstone, and the next put starts a new generation:
//!
//! ```text
//! revision      2        3        4        5        6
//! "a"        put v1   put v2              delete
//! "b"                          put v1             put v2
//!
//! read at 3:  a = v2                 create_revision 2, version 2
//! read at 4:  a = v2, b = v1
//! read at 5:  b = v1
//! ```
//!
//! Clients can read any revision, and watch from any revision, until it is compacted.
//!
//! This module is pure: it uses no clock, threads, randomness, files or sockets. The same calls on
//! equal stores give the same results on every member.
//!
//! The terms are etcd's: [`Revision`], [`KeyRange`] (a request's `key` and `range_end`),
//! [`Version`] (what a reader sees), [`Change`] (what a watcher sees).

mod by_revision;
mod chain;
mod fields;
mod hash;
mod history;
mod jump;
mod keys;
mod older;
mod record;
mod restore;
mod store;
mod tree;
pub mod watch;

#[cfg(test)]
mod tests;

use bytes::Bytes;

use crate::values::Kv;

pub(crate) use by_revision::RevisionWalk;
pub(crate) use hash::HashKv;
pub use jump::is_after_missing_jump;
pub(crate) use jump::{CLOCK_REVISION_MIN, JUMP_REVISION_MAX};
pub(crate) use record::read_records_with;
pub(crate) use record::{Record, StoredRecord, key_of, read_records, record_bytes};
pub use restore::Restore;
pub(crate) use restore::{Checked, Checker, RestoreError, check as check_record};
pub use store::Store;
pub(crate) use store::WriteTxn;

/// Identifies a change: the write, and the change's position within that write.
///
/// Clients see only `main` (`mod_revision`, `create_revision`, header revision).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Revision {
    /// Counts the writes of the store; the first one is 2.
    pub main: i64,
    /// Counts the changes within a write, in order, from 0.
    pub sub: i64,
}

impl Revision {
    /// The revision `main`, change `sub`.
    pub fn new(main: i64, sub: i64) -> Revision {
        Revision { main, sub }
    }
}

/// Where a [`KeyRange`] ends. Later ends are greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RangeEnd {
    /// The range is a single key.
    Single,
    /// Just before this key.
    Before(Bytes),
    /// The range has no end: it contains all keys from the start on.
    Open,
}

impl RangeEnd {
    /// Whether `key` is before this end, for a range that starts at `start`.
    fn is_after(&self, start: &[u8], key: &[u8]) -> bool {
        match self {
            RangeEnd::Single => key <= start,
            RangeEnd::Before(end) => key < end.as_ref(),
            RangeEnd::Open => true,
        }
    }
}

/// A range of keys: one key, `[start, end)`, or everything from `start` on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key of the range.
    pub(crate) start: Bytes,
    /// Where it ends.
    pub(crate) end: RangeEnd,
}

impl KeyRange {
    /// The range that contains only `key`.
    pub(crate) fn single(key: Bytes) -> KeyRange {
        KeyRange { start: key, end: RangeEnd::Single }
    }

    /// Converts a request's `key` and `range_end`. An empty `range_end` means the single key, one
    /// zero byte means all keys `>= key`, and any other value is the exclusive end. If `range_end
    /// <= key`, the range is empty, which is not an error.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> KeyRange {
        let end = match range_end.as_ref() {
            b"" => RangeEnd::Single,
            b"\0" => RangeEnd::Open,
            _ => RangeEnd::Before(range_end),
        };
        KeyRange { start: key, end }
    }

    /// Whether the range contains `key`.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start.as_ref() <= key && self.end.is_after(&self.start, key)
    }

    /// Whether the range can contain no key.
    pub(crate) fn is_empty(&self) -> bool {
        !self.contains(&self.start)
    }
}

/// One version of a key, as readers see it. Readers do not see tombstones as versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The revision of the change that created this version.
    pub(crate) revision: Revision,
    /// The revision of the put that started this generation of the key.
    pub(crate) create_revision: i64,
    /// Counts the puts of this generation, from 1.
    pub(crate) version: i64,
    /// The lease of this version; 0 if it has none.
    pub(crate) lease: i64,
    /// The encoded `mvccpb.KeyValue`, identical to the bytes that etcd stores and sends.
    pub(crate) kv: Kv,
}

/// One change in the history. Cloning copies only handles, not the key or value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub(crate) revision: Revision,
    /// The key that changed.
    pub(crate) key: Bytes,
    /// `true` for a delete, `false` for a put.
    pub(crate) deleted: bool,
    /// The encoded `mvccpb.KeyValue` as sent in an event: the new version, or, for a delete, only
    /// the key and `mod_revision`.
    pub(crate) kv: Kv,
    /// The lease of the new version; 0 if it has none.
    pub(crate) lease: i64,
    /// The encoded version that this change replaced; `None` if the key did not exist.
    pub(crate) prev: Option<Kv>,
    /// Whether `prev` has the same main revision. Nested transactions can put and then delete a key
    /// in one revision.
    pub(crate) again: bool,
}
