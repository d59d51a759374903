//! The files of a member: log segments, the version file and the records of a checkpoint. Also the
//! stream in which members send such records.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::PathBuf;

use bytes::Bytes;
use kvorum_member::log::{BOOTSTRAP, Entry, HardState, Identity, Log, LogId, LogStore, Options};
use kvorum_member::random::Rng;
use kvorum_member::snapshot::{records, transfer};
use kvorum_member::state::StateMachine;
use kvorum_member::storage::received_snapshot::ReceivedSnapshots;
use kvorum_member::storage::snapshot_stream::SnapshotWriter;
use kvorum_member::storage::{Batch, Layout, MemoryStorage, SledStorage, Storage, Table};
use kvorum_member::values::{Kv, read_all};
use test_support::damage;

use super::{run, sample, scratch};

const PAGE_BYTES: usize = 4096;
const RECORD_HEADER_BYTES: usize = 24;

/// Writes a log of three segments. Returns their names and contents.
fn written_log() -> Vec<(String, Vec<u8>)> {
    let dir = scratch();
    let (mut log, _) = Log::open(options(dir.path().to_owned())).unwrap();
    log.install(BOOTSTRAP, HardState::of_start(BOOTSTRAP)).unwrap();
    for index in 2..60 {
        let (data, context) = (Bytes::from(vec![b'd'; 250]), Bytes::from(vec![b'c'; 9]));
        let entry = Entry { index, term: 1 + index / 20, kind: (index % 3) as u8, data, context };
        let hard_state = HardState { term: entry.term, vote: 7, commit: index - 1 };
        log.append(&[entry], Some(hard_state)).unwrap();
        log.sync().unwrap();
    }
    log.truncate_prefix(LogId { index: 5, term: 1 }).unwrap();
    log.close().unwrap();
    drop(log);
    let paths = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|of| of == "segment"));
    let name = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
    let mut found: Vec<_> = segments.map(|path| (name(&path), fs::read(&path).unwrap())).collect();
    found.sort();
    assert!(found.len() >= 3, "{}", found.len());
    found
}

fn options(dir: PathBuf) -> Options {
    let identity = Identity { cluster_id: 0xc1, member_id: 0xa1 };
    Options { dir, segment_bytes: 8192, fsync: false, identity, reaches: 0 }
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().unwrap())
}

/// Corrects the checksums of a segment: that of its header, and those of each record up to the
/// first one whose length leads to none. (The format is in `src/member/log/mod.rs`.)
fn correct_segment(segment: &mut [u8]) {
    let Some(page) = segment.first_chunk_mut::<PAGE_BYTES>() else { return };
    let checksum = crc32c::crc32c(&page[..PAGE_BYTES - 4]);
    page[PAGE_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
    let (sequence, salt) = (u64_at(page, 32), u64_at(page, 40));
    let mut at = PAGE_BYTES;
    while let Some(record) = segment.get_mut(at..).filter(|rest| rest.len() >= RECORD_HEADER_BYTES)
    {
        let (header, rest) = record.split_at_mut(RECORD_HEADER_BYTES);
        if header[1..4] != [0x72, 0x56, 0x4b] {
            return;
        }
        let payload_bytes = u32::from_le_bytes(*header[4..].first_chunk().unwrap()) as usize;
        let payload = &rest[..payload_bytes.min(rest.len())];
        header[16..20].copy_from_slice(&crc32c::crc32c(payload).to_le_bytes());
        let place = [salt, sequence, at as u64].map(u64::to_le_bytes).concat();
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&place), &header[..20]);
        header[20..].copy_from_slice(&checksum.to_le_bytes());
        at += RECORD_HEADER_BYTES + payload_bytes;
    }
}

/// Changes a number in the header of a segment or of a record, or anything.
fn damage_segment(segment: &mut Vec<u8>, rng: &mut Rng) {
    let at = match rng.below(4) {
        0 => 16 + 8 * rng.below(12),
        1 => PAGE_BYTES + 8 * rng.below(12),
        _ => {
            let mut rest = segment.split_off(PAGE_BYTES);
            damage::bytes(&mut rest, rng.next());
            return segment.append(&mut rest);
        }
    };
    let new = damage::number(u64_at(segment, at), rng.next());
    segment[at..at + 8].copy_from_slice(&new.to_le_bytes());
}

