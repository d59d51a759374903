//! The transitions of [`Store`], without a thread.

use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use super::tests::FullDisk;
use crate::storage::{
    FaultyDisk, Generations, Layout, MemoryGenerations, MemoryStorage, Storage, StorageError,
};
use crate::values::KvFile;

/// Reopens an empty checkpoint, or reports damage.
enum Reopening {
    Succeeds,
    FindsDamage,
}

impl Generations for Reopening {
    fn begin(&mut self, layout: Layout) -> Result<Box<dyn Storage>, StorageError> {
        MemoryGenerations.begin(layout)
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        match self {
            Reopening::Succeeds => Ok(Box::new(MemoryStorage::new())),
            Reopening::FindsDamage => {
                Err(StorageError::Damaged { dir: "ckpt-1".into(), detail: "a test".to_owned() })
            }
        }
    }

    fn discard(&mut self) {}
}

fn closed_on_a_full_disk() -> Store {
    let disk = FaultyDisk::new();
    disk.fill_after(0);
    let mut store = Store::Open(Box::new(disk.open()));
    store.close_after_full_disk();
    store
}

#[test]
fn a_store_is_reopened_when_its_disk_has_space_again() {
    let mut store = closed_on_a_full_disk();
    store.try_reopen(&mut FullDisk);
    assert!(matches!(store, Store::ClosedWhileFull { .. }));
    store.try_reopen(&mut Reopening::Succeeds);
    assert!(store.is_open());
}

#[test]
fn a_store_whose_sync_has_failed_is_never_reopened() {
    let disk = FaultyDisk::new();
    let mut storage = disk.open();
    disk.fill_after(u64::MAX);
    disk.fail_sync_after(0);
    assert!(storage.sync().unwrap_err().is_full());
    let mut store = Store::Open(Box::new(storage));
    store.close_after_full_disk();
    store.try_reopen(&mut Reopening::Succeeds);
    assert!(matches!(store, Store::Damaged { .. }));
}

#[test]
fn only_a_replacement_ends_damage_that_reopening_has_found() {
    let mut store = closed_on_a_full_disk();
    store.try_reopen(&mut Reopening::FindsDamage);
    store.try_reopen(&mut Reopening::Succeeds);
    assert!(matches!(store, Store::Damaged { .. }));
    store.replace(Box::new(MemoryStorage::new()));
    assert!(store.is_open());
}

#[test]
fn a_closed_store_keeps_its_version_file_until_it_is_replaced() {
    let file = Arc::new(KvFile::simulated(Bytes::new()));
    let mut store = Store::ClosedWhileFull { file: Some(Arc::clone(&file)) };
    store.try_reopen(&mut FullDisk);
    store.try_reopen(&mut Reopening::FindsDamage);
    let retired = store.replace(Box::new(MemoryStorage::new())).unwrap();
    assert!(Arc::ptr_eq(&retired, &file));
}
