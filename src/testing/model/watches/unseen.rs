//! The keys of a watched range whose newest value a client has not got.
//!
//! | A key | Event | Afterwards |
//! |---|---|---|
//! | any | a probe writes it while the range gets no events | unseen |
//! | unseen | a new watcher begins before that write | seen |
//! | unseen | it is written again while the range gets events | seen |
//! | unseen | the client reads any key of the range, so it can get keys on demand | seen |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

/// The most unseen keys of one range that are followed.
const KEYS_MAX: usize = 100;

#[derive(Debug, Clone, Default)]
pub(super) struct UnseenKeys(BTreeMap<Bytes, Write>);

#[derive(Debug, Clone, Copy)]
struct Write {
    at: Duration,
    revision: i64,
}

impl UnseenKeys {
    pub(super) fn add(&mut self, key: &[u8], at: Duration, revision: i64) {
        if self.0.len() < KEYS_MAX || self.0.contains_key(key) {
            self.0.insert(Bytes::copy_from_slice(key), Write { at, revision });
        }
    }

    pub(super) fn note_event(&mut self, key: &[u8]) {
        self.0.remove(key);
    }

    pub(super) fn note_read(&mut self) {
        self.0.clear();
    }

    /// A new watcher gets the events after this revision.
    pub(super) fn note_resumption(&mut self, after: i64) {
        self.0.retain(|_, write| write.revision <= after);
    }

    pub(super) fn write_times(&self) -> Vec<Duration> {
        self.0.values().map(|write| write.at).collect()
    }
}