#[test]
fn log_segments() {
    let segments = written_log();
    run("log_segments", 300, |rng| {
        let dir = scratch();
        let damaged = rng.below(segments.len());
        for (number, (name, bytes)) in segments.iter().enumerate() {
            let (mut name, mut bytes) = (name.clone(), bytes.clone());
            if number == damaged {
                damage_segment(&mut bytes, rng);
                if rng.chance(80) {
                    correct_segment(&mut bytes);
                }
                if rng.chance(80) && bytes.len() >= 64 {
                    name =
                        format!("{:016x}-{:016x}.segment", u64_at(&bytes, 32), u64_at(&bytes, 56));
                }
            }
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        let open = || Log::open(options(dir.path().to_owned())).map(|(_, found)| found);
        if let Ok(found) = open() {
            let again = open().expect("what was opened can be opened again");
            assert_eq!((again.entries, again.repaired), (found.entries, None));
        }
    });
}

/// The records of a checkpoint.
type Records = Vec<(Table, Bytes, Bytes)>;

fn checkpoint() -> Records {
    let mut storage = MemoryStorage::new();
    records::fill(&mut storage, &sample::state().take_delta()).unwrap();
    let tables = [
        Table::Member,
        Table::Lease,
        Table::Auth,
        Table::User,
        Table::Role,
        Table::Mvcc,
        Table::Head,
    ];
    let mut found = Vec::new();
    for table in tables {
        let before = found.len();
        let mut visit = |key: &[u8], value| {
            found.push((table, Bytes::copy_from_slice(key), value));
            ControlFlow::Continue(())
        };
        storage.scan(table, b"", b"", &mut visit).unwrap();
        assert!(found.len() > before, "{table:?} is empty");
    }
    found
}

/// Damages the value of a record, as the message that it is, or its key.
fn damage_records(records: &mut Records, rng: &mut Rng) {
    for _ in 0..=rng.below(2) {
        let at = if rng.chance(30) { records.len() - 1 } else { rng.below(records.len()) };
        let (table, key, value) = &mut records[at];
        let mut bytes = if rng.chance(90) { value.to_vec() } else { key.to_vec() };
        let is_value = bytes == value[..];
        // The first byte of a version tells whether it is a tombstone.
        let flag = if *table == Table::Mvcc && is_value { bytes.drain(..1).next() } else { None };
        if is_value {
            damage::message(&mut bytes, rng.next());
        } else {
            damage::bytes(&mut bytes, rng.next());
        }
        bytes.splice(..0, flag);
        *(if is_value { value } else { key }) = bytes.into();
    }
}

#[test]
fn checkpoint_records() {
    let whole = checkpoint();
    run("checkpoint_records", 500, |rng| {
        let mut damaged = whole.clone();
        damage_records(&mut damaged, rng);
        let mut batch = Batch::new();
        let mut versions = BTreeMap::new();
        for (table, key, value) in damaged {
            match table {
                Table::Mvcc => drop(versions.insert(key, value.to_vec().into())),
                _ => batch.put(table, key, value),
            }
        }
        let mut storage = MemoryStorage::new();
        storage.append_versions(&mut versions.into_iter()).unwrap();
        if storage.write(batch).is_ok()
            && let Ok(restored) = records::recover(&storage)
        {
            sample::use_state(&mut StateMachine::restore(restored));
        }
    });
}

#[test]
fn version_file() {
    let dir = scratch();
    let path = dir.path().join("ckpt-1");
    let mut storage = SledStorage::open_or_create(&path, Layout::File).unwrap();
    // Each call writes a block.
    for block in 0..5u8 {
        let record =
            |number: u8| (Bytes::from(vec![block, number]), vec![number; number.into()].into());
        storage.append_versions(&mut (0..20).map(record)).unwrap();
    }
    let mut batch = Batch::new();
    batch.put(Table::Head, "head", "");
    storage.write(batch).unwrap();
    // The storage removes the name of a damaged index, and keeps the file open.
    let files = ["frozen", "index"].map(|name| {
        let link = dir.path().join(name);
        fs::hard_link(path.join(name), &link).unwrap();
        (fs::read(&link).unwrap(), link)
    });
    run("version_file", 2000, |rng| {
        let (whole, path) = &files[rng.below(2)];
        let mut damaged = whole.clone();
        damage::bytes(&mut damaged, rng.next());
        if rng.chance(80) {
            correct_blocks(&mut damaged);
        }
        fs::write(path, damaged).unwrap();
        let mut seen = 0;
        let mut visit = |_: &[u8], _| {
            seen += 1;
            ControlFlow::Continue(())
        };
        match storage.scan(Table::Mvcc, b"", b"", &mut visit) {
            Ok(()) => assert_eq!(seen, 100),
            Err(error) => assert!(error.is_damage(), "{error}"),
        }
        let _ = storage.get(Table::Mvcc, &[2, 7]);
        let mut kvs = Vec::new();
        let scanned = storage.scan_versions(&mut |_, _, place| {
            kvs.extend(place.map(Kv::Disk));
            ControlFlow::Continue(())
        });
        assert!(scanned.as_ref().err().is_none_or(|error| error.is_damage()), "{scanned:?}");
        let _ = read_all(kvs);
        fs::write(path, whole).unwrap();
    });
}

/// Corrects the checksums of the version file's blocks. (The format is in
/// `src/member/values/block.rs`.)
fn correct_blocks(file: &mut [u8]) {
    let mut at = 16;
    while let Some((header, rest)) =
        file.get_mut(at..).and_then(|rest| rest.split_at_mut_checked(8))
    {
        let len = u32::from_le_bytes(*header.first_chunk().unwrap());
        let (block_bytes, is_compressed) = ((len << 1 >> 1) as usize, len >> 31 == 1);
        let Some(block) = rest.get(..block_bytes) else { return };
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&(at as u64).to_le_bytes()), block);
        let checksum = if is_compressed { !checksum } else { checksum };
        header[4..].copy_from_slice(&checksum.to_le_bytes());
        at += 8 + block_bytes;
    }
}

