//! Who holds each lock.
//!
//! A lock is one key, or a queue of keys that end with the IDs of their leases. The oldest key of a queue holds it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

/// The name of the lock that has this key with this lease.
pub(in crate::model) fn lock_name(key: &[u8], lease: i64) -> &[u8] {
    key.strip_suffix(format!("/{lease:x}").as_bytes()).unwrap_or(key)
}

#[derive(Debug, Clone, Default)]
pub(super) struct Queues {
    /// For the name of each lock, the entry of each of its keys. No queue is empty.
    by_name: BTreeMap<Bytes, BTreeMap<Bytes, Entry>>,
    /// The names of the locks that may have another holder since the last [`Queues::take_new_holders`].
    changed: Vec<Bytes>,
    added_count: u64,
}

/// The lowest one holds the lock.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    create_revision: i64,
    /// The keys of the services Lock and Election have no known revision. They are added when they get the lock, which
    /// can be before the expiry of the last holder is recorded.
    number: u64,
    client: Arc<str>,
}

impl Queues {
    /// The key is the last of its queue until [`Queues::note_write`] gives it a revision.
    pub(super) fn add(&mut self, key: Bytes, lease: i64, client: &Arc<str>) {
        let name = key.slice_ref(lock_name(&key, lease));
        self.added_count += 1;
        let entry = Entry {
            create_revision: i64::MAX,
            number: self.added_count,
            client: Arc::clone(client),
        };
        self.changed.push(name.clone());
        self.by_name.entry(name).or_default().insert(key, entry);
    }

    pub(super) fn note_write(&mut self, key: &[u8], lease: i64, revision: i64) {
        if let Some(queue) = self.by_name.get_mut(lock_name(key, lease))
            && let Some(entry) = queue.get_mut(key)
        {
            entry.create_revision = entry.create_revision.min(revision);
            self.changed.push(Bytes::copy_from_slice(lock_name(key, lease)));
        }
    }

    /// Removes a key, unless another client has taken it over.
    pub(super) fn remove(&mut self, key: &[u8], lease: i64, client: &Arc<str>) {
        let name = lock_name(key, lease);
        let Some(queue) = self.by_name.get_mut(name) else { return };
        if queue.get(key).is_some_and(|entry| entry.client == *client) {
            queue.remove(key);
            self.changed.push(Bytes::copy_from_slice(name));
        }
        if queue.is_empty() {
            self.by_name.remove(name);
        }
    }

    pub(super) fn holder(&self, name: &[u8]) -> Option<&Arc<str>> {
        self.by_name.get(name)?.values().min().map(|entry| &entry.client)
    }

    /// The client and the key at the head of each queue that has changed.
    pub(super) fn take_new_holders(&mut self) -> Vec<(Arc<str>, Bytes)> {
        let mut holders = Vec::new();
        for name in std::mem::take(&mut self.changed) {
            let entries = self.by_name.get(&name).into_iter().flatten();
            if let Some((key, entry)) = entries.min_by_key(|(_, entry)| *entry) {
                holders.push((Arc::clone(&entry.client), key.clone()));
            }
        }
        holders
    }

    pub(super) fn count(&self) -> usize {
        self.by_name.len()
    }
}
