//! Copies the key versions of etcd's database to a checkpoint. An operator waits for it, so two threads share the work:
//!
//! ```text
//! a second thread: reads and checks the file ── batches ──▶ the caller: compresses and writes
//! ```

use std::sync::mpsc::{self, SyncSender};
use std::{mem, panic, thread};

use bytes::Bytes;

use super::StageError;
use super::source::Source;
use crate::etcd_files::decode::{self, Contents, DecodeError};
use crate::invariant::violated;
use crate::mvcc::{Record, Revision};
use crate::snapshot::records;
use crate::storage::{Pace, Storage};

/// A batch ends before the record that would make its values larger than this, in bytes.
const BATCH_BYTES: usize = 96 << 10;
/// It also ends at this many records, which can be empty.
const BATCH_RECORDS_MAX: usize = 2048;
/// Maximum batches that wait for the caller.
const BATCHES_WAITING_MAX: usize = 8;

/// Consecutive records.
struct Batch {
    /// The revision of each record, whether it is a tombstone, and the length of its `KeyValue`.
    heads: Vec<(Revision, bool, usize)>,
    /// The `KeyValue`s, one after the other.
    kvs: Vec<u8>,
}

impl Batch {
    fn new() -> Batch {
        Batch { heads: Vec::new(), kvs: Vec::with_capacity(BATCH_BYTES) }
    }

    fn has_room_for(&self, kv: &[u8]) -> bool {
        self.heads.is_empty()
            || self.heads.len() < BATCH_RECORDS_MAX && self.kvs.len() + kv.len() <= BATCH_BYTES
    }

    fn into_records(self) -> impl Iterator<Item = Record> {
        let mut kvs = Bytes::from(self.kvs);
        let record = move |(revision, tombstone, len)| (revision, tombstone, kvs.split_to(len));
        self.heads.into_iter().map(record)
    }
}

/// Why the second thread has ended early.
enum Interrupted {
    Decode(DecodeError),
    /// The caller has failed, and takes no more batches.
    Abandoned,
}

impl From<DecodeError> for Interrupted {
    fn from(error: DecodeError) -> Interrupted {
        Interrupted::Decode(error)
    }
}

/// Appends all key versions to a new checkpoint. `progress` receives the number of those that were written.
pub(super) fn versions(
    source: &Source,
    storage: &mut dyn Storage,
    progress: &mut dyn FnMut(u64),
) -> Result<(), StageError> {
    let Source { file, contents, .. } = source;
    let (written, read) = thread::scope(|scope| {
        let (sender, batches) = mpsc::sync_channel(BATCHES_WAITING_MAX);
        let builder = thread::Builder::new().name("kvorum-restore".to_owned());
        let reader = builder.spawn_scoped(scope, move || read(source, &sender));
        let reader = reader.map_err(StageError::Thread)?;
        let mut count = 0;
        let mut records = batches.into_iter().flat_map(|batch: Batch| {
            progress(count);
            count += batch.heads.len() as u64;
            batch.into_records()
        });
        storage.set_pace(Pace::Full);
        let written = records::append(storage, &mut records);
        storage.set_pace(Pace::Usual);
        // After an error, this ends the second thread.
        drop(records);
        let read = reader.join().unwrap_or_else(|cause| panic::resume_unwind(cause));
        Ok::<_, StageError>((written, read))
    })?;
    written?;
    match read {
        // The second pass must have read the same data as the first, in `Source::open`.
        Ok(read) if read.rolling == contents.rolling && read.records == contents.records => Ok(()),
        Ok(_) => Err(StageError::Changed(file.path().to_owned())),
        Err(Interrupted::Decode(error)) => Err(file.content_error(error).into()),
        Err(Interrupted::Abandoned) => violated("an append that succeeds takes all records"),
    }
}

fn read(source: &Source, batches: &SyncSender<Batch>) -> Result<Contents, Interrupted> {
    let send = |batch| batches.send(batch).map_err(|_| Interrupted::Abandoned);
    let mut batch = Batch::new();
    let contents = decode::read(&source.database, |revision, tombstone, kv| {
        if !batch.has_room_for(kv) {
            send(mem::replace(&mut batch, Batch::new()))?;
        }
        batch.heads.push((revision, tombstone, kv.len()));
        batch.kvs.extend_from_slice(kv);
        Ok::<_, Interrupted>(())
    })?;
    send(batch)?;
    Ok(contents)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::FileExt as _;

    use prost::Message as _;
    use tempfile::NamedTempFile;

    use super::*;
    use crate::etcd_files::bolt::write::tests::file;
    use crate::pb::mvccpb::KeyValue;
    use crate::storage::{MemoryStorage, Table};

    /// A database with more records than can wait for the caller, and these records. Some are larger than a batch.
    fn database() -> (NamedTempFile, Vec<Record>) {
        let record = |main: i64| {
            let len = if main % 1000 == 0 { 2 * BATCH_BYTES } else { main as usize % 300 };
            let (key, value) = ("key".into(), vec![b'v'; len].into());
            let kv = KeyValue {
                key,
                value,
                create_revision: 1,
                mod_revision: main,
                version: 1,
                lease: 0,
            };
            (Revision { main, sub: 0 }, false, Bytes::from(kv.encode_to_vec()))
        };
        let records: Vec<Record> = (1..8000).map(record).collect();
        let rows = records.iter().map(|(at, _, kv)| (at.record_key(false).into(), kv.clone()));
        let mut written = NamedTempFile::new().unwrap();
        written.write_all(&file(&[("key", rows.collect()), ("meta", Vec::new())])).unwrap();
        (written, records)
    }

    #[test]
    fn each_record_is_copied_once_and_in_order() {
        let ((written, expected), mut storage) = (database(), MemoryStorage::new());
        versions(&Source::open(written.path(), true).unwrap(), &mut storage, &mut drop).unwrap();
        let mut found = Vec::new();
        let scanned = storage.scan(Table::Mvcc, b"", b"", &mut |key, value| {
            found.push(records::version(key, value).unwrap());
            std::ops::ControlFlow::Continue(())
        });
        assert!(scanned.is_ok() && found == expected);
    }

    #[test]
    fn a_failure_of_either_thread_ends_both_and_is_reported() {
        let (written, expected) = database();
        let source = Source::open(written.path(), true).unwrap();
        let error =
            |storage: &mut MemoryStorage| versions(&source, storage, &mut drop).unwrap_err();
        let mut used = MemoryStorage::new();
        records::append(&mut used, &mut expected.last().cloned().into_iter()).unwrap();
        assert!(error(&mut used).to_string().contains("order"));

        let content = std::fs::read(written.path()).unwrap();
        let in_value = content.windows(20).rposition(|bytes| bytes == [b'v'; 20]).unwrap();
        written.as_file().write_all_at(b"w", in_value as u64).unwrap();
        assert!(matches!(error(&mut MemoryStorage::new()), StageError::Changed(_)));
        written.as_file().set_len(content.len() as u64 / 2).unwrap();
        assert!(matches!(error(&mut MemoryStorage::new()), StageError::File(_)));
    }
}
