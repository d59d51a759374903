//! Encoded watch events.
//!
//! An `mvccpb.Event` has three fields. Two of them are records, which the store holds in encoded
//! form. So an event is assembled from these bytes instead of being encoded again:
//!
//! ```text
//! 08 01                 type = DELETE; a PUT is 0 and has no byte
//! 12 <len> <KeyValue>   kv
//! 1a <len> <KeyValue>   prev_kv, if asked for and there was one
//! ```

use bytes::{BufMut, Bytes};
use prost::encoding::{encode_varint, encoded_len_varint};

use super::super::Change;
use crate::invariant::{Must as _, invariant};
use crate::values::Kv;

const TYPE_DELETE: [u8; 2] = [0x08, 0x01];
const KV_TAG: u8 = 0x12;
const PREV_KV_TAG: u8 = 0x1a;
const FITS: &str = "the events fit into their buffer";

/// The encoded event of one change, shared by all watchers that receive it. It is built on first
/// use, once with and once without the previous record.
pub(super) struct SharedEvent<'a> {
    change: &'a Change,
    /// The record that existed before the change's revision.
    prev: Option<&'a Kv>,
    plain: Option<Bytes>,
    with_prev: Option<Bytes>,
}

impl<'a> SharedEvent<'a> {
    /// `changes` must contain at least all changes of `change`'s revision.
    pub(super) fn new(
        change: &'a Change,
        changes: impl IntoIterator<Item = &'a Change>,
    ) -> SharedEvent<'a> {
        let is_of_key = |other: &&Change| {
            other.revision.main == change.revision.main && other.key == change.key
        };
        let first = match change.again {
            true => changes.into_iter().find(is_of_key).must("a change is among the changes"),
            false => change,
        };
        SharedEvent { change, prev: first.prev.as_ref(), plain: None, with_prev: None }
    }

    /// The encoded `mvccpb.Event`. With `prev_kv`, it includes the replaced record, if there was
    /// one. `None` if a record that it needs is not in memory.
    pub(super) fn encoded(&mut self, prev_kv: bool) -> Option<Bytes> {
        let prev = self.prev.filter(|_| prev_kv);
        let event = if prev.is_some() { &mut self.with_prev } else { &mut self.plain };
        if event.is_none() {
            let prev = prev.map(Kv::in_memory);
            *event = Some(encode(
                self.change.deleted,
                self.change.kv.in_memory()?,
                match prev {
                    Some(prev) => Some(prev?),
                    None => None,
                },
            ));
        }
        event.clone()
    }

    /// Takes an event that was built with [`SharedEvent::lay_out`], unless it is empty.
    pub(super) fn set_with_prev(&mut self, event: Option<&Bytes>) {
        self.with_prev = event.filter(|event| !event.is_empty()).cloned();
    }

    /// The size of the event with the previous record; 0 if there is no such record.
    pub(super) fn len_with_prev(&self) -> usize {
        let type_len = if self.change.deleted { TYPE_DELETE.len() } else { 0 };
        self.prev.map_or(0, |prev| type_len + len_of(self.change.kv.len()) + len_of(prev.len()))
    }

    /// Writes the event with the previous record at `offset`, without its records. Adds these to
    /// `parts`, with their offsets.
    pub(super) fn lay_out(
        &self,
        buffer: &mut [u8],
        offset: usize,
        parts: &mut Vec<(usize, &'a Kv)>,
    ) {
        let end = buffer.len();
        let prev = self.prev.must("a large event has a previous record");
        let mut rest = buffer.get_mut(offset..).must(FITS);
        if self.change.deleted {
            rest.put_slice(&TYPE_DELETE);
        }
        for (tag, record) in [(KV_TAG, &self.change.kv), (PREV_KV_TAG, prev)] {
            rest.put_u8(tag);
            encode_varint(record.len() as u64, &mut rest);
            parts.push((end - rest.len(), record));
            rest = rest.get_mut(record.len()..).must(FITS);
        }
    }
}

