//! Converts the rows of etcd's buckets to a member's state.
//!
//! ```text
//! bolt::read ─ rows ─▶ [`read`] ─┬─ records of keys, one by one, in revision order ─▶ the caller
//!                                └─ all other data ─────────────────────────────────▶ [`Contents`]
//! ```
//!
//! One call reads and checks the whole file: the pages (`bolt::read`) and each row. The store takes
//! the records without further checks. So a restore reads the file twice: first to check it, then
//! to copy the records.
//!
//! | etcd's                      | here                                                    |
//! |-----------------------------|---------------------------------------------------------|
//! | the newest row of `key`     | the revision, unless a compaction has a higher one      |
//! | the later compaction        | the compacted revision: etcd also finishes a scheduled one |
//! | `auth`, `authUsers`, `authRoles` | rows that are copied unchanged                     |
//! | other buckets               | are checked, and not copied                             |

use bytes::Bytes;
use prost::Message as _;
use serde_json::Value;

use super::bolt::read::{Database, ReadError, Row};
use super::{Bucket, REMOVED, meta};
use crate::mvcc::{RestoreError, Revision, check_record};
use crate::pb::etcdserverpb::AlarmMember;
use crate::pb::kvorumpb::MemberRecord;
use crate::pb::leasepb::Lease;
use crate::state::rolling::RollingHash;
use crate::state::{AuthRow, AuthStore, AuthTable};

/// The byte between the two numbers of a revision.
const SEPARATOR: u8 = b'_';
/// The last byte of a tombstone's key.
const TOMBSTONE: u8 = b't';
/// The longest name of a user or role, in bytes. A checkpoint cannot hold longer keys.
const NAME_BYTES_MAX: usize = 4096;
/// Length limit of a row's key in an error message, in bytes.
const SHOWN_BYTES_MAX: usize = 32;

/// The contents of a file, except for the keys.
#[derive(Debug, Default)]
pub struct Contents {
    /// The revision of the newest row of a key. 0 if there is none.
    pub(crate) last: Revision,
    /// The revision of the last scheduled or finished compaction. -1 if there was none.
    pub compact_revision: i64,
    /// Number of rows in the bucket `key`.
    pub records: u64,
    /// All leases.
    pub leases: Vec<Lease>,
    /// All alarms.
    pub(crate) alarms: Vec<AlarmMember>,
    /// All rows about authentication, in order.
    pub(crate) auth: Vec<AuthRow>,
    /// The members of the cluster.
    pub(crate) members: Vec<MemberRecord>,
    /// The IDs of removed members.
    pub(crate) removed_members: Vec<u64>,
    /// The lowest etcd version that can read the file, `X.Y.Z`. `None` before etcd 3.6.
    pub(crate) storage_version: Option<String>,
    /// The last applied index. 0 if the file has none.
    pub(crate) consistent_index: u64,
    /// The term of that index. 0 if the file has none.
    pub(crate) term: u64,
    /// Rolling hash of the records, the same as after applying them.
    pub(crate) rolling: RollingHash,
}

impl Contents {
    /// Returns the store's revision.
    pub fn revision(&self) -> i64 {
        self.last.main.max(self.compact_revision).max(1)
    }
}

