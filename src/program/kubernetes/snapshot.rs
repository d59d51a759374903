//! Reads the keys in a snapshot file, and copies a part of their history to another one.

use std::collections::HashMap;
use std::io::Write;
use std::path::Path;

use bytes::Bytes;
use kvorum::pb::mvccpb::KeyValue;
use kvorum_member::etcd_files::bolt::read::Database;
use kvorum_member::etcd_files::bolt::write::{Plan, Writer};
use kvorum_member::etcd_files::decode::{self, DecodeError};
use kvorum_member::etcd_files::encode::Rest;
use kvorum_member::etcd_files::file::SnapshotFile;
use kvorum_member::etcd_files::{Bucket, Digest};
use kvorum_member::mvcc::Revision;
use prost::Message as _;

/// A copy is written in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;

/// All methods block, and none changes the file.
pub(super) struct Snapshot {
    file: SnapshotFile,
    database: Database,
}

/// One put or delete. That of a delete has only the key.
pub(super) struct Record {
    pub(super) revision: Revision,
    pub(super) is_delete: bool,
    pub(super) kv: KeyValue,
}

/// The revisions at which the keys of a snapshot can be read.
#[derive(Clone, Copy)]
pub(super) struct Revisions {
    pub(super) oldest: i64,
    pub(super) newest: i64,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error("{0}")]
    Other(String),
}

impl Snapshot {
    /// A database that was copied from etcd's data directory has no hash, and is accepted too.
    pub(super) fn open(path: &Path) -> Result<Snapshot, String> {
        let file = SnapshotFile::open(path).map_err(|error| error.to_string())?;
        if file.has_hash() {
            file.check_hash().map_err(|error| error.to_string())?;
        }
        let database = file.database().map_err(|error| {
            format!("{error}. Give the .db file of a failed test, or a file of `etcdctl snapshot save` that is not compressed")
        })?;
        Ok(Snapshot { file, database })
    }

    /// Visits all records, the oldest first.
    pub(super) fn read(
        &self,
        mut visit: impl FnMut(Record) -> Result<(), String>,
    ) -> Result<Revisions, String> {
        let contents = decode::read(&self.database, |revision, is_delete, bytes| {
            let kv = KeyValue::decode(bytes).map_err(|error| error.to_string());
            kv.and_then(|kv| visit(Record { revision, is_delete, kv })).map_err(ReadError::Other)
        });
        match contents {
            Ok(contents) => Ok(Revisions {
                oldest: contents.compact_revision.max(1),
                newest: contents.revision(),
            }),
            Err(ReadError::Decode(error)) => Err(self.file.content_error(error).to_string()),
            Err(ReadError::Other(error)) => Err(error),
        }
    }

    /// Writes a snapshot that has only these revisions, and no users, alarms or leases. `change` can change a key, or
    /// leave it out. It is called twice for each record.
    pub(super) fn copy(
        &self,
        revisions: Revisions,
        change: impl Fn(KeyValue) -> Option<KeyValue>,
        target: &mut impl Write,
    ) -> Result<(), String> {
        let mut at_oldest: HashMap<Bytes, Revision> = HashMap::new();
        self.read(|Record { revision, is_delete, kv }| {
            if revision.main > revisions.oldest {
                return Ok(());
            }
            if is_delete {
                at_oldest.remove(&kv.key);
            } else {
                at_oldest.insert(Bytes::copy_from_slice(&kv.key), revision);
            }
            Ok(())
        })?;
        let keep = |Record { revision, is_delete, kv }| {
            let is_later = revisions.oldest < revision.main && revision.main <= revisions.newest;
            if !is_later && at_oldest.get(&kv.key) != Some(&revision) {
                return None;
            }
            let kv = KeyValue { lease: 0, ..change(kv)? };
            Some((revision.record_key(is_delete), kv.encode_to_vec()))
        };
        let mut rest = Rest::default();
        rest.head.compact_revision = revisions.oldest;
        let plan = self.write(Writer::planning(), &rest, &keep, &mut |_| Ok(()))?;
        let mut digest = Digest::new();
        let mut write = |bytes: &[u8]| target.write_all(bytes).map_err(|error| error.to_string());
        self.write(Writer::writing(plan), &rest, &keep, &mut |bytes| {
            digest.add(bytes);
            write(bytes)
        })?;
        write(&digest.finish())
    }

    /// One of the two passes of a [`Writer`]. `keep` returns the row of a record.
    fn write(
        &self,
        mut writer: Writer,
        rest: &Rest,
        keep: &dyn Fn(Record) -> Option<(Vec<u8>, Vec<u8>)>,
        output: &mut dyn FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<Plan, String> {
        for bucket in Bucket::ALL {
            let mut add = |key: &[u8], value: &[u8]| {
                writer.row(key, value).map_err(|error| error.to_string())?;
                std::iter::from_fn(|| writer.take(PIECE_BYTES)).try_for_each(|piece| output(&piece))
            };
            if bucket == Bucket::Key {
                self.read(|record| keep(record).map_or(Ok(()), |(key, value)| add(&key, &value)))?;
            }
            rest.rows(bucket).try_for_each(|(key, value)| add(&key, &value))?;
            writer.end_bucket(bucket.name()).map_err(|error| error.to_string())?;
        }
        let plan = writer.end().map_err(|error| error.to_string())?;
        output(&writer.take(writer.ready_bytes()).unwrap_or_default())?;
        Ok(plan)
    }
}
