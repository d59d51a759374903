//! Builds the key-value store from the versions of a checkpoint.
//!
//! A starting member serves nothing until this is done, so two threads can share the work:
//!
//! ```text
//! a second thread: reads, decompresses and checks ── batches ──▶ the caller: builds the tree
//! ```

use std::ops::ControlFlow;
use std::sync::mpsc;
use std::{mem, panic, thread};

use super::{RecoverError, STEP_BYTES, version};
use crate::mvcc::{Checked, Checker, Restore, Store, read_records};
use crate::storage::{Storage, Table};
use crate::values::ReadError;

/// A batch ends with the record that makes it this large, in bytes.
const BATCH_BYTES: usize = 96 << 10;
/// Maximum batches that wait for the caller.
const BATCHES_WAITING_MAX: usize = 8;

/// Adds all versions to `restore`.
pub(super) fn alone(storage: &dyn Storage, restore: &mut Restore) -> Result<(), RecoverError> {
    read(storage, restore.checker(), |record, _| restore.insert(record))
}

/// Like [`alone`], with a second thread if one can be started.
pub(super) fn in_parallel(
    storage: &(dyn Storage + Sync),
    restore: &mut Restore,
) -> Result<(), RecoverError> {
    let checker = restore.checker();
    thread::scope(|scope| {
        // A send fails only after a panic of the caller, which `scope` passes on.
        let (sender, batches) = mpsc::sync_channel(BATCHES_WAITING_MAX);
        let send_all = move || {
            let (mut batch, mut batch_bytes) = (Vec::new(), 0);
            read(storage, checker, |record, read_bytes| {
                batch.push(record);
                // Without an index, the values are read too, and the batch keeps them in memory.
                batch_bytes += size_of::<Checked>() + read_bytes;
                if batch_bytes >= BATCH_BYTES {
                    let next = Vec::with_capacity(batch.len());
                    let _ = sender.send(mem::replace(&mut batch, next));
                    batch_bytes = 0;
                }
            })?;
            let _ = sender.send(batch);
            Ok(())
        };
        let builder = thread::Builder::new().name("kvorum-load".to_owned());
        let Ok(reader) = builder.spawn_scoped(scope, send_all) else {
            return alone(storage, restore);
        };
        batches.into_iter().flatten().for_each(|record| restore.insert(record));
        reader.join().unwrap_or_else(|cause| panic::resume_unwind(cause))
    })
}

/// Passes each version to `visit`, with the number of bytes that were read for it.
fn read(
    storage: &dyn Storage,
    mut checker: Checker,
    mut visit: impl FnMut(Checked, usize),
) -> Result<(), RecoverError> {
    let mut checked = Ok(());
    storage.scan_versions(&mut |key, value, place| {
        let read_bytes = value.len();
        checked = version(key, value)
            .map_err(invalid)
            .and_then(|record| checker.check(record, place).map_err(invalid))
            .map(|record| visit(record, read_bytes));
        if checked.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    checked
}

/// Reads the values of all versions that are not compacted.
pub(super) fn read_needed(store: &Store) -> Result<(), ReadError> {
    let mut walk = store.walk();
    while !walk.is_done() {
        if read_records(walk.take_some())?.is_empty() {
            walk.step(store, usize::MAX, STEP_BYTES);
        }
    }
    Ok(())
}

/// The error for versions that do not form a store.
pub(super) fn invalid(reason: impl std::fmt::Display) -> RecoverError {
    RecoverError::Record { table: Table::Mvcc, reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::mvcc::Record;
    use crate::snapshot::records::append;
    use crate::storage::{Batch, MemoryStorage};

    /// A store with more records than can wait for the caller, and these records.
    fn written() -> (Store, Vec<Record>) {
        let mut store = Store::new();
        for number in 0..3 * BATCHES_WAITING_MAX * BATCH_BYTES / 1000 {
            let mut write = store.write();
            write.put(format!("key {}", number * 7 % 500).into(), vec![7; 1000].into(), 0);
            write.commit();
        }
        let records = store.records().collect();
        (store, records)
    }

    /// The results of one thread and of two.
    fn loaded(records: &[Record], revision: i64) -> [Result<Vec<Record>, String>; 2] {
        let mut storage = MemoryStorage::new();
        append(&mut storage, &mut records.iter().cloned()).unwrap();
        storage.write(Batch::new()).unwrap();
        [false, true].map(|is_parallel| {
            let mut restore = Restore::new(revision, -1).unwrap();
            let added = if is_parallel {
                in_parallel(&storage, &mut restore)
            } else {
                alone(&storage, &mut restore)
            };
            added.map(|()| restore.finish().records().collect()).map_err(|error| error.to_string())
        })
    }

    #[test]
    fn every_version_is_loaded_once_and_in_order() {
        let (store, records) = written();
        for count in [0, 1, records.len()] {
            for found in loaded(&records[..count], store.revision()) {
                assert!(found.unwrap() == records[..count], "{count} records");
            }
        }
    }

    #[test]
    fn an_invalid_version_is_reported_wherever_it_is() {
        let (store, records) = written();
        for at in [0, records.len() / 2, records.len() - 1] {
            let mut records = records.clone();
            records[at].2 = Bytes::from_static(b"\xff");
            let expected = format!("record {}.0: not a valid KeyValue", records[at].0.main);
            for found in loaded(&records, store.revision()) {
                let error = found.map(drop).unwrap_err();
                assert!(error.ends_with(&expected), "{error}");
            }
        }
    }
}