/// Why a file's content is not valid etcd data.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The file is damaged.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A bucket is missing that all etcd databases have.
    #[error("not an etcd database: bucket {0:?} is missing")]
    NoBucket(&'static str),
    /// A row is invalid.
    #[error("invalid row {key} in bucket {bucket:?}: {problem}")]
    Row {
        /// The name of the bucket.
        bucket: &'static str,
        /// The row's key.
        key: String,
        /// The problem.
        problem: &'static str,
    },
    /// A user or role is invalid.
    #[error("invalid authentication data: {0}")]
    Auth(String),
    /// A record of a key is invalid.
    #[error("bucket \"key\" is damaged: {0}")]
    Record(#[from] RestoreError),
}

pub(super) fn bad_row(bucket: Bucket, key: &[u8], problem: &'static str) -> DecodeError {
    let shown = key.get(..SHOWN_BYTES_MAX).unwrap_or(key).escape_ascii();
    let more = if key.len() > SHOWN_BYTES_MAX { "…" } else { "" };
    DecodeError::Row { bucket: bucket.name(), key: format!("\"{shown}{more}\""), problem }
}

/// Reads a file and calls `visit` with each record of a key, in revision order.
///
/// # Errors
/// [`DecodeError`], and those of `visit`.
pub fn read<E: From<DecodeError>>(
    database: &Database,
    mut visit: impl FnMut(Revision, bool, &[u8]) -> Result<(), E>,
) -> Result<Contents, E> {
    let read = |error: ReadError| E::from(DecodeError::from(error));
    let mut contents = Contents { compact_revision: -1, ..Contents::default() };
    let mut scan = database.scan().map_err(read)?;
    let buckets = scan.buckets().map_err(read)?;
    for needed in [Bucket::Key, Bucket::Meta] {
        if !buckets.iter().any(|bucket| bucket.name == needed.name()) {
            return Err(DecodeError::NoBucket(needed.name()).into());
        }
    }
    for bucket in &buckets {
        let named = Bucket::named(&bucket.name);
        let mut rows = scan.rows(bucket).map_err(read)?;
        while let Some(row) = rows.next().map_err(read)? {
            match named {
                Some(Bucket::Key) => {
                    let (revision, tombstone) = contents.record(row)?;
                    visit(revision, tombstone, row.value)?;
                }
                Some(named) => contents.row(named, row)?,
                None => {}
            }
        }
    }
    scan.end().map_err(read)?;
    AuthStore::from_rows(&contents.auth, Bytes::new()).map_err(DecodeError::Auth)?;
    Ok(contents)
}

impl Contents {
    /// Reads a row of the bucket `key`.
    fn record(&mut self, row: Row<'_>) -> Result<(Revision, bool), DecodeError> {
        let (revision, tombstone) = record_key(row.key)
            .ok_or_else(|| bad_row(Bucket::Key, row.key, "the key is not a revision"))?;
        if revision <= self.last {
            return Err(RestoreError::OutOfOrder { found: revision, last: self.last }.into());
        }
        check_record(revision, tombstone, row.value)?;
        self.last = revision;
        self.records += 1;
        self.rolling.record(revision, tombstone, row.value);
        Ok((revision, tombstone))
    }

    /// Reads a row of another bucket.
    fn row(&mut self, bucket: Bucket, Row { key, value }: Row<'_>) -> Result<(), DecodeError> {
        let bad = |problem| bad_row(bucket, key, problem);
        match bucket {
            Bucket::Key | Bucket::Cluster => {}
            Bucket::Alarm => {
                let alarm = AlarmMember::decode(key).map_err(|_| bad("not an alarm"))?;
                self.alarms.push(alarm);
            }
            Bucket::Lease => {
                let lease = Lease::decode(value).map_err(|_| bad("not a lease"))?;
                if key != lease.id.to_be_bytes() || lease.id == 0 {
                    return Err(bad("the lease ID does not match the key"));
                }
                self.leases.push(lease);
            }
            Bucket::Members => {
                let member = member(value).ok_or_else(|| bad("not a member"))?;
                if hex_id(key) != Some(member.id) {
                    return Err(bad("the member ID does not match the key"));
                }
                self.members.push(member);
            }
            Bucket::MembersRemoved => {
                let id = hex_id(key).filter(|_| value == REMOVED.as_bytes());
                self.removed_members.push(id.ok_or_else(|| bad("not a removed member"))?);
            }
            Bucket::Meta => self.meta(key, value).ok_or_else(|| bad("invalid value"))?,
            Bucket::Auth => self.auth(AuthTable::Auth, key, value),
            Bucket::AuthUsers | Bucket::AuthRoles if key.len() > NAME_BYTES_MAX => {
                return Err(bad("the name is longer than 4096 bytes"));
            }
            Bucket::AuthUsers => self.auth(AuthTable::User, key, value),
            Bucket::AuthRoles => self.auth(AuthTable::Role, key, value),
        }
        Ok(())
    }

    fn auth(&mut self, table: AuthTable, key: &[u8], value: &[u8]) {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.auth.push(AuthRow { table, key, value });
    }

    fn meta(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let number = || value.try_into().ok().map(u64::from_be_bytes);
        let is = |name: &str| key == name.as_bytes();
        if is(meta::CONSISTENT_INDEX) {
            self.consistent_index = number()?;
        } else if is(meta::TERM) {
            self.term = number()?;
        } else if is(meta::STORAGE_VERSION) {
            let version = std::str::from_utf8(value).ok()?;
            major_minor(version)?;
            self.storage_version = Some(version.to_owned());
        } else if is(meta::SCHEDULED_COMPACT_REVISION) || is(meta::FINISHED_COMPACT_REVISION) {
            let (revision, _) = record_key(value)?;
            if revision.main > 0 {
                self.compact_revision = self.compact_revision.max(revision.main);
            }
        }
        Some(())
    }
}

/// Limit of the numbers in a revision. Later revisions must be representable, too.
const REVISION_MAX: i64 = i64::MAX / 2;

/// Parses the key of a record: its revision, and whether it is a tombstone.
pub(crate) fn record_key(key: &[u8]) -> Option<(Revision, bool)> {
    let (main, rest) = key.split_first_chunk::<8>()?;
    let (separator, rest) = rest.split_first()?;
    let (sub, mark) = rest.split_first_chunk::<8>()?;
    let tombstone = match mark {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    let revision = Revision { main: i64::from_be_bytes(*main), sub: i64::from_be_bytes(*sub) };
    let numbers = 0..=REVISION_MAX;
    let is_one = *separator == SEPARATOR
        && numbers.contains(&revision.main)
        && numbers.contains(&revision.sub);
    is_one.then_some((revision, tombstone))
}

fn hex_id(text: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok().filter(|id| *id != 0)
}

/// Returns the first two numbers of `X.Y.Z`.
pub(crate) fn major_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Parses a member from etcd's JSON.
pub(super) fn member(json: &[u8]) -> Option<MemberRecord> {
    let json: Value = serde_json::from_slice(json).ok()?;
    let texts = |name: &str| match json.get(name) {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::Array(texts)) => {
            texts.iter().map(|text| text.as_str().map(str::to_owned)).collect()
        }
        Some(_) => None,
    };
    Some(MemberRecord {
        id: json.get("id")?.as_u64().filter(|id| *id != 0)?,
        name: json.get("name").and_then(Value::as_str).unwrap_or_default().to_owned(),
        peer_urls: texts("peerURLs")?,
        client_urls: texts("clientURLs")?,
        is_learner: json.get("isLearner").and_then(Value::as_bool).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row<'a>(
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Row<'a> {
        Row { key: key.as_ref(), value: value.as_ref() }
    }

    #[test]
    fn a_revision_is_told_from_what_is_none() {
        let at = Revision { main: 7, sub: 2 };
        assert_eq!(record_key(&at.record_key(false)), Some((at, false)));
        assert_eq!(record_key(&at.record_key(true)), Some((at, true)));
        assert_eq!(record_key(&Revision { main: -1, sub: 0 }.record_key(false)), None);
        for none in [&b""[..], b"12345678_1234567", b"12345678-12345678", b"12345678_12345678x"] {
            assert_eq!(record_key(none), None, "{none:?}");
        }
    }

    #[test]
    fn a_member_is_read_as_etcd_writes_it() {
        let mut contents = Contents::default();
        let json = r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"name":"default","clientURLs":["http://localhost:2379"]}"#;
        contents.row(Bucket::Members, row("8e9e05c52164694d", json)).unwrap();
        assert_eq!(
            contents.members,
            [MemberRecord {
                id: 0x8e9e_05c5_2164_694d,
                name: "default".to_owned(),
                peer_urls: vec!["http://localhost:2380".to_owned()],
                client_urls: vec!["http://localhost:2379".to_owned()],
                is_learner: false,
            }]
        );
        let wrong = contents.row(Bucket::Members, row("8e9e05c52164694e", json)).unwrap_err();
        assert!(wrong.to_string().contains("the member ID does not match the key"), "{wrong}");
        for bad in ["", "{}", r#"{"id":-1}"#, r#"{"id":1,"peerURLs":[1]}"#] {
            assert!(contents.row(Bucket::Members, row("1", bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_later_of_two_compactions_counts_and_can_be_ahead_of_all_keys() {
        let mut contents = Contents { compact_revision: -1, ..Contents::default() };
        let mark = |main| Revision { main, sub: 0 }.record_key(false);
        assert_eq!((contents.compact_revision, contents.revision()), (-1, 1));
        contents.row(Bucket::Meta, row(meta::SCHEDULED_COMPACT_REVISION, &mark(9))).unwrap();
        contents.row(Bucket::Meta, row(meta::FINISHED_COMPACT_REVISION, &mark(5))).unwrap();
        assert_eq!((contents.compact_revision, contents.revision()), (9, 9));
        assert!(contents.row(Bucket::Meta, row(meta::TERM, "1")).is_err());
    }

    #[test]
    fn records_in_disorder_or_of_another_revision_are_refused() {
        let mut contents = Contents::default();
        let at = |main| Revision { main, sub: 0 };
        let kv = |main| {
            let kv = crate::pb::mvccpb::KeyValue {
                key: "a".into(),
                create_revision: main,
                mod_revision: main,
                version: 1,
                ..Default::default()
            };
            kv.encode_to_vec()
        };
        contents.record(row(&at(5).record_key(false), &kv(5))).unwrap();
        contents.record(row(&at(6).record_key(true), b"\x0a\x01a")).unwrap();
        assert!(contents.record(row(&at(6).record_key(false), &kv(6))).is_err());
        assert!(contents.record(row(&at(7).record_key(false), &kv(6))).is_err());
        assert!(contents.record(row(&at(7).record_key(true), b"")).is_err(), "nothing deleted");
        contents.record(row(&at(7).record_key(false), b"")).unwrap();
        assert_eq!((contents.last, contents.records), (at(7), 3));
    }
}
