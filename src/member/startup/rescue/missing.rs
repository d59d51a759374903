//! Describes to the operator which data a rescued snapshot lacks.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;

/// Data of a member that is not in the snapshot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missing {
    /// The value of one version. The file has a delete in its place.
    Value {
        /// The key.
        key: Bytes,
        /// The revision of the version.
        revision: i64,
        /// Whether it is the latest version of the key.
        is_current: bool,
    },
    /// Changes of unknown keys.
    Revisions {
        /// The first revision that may lack changes.
        from: i64,
        /// The last revision that may lack changes.
        to: i64,
    },
    /// The history before this revision, because the compact revision is unknown.
    History(i64),
    /// Leases may be lost or stale.
    Leases,
    /// Users and roles may be lost or stale. The member may have had authentication, so the file has it enabled.
    Auth,
    /// There is no raft log.
    Log {
        /// The directory in which the log was expected.
        dir: PathBuf,
        /// The checkpoint's revision.
        revision: i64,
    },
    /// Entries of the raft log were not applied.
    Writes {
        /// The last revision in the file.
        revision: i64,
        /// Why the entries were not applied.
        cause: String,
        /// The keys, ranges and leases that the intact, unapplied entries may have changed.
        changed: BTreeSet<String>,
    },
}

/// A key in quotes, without bytes that a terminal would interpret.
pub(super) fn quoted(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) => format!("{text:?}"),
        Err(_) => format!("\"{}\"", key.escape_ascii()),
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Missing::Value { key, revision, is_current: true } => {
                write!(f, "key {}: its current value, of revision {revision}", quoted(key))
            }
            Missing::Value { key, revision, is_current: false } => {
                write!(f, "key {}: an earlier value, of revision {revision}", quoted(key))
            }
            Missing::Revisions { from, to } => write!(
                f,
                "possibly changes of unknown keys in revisions {from} to {to}. Such keys are absent or have an \
                 earlier value, also if they were deleted"
            ),
            Missing::History(revision) => write!(f, "the history before revision {revision}"),
            Missing::Leases => write!(f, "possibly leases. The keys of a lost lease do not expire"),
            Missing::Auth => write!(
                f,
                "possibly users, roles and their changes. Authentication is enabled in the file, because the \
                 member may have had it. To turn it off, restore with --disable-auth"
            ),
            Missing::Log { dir, revision } => write!(
                f,
                "all writes after revision {revision}, if there were any, because {} has no raft log. \
                 These are usually the writes of the member's last second. If the member has a --wal-dir, give \
                 it to `kvorum snapshot rescue`",
                dir.display()
            ),
            Missing::Writes { revision, cause, changed } => {
                write!(
                    f,
                    "all writes after revision {revision}, if there were any, because {cause}"
                )?;
                if !changed.is_empty() {
                    write!(f, ". The later entries that are intact may have changed:")?;
                }
                changed.iter().try_for_each(|changed| write!(f, "\n    {changed}"))
            }
        }
    }
}
