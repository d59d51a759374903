//! Files of etcd: snapshot files, which are bbolt databases, and the write-ahead log.

use std::fs;

use kvorum_member::etcd_files::bolt::format::fnv1a;
use kvorum_member::etcd_files::bolt::write::{Plan, Writer};
use kvorum_member::etcd_files::decode::{self, DecodeError};
use kvorum_member::etcd_files::encode::Rest;
use kvorum_member::etcd_files::file::SnapshotFile;
use kvorum_member::etcd_files::{Bucket, Digest, TRAILER_BYTES, status, wal};
use kvorum_member::random::Rng;
use prost::Message as _;
use prost::encoding::encode_varint;
use test_support::damage;

use super::{run, sample, scratch};

const PAGE_BYTES: usize = 4096;

/// A snapshot file of the sample, without its hash.
fn database() -> Vec<u8> {
    let mut state = sample::state();
    let rest = Rest {
        head: state.head(),
        members: state.members().records(),
        leases: state.lessor().iter().map(|lease| lease.to_record()).collect(),
        auth: state.auth().rows(),
    };
    let records = state.take_delta().dirty.records;
    let pass = |writer: &mut Writer| -> Plan {
        for bucket in Bucket::ALL {
            rest.rows(bucket).for_each(|(key, value)| writer.row(&key, &value).unwrap());
            if bucket == Bucket::Key {
                let rows = records.iter().map(|(at, deleted, kv)| (at.record_key(*deleted), kv));
                rows.for_each(|(key, value)| writer.row(&key, value).unwrap());
            }
            writer.end_bucket(bucket.name()).unwrap();
        }
        writer.end().unwrap()
    };
    let mut writer = Writer::writing(pass(&mut Writer::planning()));
    pass(&mut writer);
    writer.take(writer.ready_bytes()).unwrap().to_vec()
}

/// Damages a row's description, a page's header, a value, or the file.
fn damage_pages(file: &mut Vec<u8>, rng: &mut Rng) {
    let page = rng.below(file.len() / PAGE_BYTES) * PAGE_BYTES;
    let count = usize::from(u16::from_le_bytes([file[page + 10], file[page + 11]])).min(200);
    if rng.chance(25) {
        return damage::bytes(file, rng.next());
    }
    let fields = if page < 2 * PAGE_BYTES { 20 } else { 4 * (1 + count) };
    let at = page + 4 * rng.below(fields);
    let old = u32::from_le_bytes(*file[at..].first_chunk().unwrap());
    let new = damage::number(old.into(), rng.next()) as u32;
    file[at..at + 4].copy_from_slice(&new.to_le_bytes());
}

#[test]
fn snapshot_files() {
    let whole = database();
    let dir = scratch();
    let path = dir.path().join("snapshot");
    let read = |bytes: &[u8]| -> Result<u64, String> {
        fs::write(&path, bytes).unwrap();
        let file = SnapshotFile::open(&path).map_err(|error| error.to_string())?;
        let _ = file.check_hash();
        let database = file.database().map_err(|error| error.to_string())?;
        let _ = status::status(&database);
        let read = decode::read(&database, |_, _, _| Ok::<(), DecodeError>(()));
        read.map(|contents| contents.records).map_err(|error| error.to_string())
    };
    assert!(read(&whole).unwrap() > 40);
    run("snapshot_files", 500, |rng| {
        let mut damaged = whole.clone();
        for _ in 0..=rng.below(2) {
            damage_pages(&mut damaged, rng);
            damaged.resize(damaged.len().max(3 * PAGE_BYTES), 0);
        }
        for meta in [16, PAGE_BYTES + 16] {
            let sum = fnv1a(&damaged[meta..meta + 56]);
            damaged[meta + 56..meta + 64].copy_from_slice(&sum.to_le_bytes());
        }
        if rng.chance(50) {
            let mut digest = Digest::new();
            digest.add(&damaged);
            damaged.extend_from_slice(&digest.finish()[..TRAILER_BYTES]);
        }
        let _ = read(&damaged);
    });
}

