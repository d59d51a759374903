//! A rolling hash of all applied entries and their effects. Members that applied the same entries
//! with the same effects have the same hash. After the first difference, the hashes stay different.
//!
//! Each entry is added to the hash together with its changes: the stored bytes of new records with
//! their revisions, leases, members, alarms, compactions. The hash is a chain, so two members with
//! the same hash at an index also had the same hash at all earlier indexes. The hash excludes
//! physical compaction, whose timing differs between members, and all state that is local to a
//! member.
//!
//! It detects members that *applied* entries differently, because of a different version, a bug, or
//! a damaged log or checkpoint. It does not detect a byte that changes in memory later, until an
//! entry uses that byte. HashKV detects that, because it reads all data. The hash protects against
//! accidents, not against deliberate collisions.
//!
//! Bytes are hashed with CRC-32C, in hardware. The chained hash has 64 bits.

use prost::Message as _;

use crate::log::LogId;
use crate::mvcc::Revision;
use crate::pb::kvorumpb::MemberRecord;
use crate::pb::leasepb;

/// An odd number without a pattern: the digits of the golden ratio.
const MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

// Type tags, so that, for example, a lease and a member never give the same input.
const ENTRY: u64 = 1;
const RECORD: u64 = 2;
const LEASE: u64 = 3;
const LEASE_ENDED: u64 = 4;
const MEMBER: u64 = 5;
const MEMBER_REMOVED: u64 = 6;
const ALARM: u64 = 7;
const ALARM_DISARMED: u64 = 8;
const COMPACTION: u64 = 9;
const AUTH_ROW: u64 = 10;
const AUTH_ROW_REMOVED: u64 = 11;

/// See the module documentation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RollingHash(pub(crate) u64);

impl RollingHash {
    /// Adds an entry, whatever it does.
    pub(crate) fn entry(&mut self, entry: LogId) {
        self.fold([ENTRY, entry.index, entry.term]);
    }

    /// Adds a new version of a key, or its tombstone.
    pub(crate) fn record(&mut self, revision: Revision, tombstone: bool, kv: &[u8]) {
        let kind = RECORD | u64::from(tombstone) << 32;
        let Revision { main, sub } = revision;
        self.fold([kind, main.cast_unsigned(), sub.cast_unsigned(), checksum(kv)]);
    }

    /// Adds the new content of an authentication row; `None` if it was removed. A row is a stored user, role or
    /// setting. `table` says which, and goes into the upper half of the type tag.
    pub(crate) fn auth_row(&mut self, table: u64, key: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.fold([AUTH_ROW | table << 32, checksum(key), checksum(value)]),
            None => self.fold([AUTH_ROW_REMOVED | table << 32, checksum(key)]),
        }
    }

    /// Adds the new state of a lease; `None` if it has ended.
    pub(crate) fn lease(&mut self, id: i64, lease: Option<&leasepb::Lease>) {
        match lease {
            Some(lease) => self.fold([
                LEASE,
                id.cast_unsigned(),
                lease.ttl.cast_unsigned(),
                lease.remaining_ttl.cast_unsigned(),
            ]),
            None => self.fold([LEASE_ENDED, id.cast_unsigned()]),
        }
    }

    /// Adds the new state of a member; `None` if it was removed.
    pub(crate) fn member(&mut self, id: u64, member: Option<&MemberRecord>) {
        match member {
            Some(member) => self.fold([MEMBER, id, checksum(&member.encode_to_vec())]),
            None => self.fold([MEMBER_REMOVED, id]),
        }
    }

    /// Adds an alarm that was activated or disarmed.
    pub(crate) fn alarm(&mut self, member: u64, alarm: i32, active: bool) {
        let what = if active { ALARM } else { ALARM_DISARMED };
        self.fold([what, member, u64::from(alarm.cast_unsigned())]);
    }

    /// Adds a compaction.
    pub(crate) fn compaction(&mut self, revision: i64) {
        self.fold([COMPACTION, revision.cast_unsigned()]);
    }

    /// Mixes the words into the hash, in order. Callers pass a tag for the kind of change as the first word.
    fn fold<const N: usize>(&mut self, words: [u64; N]) {
        for word in words {
            // Add the multiplier first: otherwise a zero hash and a zero word would give zero
            // again.
            let mixed = (self.0.wrapping_add(MULTIPLIER) ^ word).wrapping_mul(MULTIPLIER);
            // Multiplication spreads differences only to higher bits. This shift moves them back to
            // lower bits.
            self.0 = mixed ^ mixed >> 29;
        }
    }
}

/// A checksum of the bytes, combined with their length.
fn checksum(bytes: &[u8]) -> u64 {
    (bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(bytes))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn everything_that_is_folded_in_makes_a_difference() {
        let lease = leasepb::Lease { id: 1, ttl: 2, remaining_ttl: 3 };
        let member = MemberRecord { id: 1, ..MemberRecord::default() };
        let at = |main, sub| Revision { main, sub };
        let folds: &[&dyn Fn(&mut RollingHash)] = &[
            &|_| {},
            &|hash| hash.entry(LogId { index: 1, term: 1 }),
            &|hash| hash.entry(LogId { index: 1, term: 2 }),
            &|hash| hash.entry(LogId { index: 2, term: 1 }),
            &|hash| hash.record(at(1, 0), false, b"kv"),
            &|hash| hash.record(at(1, 0), true, b"kv"),
            &|hash| hash.record(at(1, 1), false, b"kv"),
            &|hash| hash.record(at(2, 0), false, b"kv"),
            &|hash| hash.record(at(1, 0), false, b"kw"),
            &|hash| hash.record(at(1, 0), false, b"kv\0"),
            &|hash| hash.lease(1, Some(&lease)),
            &|hash| hash.lease(1, Some(&leasepb::Lease { remaining_ttl: 2, ..lease })),
            &|hash| hash.lease(1, Some(&leasepb::Lease { ttl: 3, ..lease })),
            &|hash| hash.lease(1, None),
            &|hash| hash.member(1, Some(&member)),
            &|hash| hash.member(1, Some(&MemberRecord { is_learner: true, ..member.clone() })),
            &|hash| hash.member(1, None),
            &|hash| hash.alarm(1, 1, true),
            &|hash| hash.alarm(1, 1, false),
            &|hash| hash.alarm(1, 2, true),
            &|hash| hash.compaction(1),
            &|hash| hash.compaction(2),
            &|hash| hash.auth_row(1, b"a", Some(b"b")),
            &|hash| hash.auth_row(2, b"a", Some(b"b")),
            &|hash| hash.auth_row(1, b"b", Some(b"b")),
            &|hash| hash.auth_row(1, b"a", Some(b"")),
            &|hash| hash.auth_row(1, b"a", None),
        ];
        let mut values = BTreeSet::new();
        for (at, fold) in folds.iter().enumerate() {
            let mut hash = RollingHash(7);
            fold(&mut hash);
            assert!(values.insert(hash.0), "the fold {at} is like an earlier one");
        }
    }

    #[test]
    fn a_difference_never_goes_away() {
        let (mut one, mut other) = (RollingHash(1), RollingHash(1 << 63));
        for index in 1..=100_000 {
            let entry = LogId { index, term: 1 };
            one.entry(entry);
            other.entry(entry);
            assert_ne!(one, other, "after entry {index}");
        }
    }
}
