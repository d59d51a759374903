//! Finds the records of a checkpoint by their [envelopes](super::envelope), without sled. Changes nothing.
//!
//! sled's file has many records several times, and also earlier states of them. The state after a batch consists
//! of the last copy of each key up to that batch. Its [`Progress`] shows whether that has found the right ones.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _};
use std::path::Path;

use bytes::Bytes;

use super::envelope::{Envelope, MAGIC};
use super::progress::{PROGRESS_KEY, Progress, Total};
use super::segments;
use crate::storage::record::{Head, OWN_TABLE, decode_head, piece_key, stored_key, unseal};
use crate::storage::{Layout, Table};

/// The number of batches to try, from the last one backwards. These can be incomplete after a crash, or damaged.
const BATCHES_TRIED_MAX: usize = 8;

/// A record as one batch has written it.
pub(super) struct Record {
    checksum: u32,
    pub(super) summary: Bytes,
    /// `None` if it is damaged wherever it was found, and empty if the record was deleted.
    body: Option<Bytes>,
}

/// All copies in a file, by stored key and number of the batch.
#[derive(Default)]
pub(super) struct Copies(BTreeMap<Bytes, BTreeMap<u64, Record>>);

impl Copies {
    /// Reads the envelopes with this ID from the checkpoint in `dir`.
    pub(super) fn find(dir: &Path, id: u64) -> io::Result<Copies> {
        let mut copies = Copies::default();
        segments::for_each(dir, &mut |_, segment| {
            let (mut rest, [first, ..]) = (segment, MAGIC);
            while rest.skip_until(first).is_ok_and(|skipped| skipped > 0) {
                let found = segment.get(segment.len() - rest.len() - 1..);
                if let Some(envelope) = found.and_then(|it| Envelope::decode_with_id(it, id)) {
                    copies.add(&envelope);
                }
            }
        })?;
        Ok(copies)
    }

    fn add(&mut self, envelope: &Envelope<'_>) {
        let &Envelope { checksum, stamp, key, summary, body } = envelope;
        let copies = self.0.entry(Bytes::copy_from_slice(key)).or_default();
        let copy = copies.entry(stamp.write).or_insert_with(|| Record {
            checksum,
            summary: Bytes::copy_from_slice(summary),
            body: None,
        });
        let is_wanted = copy.body.is_none() && copy.checksum == checksum;
        if is_wanted && (envelope.is_deleted() || unseal(key, body).is_some()) {
            copy.body = Some(Bytes::copy_from_slice(body));
        }
    }

    /// The progress of each intact batch, from the last one backwards.
    pub(super) fn batches(&self) -> impl Iterator<Item = Progress> {
        let key = stored_key(OWN_TABLE, PROGRESS_KEY);
        let copies = self.0.get(&key[..]).into_iter().flatten().rev();
        copies.filter_map(move |(write, copy)| {
            Progress::decode_for(Layout::Sled, &self.value(&key, copy, *write)?)
        })
    }

    /// The progress of the batch whose state is the most complete. Of equal ones, the last is chosen.
    pub(super) fn best_batch(&self) -> Option<Progress> {
        self.batches().take(BATCHES_TRIED_MAX).max_by_key(|progress| {
            let has = |table| self.is_complete(table, progress);
            let has_head = progress.total(Table::Head).count > 0 && has(Table::Head);
            let others = Table::ALL.into_iter().filter(|table| *table != Table::Mvcc).all(has);
            (has_head, others, has(Table::Mvcc), progress.writes)
        })
    }

    /// Whether a table has the records that it had after this batch. A version may lack its value.
    pub(super) fn is_complete(&self, table: Table, progress: &Progress) -> bool {
        let mut total = Total::default();
        for (key, copy) in self.records(table, progress.writes) {
            let counts = match table {
                // Versions after the last one are from a batch that was never written.
                Table::Mvcc => {
                    progress.last_version.as_ref().is_some_and(|last| key.slice(1..) <= last)
                }
                _ => self.value(key, copy, progress.writes).is_some(),
            };
            if counts {
                total.add(copy.checksum);
            }
        }
        total == progress.total(table)
    }

    /// The stored keys and the records of a table after a batch.
    pub(super) fn records(
        &self,
        table: Table,
        write: u64,
    ) -> impl Iterator<Item = (&Bytes, &Record)> {
        let [from, to] = [table as u8, table as u8 + 1].map(|number| Bytes::from(vec![number]));
        let last =
            self.0.range(from..to).filter_map(move |(key, _)| Some((key, self.last(key, write)?)));
        last.filter(|(_, copy)| !copy.body.as_ref().is_some_and(Bytes::is_empty))
    }

    /// The value of a record after a batch, if it is intact.
    pub(super) fn value(&self, key: &[u8], copy: &Record, write: u64) -> Option<Bytes> {
        let body = copy.body.as_ref()?;
        let pieces = match decode_head(key, body)? {
            Head::Whole(value) => return Some(body.slice_ref(value)),
            Head::InPieces(pieces) => pieces,
        };
        let mut value = Vec::new();
        for number in 0..pieces.count() {
            let key = piece_key(key, number);
            value.extend_from_slice(unseal(&key, self.last(&key, write)?.body.as_ref()?)?);
        }
        pieces.describes(&value).then(|| value.into())
    }

    fn last(&self, key: &[u8], write: u64) -> Option<&Record> {
        Some(self.0.get(key)?.range(..=write).next_back()?.1)
    }
}