/// Corrects the checksums of a snapshot's frames. (The format is in
/// `src/member/storage/snapshot_stream.rs`.)
fn correct_frames(stream: &mut [u8]) {
    let Some((prefix, mut rest)) = stream.split_at_mut_checked(12) else { return };
    let mut checksum = crc32c::crc32c(prefix);
    while let Some((header, after)) = rest.split_at_mut_checked(8) {
        let payload_bytes = u32::from_le_bytes(*header.first_chunk().unwrap()) as usize;
        let Some((payload, next)) = after.split_at_mut_checked(payload_bytes) else { return };
        checksum = crc32c::crc32c_append(crc32c::crc32c_append(checksum, &header[..4]), payload);
        header[4..].copy_from_slice(&checksum.to_le_bytes());
        rest = next;
    }
}

#[test]
fn snapshot_stream() {
    let whole = checkpoint();
    let cluster_id = sample::state().members().cluster_id();
    run("snapshot_stream", 500, |rng| {
        let mut records = whole.clone();
        if rng.chance(50) {
            damage_records(&mut records, rng);
        }
        let mut writer = SnapshotWriter::default();
        let head = records.pop().unwrap();
        records.iter().for_each(|(table, key, value)| writer.put(*table, key, [&[], value]));
        writer.end(&head.1, &head.2);
        let mut stream: Vec<u8> = std::iter::from_fn(|| writer.take()).flatten().collect();
        if rng.chance(60) {
            damage::bytes(&mut stream, rng.next());
        }
        if rng.chance(80) {
            correct_frames(&mut stream);
        }
        let mut received = ReceivedSnapshots::open(None).unwrap().begin().unwrap().unwrap();
        let (first, second) = stream.split_at(rng.below(stream.len() + 1));
        for piece in [first, second] {
            received.append(Bytes::copy_from_slice(piece)).unwrap();
        }
        // A member installs only what has passed this check.
        if received.verify().is_ok() {
            let mut storage = MemoryStorage::new();
            if let Ok(restored) =
                transfer::fill(&mut received, &mut storage, cluster_id, 7, &|| false)
            {
                sample::use_state(&mut StateMachine::restore(restored));
            }
        }
    });
}
