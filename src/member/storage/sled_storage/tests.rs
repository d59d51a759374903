use std::cell::Cell;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use prost::Message as _;
use tempfile::TempDir;

use super::envelope::Stamp;
use super::salvage::Tables;
use super::*;
use crate::pb::mvccpb::KeyValue;
use crate::storage::failpoint::{Operation, PLAN};
use crate::storage::record::{PIECE_BYTES, encode_head};

fn write(storage: &mut SledStorage, user: &'static str, value: Option<&[u8]>) {
    let mut batch = Batch::new();
    batch.put(Table::Head, "head", "");
    match value {
        Some(value) => batch.put(Table::User, user, value.to_vec()),
        None => batch.delete(Table::User, user),
    }
    storage.write(batch).unwrap();
    storage.sync().unwrap();
}

fn append(storage: &mut SledStorage, numbers: std::ops::Range<u8>) {
    let version = |number| (Bytes::from(vec![number]), vec![number; 50].into());
    storage.append_versions(&mut numbers.map(version)).unwrap();
    write(storage, "last", None);
}

fn users(tables: &Tables) -> Vec<(&[u8], &[u8])> {
    tables.rows(Table::User).map(|(key, value)| (&key[..], &value[..])).collect()
}

/// The key of each version that a rescue finds, and whether it follows a gap.
fn found_versions(dir: &Path) -> Vec<(u8, bool)> {
    let (tables, mut found) = (Tables::search(dir).unwrap().unwrap(), Vec::new());
    tables.versions(dir, b"", &mut |it| found.push((it.key[0], it.follows_gap))).unwrap();
    found
}

/// Damages each place in sled's file that has these bytes.
fn damage(dir: &Path, wanted: &[u8]) {
    let mut file = fs::read(dir.join("db")).unwrap();
    while let Some(at) = file.windows(wanted.len()).position(|bytes| bytes == wanted) {
        file[at] ^= 0x80;
    }
    fs::write(dir.join("db"), file).unwrap();
}

#[test]
fn after_a_panic_sled_is_left_alone() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(&dir.path().join("ckpt-1")).unwrap();
    let error = storage.db.call::<()>("read", |_| panic!("a page of no known kind")).unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    assert!(error.to_string().contains("a page of no known kind"), "{error}");
    assert!(matches!(storage.get(Table::Head, b""), Err(StorageError::Failed { .. })));
    assert!(matches!(storage.write(Batch::new()), Err(StorageError::Failed { .. })));
    assert!(matches!(storage.sync(), Err(StorageError::Failed { .. })));
    drop(storage);
    let error = SledStorage::open(&dir.path().join("ckpt-1")).unwrap_err();
    assert!(matches!(error, StorageError::Locked { .. }), "never closed: {error}");
}

#[test]
fn a_failed_sync_is_not_tried_again() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("ckpt-1");
    let mut storage = SledStorage::open(&path).unwrap();
    // sled creates such a file for a page that is too large.
    fs::write(path.join("blobs").join("1"), "page").unwrap();
    assert!(matches!(storage.sync(), Err(StorageError::Io { .. })));
    fs::remove_file(path.join("blobs").join("1")).unwrap();
    assert!(matches!(storage.sync(), Err(StorageError::Failed { .. })));
}

#[test]
fn a_search_finds_the_last_state_and_no_deleted_record() {
    let (dir, long) = (TempDir::new().unwrap(), vec![7; 3 * PIECE_BYTES]);
    let mut storage = SledStorage::open(dir.path()).unwrap();
    let key = stored_key(Table::User as u8, b"forged");
    let body = encode_head(&key, &Head::Whole(b"root"));
    let (forged, _) = Envelope::encode(Stamp { id: 1, write: 2 }, &key, &[], &body);
    for (user, value) in [
        ("a", Some(&forged[..])),
        ("b", Some(b"first")),
        ("b", Some(&long)),
        ("c", Some(b"deleted")),
        ("c", None),
    ] {
        write(&mut storage, user, value);
    }
    drop(storage);
    for is_latest in [true, false] {
        let tables = Tables::read(dir.path(), TempDir::new().unwrap().path()).unwrap();
        assert!(users(&tables) == [(&b"a"[..], &forged[..]), (b"b", &long)]);
        assert!(tables.is_complete(Table::User) && tables.is_latest == is_latest);
        files::if_there(fs::remove_file(dir.path().join(SYNC_COUNT_FILE))).unwrap();
    }
}

