use std::path::Path;

use prost::Message as _;
use tempfile::TempDir;

use super::*;
use crate::pb::mvccpb::KeyValue;
use crate::values::{Kv, read_all};

/// Version `number`. Runs of 100 values are alternately text and noise.
fn version(number: u32, len: usize) -> KeyValue {
    let noise = (0..len as u64).map(|at| {
        let mixed = (at << 32 | u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 56) as u8
    });
    let value = if number % 200 < 100 { vec![b'v'; len].into() } else { noise.collect() };
    KeyValue { key: format!("key {number}").into(), value, lease: 7, ..KeyValue::default() }
}

/// Writes the versions. Returns the file and the places that it reported.
fn write(dir: &Path, versions: &[KeyValue], is_plain: bool) -> (VersionFile, Vec<Place>) {
    let mut file = VersionFile::create(dir, is_plain).unwrap();
    let mut records = (0_u32..).zip(versions).map(|(number, kv)| {
        (
            Bytes::copy_from_slice(&number.to_be_bytes()),
            VersionValue::new(0, kv.encode_to_vec().into()),
        )
    });
    let mut places = Vec::new();
    assert!(file.extend(&mut records, Order::Revisions, &mut |place| places.push(place)).is_ok());
    (file, places)
}

fn reopen(dir: &Path, file: &VersionFile) -> VersionFile {
    let [of_data, of_index] = file.encode();
    VersionFile::open(dir, &of_data, Some(&of_index)).unwrap()
}

/// What a start sees.
fn scan(file: &VersionFile) -> io::Result<(Vec<KeyValue>, Vec<Place>)> {
    let mut found = Vec::new();
    let _ = file.scan_places(&mut |_, value, place| {
        found.push((KeyValue::decode(&value[1..]).unwrap(), place.unwrap()));
        ControlFlow::Continue(())
    })?;
    Ok(found.into_iter().unzip())
}

fn assert_hold(places: &[Place], versions: &[KeyValue]) {
    let expected: Vec<Bytes> = versions.iter().map(|kv| kv.encode_to_vec().into()).collect();
    assert!(read_all(places.iter().cloned().map(Kv::Disk).collect()).unwrap() == expected);
    for (place, expected) in places.iter().zip(expected).step_by(17) {
        assert!(place.read().unwrap() == expected);
    }
}

fn flip(file: &RecordFile, at: u64) {
    let mut byte = [0];
    file.file.read_exact_at(&mut byte, at).unwrap();
    file.file.write_all_at(&[byte[0] ^ 1], at).unwrap();
}

#[test]
fn values_of_any_size_are_read_from_compressed_and_plain_blocks() {
    let len = |number: u32| if number % 100 == 50 { 300_000 } else { number as usize * 3 };
    let versions: Vec<_> = (0..600).map(|number| version(number, len(number))).collect();
    let [plain, compressed] = [true, false].map(|is_plain| {
        let dir = TempDir::new().unwrap();
        let (file, places) = write(dir.path(), &versions, is_plain);
        assert_hold(&places, &versions);
        let file = reopen(dir.path(), &file);
        assert_hold(&scan(&file).unwrap().1, &versions);
        file
    });
    assert!(!plain.has_index() && compressed.has_index());
    assert!(compressed.data.len < plain.data.len * 6 / 10);
    assert_eq!(compressed.data.len + compressed.saved_bytes, plain.data.len);
}

#[test]
fn a_read_of_one_value_decompresses_few_others() {
    let dir = TempDir::new().unwrap();
    let versions: Vec<_> = (0..100).map(|number| version(number, 1000)).collect();
    let (_, places) = write(dir.path(), &versions, false);
    let blocks: Vec<_> = places.chunk_by(|one, next| one.end() == next.end()).collect();
    assert_eq!(blocks.iter().map(|block| block.len()).max(), Some(4));
}

#[test]
fn a_file_with_large_blocks_is_read_and_extended() {
    let dir = TempDir::new().unwrap();
    let data = RecordFile::create(dir.path(), Kind { name: FILE, has_single_reads: false }, true);
    let index = RecordFile::create(dir.path(), INDEX_KIND, true);
    let mut file = VersionFile::of(dir.path(), data.unwrap(), Some(index.unwrap()));
    assert!(file.extend(&mut numbered(0..450), Order::Revisions, &mut drop).is_ok());
    let mut file = reopen(dir.path(), &file);
    assert!(file.extend(&mut numbered(450..900), Order::Revisions, &mut drop).is_ok());
    let versions: Vec<_> = (0..900).map(|number| version(number, 1000)).collect();
    assert_hold(&scan(&reopen(dir.path(), &file)).unwrap().1, &versions);
}

#[test]
fn a_start_checks_a_large_file_only_if_it_is_the_only_copy_or_damage_was_found() {
    let versions: Vec<_> = (0..20).map(|number| version(number, 1000)).collect();
    for is_found_by_a_read in [false, true] {
        let dir = TempDir::new().unwrap();
        let (mut file, _) = write(dir.path(), &versions, false);
        flip(&file.data, file.data.len - 9);
        file.data.len += VERIFIED_AT_START_BYTES;
        file.data.file.set_len(file.data.len).unwrap();
        let mut file = reopen(dir.path(), &file);
        let (found, places) = scan(&file).unwrap();
        let expected = versions.iter().map(|kv| KeyValue { value: Bytes::new(), ..kv.clone() });
        assert_eq!(found, expected.collect::<Vec<_>>());
        assert!(!file.is_suspect(false));
        assert!(!is_found_by_a_read || places[19].read().is_err() && file.is_suspect(false));
        let error = file.verify_some().unwrap_err();
        assert!(error.to_string().contains("start the member again"), "{error}");
        assert_eq!(file.verify_some(), Ok(false), "it is reported once");
        let file = reopen(dir.path(), &file);
        assert!(file.is_suspect(false) && scan(&file).is_ok(), "the index says what is damaged");
        fs::remove_file(dir.path().join(MARKER)).unwrap();
        assert!(!reopen(dir.path(), &file).is_suspect(false));
        assert!(reopen(dir.path(), &file).is_suspect(true));
    }
}

