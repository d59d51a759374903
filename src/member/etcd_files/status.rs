//! The values that `snapshot status` prints, identical to those of `etcdutl snapshot status`.

use std::collections::HashSet;

use super::bolt::read::Database;
use super::decode::{DecodeError, bad_row, record_key};
use super::{Bucket, meta};
use crate::mvcc::check_record;

/// Summary of a snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// CRC-32C of all rows of all buckets, including the names of the buckets.
    pub hash: u32,
    /// The main revision of the newest row of a key. 0 if there is none.
    pub revision: i64,
    /// Number of keys at that revision.
    pub total_key: u64,
    /// The length of the database, in bytes.
    pub total_size: u64,
    /// The lowest etcd version that can read the file. Empty before etcd 3.6.
    pub version: String,
}

/// Reads a whole file. Holds the names of all existing keys in memory.
///
/// # Errors
/// The file is damaged, or not etcd's.
pub fn status(database: &Database) -> Result<Status, DecodeError> {
    let mut status = Status {
        hash: 0,
        revision: 0,
        total_key: 0,
        total_size: database.size_bytes(),
        version: String::new(),
    };
    let mut keys: HashSet<Box<[u8]>> = HashSet::new();
    let mut scan = database.scan()?;
    let buckets = scan.buckets()?;
    if !buckets.iter().any(|bucket| bucket.name == Bucket::Meta.name()) {
        return Err(DecodeError::NoBucket(Bucket::Meta.name()));
    }
    for bucket in &buckets {
        status.hash = crc32c::crc32c_append(status.hash, &bucket.name);
        let named = Bucket::named(&bucket.name);
        let mut rows = scan.rows(bucket)?;
        while let Some(row) = rows.next()? {
            status.hash = crc32c::crc32c_append(status.hash, row.key);
            status.hash = crc32c::crc32c_append(status.hash, row.value);
            match named {
                Some(Bucket::Key) => {
                    let (revision, tombstone) = record_key(row.key).ok_or_else(|| {
                        bad_row(Bucket::Key, row.key, "the key is not a revision")
                    })?;
                    status.revision = revision.main;
                    let key = check_record(revision, tombstone, row.value)?;
                    if tombstone {
                        keys.remove(key);
                    } else {
                        keys.insert(key.into());
                    }
                }
                Some(Bucket::Meta) if row.key == meta::STORAGE_VERSION.as_bytes() => {
                    status.version = String::from_utf8_lossy(row.value).into_owned();
                }
                _ => {}
            }
        }
    }
    scan.end()?;
    status.total_key = keys.len() as u64;
    Ok(status)
}
