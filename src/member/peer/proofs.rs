//! The key of this member's proofs, and the proofs that other members have confirmed.
//!
//! Both are kept in the file `member/peer-proofs`. So two members that have met still recognize each other after
//! restarts, when one of them no longer answers at its URLs. Without the file, a member makes a new key and asks
//! at the URLs again. The file is therefore not synced.
//!
//! A *proof* is a token with which a member authenticates its calls. It is *confirmed* once the member, asked at its
//! peer URLs, has said that the token is its own.
//!
//! ```text
//! key (32 bytes) │ { member ID (8), SHA-256 of its proof (32) }… │ CRC-32C (4)
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::identity::{CallerClaims, KeyBytes, Secret, random_key};
use crate::auth::sha256::{HASH_BYTES, Hash, sha256};
use crate::os::atomic_file::{self, PRIVATE, Syncs};

/// The name of the file.
pub(crate) const FILE_NAME: &str = "peer-proofs";
/// At this number of proofs, a member evicts the proofs of removed members.
const PROOFS_MAX: usize = 128;

/// The last proof of each member. Hashed, so that neither the file nor the time of a comparison reveals it.
type Confirmed = BTreeMap<u64, Hash>;

/// This member's key, and the cache of its peers' confirmed proofs.
pub struct Proofs {
    key: Option<KeyBytes>,
    confirmed: Mutex<Confirmed>,
    /// `None` for a member in memory. Locked during a write.
    path: Mutex<Option<PathBuf>>,
}

impl Proofs {
    /// Reads the file, or generates a new key if there is no usable file. A damaged file is removed. So is any file if
    /// the member `is_new`, because it belongs to an earlier member. `member_dir` is `None` for a member in memory.
    /// Blocks.
    pub fn open(member_dir: Option<&Path>, is_new: bool) -> Proofs {
        let path = member_dir.map(|dir| dir.join(FILE_NAME));
        let stored = path.as_deref().and_then(|path| {
            let bytes = fs::read(path).ok()?;
            let stored = if is_new { None } else { decode(&bytes) };
            if stored.is_none() {
                tracing::warn!(
                    path = %path.display(),
                    "ignored a file that is damaged or left from another member; the members confirm each \
                     other at their peer URLs again. If this repeats, check the disk"
                );
                let _ = fs::remove_file(path);
            }
            stored
        });
        let (key, confirmed) = stored.unzip();
        let confirmed = Mutex::new(confirmed.unwrap_or_default());
        Proofs { key: key.or_else(random_key), confirmed, path: Mutex::new(path) }
    }

    pub fn secret(&self) -> Secret {
        Secret::of(self.key)
    }

    /// Whether the caller's proof is the last one that the claimed member has confirmed.
    pub(super) fn is_confirmed(&self, claims: &CallerClaims) -> bool {
        hashed(claims).is_some_and(|hash| self.confirmed.lock().get(&claims.from) == Some(&hash))
    }

    /// Caches a confirmed proof in memory, in place of that member's previous one. A full cache first evicts the proofs
    /// of former members. [`Proofs::store`] writes the cache to the file.
    pub(super) fn add(&self, claims: &CallerClaims, is_member: impl Fn(u64) -> bool) {
        let mut confirmed = self.confirmed.lock();
        if confirmed.len() >= PROOFS_MAX {
            confirmed.retain(|id, _| is_member(*id));
        }
        confirmed.extend(hashed(claims).map(|hash| (claims.from, hash)));
    }

    /// Replaces the file. Does nothing for a member in memory, after `close`, or if no key could be generated. Blocks.
    pub(super) fn store(&self) -> io::Result<()> {
        // This lock is held until the rename. It serializes writes, and makes `close` wait for this one.
        let path = self.path.lock();
        let Some((path, key)) = path.as_ref().zip(self.key) else { return Ok(()) };
        let bytes = encode(key, &self.confirmed.lock());
        atomic_file::write(&path.with_extension("new"), path, &bytes, PRIVATE, Syncs::Nothing)
    }

    /// Ends all writes to the data directory. Waits for one that is in progress.
    pub(super) fn close(&self) {
        *self.path.lock() = None;
    }
}

fn hashed(claims: &CallerClaims) -> Option<Hash> {
    claims.proof.map(|proof| sha256(&proof))
}

fn encode(key: KeyBytes, confirmed: &Confirmed) -> Vec<u8> {
    let mut bytes = key.to_vec();
    for (member, hash) in confirmed {
        bytes.extend(member.to_le_bytes());
        bytes.extend(hash);
    }
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Parses the file into this member's key and the hash of each peer's proof; `None` if the file is damaged.
fn decode(bytes: &[u8]) -> Option<(KeyBytes, Confirmed)> {
    let (body, checksum) = bytes.split_last_chunk()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (key, rows) = body.split_first_chunk()?;
    let rows = rows.chunks(size_of::<u64>() + HASH_BYTES).map(|row| {
        let (member, hash) = row.split_first_chunk()?;
        Some((u64::from_le_bytes(*member), hash.try_into().ok()?))
    });
    Some((*key, rows.collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(from: u64, proof: Option<u8>) -> CallerClaims {
        CallerClaims {
            cluster_id: 1,
            from,
            to: 9,
            protocol: crate::version::ProtocolVersion::OWN,
            proof: proof.map(|byte| [byte; HASH_BYTES]),
        }
    }

    #[test]
    fn only_the_key_and_the_last_proofs_of_an_intact_file_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = |is_new| Proofs::open(Some(dir.path()), is_new);
        let (first, callers) =
            (open(true), [claims(1, Some(1)), claims(1, Some(2)), claims(2, None)]);
        callers.iter().for_each(|caller| first.add(caller, |_| true));
        first.store().unwrap();
        let second = open(false);
        assert_eq!(second.key, first.key);
        assert_eq!(callers.map(|caller| second.is_confirmed(&caller)), [false, true, false]);
        assert!(!second.is_confirmed(&claims(2, Some(2))));

        let path = dir.path().join(FILE_NAME);
        let intact = fs::read(&path).unwrap();
        let is_fresh =
            |proofs: Proofs| proofs.key != first.key && !proofs.is_confirmed(&callers[1]);
        assert!(is_fresh(open(true)) && is_fresh(open(false)));
        for at in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped, &intact[..at], &vec![0; at + 1]] {
                assert!(decode(damaged).is_none(), "damage at {at}");
            }
        }
    }
}
