//! Records: encoded key versions, for checkpoints and snapshots.
//!
//! A record consists of a revision, a tombstone flag, and an encoded `mvccpb.KeyValue`: the whole
//! version for a put, only the key for a tombstone. etcd's `key` bucket stores it under this key:
//!
//! ```text
//! 8 bytes main, big-endian | '_' | 8 bytes sub, big-endian | 't' if a tombstone
//! ```
//!
//! The records in revision order, the store's revision and its compact revision are enough to
//! rebuild the store: see [`super::restore`].

use bytes::Bytes;
use prost::Message;

use super::{Change, Revision, Version};
use crate::pb::mvccpb::KeyValue;
use crate::values::{Kv, ReadError, read_all_with};

/// A record: its revision, whether it is a tombstone, and the encoded `KeyValue`.
pub(crate) type Record = (Revision, bool, Bytes);
/// A record whose `KeyValue` may be on disk.
pub(crate) type StoredRecord = (Revision, bool, Kv);

impl Change {
    /// The change that created `version`, a version of `key`, and replaced `prev`.
    pub(super) fn new(key: &[u8], version: &Version, prev: Option<&Version>) -> Change {
        Change {
            lease: version.lease,
            prev: prev.map(|prev| prev.kv.clone()),
            again: prev.is_some_and(|prev| prev.revision.main == version.revision.main),
            ..Change::bare(key, version.revision, (!version.is_tombstone()).then_some(&version.kv))
        }
    }

    /// The put of this encoded version, or else a delete, without its lease and the version that it replaced.
    /// It is only for watchers, which read the lease from the encoded version.
    pub(super) fn bare(key: &[u8], revision: Revision, put: Option<&Kv>) -> Change {
        let kv = put.cloned().unwrap_or_else(|| {
            let (key, mod_revision) = (Bytes::copy_from_slice(key), revision.main);
            Kv::Memory(encode(&KeyValue { key, mod_revision, ..KeyValue::default() }))
        });
        let key = match &kv {
            Kv::Memory(kv) => key_within(kv, key.len()),
            Kv::Disk(_) => Bytes::copy_from_slice(key),
        };
        Change { revision, key, deleted: put.is_none(), kv, lease: 0, prev: None, again: false }
    }

    /// The record to store for this change: the new version, or, for a delete, a `mvccpb.KeyValue`
    /// with only the key.
    pub(crate) fn record(&self) -> Kv {
        if self.deleted { tombstone(&self.key) } else { self.kv.clone() }
    }

    /// The length of the value that was put, in bytes; 0 for a delete, and for a version on disk.
    pub(crate) fn value_len(&self) -> usize {
        let kv = self.kv.in_memory().map(|kv| KeyValue::decode(kv.clone()));
        kv.and_then(Result::ok).map_or(0, |kv| kv.value.len())
    }
}

/// Builds the record of `version`, a version of `key`.
#[cfg(test)]
pub(super) fn record(key: &[u8], version: &Version) -> StoredRecord {
    let deleted = version.is_tombstone();
    (version.revision, deleted, if deleted { tombstone(key) } else { version.kv.clone() })
}

/// Reads the bytes of records. Blocks if some are on disk.
///
/// # Errors
/// A record cannot be read.
pub(crate) fn read_records(records: Vec<StoredRecord>) -> Result<Vec<Record>, ReadError> {
    read_records_with(records, &mut || {})
}

/// Like [`read_records`], and calls `between` after each read of a file.
pub(crate) fn read_records_with(
    records: Vec<StoredRecord>,
    between: &mut dyn FnMut(),
) -> Result<Vec<Record>, ReadError> {
    let (heads, kvs): (Vec<_>, _) =
        records.into_iter().map(|(revision, tombstone, kv)| ((revision, tombstone), kv)).unzip();
    let records = heads.into_iter().zip(read_all_with(kvs, None, between)?);
    Ok(records.map(|((revision, tombstone), kv)| (revision, tombstone, kv)).collect())
}

/// The stored value of a tombstone for `key`.
pub(super) fn tombstone(key: &[u8]) -> Kv {
    let key = Bytes::copy_from_slice(key);
    Kv::Memory(encode(&KeyValue { key, ..KeyValue::default() }))
}

/// The key of an encoded `KeyValue`; empty if there is none. The key is the first field.
pub(crate) fn key_of(kv: &[u8]) -> &[u8] {
    const KEY_TAG: u8 = 0x0a;
    let Some((&KEY_TAG, mut rest)) = kv.split_first() else { return &[] };
    let len = prost::decode_length_delimiter(&mut rest).unwrap_or_default();
    rest.get(..len).unwrap_or_default()
}

/// Encodes `kv` in one allocation of exactly the needed size.
pub(super) fn encode(kv: &KeyValue) -> Bytes {
    Bytes::from(kv.encode_to_vec())
}

/// The key of an encoded `KeyValue`, as a slice of it. The key is the first field.
fn key_within(kv: &Bytes, key_len: usize) -> Bytes {
    let start = key_start(key_len);
    kv.slice(start..start + key_len)
}

/// Where a key of this length starts in an encoded `KeyValue`.
fn key_start(key_len: usize) -> usize {
    if key_len == 0 { 0 } else { 1 + prost::length_delimiter_len(key_len) }
}

/// The size of the record of `version`, a version of `key`: its revision key and its value. Each
/// write and compaction needs it, so it is computed without building the record.
pub(super) fn size_bytes(key: &[u8], version: &Version) -> u64 {
    if version.is_tombstone() {
        (REVISION_KEY_BYTES + 1 + key_start(key.len()) + key.len()) as u64
    } else {
        record_bytes(version.kv.len())
    }
}

/// The size of a record whose encoded value has this length. A tombstone takes one byte more.
pub(crate) fn record_bytes(kv_len: usize) -> u64 {
    (REVISION_KEY_BYTES + kv_len) as u64
}

/// The length of a record's revision key, without the tombstone marker.
const REVISION_KEY_BYTES: usize = 17;

impl Revision {
    /// The key under which etcd stores the record of this revision. Keys sort in revision order.
    pub fn record_key(self, tombstone: bool) -> Vec<u8> {
        let mut key = Vec::with_capacity(REVISION_KEY_BYTES + usize::from(tombstone));
        self.append_record_key(tombstone, &mut key);
        key
    }

    /// Appends [`Revision::record_key`] to `out`.
    pub(crate) fn append_record_key(self, tombstone: bool, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.main.to_be_bytes());
        out.push(b'_');
        out.extend_from_slice(&self.sub.to_be_bytes());
        if tombstone {
            out.push(b't');
        }
    }
}

/// Reads the bytes of a record.
#[cfg(test)]
pub(super) fn read((revision, tombstone, kv): StoredRecord) -> Record {
    (revision, tombstone, kv.read().expect("a record that can be read"))
}
