use bytes::Bytes;

use super::*;
use crate::mvcc::Store;
use crate::state::answer::Answer as _;

const MAX_REQUEST_BYTES: usize = 1 << 20;

/// A store with values of these sizes.
fn store(value_bytes: impl IntoIterator<Item = usize>) -> Store {
    let mut store = Store::new();
    let mut write = store.write();
    for (number, bytes) in value_bytes.into_iter().enumerate() {
        write.put(format!("k{number:06}").into(), vec![b'v'; bytes].into(), 0);
    }
    write.commit();
    store
}

fn all() -> RangeRequest {
    let everything = Bytes::from_static(b"\0");
    RangeRequest { key: everything.clone(), range_end: everything, ..Default::default() }
}

/// All messages of a range, read in steps of `max_keys` keys.
fn messages(store: &Store, request: RangeRequest, max_keys: usize) -> Vec<RangeResponse> {
    let mut chunks = Chunks::new(request, store, MAX_REQUEST_BYTES).unwrap();
    let mut messages = Vec::new();
    loop {
        match chunks.step(store, max_keys) {
            Ready::Nothing => {}
            Ready::Message => {
                messages.push(chunks.take().response(&mut Default::default()).unwrap())
            }
            Ready::Last => {
                messages.push(chunks.finish().response(&mut Default::default()).unwrap());
                return messages;
            }
        }
    }
}

/// The number of keys in each message. Checks that only the last message has the other fields, and
/// that they equal those of a unary range.
fn sizes(store: &Store, request: &RangeRequest) -> Vec<usize> {
    let messages = messages(store, request.clone(), 7);
    let (last, others) = messages.split_last().unwrap();
    for message in others {
        assert_eq!(*message, RangeResponse { kvs: message.kvs.clone(), ..Default::default() });
    }
    let mut merged = last.clone();
    merged.kvs = messages.iter().flat_map(|message| message.kvs.clone()).collect();
    let unary =
        RangeScan::new(request.clone(), store.revision(), store.compact_revision()).unwrap();
    assert_eq!(merged, unary.run(store).response(&mut Default::default()).unwrap(), "{request:?}");
    messages.iter().map(|message| message.kvs.len()).collect()
}

#[test]
fn a_limit_is_reached_in_the_message_with_the_last_keys() {
    let store = store([1; 80]);
    let expected: [(i64, &[usize]); 12] = [
        (1, &[1]),
        (9, &[9]),
        (10, &[10]),
        (11, &[10, 1]),
        (29, &[10, 19]),
        (30, &[10, 20]),
        (31, &[10, 20, 1]),
        (70, &[10, 20, 40]),
        (79, &[10, 20, 40, 9]),
        (80, &[10, 20, 40, 10]),
        (81, &[10, 20, 40, 10]),
        (0, &[10, 20, 40, 10]),
    ];
    for (limit, expected) in expected {
        assert_eq!(sizes(&store, &RangeRequest { limit, ..all() }), expected, "limit {limit}");
    }
    for limit in 1..=81 {
        let sizes = sizes(&store, &RangeRequest { limit, ..all() });
        assert!(!sizes.contains(&0), "limit {limit}: {sizes:?}");
    }
}

#[test]
fn a_range_that_ends_with_a_chunk_has_no_message_without_keys() {
    for (keys, expected) in [(10, vec![10]), (30, vec![10, 20]), (31, vec![10, 20, 1])] {
        assert_eq!(sizes(&store(vec![1; keys]), &all()), expected);
    }
}

#[test]
fn nothing_but_a_count_is_one_message() {
    let store = store([1; 80]);
    assert_eq!(sizes(&store, &RangeRequest { count_only: true, ..all() }), [0]);
    let none = RangeRequest { key: "x".into(), range_end: "y".into(), ..Default::default() };
    assert_eq!(sizes(&store, &none), [0]);
    let one = RangeRequest { key: "k000000".into(), ..Default::default() };
    assert_eq!(sizes(&store, &one), [1]);
    assert_eq!(sizes(&store, &RangeRequest { limit: -1, ..all() }), [80]);
}

#[test]
fn messages_come_close_to_the_size_of_the_largest_request() {
    const KIB: usize = 1 << 10;
    // 10 keys have 0.8 times the target size, and so do the next 10.
    assert_eq!(sizes(&store([80 * KIB; 35]), &all()), [10, 10, 10, 5]);
    // 10 keys have 3 times the target size.
    assert_eq!(sizes(&store([300 * KIB; 20]), &all()), [10, 5, 5]);
    // The number of keys decreases to one.
    assert_eq!(sizes(&store([3000 * KIB; 20]), &all()), [10, 5, 2, 1, 1, 1]);
    // Keys without values are small.
    let keys_only = RangeRequest { keys_only: true, ..all() };
    assert_eq!(sizes(&store([300 * KIB; 80]), &keys_only), [10, 20, 40, 10]);
}

#[test]
fn the_past_is_split_like_the_present() {
    let mut store = store([1; 80]);
    let revision = store.revision();
    let mut write = store.write();
    write.delete_range(&crate::mvcc::KeyRange::from_wire("k00001".into(), "k00002".into()));
    write.put("l".into(), "v".into(), 0);
    write.commit();
    for limit in [10, 30, 31, 80, 0] {
        let request = RangeRequest { revision, limit, ..all() };
        let sizes: Vec<usize> = sizes(&store, &request);
        assert!(!sizes.contains(&0), "limit {limit}: {sizes:?}");
        let whole = messages(&store, request, usize::MAX);
        assert_eq!(sizes, whole.iter().map(|message| message.kvs.len()).collect::<Vec<_>>());
    }
}