#[test]
fn a_damaged_index_loses_nothing() {
    let versions: Vec<_> = (0..3000).map(|number| version(number, 20)).collect();
    for percent in [0, 1, 50, 99] {
        let dir = TempDir::new().unwrap();
        let (file, _) = write(dir.path(), &versions, false);
        flip(file.index.as_ref().unwrap(), file.index_bytes() * percent / 100);
        assert_hold(&scan(&reopen(dir.path(), &file)).unwrap().1, &versions);
        assert!(!reopen(dir.path(), &file).has_index(), "the checkpoint is rewritten");
    }
}

/// The versions with these numbers, in this order.
fn numbered(numbers: impl Iterator<Item = u32>) -> impl Iterator<Item = (Bytes, VersionValue)> {
    numbers.map(|number| {
        let key = Bytes::copy_from_slice(&u128::from(number).to_be_bytes());
        (key, VersionValue::new(0, version(number, 1000).encode_to_vec().into()))
    })
}

/// So many versions of 1,000 bytes nearly fill a run.
const RUN: u32 = 3700;

/// A file with three runs, and ten versions after them.
fn with_runs(dir: &Path, stride: u32) -> (VersionFile, Vec<KeyValue>) {
    let mut file = VersionFile::create(dir, false).unwrap();
    for first in [0, RUN, 2 * RUN] {
        // The first version is the last one in the file. With a small stride, most neighbours ascend.
        let mut run = numbered((1..=RUN).map(|at| first + at * stride % RUN));
        assert!(file.extend(&mut run, Order::Run, &mut drop).is_ok());
    }
    assert!(file.extend(&mut numbered(3 * RUN..3 * RUN + 10), Order::Revisions, &mut drop).is_ok());
    (file, (0..3 * RUN + 10).map(|number| version(number, 1000)).collect())
}

#[test]
fn runs_are_read_in_revision_order_with_and_without_the_index() {
    let dir = TempDir::new().unwrap();
    let (file, versions) = with_runs(dir.path(), 101);
    assert_hold(&scan(&reopen(dir.path(), &file)).unwrap().1, &versions);
    flip(file.index.as_ref().unwrap(), file.index_bytes() / 2);
    assert_hold(&scan(&reopen(dir.path(), &file)).unwrap().1, &versions);
    assert!(scan(&reopen(dir.path(), &file)).unwrap().0 == versions, "without the index");
}

#[test]
fn a_run_that_could_not_be_read_in_order_is_refused() {
    let too_large = (10..10 + 2 * RUN).collect();
    for (numbers, is_ok) in [(vec![12, 10], true), (vec![12, 9], false), (too_large, false)] {
        let dir = TempDir::new().unwrap();
        let mut file = VersionFile::create(dir.path(), false).unwrap();
        assert!(file.extend(&mut numbered(0..10), Order::Revisions, &mut drop).is_ok());
        let written = file.extend(&mut numbered(numbers.into_iter()), Order::Run, &mut drop);
        assert_eq!(written.is_ok(), is_ok);
    }
}

#[test]
fn a_rescue_without_the_index_reports_each_version_that_a_run_has_lost() {
    let damage = [(1, false), (32, false), (50, false), (98, false), (90, true), (10, true)];
    for stride in [3, 101] {
        let dir = TempDir::new().unwrap();
        let (file, versions) = with_runs(dir.path(), stride);
        fs::remove_file(dir.path().join(INDEX)).unwrap();
        let intact = fs::read(dir.path().join(FILE)).unwrap();
        for (percent, is_cut) in damage {
            file.data.file.write_all_at(&intact, 0).unwrap();
            let at = file.data.len * percent / 100;
            if is_cut {
                file.data.file.set_len(at).unwrap()
            } else {
                flip(&file.data, at)
            }
            let (mut next, mut found, mut doubted) = (0, 0, 0);
            let mut visit = |record: salvage::Found| {
                let number = u128::from_be_bytes(record.key[..].try_into().unwrap()) as usize;
                assert!(
                    number == next || number > next && record.follows_gap,
                    "{percent}: {number}"
                );
                assert!(record.place.unwrap().read().unwrap() == versions[number].encode_to_vec());
                (next, found) = (number + 1, found + 1);
                doubted += usize::from(record.follows_gap);
            };
            let runs_end = u128::from(3 * RUN).to_be_bytes();
            salvage::versions(dir.path(), file.last(), &runs_end, &mut visit).unwrap();
            let lost = versions.len() - found;
            assert!(lost > 0 && (is_cut || lost < 40), "{percent}: {lost} are lost");
            assert!(doubted <= 2 * RUN as usize + 200, "{percent}: {doubted} follow a gap");
        }
    }
}
