//! What the program deliberately does not sync, and why losing it is harmless.

use std::path::Path;

use super::disk::Change::{self, Content, NewName, Removal};
use super::disk::File;
use super::formats;
use super::journal::{Operation, matches};

const ANY: &[Change] = &[Content, NewName, Removal];

/// A pattern of paths, and the changes that need no sync there.
const EXCEPTIONS: &[(&str, &[Change])] = &[
    // It is empty, and each start creates it.
    ("*/LOCK", ANY),
    // It only keeps etcd out, and each start writes it again if it is missing or incomplete.
    ("*/kvorum.wal", ANY),
    // Without it, members confirm each other again. It has a checksum.
    ("*/peer-proofs*", ANY),
    // The next start removes it, and the leader sends the snapshot again.
    ("*/incoming-*", ANY),
    // The program never reads it again.
    ("*/damaged-*", ANY),
    // The messages of the server are not synced, as in etcd.
    ("*/messages*.log", ANY),
    // Only the name of this stop file counts. Each peer that reports the removal causes another write.
    ("*/removed", &[Content]),
    // A start makes new certificates for auto TLS if one of the files is missing.
    ("*/fixtures*", &[NewName]),
    // A spare holds no data. Its name is synced when it becomes a segment.
    ("*.spare", &[NewName, Removal]),
    // Nothing relies on a staging directory until it has been renamed.
    ("*/member.new", &[NewName]),
    // These files of sled only shorten its open. It can also use an earlier one, or none.
    ("*/snap.0*", &[NewName, Removal]),
    // Each start removes the checkpoints that are not current.
    ("*/ckpt-*", &[Removal]),
    // The list has no effect once the member has changed one of the listed files.
    ("*/restored", &[Removal]),
];

pub(super) fn is_excepted(path: &Path, change: Change) -> bool {
    EXCEPTIONS.iter().any(|(pattern, changes)| changes.contains(&change) && matches(pattern, path))
}

/// Whether a write to `file` holds no data, so that it may wait for the next sync.
pub(super) fn is_dispensable(write: &Operation, file: &File) -> bool {
    if formats::is_write_to_sled(write) {
        // Only a batch commits. After it, sled may reorganize its tree at any time.
        return formats::last_batch_end(file).is_none_or(|end| write.offset > end);
    }
    // Without an attestation, damage to the last write is taken for a torn write.
    formats::is_attestation(write)
}
