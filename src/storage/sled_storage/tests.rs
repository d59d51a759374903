use tempfile::TempDir;

use super::envelope::Stamp;
use super::salvage::Tables;
use super::*;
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
    let version = |number| (Bytes::from(vec![number]), vec![number; 50]);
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