/// A field of a message, in protobuf's encoding.
fn field(number: u64, value: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_varint(number << 3 | 2, &mut field);
    encode_varint(value.len() as u64, &mut field);
    [&field, value].concat()
}

fn numbers(numbers: &[(u64, u64)]) -> Vec<u8> {
    let mut fields = Vec::new();
    for (number, value) in numbers {
        encode_varint(number << 3, &mut fields);
        encode_varint(*value, &mut fields);
    }
    fields
}

/// The records of a log: their types and data.
fn log() -> Vec<(u64, Vec<u8>)> {
    const METADATA: u64 = 1;
    const ENTRY: u64 = 2;
    const STATE: u64 = 3;
    const SNAPSHOT: u64 = 5;
    let entry = |kind, index, data: &[u8]| {
        let head = numbers(&[(1, kind), (2, 1 + index / 4), (3, index)]);
        (ENTRY, [head, field(4, data)].concat())
    };
    let member = br#"{"id":7,"peerURLs":["http://h:2380"],"name":"m"}"#;
    let founding = [numbers(&[(1, 1), (2, 0), (3, 7)]), field(4, member)].concat();
    let mut records = vec![
        (METADATA, numbers(&[(1, 7), (2, 9)])),
        (SNAPSHOT, numbers(&[(1, 0), (2, 0)])),
        entry(1, 1, &founding),
        entry(0, 2, b""),
    ];
    // The fields of etcd's requests have the same numbers as those of commands.
    for (index, command) in (3..).zip(sample::commands()) {
        records.push(entry(0, index, &command.encode_to_vec()));
    }
    records.push((SNAPSHOT, numbers(&[(1, 20), (2, 2)])));
    records.push((STATE, numbers(&[(1, 3), (2, 7), (3, 30)])));
    records
}

/// Writes records with correct checksums, as etcd does.
fn encode_log(records: &[(u64, Vec<u8>)], crc: &mut u32) -> Vec<u8> {
    let mut file = Vec::new();
    let mut frame = |record: Vec<u8>| {
        let padding = (8 - record.len() % 8) % 8;
        let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        file.extend((record.len() as u64 | top << 56).to_le_bytes());
        file.extend(&record);
        file.extend(vec![0; padding]);
    };
    frame(numbers(&[(1, 4), (2, (*crc).into())]));
    for (kind, data) in records {
        *crc = crc32c::crc32c_append(*crc, data);
        frame([numbers(&[(1, *kind), (2, (*crc).into())]), field(3, data)].concat());
    }
    file
}

#[test]
fn write_ahead_log() {
    let whole = log();
    let dir = scratch();
    let path = |sequence: u64| dir.path().join(format!("{sequence:016x}-{:016x}.wal", 0));
    let read = |records: &[(u64, Vec<u8>)], rng: Option<&mut Rng>| {
        let (first, second) = records.split_at(records.len() / 2);
        let mut crc = 0;
        let mut files = [first, second].map(|records| encode_log(records, &mut crc));
        if let Some(rng) = rng {
            damage::bytes(&mut files[rng.below(2)], rng.next());
        }
        (0..).zip(&files).for_each(|(sequence, file)| fs::write(path(sequence), file).unwrap());
        wal::read(dir.path(), 10)
    };
    let found = read(&whole, None).unwrap();
    assert!(found.unapplied.len() > 30 && found.founders.len() == 1, "{found:?}");
    run("write_ahead_log", 700, |rng| {
        let mut records = whole.clone();
        let (at, other) = (rng.below(records.len()), rng.below(records.len()));
        match rng.below(10) {
            0 => drop(records.remove(at)),
            1 => records.insert(at, records[other].clone()),
            2 => records.swap(at, other),
            3 => records[at].0 = damage::number(records[at].0, rng.next()),
            _ => damage::message(&mut records[at].1, rng.next()),
        }
        let _ = if rng.chance(30) { read(&records, Some(rng)) } else { read(&records, None) };
    });
}