fn encode(deleted: bool, kv: &Bytes, prev: Option<&Bytes>) -> Bytes {
    let type_len = if deleted { TYPE_DELETE.len() } else { 0 };
    let size = type_len + field_len(kv) + prev.map_or(0, field_len);
    let mut event = Vec::with_capacity(size);
    if deleted {
        event.put_slice(&TYPE_DELETE);
    }
    put_field(&mut event, KV_TAG, kv);
    if let Some(prev) = prev {
        put_field(&mut event, PREV_KV_TAG, prev);
    }
    invariant!(event.len() == size, "an event has the computed size");
    Bytes::from(event)
}

/// The size of a length-delimited field with a one-byte tag, in bytes.
pub(super) fn field_len(record: &Bytes) -> usize {
    len_of(record.len())
}

fn len_of(record_len: usize) -> usize {
    1 + encoded_len_varint(record_len as u64) + record_len
}

fn put_field(event: &mut Vec<u8>, tag: u8, record: &Bytes) {
    event.put_u8(tag);
    encode_varint(record.len() as u64, event);
    event.put_slice(record);
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::super::super::Revision;
    use super::*;
    use crate::pb::mvccpb::event::EventType;
    use crate::pb::mvccpb::{Event, KeyValue};

    fn record(value_len: usize, mod_revision: i64) -> KeyValue {
        let (key, value) = (Bytes::from_static(b"key"), Bytes::from(vec![7; value_len]));
        KeyValue { key, create_revision: 2, mod_revision, version: 1, value, lease: 0 }
    }

    #[test]
    fn events_are_what_the_generated_encoder_makes_of_them() {
        let tombstone = KeyValue { value: Bytes::new(), mod_revision: 9, ..record(0, 9) };
        let puts = [record(0, 9), record(1, 9), record(200, 9), record(70_000, 9)];
        let cases = puts.map(|kv| (EventType::Put, kv));
        for (event_type, kv) in cases.into_iter().chain([(EventType::Delete, tombstone)]) {
            for prev in [None, Some(record(0, 8)), Some(record(300, 8))] {
                let change = Change {
                    revision: Revision::new(9, 0),
                    key: kv.key.clone(),
                    deleted: event_type == EventType::Delete,
                    kv: Bytes::from(kv.encode_to_vec()).into(),
                    lease: 0,
                    prev: prev.as_ref().map(|prev| Bytes::from(prev.encode_to_vec()).into()),
                    again: false,
                };
                let mut shared = SharedEvent::new(&change, []);
                let event =
                    |prev_kv| Event { r#type: event_type.into(), kv: Some(kv.clone()), prev_kv };
                assert_eq!(shared.encoded(false).unwrap(), event(None).encode_to_vec());
                assert_eq!(shared.encoded(true).unwrap(), event(prev).encode_to_vec());
            }
        }
    }

    #[test]
    fn what_a_revision_made_itself_is_no_previous_record() {
        let (before, put) = (record(1, 8).encode_to_vec(), record(2, 9).encode_to_vec());
        let key = Bytes::from_static(b"key");
        let change = |main, sub, deleted, prev: &[u8], again| Change {
            revision: Revision::new(main, sub),
            key: key.clone(),
            deleted,
            kv: Bytes::from(put.clone()).into(),
            lease: 0,
            prev: (!prev.is_empty()).then(|| Bytes::copy_from_slice(prev).into()),
            again,
        };
        for first in [&before[..], &[]] {
            let changes = [
                change(8, 0, false, b"older", false),
                change(9, 0, false, first, false),
                change(9, 1, true, &put, true),
            ];
            let event = SharedEvent::new(&changes[2], &changes).encoded(true).unwrap();
            let prev = Event::decode(event).unwrap().prev_kv;
            assert_eq!(prev.map(|prev| prev.encode_to_vec()).unwrap_or_default(), first);
        }
    }

    #[test]
    fn watchers_share_one_encoding() {
        let kv = Kv::Memory(record(10, 9).encode_to_vec().into());
        let (revision, key) = (Revision::new(9, 0), Bytes::from_static(b"key"));
        let prev = Some(kv.clone());
        let change = Change { revision, key, deleted: false, kv, lease: 0, prev, again: false };
        let mut shared = SharedEvent::new(&change, []);
        for prev_kv in [false, true] {
            let event = shared.encoded(prev_kv).unwrap();
            assert_eq!(shared.encoded(prev_kv).unwrap().as_ptr(), event.as_ptr());
        }
        assert_ne!(shared.encoded(false), shared.encoded(true));
    }
}
