use std::io::Write as _;
use std::sync::Arc;

use super::*;

#[test]
fn a_place_takes_no_more_memory_than_bytes() {
    assert_eq!(size_of::<Kv>(), size_of::<Bytes>());
}

#[test]
fn what_was_written_is_read_or_reported_as_damaged() {
    let mut written = tempfile::NamedTempFile::new().unwrap();
    written.write_all(b"before kv after").unwrap();
    let file = Arc::new(KvFile::new(Arc::new(written.reopen().unwrap()), written.path(), None));
    let place = Place::new(&file, Location::plain(7, b"kv"));
    let mut kv = Kv::Disk(place.clone());
    assert_eq!((kv.len(), kv.in_memory()), (2, None));
    assert_eq!(kv.read().unwrap(), &b"kv"[..]);
    // Whether the file system can tell that the bytes are in memory is up to it.
    assert!(kv.load_now() == kv.in_memory().is_some());
    assert_eq!(kv.read().unwrap(), &b"kv"[..]);

    let mut kv = Kv::Disk(place.clone());
    written.as_file().write_all_at(b"K", 7).unwrap();
    assert!(!kv.load_now());
    let error = kv.read().unwrap_err().to_string();
    assert!(error.contains("at byte 7: wrong checksum"), "{error}");
    written.as_file().set_len(8).unwrap();
    assert!(!kv.load_now() && kv.read().is_err(), "too short");
}

#[test]
fn neighbours_are_read_at_once_and_in_any_order() {
    let mut written = tempfile::NamedTempFile::new().unwrap();
    let mut places = Vec::new();
    let mut expected = Vec::new();
    let path = written.path().to_owned();
    let file = Arc::new(KvFile::new(Arc::new(written.reopen().unwrap()), &path, None));
    let mut offset = 0;
    for number in 0..3000_usize {
        // Some are too far from each other, and together they are too large for one read.
        let gap = if number % 100 == 0 { 10_000 } else { number % 600 };
        let kv = vec![number as u8; number % 900];
        written.write_all(&vec![b' '; gap]).unwrap();
        written.write_all(&kv).unwrap();
        places.push(Kv::Disk(Place::new(&file, Location::plain(offset + gap as u64, &kv))));
        offset += (gap + kv.len()) as u64;
        expected.push(Bytes::from(kv));
    }
    places.insert(7, Kv::Memory(Bytes::from_static(b"in memory")));
    expected.insert(7, Bytes::from_static(b"in memory"));
    places.reverse();
    expected.reverse();
    assert_eq!(read_all(places.clone()).unwrap(), expected);
    // Every 50th version has no neighbour.
    let into_buffer = |step| {
        let (mut parts, mut len) = (Vec::new(), 0);
        for kv in places.iter().step_by(step) {
            parts.push((len, kv));
            len += kv.len();
        }
        let mut buffer = vec![0; len];
        read_into(&mut buffer, parts).map(|()| buffer)
    };
    for step in [1, 50] {
        assert!(into_buffer(step).unwrap().iter().eq(expected.iter().step_by(step).flatten()));
    }
    written.as_file().write_all_at(b"\xff", offset - 1).unwrap();
    for step in [1, 50] {
        assert!(into_buffer(step).unwrap_err().to_string().contains("wrong checksum"));
    }
    assert!(read_all(places).unwrap_err().to_string().contains("wrong checksum"));
}

/// `snapshot restore --bump-revision` writes an empty version.
#[test]
fn an_empty_version_is_no_part_of_the_compressed_block_after_it() {
    let content = [7; 1000];
    let (block, is_compressed) = block::encode(0, &content, true).unwrap();
    assert!(is_compressed);
    let within = Location::compressed(0, block.len() as u32, 10, &content[10..]);
    let file = Arc::new(KvFile::simulated(block.into()));
    let kvs = [Location::plain(0, b""), within].map(|at| Kv::Disk(Place::new(&file, at)));
    assert_eq!(read_all(kvs.to_vec()).unwrap(), [&[][..], &content[10..]]);
}

#[test]
fn the_cache_keeps_what_is_read_repeatedly_within_its_limit() {
    let content = Bytes::from_iter((0..200_000_u32).flat_map(u32::to_le_bytes));
    let file = Arc::new(KvFile::simulated(content.clone()));
    let place = |number: usize| {
        Place::new(&file, Location::plain(number as u64 * 100, &content[number * 100..][..100]))
    };
    let cache = ReadCache::new(100_000);
    let is_hit = |number| {
        let (place, expected) = (place(number), place(number).read().unwrap());
        let found = cache.get(&place).inspect(|found| assert_eq!(*found, expected));
        if found.is_none() {
            cache.offer(&place, &expected);
        }
        found.is_some()
    };
    assert_eq!([0, 0, 0, 1, 1, 1].map(is_hit), [false, false, true, false, false, true]);
    let two_bytes = cache.size_bytes();
    assert!(!(2..100).any(is_hit));
    assert_eq!(cache.size_bytes(), two_bytes, "values that are read once take no memory");
    for _ in 0..2 {
        cache.free_unread();
        assert!(is_hit(0));
    }
    assert_eq!(cache.size_bytes(), two_bytes / 2, "nobody reads the second value any more");
    for number in 100..8000 {
        assert!(!is_hit(number));
        is_hit(number);
        assert!(number % 1000 != 0 || is_hit(0), "replaced by values that are read less often");
    }
    assert!((50_000..=100_000).contains(&cache.size_bytes()), "{}", cache.size_bytes());
    assert_eq!(Arc::strong_count(&file), 1, "the cache does not keep the file open");
    let other = Place::simulated(content.slice(..100));
    assert_eq!(cache.get(&other), None, "the same place in another file");
}
