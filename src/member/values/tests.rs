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
        read_into(&mut buffer, parts, None).map(|()| buffer)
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
    let block = block::encoded(0, &content);
    assert!(block::is_compressed(&block));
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

#[test]
fn the_cache_leaves_large_plain_values_to_the_page_cache() {
    let is_kept = |len| {
        let (cache, kv) = (ReadCache::new(100 << 20), Bytes::from(vec![1; len]));
        let place = Place::simulated(kv.clone());
        (0..3).for_each(|_| cache.offer(&place, &kv));
        cache.get(&place).is_some()
    };
    assert!(is_kept(cache::PLAIN_BYTES_MAX));
    assert!(!is_kept(cache::PLAIN_BYTES_MAX + 1));
}

#[test]
fn lists_that_share_blocks_decompress_them_twice_within_a_limit() {
    const BLOCKS: usize = 40;
    let value = |block: usize, number: usize| [block as u8, number as u8].repeat(500);
    let (mut stored, mut locations) = (Vec::new(), Vec::new());
    for block in 0..BLOCKS {
        let content: Vec<u8> = (0..32).flat_map(|number| value(block, number)).collect();
        let encoded = block::encoded(stored.len() as u64, &content);
        locations.push((stored.len() as u64, encoded.len() as u32));
        stored.extend(encoded);
    }
    let disk = Arc::new(parking_lot::Mutex::new(stored.clone()));
    let file = Arc::new(KvFile::new(disk.clone(), "(memory)".as_ref(), None));
    let kv = |(block, number): (usize, usize)| {
        let (offset, bytes) = locations[block];
        let at = Location::compressed(offset, bytes, number as u16 * 1000, &value(block, number));
        Kv::Disk(Place::new(&file, at))
    };
    // Reads the versions with these numbers of each block. The parity of the first selects the function.
    let list = |cache: &ReadCache, numbers: std::ops::Range<usize>| {
        let is_even = numbers.start.is_multiple_of(2);
        let wanted: Vec<_> =
            numbers.flat_map(|n| (0..BLOCKS).map(move |block| (block, n))).collect();
        let kvs: Vec<_> = wanted.iter().copied().map(kv).collect();
        let mut read = vec![0; kvs.len() * 1000];
        if is_even {
            read = read_all_with(kvs, Some(cache), &mut || {})?.concat();
        } else {
            read_into(&mut read, (0..).step_by(1000).zip(&kvs).collect(), Some(cache))?;
        }
        assert!(read.into_iter().eq(wanted.into_iter().flat_map(|(block, n)| value(block, n))));
        Ok::<_, ReadError>(cache.size_bytes() as usize / 32_000)
    };
    assert!(
        !is_short_read(9, 9 * kv((0, 5)).read_bytes()),
        "they would be decompressed one by one"
    );
    let cache = ReadCache::new(1 << 30);
    assert_eq!([1..30, 2..30].map(|most| list(&cache, most).unwrap()), [0, 0]);
    assert_eq!([5..7, 7..8].map(|few| list(&cache, few).unwrap()), [0, BLOCKS]);
    disk.lock().fill(0);
    assert_eq!([4..5, 5..32].map(|others| list(&cache, others).unwrap()), [BLOCKS; 2]);
    cache.free_unread();
    assert_eq!(cache.size_bytes(), 0);
    for _ in 0..2 {
        assert!(list(&cache, 1..2).unwrap_err().to_string().contains("wrong checksum"));
    }
    *disk.lock() = stored;
    let mut small = ReadCache::new(1 << 30);
    small.blocks_bytes_max = 20 * 32_000;
    for _ in 0..2 {
        assert_eq!([1..2, 2..3, 3..4].map(|one| list(&small, one).unwrap()), [0, 20, 20]);
        small.free_unread();
    }
}
