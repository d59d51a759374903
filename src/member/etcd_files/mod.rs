//! etcd's file formats. This file has the buckets of a snapshot file and their rows.
//!
//! | bucket            | key                                       | value                        |
//! |-------------------|-------------------------------------------|------------------------------|
//! | `key`             | revision: main, `_`, sub, and `t` if deleted | `mvccpb.KeyValue`         |
//! | `lease`           | id, 8 bytes, big-endian                   | `leasepb.Lease`              |
//! | `alarm`           | `etcdserverpb.AlarmMember`                | nothing                      |
//! | `members`         | id, hexadecimal                           | the member as JSON           |
//! | `members_removed` | id, hexadecimal                           | `removed`                    |
//! | `cluster`         | `clusterVersion`, `downgrade`             | text, JSON                   |
//! | `meta`            | see `meta`                              | numbers, revisions, text, JSON |
//! | `auth`            | `authEnabled`, `authRevision`             | 1 byte; 8 bytes, big-endian  |
//! | `authUsers`       | name                                      | `authpb.User`                |
//! | `authRoles`       | name                                      | `authpb.Role`                |
//!
//! All buckets exist, even if they are empty. A snapshot file is such a database ([`bolt`]), followed
//! by its SHA-256.
//!
//! * [`encode`]: converts records to rows.
//! * [`decode`]: converts rows to records.
//! * [`mod@file`]: opens a snapshot file and checks its hash.
//! * [`status`]: the values that `snapshot status` prints.
//! * [`wal`]: reads etcd's write-ahead log: its member, and the entries missing in the database.
//! * [`marker`]: the file in the place of etcd's database.

pub mod bolt;
pub mod decode;
pub mod encode;
pub mod file;
pub mod marker;
pub mod status;
pub mod wal;

use crate::auth::sha256::{HASH_BYTES, Sha256};

/// A bucket of etcd's database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bucket {
    /// Active alarms.
    Alarm,
    /// Whether authentication is enabled, and its revision.
    Auth,
    /// Roles by name.
    AuthRoles,
    /// Users by name.
    AuthUsers,
    /// The cluster version, and the state of a downgrade.
    Cluster,
    /// All versions of all keys, by revision.
    Key,
    /// Leases by id.
    Lease,
    /// Members by id.
    Members,
    /// IDs of removed members.
    MembersRemoved,
    /// The applied index and term, raft's configuration and the compacted revision.
    Meta,
}

impl Bucket {
    /// All buckets, sorted by name as in the file.
    pub const ALL: [Bucket; 10] = [
        Bucket::Alarm,
        Bucket::Auth,
        Bucket::AuthRoles,
        Bucket::AuthUsers,
        Bucket::Cluster,
        Bucket::Key,
        Bucket::Lease,
        Bucket::Members,
        Bucket::MembersRemoved,
        Bucket::Meta,
    ];

    /// Returns the name in the file.
    pub fn name(self) -> &'static str {
        match self {
            Bucket::Alarm => "alarm",
            Bucket::Auth => "auth",
            Bucket::AuthRoles => "authRoles",
            Bucket::AuthUsers => "authUsers",
            Bucket::Cluster => "cluster",
            Bucket::Key => "key",
            Bucket::Lease => "lease",
            Bucket::Members => "members",
            Bucket::MembersRemoved => "members_removed",
            Bucket::Meta => "meta",
        }
    }

    /// Returns the bucket with this name, if etcd has one.
    pub(crate) fn named(name: &[u8]) -> Option<Bucket> {
        Bucket::ALL.into_iter().find(|bucket| bucket.name().as_bytes() == name)
    }
}

/// Keys of the bucket `meta`.
pub(crate) mod meta {
    /// The last applied index, 8 bytes, big-endian.
    pub(crate) const CONSISTENT_INDEX: &str = "consistent_index";
    /// The term of that index, 8 bytes, big-endian.
    pub(crate) const TERM: &str = "term";
    /// raft's configuration (`ConfState`), JSON.
    pub(crate) const CONF_STATE: &str = "confState";
    /// The last scheduled compaction: a revision as in the bucket `key`.
    pub(crate) const SCHEDULED_COMPACT_REVISION: &str = "scheduledCompactRev";
    /// The last finished compaction, in the same format.
    pub(crate) const FINISHED_COMPACT_REVISION: &str = "finishedCompactRev";
    /// The lowest etcd version that can read the file, `3.X.0`.
    pub(crate) const STORAGE_VERSION: &str = "storageVersion";
}

/// The value of each row in the bucket `members_removed`.
pub(crate) const REMOVED: &str = "removed";
/// The length of the SHA-256 after the database, in bytes.
pub const TRAILER_BYTES: usize = HASH_BYTES;

/// Computes the SHA-256 of a database from successive pieces.
pub struct Digest(Sha256);

impl Default for Digest {
    fn default() -> Digest {
        Digest::new()
    }
}

impl std::fmt::Debug for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Digest")
    }
}

impl Digest {
    /// Starts with no data.
    pub fn new() -> Digest {
        Digest(Sha256::default())
    }

    /// Adds the next bytes of the database.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the hash that follows the database in a snapshot file.
    pub fn finish(self) -> [u8; TRAILER_BYTES] {
        self.0.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_in_the_order_of_their_names() {
        assert!(Bucket::ALL.is_sorted_by_key(|bucket| bucket.name()));
        assert!(
            Bucket::ALL
                .iter()
                .all(|bucket| Bucket::named(bucket.name().as_bytes()) == Some(*bucket))
        );
        assert_eq!(Bucket::named(b"keys"), None);
    }
}
