use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use tempfile::TempDir;

use super::record::{PIECE_BYTES, stored_key};
use super::*;
use crate::os::file_lock::{self, FileLock};

const LAYOUTS: [Layout; 2] = [Layout::Sled, Layout::File];
/// Longer than any operation in these tests takes on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

type Records = Vec<(Vec<u8>, Bytes)>;

fn records_between(storage: &dyn Storage, table: Table, from: &[u8], to: &[u8]) -> Records {
    let mut records = Vec::new();
    let scanned = storage.scan(table, from, to, &mut |key, value| {
        records.push((key.to_vec(), value));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    records
}

fn records(storage: &dyn Storage, table: Table) -> Records {
    records_between(storage, table, b"", b"")
}

fn keys(records: &Records) -> Vec<&[u8]> {
    records.iter().map(|(key, _)| &key[..]).collect()
}

fn put(storage: &mut dyn Storage, key: &[u8], value: impl Into<Bytes>) {
    let mut batch = Batch::new();
    batch.put(Table::Lease, key.to_vec(), value);
    storage.write(batch).unwrap();
}

/// Bytes that depend on their position, so that pieces in the wrong order are detected.
fn long_value(len: usize, seed: usize) -> Bytes {
    (0..len).map(|at| ((at + seed) * 31 % 251) as u8).collect()
}

/// Runs a test on every kind of storage.
fn on_each(test: fn(&mut dyn Storage)) {
    test(&mut MemoryStorage::new());
    for layout in LAYOUTS {
        test(&mut FaultyDisk::with(layout).open());
        let dir = TempDir::new().unwrap();
        test(&mut SledStorage::open_or_create(&checkpoint(&dir), layout).unwrap());
    }
}

/// Runs a test on every kind of storage that can be opened again.
fn on_each_disk(layouts: &[Layout], test: fn(open: &dyn Fn() -> Box<dyn Storage>)) {
    for &layout in layouts {
        let disk = FaultyDisk::with(layout);
        test(&|| Box::new(disk.open()));
        let dir = TempDir::new().unwrap();
        drop(SledStorage::open_or_create(&checkpoint(&dir), layout).unwrap());
        test(&|| Box::new(SledStorage::open(&checkpoint(&dir)).unwrap()));
    }
}

#[test]
fn what_was_written_is_read() {
    on_each(|storage| {
        put(storage, b"a", "1");
        put(storage, b"b", "2");
        put(storage, b"a", "");
        assert_eq!(storage.get(Table::Lease, b"a").unwrap(), Some(Bytes::new()));
        assert_eq!(storage.get(Table::Lease, b"b").unwrap(), Some("2".into()));
        assert_eq!(storage.get(Table::Lease, b"").unwrap(), None);
        let mut batch = Batch::new();
        batch.delete(Table::Lease, "b");
        batch.delete(Table::Lease, "never there");
        batch.put(Table::Lease, "", "empty key");
        storage.write(batch).unwrap();
        storage.sync().unwrap();
        assert_eq!(
            records(storage, Table::Lease),
            [(b"".to_vec(), Bytes::from("empty key")), (b"a".to_vec(), Bytes::new())]
        );
    });
}

#[test]
fn tables_are_apart() {
    on_each(|storage| {
        let all = [
            Table::Head,
            Table::Lease,
            Table::Member,
            Table::RemovedMember,
            Table::Alarm,
            Table::Auth,
            Table::User,
            Table::Role,
        ];
        for table in all {
            let mut batch = Batch::new();
            batch.put(table, &b"\xff\xff"[..], format!("{table:?}"));
            batch.put(table, &b""[..], "");
            storage.write(batch).unwrap();
        }
        for table in all {
            let found = records(storage, table);
            assert_eq!(keys(&found), [&b""[..], b"\xff\xff"], "{table:?}");
            assert_eq!(found[1].1, format!("{table:?}"));
        }
    });
}

#[test]
fn a_scan_keeps_to_its_bounds() {
    on_each(|storage| {
        for key in ["a", "b", "b\0", "c"] {
            put(storage, key.as_bytes(), key);
        }
        type Case = (&'static [u8], &'static [u8], &'static [&'static [u8]]);
        let table: [Case; 7] = [
            (b"", b"", &[b"a", b"b", b"b\0", b"c"]),
            (b"b", b"", &[b"b", b"b\0", b"c"]),
            (b"", b"b", &[b"a"]),
            (b"b", b"c", &[b"b", b"b\0"]),
            (b"b", b"b", &[]),
            (b"c", b"a", &[]),
            (b"d", b"", &[]),
        ];
        for (from, to, expected) in table {
            assert_eq!(keys(&records_between(storage, Table::Lease, from, to)), expected);
        }
        let mut visited = 0;
        let scanned = storage.scan(Table::Lease, b"", b"", &mut |_, _| {
            visited += 1;
            if visited == 2 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        scanned.unwrap();
        assert_eq!(visited, 2);
    });
}

#[test]
fn long_values_come_back_whole() {
    on_each(|storage| {
        let lens = [0, 1, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES, 1_500_000, 10];
        for (seed, len) in lens.into_iter().enumerate() {
            // Use the same key, so that each value replaces the previous one.
            put(storage, b"k", long_value(len, seed));
            assert_eq!(storage.get(Table::Lease, b"k").unwrap(), Some(long_value(len, seed)));
        }
        put(storage, b"k\0\0\0\0", long_value(PIECE_BYTES * 3, 1));
        put(storage, b"k", long_value(PIECE_BYTES * 3, 2));
        let found = records(storage, Table::Lease);
        assert_eq!(keys(&found), [&b"k"[..], b"k\0\0\0\0"]);
        assert_eq!(found[0].1, long_value(PIECE_BYTES * 3, 2));
        assert_eq!(found[1].1, long_value(PIECE_BYTES * 3, 1));
    });
}

fn version_records(count: usize) -> impl Iterator<Item = (Bytes, VersionValue)> {
    (0..count).map(|at| (format!("{at:04}").into(), long_value(at * 10, at).into()))
}

fn put_head(storage: &mut dyn Storage) {
    let mut batch = Batch::new();
    batch.put(Table::Head, "head", "");
    storage.write(batch).unwrap();
}

#[test]
fn version_records_are_as_others_but_stay() {
    on_each(|storage| {
        assert_eq!(storage.last_version(), None);
        storage.append_versions(&mut version_records(500).take(200)).unwrap();
        put_head(storage);
        storage.append_versions(&mut version_records(500).skip(200)).unwrap();
        put_head(storage);
        storage.append_versions(&mut std::iter::empty()).unwrap();
        storage.sync().unwrap();
        let found = records(storage, Table::Mvcc);
        assert_eq!(found.len(), 500);
        for ((key, value), (expected_key, expected)) in found.iter().zip(version_records(500)) {
            let expected = expected.parts().concat();
            assert!(key[..] == expected_key && value[..] == expected);
        }
        assert_eq!(records_between(storage, Table::Mvcc, b"0100", b"0103").len(), 3);
        assert_eq!(storage.get(Table::Mvcc, b"0007").unwrap(), Some(long_value(70, 7)));
        assert_eq!(storage.get(Table::Mvcc, b"0007x").unwrap(), None);
        assert_eq!(records(storage, Table::Lease).len(), 0);
        let Some(last_version) = storage.last_version() else { return };
        assert_eq!(last_version, "0499");
        let mut batch = Batch::new();
        batch.delete(Table::Mvcc, "0499");
        batch.put(Table::Head, "head", "nothing of it happens");
        assert!(matches!(storage.write(batch), Err(StorageError::VersionOrder)));
        assert_eq!(storage.get(Table::Head, b"head").unwrap(), Some(Bytes::new()));
    });
}

#[test]
fn version_records_come_in_order() {
    on_each(|storage| {
        storage.append_versions(&mut version_records(9).skip(5)).unwrap();
        put_head(storage);
        if storage.last_version().is_some() {
            let refused = storage.append_versions(&mut version_records(7).skip(6));
            assert!(matches!(refused, Err(StorageError::VersionOrder)), "{refused:?}");
        }
    });
}

/// A crash between appending records and the next batch loses the records.
#[test]
fn version_records_count_with_the_next_batch() {
    on_each_disk(&LAYOUTS, |open| {
        for (count, counts) in [(10, false), (15, true), (20, false), (17, false), (30, true)] {
            let mut storage = open();
            let before = records(&*storage, Table::Mvcc).len();
            storage.append_versions(&mut version_records(count).skip(before)).unwrap();
            if counts {
                put_head(&mut *storage);
                storage.sync().unwrap();
            }
            drop(storage);
            let storage = open();
            let found = records(&*storage, Table::Mvcc);
            let expected = if counts { count } else { before };
            assert_eq!(found.len(), expected);
            assert!(
                found.iter().zip(version_records(count)).all(|(found, put)| found.0[..] == put.0)
            );
            let last = version_records(expected).last().map(|(key, _)| key);
            assert_eq!(storage.last_version(), last);
        }
    });
}

#[test]
fn damage_to_version_records_is_named() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open_or_create(&checkpoint(&dir), Layout::File).unwrap();
    storage.append_versions(&mut version_records(20)).unwrap();
    put_head(&mut storage);
    storage.sync().unwrap();
    let before = records(&storage, Table::Mvcc);
    assert_eq!(before.len(), 20);
    drop(storage);
    let path = checkpoint(&dir).join("frozen");
    let file = fs::read(&path).unwrap();
    let read = || -> Result<Records, StorageError> {
        let storage = SledStorage::open(&checkpoint(&dir))?;
        let mut records = Vec::new();
        storage.scan(Table::Mvcc, b"", b"", &mut |key, value| {
            records.push((key.to_vec(), value));
            ControlFlow::Continue(())
        })?;
        Ok(records)
    };
    let is_named = |error: StorageError| {
        assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
        assert!(error.to_string().contains("ckpt-1"), "{error}");
        assert!(error.to_string().contains("\"frozen\""), "{error}");
    };
    for at in (0..32).chain((32..file.len()).step_by(97)) {
        let mut spoiled = file.clone();
        spoiled[at] ^= 0x80;
        fs::write(&path, spoiled).unwrap();
        is_named(read().expect_err("a byte is another"));
    }
    fs::write(&path, &file[..file.len() - 1]).unwrap();
    is_named(read().expect_err("it is too short"));
    fs::remove_file(&path).unwrap();
    is_named(read().expect_err("it is missing"));
    fs::write(&path, [&file[..], b"what was never written"].concat()).unwrap();
    assert_eq!(read().unwrap(), before);
}

#[test]
fn a_key_that_is_too_long_changes_nothing() {
    on_each(|storage| {
        let mut batch = Batch::new();
        batch.put(Table::User, "a", "1");
        batch.put(Table::User, vec![b'k'; KEY_MAX_BYTES], "2");
        storage.write(batch.clone()).unwrap();
        batch.put(Table::User, "a", "3");
        batch.put(Table::User, vec![b'k'; KEY_MAX_BYTES + 1], "4");
        let error = storage.write(batch).unwrap_err();
        assert!(matches!(error, StorageError::KeyTooLong { table: Table::User, len: 4097 }));
        assert_eq!(storage.get(Table::User, b"a").unwrap(), Some("1".into()));
        put(storage, b"still", "usable");
    });
}

#[test]
fn a_batch_knows_its_size() {
    let mut batch = Batch::new();
    assert!(!batch.is_full());
    batch.put(Table::Lease, "key", "value");
    assert_eq!((batch.changes.len(), batch.size_bytes), (1, 8));
    batch.put(Table::Lease, "key", "v");
    assert_eq!((batch.changes.len(), batch.size_bytes), (1, 4));
    batch.delete(Table::Lease, "key");
    batch.delete(Table::User, "key");
    assert_eq!((batch.changes.len(), batch.size_bytes), (2, 6));
    batch.put(Table::Lease, "large", vec![0; BATCH_MAX_BYTES]);
    assert!(batch.is_full());
    let mut batch = Batch::new();
    for number in 0..BATCH_MAX_CHANGES {
        assert!(!batch.is_full());
        batch.delete(Table::Lease, vec![number as u8]);
    }
    assert!(batch.is_full());
}

#[test]
fn a_power_cut_loses_the_last_writes_but_never_parts_of_one() {
    let disk = FaultyDisk::new();
    let mut storage = disk.open();
    put(&mut storage, b"a", "synced");
    storage.sync().unwrap();
    put(&mut storage, b"b", "1");
    put(&mut storage, b"c", "2");
    put(&mut storage, b"a", "3");
    assert_eq!(disk.unsynced_writes(), 3);
    disk.power_cut(2);
    assert!(matches!(storage.get(Table::Lease, b"a"), Err(StorageError::Failed { .. })));
    let mut storage = disk.open();
    assert_eq!(keys(&records(&storage, Table::Lease)), [b"a", b"b", b"c"]);
    assert_eq!(storage.get(Table::Lease, b"a").unwrap(), Some("synced".into()));
    put(&mut storage, b"d", "4");
    disk.power_cut(0);
    assert_eq!(keys(&records(&disk.open(), Table::Lease)), [b"a", b"b", b"c"]);
}

#[test]
fn an_ordered_fault_strikes_once_and_for_all() {
    let disk = FaultyDisk::new();
    let mut storage = disk.open();
    disk.fail_write_after(1);
    put(&mut storage, b"a", "1");
    let mut batch = Batch::new();
    batch.put(Table::Lease, "b", "2");
    assert!(matches!(storage.write(batch.clone()), Err(StorageError::Io { .. })));
    assert!(matches!(storage.write(batch), Err(StorageError::Failed { .. })));
    assert!(matches!(storage.sync(), Err(StorageError::Failed { .. })));
    // The failed write may still have reached the disk.
    disk.power_cut(2);
    assert_eq!(keys(&records(&disk.open(), Table::Lease)), [b"a", b"b"]);

    let mut storage = disk.open();
    disk.fail_sync_after(0);
    put(&mut storage, b"c", "3");
    assert!(matches!(storage.sync(), Err(StorageError::Io { .. })));
    assert!(matches!(storage.get(Table::Lease, b"c"), Err(StorageError::Failed { .. })));
    disk.power_cut(0);
    assert_eq!(keys(&records(&disk.open(), Table::Lease)), [b"a", b"b"]);
}

/// If appending records or the next batch fails at any point, either all records are there or none.
#[test]
fn a_fault_while_versions_are_appended_leaves_all_or_none() {
    for (fails_after, keep) in (0..4).flat_map(|nth| [(nth, 0), (nth, 1)]) {
        let disk = FaultyDisk::new();
        let mut storage = disk.open();
        storage.append_versions(&mut version_records(3)).unwrap();
        put_head(&mut storage);
        storage.sync().unwrap();
        // A block of the version file, one of the index, and a batch.
        disk.fail_write_after(fails_after);
        let mut freeze_and_write = || {
            storage.append_versions(&mut version_records(8).skip(3))?;
            let mut batch = Batch::new();
            batch.put(Table::Head, "head", "after");
            storage.write(batch)
        };
        assert_eq!(freeze_and_write().is_ok(), fails_after == 3);
        disk.power_cut(keep);
        let mut storage = disk.open();
        let has_batch = storage.get(Table::Head, b"head").unwrap() == Some("after".into());
        // The failed batch may still be on disk.
        assert_eq!(has_batch, keep == 1 && fails_after >= 2);
        let before = if has_batch { 8 } else { 3 };
        assert_eq!(records(&storage, Table::Mvcc).len(), before);
        // Remaining records of the failed attempt do no harm.
        storage.append_versions(&mut version_records(9).skip(before)).unwrap();
        put_head(&mut storage);
        let found = records(&storage, Table::Mvcc);
        assert!(found.iter().zip(version_records(9)).all(|(found, put)| found.0[..] == put.0));
        assert_eq!(found.len(), 9);
    }
}

#[test]
fn after_a_full_disk_a_storage_may_be_reopened_unless_a_sync_failed() {
    let disk = FaultyDisk::new();
    let mut storage = disk.open();
    disk.fill_after(2);
    let error = storage.append_versions(&mut version_records(3)).unwrap_err();
    assert!(error.is_full() && storage.may_be_reopened());
    disk.power_cut(0);
    let mut storage = disk.open();
    assert_eq!(records(&storage, Table::Mvcc).len(), 0);
    disk.fill_after(9);
    disk.fail_sync_after(0);
    assert!(storage.sync().unwrap_err().is_full() && !storage.may_be_reopened());
}

/// The path of a test's checkpoint.
fn checkpoint(dir: &TempDir) -> std::path::PathBuf {
    dir.path().join("ckpt-1")
}

#[test]
fn versions_are_compressed_and_a_start_reads_the_index() {
    on_each_disk(&[Layout::File], |open| {
        let kv = crate::pb::mvccpb::KeyValue {
            key: "k".into(),
            value: vec![7; 9000].into(),
            ..Default::default()
        };
        let kv = prost::Message::encode_to_vec(&kv);
        let mut storage = open();
        storage
            .append_versions(
                &mut [("1".into(), VersionValue::new(0, kv.clone().into()))].into_iter(),
            )
            .unwrap();
        put_head(&mut *storage);
        storage.sync().unwrap();
        drop(storage);
        let (storage, mut found) = (open(), Vec::new());
        assert!(storage.size_uncompressed().unwrap() > storage.size_compressed().unwrap() + 8000);
        let scanned = storage.scan_versions(&mut |_, value, place| {
            found.push((value.len(), place.unwrap().read().unwrap()));
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        assert_eq!(found, [(4, kv.into())]);
    });
}

#[test]
fn only_the_owner_can_read_a_new_checkpoint() {
    let dir = TempDir::new().unwrap();
    let storage = SledStorage::open_or_create(&checkpoint(&dir), Layout::File).unwrap();
    let mode = fs::metadata(checkpoint(&dir)).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let size_bytes = storage.size_compressed().unwrap();
    assert!((1..100_000).contains(&size_bytes), "an empty checkpoint takes {size_bytes} bytes");
}

#[test]
fn only_one_at_a_time_has_a_checkpoint_open() {
    let dir = TempDir::new().unwrap();
    let first = SledStorage::open(&checkpoint(&dir)).unwrap();
    let error = SledStorage::open(&checkpoint(&dir)).unwrap_err();
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    assert!(error.to_string().contains("ckpt-1"), "{error}");
    drop(first);
    // A waiting open succeeds when the checkpoint is released. Closing sled syncs, which can take longer than an open
    // waits. So the test holds the lock of sled's file itself.
    let path = checkpoint(&dir);
    let dropped_at = Instant::now();
    let lock = loop {
        if let Some(lock) = FileLock::acquire(&path.join("db")).unwrap() {
            break lock;
        }
        assert!(dropped_at.elapsed() < WAIT_TIMEOUT, "sled has not released its file");
    };
    let waiting = std::thread::spawn(move || SledStorage::open(&path).map(|_| ()));
    std::thread::sleep(2 * file_lock::RETRY);
    assert!(!waiting.is_finished(), "the open must wait for the lock");
    drop(lock);
    waiting.join().unwrap().unwrap();
}

#[test]
fn another_database_is_refused() {
    let dir = TempDir::new().unwrap();
    let other = sled::Config::new().path(checkpoint(&dir)).open().unwrap();
    other.insert("key", "value").unwrap();
    drop(other);
    let error = SledStorage::open(&checkpoint(&dir)).unwrap_err();
    assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
    assert!(!checkpoint(&dir).join("synced").exists(), "nothing is added to it");

    let dir = TempDir::new().unwrap();
    drop(SledStorage::open(&checkpoint(&dir)).unwrap());
    with_sled(&checkpoint(&dir), |db| {
        db.clear().unwrap();
        db.insert("key", "value").unwrap();
    });
    let error = SledStorage::open(&checkpoint(&dir)).unwrap_err();
    assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
}

#[test]
fn a_newer_format_is_refused() {
    let dir = TempDir::new().unwrap();
    drop(SledStorage::open(&checkpoint(&dir)).unwrap());
    with_sled(&checkpoint(&dir), |db| {
        let key = stored_key(super::record::OWN_TABLE, b"format");
        let format = [&b"kvorum checkpoint "[..], &7_u32.to_le_bytes()].concat();
        let sealed = super::record::encode_head(&key, &super::record::Head::Whole(&format));
        db.insert(key, sealed).unwrap();
    });
    let error = SledStorage::open(&checkpoint(&dir)).unwrap_err();
    assert!(matches!(error, StorageError::NewerFormat { found: 7, known: 5, .. }), "{error}");
}

/// Changes the sled database of a closed checkpoint directly.
fn with_sled(path: &Path, change: impl FnOnce(&sled::Db)) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let db = loop {
        let config = sled::Config::new().path(path).segment_size(4 << 20);
        match config.open() {
            Ok(db) => break db,
            // The previous owner may not have released the lock yet.
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        std::thread::sleep(file_lock::RETRY);
    };
    change(&db);
    db.flush().unwrap();
}

#[test]
fn a_damaged_record_is_found_and_named() {
    type Damage = fn(&sled::Db);
    // (damage, key of the damaged record, expected part of the error)
    let table: [(Damage, &[u8], &str); 6] = [
        (|db| flip_last(db, b"\x03short"), b"short", "table 3, key short"),
        (|db| flip_last(db, b"\x03long"), b"long", "table 3, key long"),
        (|db| flip_last(db, b"\xff\x03long\0\0\0\x01"), b"long", "key long, piece 1"),
        (|db| remove(db, b"\xff\x03long\0\0\0\x02"), b"long", "key long, piece 2"),
        (
            // The right value under the wrong key.
            |db| {
                let value = db.get(b"\x03other").unwrap().unwrap();
                db.insert(b"\x03short", value).unwrap();
            },
            b"short",
            "table 3, key short",
        ),
        (
            |db| {
                db.insert(b"\x03short", "").unwrap();
            },
            b"short",
            "table 3, key short",
        ),
    ];
    for ((damage, key, says), layout) in
        table.into_iter().flat_map(|row| LAYOUTS.map(|it| (row, it)))
    {
        let dir = TempDir::new().unwrap();
        let mut storage = SledStorage::open_or_create(&checkpoint(&dir), layout).unwrap();
        put(&mut storage, b"short", "value");
        put(&mut storage, b"other", "thing");
        put(&mut storage, b"long", long_value(3 * PIECE_BYTES, 0));
        drop(storage);
        with_sled(&checkpoint(&dir), damage);
        let storage = SledStorage::open(&checkpoint(&dir)).unwrap();
        for error in [
            storage.get(Table::Lease, key).unwrap_err(),
            storage
                .scan(Table::Lease, b"", b"", &mut |_, _| ControlFlow::Continue(()))
                .unwrap_err(),
        ] {
            assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
            assert!(error.to_string().contains(says), "{error}");
            assert!(error.to_string().contains("ckpt-1"), "{error}");
        }
        assert_eq!(storage.get(Table::Lease, b"other").unwrap(), Some("thing".into()));
    }
}

fn flip_last(db: &sled::Db, key: &[u8]) {
    let mut value = db.get(key).unwrap().unwrap().to_vec();
    *value.last_mut().unwrap() ^= 1;
    db.insert(key, value).unwrap();
}

fn remove(db: &sled::Db, key: &[u8]) {
    assert!(db.remove(key).unwrap().is_some());
}

// etcd #14211: a revision of the index is not in the database: "range failed to find revision
// pair".
#[test]
fn a_lost_record_is_missed() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(&checkpoint(&dir)).unwrap();
    for key in [b"a", b"b", b"c"] {
        put(&mut storage, key, "value");
    }
    drop(storage);
    with_sled(&checkpoint(&dir), |db| remove(db, b"\x03b"));
    let storage = SledStorage::open(&checkpoint(&dir)).unwrap();
    let mut on = |_: &[u8], _| ControlFlow::Continue(());
    let error = storage.scan(Table::Lease, b"", b"", &mut on).unwrap_err();
    assert!(error.to_string().contains("2 records instead of 3"), "{error}");
    storage.scan(Table::User, b"", b"", &mut on).unwrap();
}

#[test]
fn an_unfinished_snapshot_file_of_sled_is_no_damage_and_a_finished_one_can_be() {
    let dir = TempDir::new().unwrap();
    let path = checkpoint(&dir);
    let mut storage = SledStorage::open_or_create(&path, Layout::File).unwrap();
    put(&mut storage, b"key", "value");
    storage.sync().unwrap();
    drop(storage);
    let unfinished = path.join("snap.0000000000FFFFFF.generating");
    for content in [&b""[..], b"the first part of the file", &[0; 4096]] {
        fs::write(&unfinished, content).unwrap();
        let copy = TempDir::new().unwrap();
        assert!(Tables::read(&path, copy.path()).unwrap().is_latest && unfinished.exists());
        let storage = SledStorage::open(&path).unwrap();
        assert_eq!(keys(&records(&storage, Table::Lease)), [b"key"]);
        assert!(!unfinished.exists());
    }
    fs::write(unfinished.with_extension(""), "damaged").unwrap();
    fs::write(unfinished, "").unwrap();
    assert!(SledStorage::open(&path).unwrap_err().is_damage());
}

#[test]
fn an_older_state_is_not_taken_for_the_newest() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open_or_create(&checkpoint(&dir), Layout::File).unwrap();
    put(&mut storage, b"a", "value");
    storage.sync().unwrap();
    drop(storage);
    let old = TempDir::new().unwrap();
    copy_checkpoint(&checkpoint(&dir), &checkpoint(&old));
    let mut storage = SledStorage::open(&checkpoint(&dir)).unwrap();
    put(&mut storage, b"b", "value");
    put(&mut storage, b"c", "not synced");
    storage.sync().unwrap();
    drop(storage);
    let sync_count = fs::read(checkpoint(&dir).join("synced")).unwrap();
    fs::write(checkpoint(&old).join("synced"), &sync_count).unwrap();
    let error = SledStorage::open(&checkpoint(&old)).unwrap_err();
    assert!(error.to_string().contains("only 2 of 4 writes"), "{error}");
    // Losing the whole database must not look like a new checkpoint either.
    fs::remove_file(checkpoint(&old).join("db")).unwrap();
    for entry in fs::read_dir(checkpoint(&old)).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("snap") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    let error = SledStorage::open(&checkpoint(&old)).unwrap_err();
    assert!(error.to_string().contains("only 0 of 4 writes"), "{error}");
    // One valid slot of the counter file is enough. Without any, the state cannot be verified.
    let spoil = |at: &[usize]| {
        let mut spoiled = sync_count.clone();
        at.iter().for_each(|at| spoiled[*at] ^= 1);
        fs::write(checkpoint(&dir).join("synced"), &spoiled).unwrap();
        SledStorage::open(&checkpoint(&dir)).map(|_| ())
    };
    spoil(&[0]).unwrap();
    spoil(&[4096]).unwrap();
    let error = spoil(&[0, 4096]).unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
}

#[test]
fn a_file_full_of_garbage_never_reads_as_something_else() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(&checkpoint(&dir)).unwrap();
    for number in 0..400_u32 {
        put(&mut storage, &number.to_be_bytes(), long_value(500, number as usize));
    }
    storage.sync().unwrap();
    drop(storage);
    let file = checkpoint(&dir).join("db");
    let intact = fs::read(&file).unwrap();
    for part in 1..8 {
        let mut damaged = intact.clone();
        let at = intact.len() * part / 8;
        damaged[at..at + 64].fill(0xa5);
        let copy = TempDir::new().unwrap();
        copy_checkpoint(&checkpoint(&dir), &checkpoint(&copy));
        fs::write(checkpoint(&copy).join("db"), damaged).unwrap();
        // The damage may be detected on opening or on reading, or may hit unused data.
        let Ok(storage) = SledStorage::open(&checkpoint(&copy)) else { continue };
        let mut found = 0;
        let scanned = storage.scan(Table::Lease, b"", b"", &mut |key, value| {
            let number = u32::from_be_bytes(key.try_into().unwrap());
            assert_eq!(value, long_value(500, number as usize));
            found += 1;
            ControlFlow::Continue(())
        });
        assert!(scanned.is_err() || found == 400, "{found} of 400 and no error");
    }
}

fn copy_checkpoint(from: &Path, to: &Path) {
    fs::create_dir_all(to.join("blobs")).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_file() {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn sled_keeps_all_pages_in_its_file() {
    // Entries of maximum size, in an order that fills pages completely.
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(&checkpoint(&dir)).unwrap();
    for number in 0..300_usize {
        let mut key = vec![b'k'; KEY_MAX_BYTES];
        key[..2].copy_from_slice(&((number * 7919) as u16).to_be_bytes());
        put(&mut storage, &key, long_value(PIECE_BYTES, number));
        if number % 20 == 0 {
            storage.sync().unwrap();
        }
    }
    storage.sync().unwrap();
    assert_eq!(records(&storage, Table::Lease).len(), 300);
}

#[derive(Debug, Clone)]
enum Step {
    /// Keys, with the length and seed of their values; `None` deletes the key.
    Write(Vec<(u8, Option<(usize, usize)>)>),
    Sync,
    Reopen,
}

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let len = prop_oneof![4 => 0..100_usize, 1 => PIECE_BYTES - 2..4 * PIECE_BYTES];
    let change = (0..20_u8, prop::option::weighted(0.8, (len, 0..250_usize)));
    let step = prop_oneof![
        6 => prop::collection::vec(change, 0..12).prop_map(Step::Write),
        1 => Just(Step::Sync),
        1 => Just(Step::Reopen),
    ];
    prop::collection::vec(step, 1..20)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn batches_do_what_they_do_to_a_map(steps in any_steps(), layout in prop::sample::select(&LAYOUTS)) {
        let dir = TempDir::new().unwrap();
        drop(SledStorage::open_or_create(&checkpoint(&dir), layout).unwrap());
        let disk = FaultyDisk::new();
        let open = || -> Vec<Box<dyn Storage>> {
            let sled = SledStorage::open(&checkpoint(&dir)).unwrap();
            vec![Box::new(sled), Box::new(disk.open())]
        };
        let mut storages = open();
        let mut map: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Write(changes) => {
                    let mut batch = Batch::new();
                    for (key, value) in changes {
                        let key = vec![key];
                        match value {
                            Some((len, seed)) => {
                                let value = long_value(len, seed);
                                batch.put(Table::Lease, key.clone(), value.clone());
                                map.insert(key, value);
                            }
                            None => {
                                batch.delete(Table::Lease, key.clone());
                                map.remove(&key);
                            }
                        }
                    }
                    for storage in &mut storages {
                        storage.write(batch.clone()).unwrap();
                    }
                }
                Step::Sync => storages.iter_mut().for_each(|storage| storage.sync().unwrap()),
                Step::Reopen => {
                    storages.clear();
                    storages = open();
                }
            }
            for storage in &storages {
                let expected: Records =
                    map.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
                prop_assert_eq!(records(&**storage, Table::Lease), expected);
                for key in 0..20 {
                    let value = storage.get(Table::Lease, &[key]).unwrap();
                    prop_assert_eq!(value.as_ref(), map.get(&[key][..]));
                }
            }
        }
        // Nothing unused remains: there are only as many pieces as the values need.
        drop(storages);
        let pieces: usize = map
            .values()
            .filter(|value| value.len() > PIECE_BYTES)
            .map(|value| value.len().div_ceil(PIECE_BYTES))
            .sum();
        with_sled(&checkpoint(&dir), |db| assert_eq!(db.scan_prefix([255]).count(), pieces));
    }
}
