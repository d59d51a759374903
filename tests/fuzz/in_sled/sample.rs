//! An intact member, and copies of it in which envelopes are replaced.

use std::fs;
use std::path::Path;

use kvorum_member::storage::Table;

use super::envelope::{self, Envelope};
use super::member::{Fingerprint, Member};
use super::segment::SEGMENT_BYTES;

/// An encoded envelope, and the bytes that take its place.
pub(super) type Replacement = (Vec<u8>, Vec<u8>);

pub(super) struct Sample {
    pub(super) member: Member,
    pub(super) fingerprint: Fingerprint,
    /// The file of a rescue.
    pub(super) rescued: Vec<u8>,
    /// The records of its last batch's state.
    pub(super) records: Vec<Envelope>,
    /// sled's keys, with the parts of their values: see [`envelope::split`].
    stored: Vec<(sled::IVec, Vec<Vec<u8>>)>,
    /// The parts of sled's file.
    file: Vec<Vec<u8>>,
}

impl Sample {
    /// A member with all versions in sled, and one that has overflowed.
    pub(super) fn both() -> [Sample; 2] {
        [false, true].map(Sample::new)
    }

    pub(super) fn new(overflows: bool) -> Sample {
        let member = Member::write(overflows);
        let file = envelope::split(&fs::read(member.checkpoint().join("db")).unwrap());
        let copy = member.copy();
        let db = open_sled(&copy.checkpoint());
        let stored = db.iter().map(Result::unwrap).map(|(key, it)| (key, envelope::split(&it)));
        let stored: Vec<_> = stored.collect();
        let parts = stored.iter().flat_map(|(_, parts)| parts);
        let records = parts.filter_map(|part| Some(Envelope::decode(part)?.0)).collect();
        let (fingerprint, rescued) = (member.copy().open().unwrap(), member.rescue().unwrap());
        Sample { member, fingerprint, rescued, records, stored, file }
    }

    /// The last record of a table that is not deleted.
    pub(super) fn last_of(&self, table: Table) -> &Envelope {
        self.records.iter().rfind(|record| record.is_in(table) && !record.is_deleted()).unwrap()
    }

    pub(super) fn progress(&self) -> &Envelope {
        self.records.iter().find(|record| record.is_progress()).unwrap()
    }

    /// A copy in which sled has stored the changed values. Its file still has the intact ones.
    pub(super) fn stored_with(&self, replacements: &[Replacement]) -> Member {
        let member = self.member.copy();
        let db = open_sled(&member.checkpoint());
        for (key, parts) in &self.stored {
            let value = join(parts, replacements);
            if value != parts.concat() {
                db.insert(key, value).unwrap();
            }
        }
        db.flush().unwrap();
        member
    }

    /// A copy whose file has the replacements in all places. Only a search can read it.
    pub(super) fn overwritten_with(&self, replacements: &[Replacement]) -> Member {
        let member = self.member.copy();
        fs::write(member.checkpoint().join("db"), join(&self.file, replacements)).unwrap();
        member
    }

    /// Replacements that remove the heads of all batches.
    pub(super) fn without_heads(&self) -> Vec<Replacement> {
        let all = self.file.iter().filter_map(|part| Some(Envelope::decode(part)?.0));
        all.filter(|record| record.is_in(Table::Head))
            .map(|head| (head.encode(), Vec::new()))
            .collect()
    }
}

fn open_sled(dir: &Path) -> sled::Db {
    sled::Config::new().path(dir).segment_size(SEGMENT_BYTES).flush_every_ms(None).open().unwrap()
}

fn join(parts: &[Vec<u8>], replacements: &[Replacement]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        let replacement = replacements.iter().find(|(old, _)| old == part);
        bytes.extend_from_slice(replacement.map_or(part, |(_, new)| new));
    }
    bytes
}