#[test]
fn an_earlier_copy_of_a_record_is_not_taken_for_the_last_one() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    let key = stored_key(Table::User as u8, b"user");
    write(&mut storage, "user", Some(b"old password"));
    let old = storage.db.call("read", |db| db.get(&key)).unwrap().unwrap();
    write(&mut storage, "user", Some(b"new password"));
    let new = storage.db.call("write", |db| db.insert(&key, old)).unwrap().unwrap();
    let error = storage.scan(Table::User, b"", b"", &mut |_, _| ControlFlow::Continue(()));
    assert!(error.unwrap_err().to_string().contains("does not match its records"));
    drop(storage);
    damage(dir.path(), &new);
    let tables = Tables::search(dir.path()).unwrap().unwrap();
    assert_eq!(users(&tables), [(&b"user"[..], &b"old password"[..])]);
    assert!(!tables.is_latest);
}

#[test]
fn versions_keep_their_order_over_an_overflow_and_gaps_are_found() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    (0..4).for_each(|number| append(&mut storage, number..number + 1));
    let stored = |number| storage.db.call("read", |db| db.get([2, number])).unwrap().unwrap();
    let lost = [stored(1), stored(3)];
    storage.overflow();
    append(&mut storage, 4..5);
    drop(storage);
    let (mut storage, mut found) = (SledStorage::open(dir.path()).unwrap(), Vec::new());
    assert!(storage.usage().has_overflowed);
    append(&mut storage, 5..6);
    let scanned = storage.scan_versions(&mut |key, _, place| {
        found.push((key[0], place.is_some()));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!(found, Vec::from_iter((0..6).map(|number| (number, number >= 4))));
    drop(storage);
    assert_eq!(found_versions(dir.path()), Vec::from_iter((0..6).map(|number| (number, false))));
    lost.iter().for_each(|stored| damage(dir.path(), stored));
    assert_eq!(found_versions(dir.path()), [(0, false), (2, true), (4, true), (5, false)]);
}

#[test]
fn any_damage_to_synced_data_is_found_before_sled_changes_the_file() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    while storage.db.flushed_position().unwrap() < segments::SEGMENT_BYTES as i64 + 100_000 {
        write(&mut storage, "user", Some(&[7; 200_000]));
    }
    let synced = storage.db.flushed_position().unwrap() as usize;
    drop(storage);
    let path = dir.path().join("db");
    let intact = fs::read(&path).unwrap();
    assert_eq!(segments::check(dir.path(), synced as i64).unwrap(), None);
    let second = segments::SEGMENT_BYTES;
    for at in [3, 25, 1 << 20, second + 3, second + 25, synced] {
        let mut flipped = intact.clone();
        flipped[at] ^= 1;
        let mut zeroed = intact.clone();
        zeroed[at / 512 * 512..=at].fill(0);
        for damaged in [&flipped, &zeroed, &intact[..at]].into_iter().filter(|it| **it != intact) {
            fs::write(&path, damaged).unwrap();
            assert!(SledStorage::open(dir.path()).unwrap_err().is_damage(), "byte {at}");
            assert!(fs::read(&path).unwrap() == damaged, "byte {at}");
        }
    }
}

/// Versions with these numbers, of which every hundredth is stored in pieces. Each `seed` gives other values.
fn many_versions(
    numbers: std::ops::Range<u32>,
    seed: u8,
) -> impl Iterator<Item = (Bytes, VersionValue)> {
    numbers.map(move |number| {
        let len = if number % 100 == 99 { 2 * PIECE_BYTES - 100 } else { 1_000 };
        let value = vec![seed ^ number as u8; len].into();
        let kv = KeyValue { key: "key".into(), value, ..KeyValue::default() };
        (
            Bytes::copy_from_slice(&number.to_be_bytes()),
            VersionValue::new(0, kv.encode_to_vec().into()),
        )
    })
}

fn commit(storage: &mut SledStorage, mut versions: impl Iterator<Item = (Bytes, VersionValue)>) {
    storage.append_versions(&mut versions).unwrap();
    write(storage, "last", None);
}

