//! The keys that a client has added to the lease of its lock, such as the address of a leader. They may end with the
//! lock, because the next holder can write them again.
//!
//! | A key | Event | Afterwards |
//! |---|---|---|
//! | any | the holder puts it with the lease of its lock | live |
//! | live | it is deleted, or put with another lease | forgotten |
//! | live since before the faults | its lease ends after a fault | missing |
//! | missing | any instance puts that key, or a similar one with a lease | forgotten |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::model::context::{Assessment, Context};
use crate::model::faults::Moment;
use crate::model::symptom::{Problem, Symptom};
use crate::trace::seen::stem;

/// The most live and the most missing keys that are followed.
const KEYS_MAX: usize = 100;

#[derive(Debug, Clone, Default)]
pub(super) struct HolderKeys {
    live: BTreeMap<Bytes, LiveKey>,
    missing: BTreeMap<Bytes, Moment>,
}

#[derive(Debug, Clone, Copy)]
struct LiveKey {
    lease: i64,
    created: Duration,
}

impl HolderKeys {
    pub(super) fn add(&mut self, key: &[u8], lease: i64, now: Duration) {
        if self.live.len() < KEYS_MAX {
            self.live.entry(Bytes::copy_from_slice(key)).or_insert(LiveKey { lease, created: now });
        }
    }

    pub(super) fn note_delete(&mut self, key: &[u8]) {
        self.live.remove(key);
    }

    /// Any instance has put a key with this lease, which can be 0.
    pub(super) fn note_put(&mut self, key: &[u8], lease: i64) {
        if self.live.get(key).is_some_and(|live| live.lease != lease) {
            self.live.remove(key);
        }
        self.missing.remove(key);
        if lease != 0 {
            self.missing.retain(|missing, _| !is_similar(missing, key));
        }
    }

    pub(super) fn note_lease_end(&mut self, context: Context<'_>, lease: i64) {
        for (key, live) in std::mem::take(&mut self.live) {
            if live.lease != lease {
                self.live.insert(key, live);
            } else if context.faults.is_before_faults(live.created) && self.missing.len() < KEYS_MAX
            {
                self.missing.insert(key, context.moment());
            }
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, assessment: &mut Assessment) {
        if let Some((key, since)) = self.missing.first_key_value() {
            let problem = context.problem(since, key, Symptom::HolderKeyMissing);
            assessment.problems.push(Problem { is_certain: false, ..problem });
        }
    }

    pub(super) fn forget_faults(&mut self) {
        self.missing.clear();
    }
}

/// The name of a key can have an ID, or end with the name of its instance.
fn is_similar(key: &[u8], other: &[u8]) -> bool {
    stem(key) == stem(other) || directory(key).is_some_and(|own| directory(other) == Some(own))
}

fn directory(key: &[u8]) -> Option<&[u8]> {
    let last_slash = key.iter().rposition(|byte| *byte == b'/')?;
    key.get(..last_slash).filter(|directory| !directory.is_empty())
}
