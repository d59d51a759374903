//! Changes one key in a read-modify-write loop.

use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::os::backoff::Backoff;
use kvorum_member::pb::mvccpb::KeyValue;

use super::Client;
use super::data::Data;
use super::txn::Compare;

/// An update fails after this many conflicts.
const ATTEMPTS_MAX: u32 = 1000;
/// Without a backoff, most work of many writers is wasted.
const CONFLICT_BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(1), max: Duration::from_millis(128) };

impl Client {
    /// Reads a key, and writes the value that `change` computes from it. `change` gets `None` if the key does not
    /// exist. If somebody else has written the key meanwhile, all steps are repeated. The key keeps its lease.
    /// Returns the key as it was written.
    ///
    /// ```
    /// # async fn example(client: kvorum_server::client::Client) -> Result<(), kvorum_member::error::Error> {
    /// client.update("log", |old| [old.map_or(&b""[..], |kv| &kv.value), b"a line\n"].concat()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of a read and a put; [`Error::TooManyConflicts`]. No error leads to another attempt. After an
    /// [ambiguous](Error::is_ambiguous) one, the change may have happened, but not twice.
    pub async fn update<K, V: Into<Bytes>>(
        &self,
        key: impl Data<K>,
        mut change: impl FnMut(Option<&KeyValue>) -> V,
    ) -> Result<KeyValue, Error> {
        self.try_update(key, move |old| Ok(change(old))).await
    }

    /// Like [`Client::update`], but `change` can refuse. Its error is returned, and nothing is written.
    ///
    /// ```
    /// # use kvorum_server::client::KeyValue;
    /// # async fn example(client: kvorum_server::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let withdraw = |old: Option<&KeyValue>| -> Result<String, Box<dyn std::error::Error>> {
    ///     let balance: u64 = std::str::from_utf8(&old.ok_or("no such account")?.value)?.parse()?;
    ///     Ok(balance.checked_sub(30).ok_or("the balance is too low")?.to_string())
    /// };
    /// client.try_update("account/ann", withdraw).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// That of `change`, and those of [`Client::update`].
    pub async fn try_update<K, V: Into<Bytes>, E: From<Error>>(
        &self,
        key: impl Data<K>,
        mut change: impl FnMut(Option<&KeyValue>) -> Result<V, E>,
    ) -> Result<KeyValue, E> {
        let key = key.into_data();
        for conflicts in 0..ATTEMPTS_MAX {
            back_off(conflicts).await;
            let old = self.get(&key).await?;
            let value = change(old.as_ref())?.into();
            if let Some(written) = self.replace(&key, old, value).await? {
                return Ok(written);
            }
        }
        Err(Error::TooManyConflicts.into())
    }

    /// Writes the key if it is still `old`. Returns `None` after a conflict.
    async fn replace(
        &self,
        key: &Bytes,
        old: Option<KeyValue>,
        value: Bytes,
    ) -> Result<Option<KeyValue>, Error> {
        // As in a comparison, all numbers of a missing key are 0.
        let old = old.unwrap_or_default();
        let is_unchanged = Compare::mod_revision(key).equal(old.mod_revision);
        let put = self.put(key, value.clone()).lease(old.lease);
        let written = self.txn().when(is_unchanged).then(put).await?;
        if !written.succeeded {
            return Ok(None);
        }
        Ok(Some(KeyValue {
            key: key.clone(),
            value,
            create_revision: if old.version == 0 { written.revision } else { old.create_revision },
            mod_revision: written.revision,
            version: old.version + 1,
            lease: old.lease,
        }))
    }
}

/// Waits for a random time that grows with the number of conflicts.
async fn back_off(conflicts: u32) {
    // A single conflict is usual. And a thread outside of a runtime has no timers.
    if conflicts <= 1 || Error::check_runtime().is_err() {
        return;
    }
    let longest = CONFLICT_BACKOFF.delay(conflicts - 1);
    // Without random numbers, writers only meet more often.
    let random = getrandom::u32().unwrap_or(u32::MAX);
    tokio::time::sleep(longest * random / u32::MAX).await;
}