fn has_versions(
    storage: &SledStorage,
    expected: impl Iterator<Item = (Bytes, VersionValue)>,
) -> bool {
    let mut found = Vec::new();
    let scanned = storage.scan(Table::Mvcc, b"", b"", &mut |key, value| {
        found.push((Bytes::copy_from_slice(key), value.to_vec()));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    found.into_iter().eq(expected.map(|(key, value)| (key, value.parts().concat())))
}

#[test]
fn the_versions_of_an_interrupted_write_do_not_count_and_are_replaced() {
    for committed in [0, 100, 150] {
        let dir = TempDir::new().unwrap();
        let mut storage = SledStorage::open(dir.path()).unwrap();
        commit(&mut storage, many_versions(0..committed, 0));
        storage.append_versions(&mut many_versions(committed..600, 1)).unwrap();
        drop(storage);

        // This batch gets the number of the interrupted one.
        let mut storage = SledStorage::open(dir.path()).unwrap();
        write(&mut storage, "user", Some(b"password"));
        assert!(has_versions(&storage, many_versions(0..committed, 0)));
        assert!(Tables::search(dir.path()).unwrap().unwrap().is_complete(Table::Mvcc));

        // Other batches group the same keys differently.
        commit(&mut storage, many_versions(committed..committed + 3, 0));
        commit(&mut storage, many_versions(committed + 3..300, 0));
        drop(storage);
        let storage = SledStorage::open(dir.path()).unwrap();
        assert!(has_versions(&storage, many_versions(0..300, 0)));
        assert!(Tables::search(dir.path()).unwrap().unwrap().is_complete(Table::Mvcc));
        let pieces = storage.db.usable().unwrap().scan_prefix([255]).count();
        assert_eq!(pieces, 3 * 2, "after {committed} committed versions");
    }
}

#[test]
fn after_an_overflow_a_rescue_ignores_what_an_interrupted_write_has_left_in_sled() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    commit(&mut storage, many_versions(0..10, 0));
    storage.append_versions(&mut many_versions(10..30, 1)).unwrap();
    drop(storage);
    let mut storage = SledStorage::open(dir.path()).unwrap();
    storage.overflow();
    commit(&mut storage, many_versions(10..20, 0));
    assert!(has_versions(&storage, many_versions(0..20, 0)));
    drop(storage);
    let (tables, mut found) = (Tables::search(dir.path()).unwrap().unwrap(), Vec::new());
    tables.versions(dir.path(), b"", &mut |it| found.push((it.key, it.follows_gap))).unwrap();
    assert_eq!(found, Vec::from_iter(many_versions(0..20, 0).map(|(key, _)| (key, false))));
}

#[test]
fn sled_writes_the_versions_of_a_large_batch_about_once() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    commit(&mut storage, many_versions(0..4_000, 0));
    let data_bytes: usize = many_versions(0..4_000, 0).map(|(_, value)| value.len()).sum();
    let written_bytes = storage.db.flushed_position().unwrap() as usize;
    assert!(written_bytes < data_bytes * 5 / 4, "{written_bytes} bytes for {data_bytes}");
}

#[test]
fn a_lease_that_has_not_changed_is_not_written_again() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    // Returns the number of bytes that sled has written.
    let mut put_leases = |first: u8| {
        let (before, mut batch) = (storage.db.flushed_position().unwrap(), Batch::new());
        for id in 0..200_u8 {
            batch.put(Table::Lease, vec![id], vec![if id == 0 { first } else { id }]);
        }
        storage.write(batch).unwrap();
        storage.sync().unwrap();
        storage.db.flushed_position().unwrap() - before
    };
    let (all, one) = (put_leases(1), put_leases(2));
    assert!(one < all / 10, "{one} bytes for one lease, and {all} for all");
    drop(storage);
    let tables = Tables::search(dir.path()).unwrap().unwrap();
    assert!(tables.is_latest && tables.is_complete(Table::Lease));
    let values = tables.rows(Table::Lease).map(|(_, value)| value[0]);
    assert!(values.eq([2].into_iter().chain(1..200)));
}

/// The highest position that a header in sled's file names as written, and the end of the log in that file.
fn named_and_end(dir: &Path) -> (i64, i64) {
    let (mut named, mut end) = (-1, 0);
    let read = segments::for_each(dir, &mut |offset, bytes| {
        if let Some(segment) = segments::Segment::read(offset, bytes) {
            named = named.max(segment.written_before);
            end = end.max(segment.end());
        }
    });
    read.unwrap();
    (named, end)
}

#[test]
fn no_header_names_a_position_that_is_not_synced() {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    commit(&mut storage, many_versions(0..10, 0));
    let (path, synced_end) = (dir.path().to_owned(), Cell::new(named_and_end(dir.path()).1));
    PLAN.set(Some(Box::new(move |operation| {
        if operation == Operation::Sync {
            let (named, end) = named_and_end(&path);
            let synced_end = synced_end.replace(end);
            assert!(named < synced_end, "{named} is named, and the log is synced to {synced_end}");
        }
        None
    })));
    commit(&mut storage, many_versions(10..6_000, 0));
    let after_versions = named_and_end(dir.path()).0;
    for number in 0..3_u32 {
        let mut batch = Batch::new();
        for key in 0..3_000 {
            batch.put(Table::Lease, (number * 3_000 + key).to_be_bytes().to_vec(), vec![7; 300]);
        }
        storage.write(batch).unwrap();
    }
    storage.sync().unwrap();
    PLAN.set(None);
    assert!(after_versions > segments::SEGMENT_BYTES as i64);
    assert!(named_and_end(dir.path()).0 > after_versions + segments::SEGMENT_BYTES as i64);
}

