//! How long each container has been in its state.
//!
//! The times in a status cannot tell that. A reset puts an old status back, and must find it unchanged afterwards.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::container::{PULL_FAILED, Timer};
use super::objects::is_deleted;
use crate::program::json::{field, text};

/// The backoffs of all pods end together at this interval. The pauses are long enough for a save or a reset, which
/// wait until no object changes.
const TICK_SECS: u64 = 5;
/// A container that waits is handled several times in a second. After this time without that, it is forgotten.
const UNSEEN_MAX: Duration = Duration::from_secs(60);

pub(super) struct Timers {
    began: Instant,
    last_tick: Cell<Instant>,
    /// By the UID of the pod and the name of the container.
    containers: RefCell<BTreeMap<(String, String), Entry>>,
}

struct Entry {
    state: Value,
    is_deleted: bool,
    since: Instant,
    seen: Instant,
    failed_pulls: u64,
}

impl Timers {
    pub(super) fn new(now: Instant) -> Timers {
        Timers { began: now, last_tick: Cell::new(now), containers: RefCell::default() }
    }

    /// Notes the status of a container of this pod.
    pub(super) fn observe(&self, pod: &Value, status: &Value, now: Instant) -> Timer {
        let tick = self.tick(now);
        let key = (text(pod, "/metadata/uid").to_owned(), text(status, "/name").to_owned());
        let (state, is_deleted) = (field(status, "/state"), is_deleted(pod));
        let mut containers = self.containers.borrow_mut();
        let entry = containers.entry(key).or_insert(Entry {
            state: Value::Null,
            is_deleted,
            since: now,
            seen: now,
            failed_pulls: 0,
        });
        if entry.state != *state || entry.is_deleted != is_deleted {
            entry.state = state.clone();
            entry.is_deleted = is_deleted;
            entry.since = now;
            entry.failed_pulls += u64::from(text(state, "/waiting/reason") == PULL_FAILED);
        }
        entry.seen = now;
        Timer {
            elapsed: now - entry.since,
            elapsed_at_tick: tick.saturating_duration_since(entry.since),
            failed_pulls: entry.failed_pulls,
        }
    }

    /// Returns the time of the last tick.
    fn tick(&self, now: Instant) -> Instant {
        let ticks = (now - self.began).as_secs() / TICK_SECS;
        let tick = self.began + Duration::from_secs(ticks * TICK_SECS);
        if self.last_tick.replace(tick) != tick {
            self.containers.borrow_mut().retain(|_, entry| now - entry.seen < UNSEEN_MAX);
        }
        tick
    }
}
