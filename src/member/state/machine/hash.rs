//! The checksum of the whole replicated state, for etcd's `Hash` request.

use prost::Message as _;

use super::StateMachine;
use crate::pb::etcdserverpb::AlarmType;
use crate::values::ReadError;

/// The checksum of everything except the keys: leases, members, alarms, authentication rows, the
/// cluster version and the downgrade.
#[derive(Debug)]
pub(crate) struct RestHash {
    crc: u32,
    bytes: usize,
}

impl RestHash {
    /// The checksum of the whole state, given the checksum of the keys.
    pub(crate) fn after(&self, keys: u32) -> u32 {
        crc32c::crc32c_combine(keys, self.crc, self.bytes)
    }

    fn add(&mut self, bytes: &[u8]) {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        self.bytes += bytes.len();
    }
}

impl StateMachine {
    /// A checksum of the whole replicated state with all key versions. It is computed in one call:
    /// [`StateMachine::hash_of_rest`] allows steps.
    ///
    /// # Errors
    /// A record cannot be read from disk.
    pub fn hash(&self) -> Result<u32, ReadError> {
        Ok(self.hash_of_rest().after(self.store.hash_kv(self.store.revision())?))
    }

    /// The part of [`StateMachine::hash`] without the keys. The hash of the keys can be computed in
    /// steps ([`crate::mvcc::Store::hash_kv_begin`]).
    pub(crate) fn hash_of_rest(&self) -> RestHash {
        let mut rest = RestHash { crc: 0, bytes: 0 };
        rest.add(self.versions.cluster.as_bytes());
        rest.add(self.versions.downgrade_target.as_bytes());
        for lease in self.lessor.iter() {
            rest.add(&lease.to_record().encode_to_vec());
        }
        for member in self.members.records() {
            rest.add(&member.encode_to_vec());
        }
        for id in self.members.removed() {
            rest.add(&id.to_be_bytes());
        }
        // The type `None` selects all alarms.
        for alarm in self.alarms(AlarmType::None) {
            rest.add(&alarm.encode_to_vec());
        }
        for row in self.auth.rows() {
            rest.add(&row.key);
            rest.add(&row.value);
        }
        rest.add(self.auth.token_key());
        rest
    }
}