#[test]
fn what_sled_has_flushed_is_synced_before_the_next_write() {
    use Operation::{Sync, Write};
    let dir = TempDir::new().unwrap();
    // The operations of `change` up to its first write, after a flush that nothing has synced.
    let after_a_flush = |storage: &mut SledStorage, change: &dyn Fn(&mut SledStorage)| {
        storage.db.flush().unwrap();
        let (sender, operations) = std::sync::mpsc::channel();
        PLAN.set(Some(Box::new(move |operation| {
            sender.send(operation).unwrap();
            None
        })));
        change(storage);
        PLAN.set(None);
        Vec::from_iter(operations.try_iter().take_while(|operation| *operation != Write))
    };
    let append = |storage: &mut SledStorage| {
        storage.append_versions(&mut many_versions(10..20, 0)).unwrap();
    };
    let mut storage = SledStorage::open(dir.path()).unwrap();
    commit(&mut storage, many_versions(0..10, 0));
    assert_eq!(after_a_flush(&mut storage, &append), [Sync], "an insert");

    // No batch has committed these versions, so the next append begins by removing them.
    drop(storage);
    let mut storage = SledStorage::open(dir.path()).unwrap();
    assert_eq!(after_a_flush(&mut storage, &append), [Sync], "a removal");

    let write = |storage: &mut SledStorage| storage.write(Batch::new()).unwrap();
    assert_eq!(
        after_a_flush(&mut storage, &write),
        [Sync, Sync],
        "the reads of a batch, and the batch"
    );
}

#[test]
fn a_lost_segment_is_found_before_sled_empties_the_file() {
    for is_committed in [false, true] {
        let dir = TempDir::new().unwrap();
        let mut storage = SledStorage::open(dir.path()).unwrap();
        commit(&mut storage, many_versions(0..100, 0));
        if is_committed {
            commit(&mut storage, many_versions(100..6_000, 0));
        } else {
            storage.append_versions(&mut many_versions(100..6_000, 0)).unwrap();
        }
        drop(storage);
        // The disk has kept the third segment, but not the second.
        let path = dir.path().join("db");
        let mut file = fs::read(&path).unwrap();
        file[segments::SEGMENT_BYTES..2 * segments::SEGMENT_BYTES].fill(0);
        fs::write(&path, &file).unwrap();

        assert!(SledStorage::open(dir.path()).unwrap_err().is_damage());
        assert!(fs::read(&path).unwrap() == file);
        let tables = Tables::search(dir.path()).unwrap().unwrap();
        assert_eq!(tables.is_latest && tables.is_complete(Table::Mvcc), !is_committed);
    }
}

#[test]
fn versions_leave_the_cache_of_sled_after_they_were_written_or_read() {
    [Pace::Usual, Pace::Full].into_iter().for_each(assert_versions_leave_the_cache);
}

fn assert_versions_leave_the_cache(pace: Pace) {
    let dir = TempDir::new().unwrap();
    let mut storage = SledStorage::open(dir.path()).unwrap();
    storage.set_pace(pace);
    commit(&mut storage, many_versions(0..1_000, 0));
    // A value that stays in the cache has the same address each time. These handles keep the addresses in use.
    let read = |storage: &SledStorage| -> Vec<sled::IVec> {
        let values = storage.db.usable().unwrap().scan_prefix([Table::Mvcc as u8]).values();
        values.take(100).map(Result::unwrap).collect()
    };
    let cached = |before: &[sled::IVec], after: &[sled::IVec]| {
        before.iter().zip(after).filter(|(one, other)| one.as_ptr() == other.as_ptr()).count()
    };
    let first = read(&storage);
    assert_eq!(cached(&first, &read(&storage)), 100);

    commit(&mut storage, many_versions(1_000..2_000, 0));
    let second = read(&storage);
    assert_eq!(cached(&first, &second), 0);

    assert!(has_versions(&storage, many_versions(0..2_000, 0)));
    assert_eq!(cached(&second, &read(&storage)), 0);
}

#[test]
fn a_flush_that_waits_does_not_block_another_checkpoint() {
    let (dir, other_dir) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let storage = SledStorage::open(dir.path()).unwrap();
    let log = &storage.db.usable().unwrap().context.pagecache.log;
    let reserve = || log.reserve(sled::LogKind::Free, 2, &(), &sled::pin()).unwrap();
    thread::scope(|scope| {
        // sled writes nothing after an open reservation, as with a disk that hangs.
        let reservation = reserve();
        let flush = scope.spawn(|| storage.db.flush());
        let (done, finished) = mpsc::channel();
        scope.spawn(move || {
            for number in 0..20 {
                let mut other = SledStorage::open(other_dir.path()).unwrap();
                append(&mut other, number..number + 1);
            }
            done.send(()).unwrap();
        });
        let result = finished.recv_timeout(Duration::from_secs(60));
        let was_waiting = !flush.is_finished();
        drop(reservation);
        assert!(result.is_ok(), "the other checkpoint has waited");
        assert!(was_waiting);
        flush.join().unwrap().unwrap();
    });
}
