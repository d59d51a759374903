//! Hashes passwords with bcrypt, and checks them, as etcd does.
//!
//! bcrypt is slow on purpose: 50 ms of CPU at the default cost. So it runs on threads of its own, and
//! passwords that were correct are remembered: thousands of clients that log in as one user cost one
//! computation on each thread. Neither passwords nor hashes stay in memory for that, only a keyed digest of both.
//!
//! Users take turns: wrong passwords for one user delay only the logins of this user.

mod pool;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::auth::sha256::{Hash as Digest, Key};
use crate::error::Error;
use pool::Pool;

/// bcrypt ignores all further bytes.
const PASSWORD_BYTES_MAX: usize = 72;
/// How many correct passwords are remembered. The oldest is forgotten first.
const REMEMBERED_MAX: usize = 10_000;
/// How many passwords may wait for a thread. Each takes about 200 bytes. When there are more, one of
/// the user with the most is refused.
const WAITING_MAX: usize = 4096;

/// Whose turn it is when the server hashes a new password. No user has this name.
const NOBODY: &str = "";

const MIN_COST: u64 = 4;
const MAX_COST: u64 = 31;
const DEFAULT_COST: u32 = 10;

/// Hashes and checks passwords.
pub struct Passwords {
    cost: u32,
    pool: Pool,
    remembered: Arc<Remembered>,
}

impl Passwords {
    /// Creates no thread yet. `cost` is `--bcrypt-cost`; like etcd, an invalid one is replaced.
    pub fn new(cost: u64) -> Passwords {
        let valid = u32::try_from(cost).ok().filter(|_| (MIN_COST..=MAX_COST).contains(&cost));
        if valid.is_none() {
            tracing::warn!(
                min_cost = MIN_COST,
                max_cost = MAX_COST,
                default_cost = DEFAULT_COST,
                given_cost = cost,
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Passwords {
            cost: valid.unwrap_or(DEFAULT_COST),
            // A lower priority does not help under a container's CPU limit. So larger machines keep a processor.
            pool: Pool::new(cores.min(2).max(cores - 1), WAITING_MAX),
            remembered: Arc::new(Remembered::new(REMEMBERED_MAX)),
        }
    }

    /// Hashes a password as etcd stores it: `$2a$…`.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::PasswordTooLong);
        }
        let cost = self.cost;
        let hash = self.pool.run(NOBODY, move || bcrypt::hash_with_result(password, cost)).await?;
        // It fails only if the system has no random numbers.
        let hash = hash.map_err(|_| Error::Stopped)?;
        Ok(hash.format_for_version(bcrypt::Version::TwoA))
    }

    /// Whether [`Passwords::hash`] can return `stored` for this password. It cannot after a change of `--bcrypt-cost`.
    pub(crate) async fn is_current_hash(
        &self,
        user: &str,
        password: &str,
        stored: &Bytes,
    ) -> Result<bool, Error> {
        let parts = String::from_utf8_lossy(stored).parse::<bcrypt::HashParts>();
        if password.len() > PASSWORD_BYTES_MAX
            || !parts.is_ok_and(|parts| parts.get_cost() == self.cost)
        {
            return Ok(false);
        }
        self.verify(user, password.to_owned(), stored.clone()).await
    }

    /// Whether `stored`, the hash of a user's password, is one of this password. No password matches
    /// an empty or malformed hash.
    pub(crate) async fn verify(
        &self,
        user: &str,
        password: String,
        stored: Bytes,
    ) -> Result<bool, Error> {
        let mut password = password.into_bytes();
        password.truncate(PASSWORD_BYTES_MAX);
        password.shrink_to_fit();
        let digest = self.remembered.digest(&password, &stored);
        if self.remembered.contains(&digest) {
            return Ok(true);
        }
        let remembered = Arc::clone(&self.remembered);
        let check = move || {
            // The same password may have been found correct while this check waited.
            if remembered.contains(&digest) {
                return true;
            }
            let is_correct = std::str::from_utf8(&stored)
                .is_ok_and(|stored| bcrypt::verify(&password, stored).unwrap_or(false));
            if is_correct {
                remembered.insert(digest);
            }
            is_correct
        };
        self.pool.run(user, check).await
    }
}

/// Digests of passwords that were correct, each together with the hash that it was compared with. A
/// changed password has another hash, so nothing must be removed then.
struct Remembered {
    /// Known to this value only.
    key: Key,
    max: usize,
    digests: Mutex<(HashSet<Digest>, VecDeque<Digest>)>,
}

impl Remembered {
    fn new(max: usize) -> Remembered {
        // The first random number of aws-lc takes 50 ms, at the start of each server.
        let mut key = Digest::default();
        // Without random numbers, nothing is remembered: a digest must not reveal a password.
        let max = getrandom::fill(&mut key).map_or(0, |()| max);
        Remembered { key: Key::new(&key), max, digests: Mutex::default() }
    }

    fn digest(&self, password: &[u8], stored: &[u8]) -> Digest {
        self.key.sign(&[&password.len().to_be_bytes(), password, stored])
    }

    fn contains(&self, digest: &Digest) -> bool {
        self.digests.lock().0.contains(digest)
    }

    fn insert(&self, digest: Digest) {
        let (known, order) = &mut *self.digests.lock();
        if self.max == 0 || !known.insert(digest) {
            return;
        }
        order.push_back(digest);
        if order.len() > self.max
            && let Some(oldest) = order.pop_front()
        {
            known.remove(&oldest);
        }
    }
}
