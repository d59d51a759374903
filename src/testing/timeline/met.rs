//! What each fault has met of the clients. A run in which no fault has met anything has tested nothing.

use std::fmt;
use std::time::Duration;

use kvorum_member::error::Error;

use super::Timeline;
use crate::actions::{Action, Meets};
use crate::trace::seen::{CallError, Interruption, Seen};

/// The most faults that meet the same request.
const MEETING_MAX: usize = 16;

/// What a fault has met.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Met {
    /// The number of requests, watchers, leases and connections.
    pub count: u64,
    /// The first of them: `put "a"`.
    pub first: String,
    /// If that is the request of a fault of requests, its place in the run: `the 3rd put below /orders/`.
    pub(crate) point: Option<String>,
}

impl Met {
    fn add(&mut self, first: impl FnOnce() -> (String, Option<String>)) {
        if self.count == 0 {
            (self.first, self.point) = first();
        }
        self.count += 1;
    }
}

/// `put "a" and 2 more`, or `nothing`.
impl fmt::Display for Met {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            0 => f.write_str("nothing"),
            1 => f.write_str(&self.first),
            count => write!(f, "{} and {} more", self.first, count - 1),
        }
    }
}

/// Says that an action of a schedule has failed.
pub(crate) fn failed(action: &impl fmt::Display, error: &impl fmt::Display) -> String {
    format!("the action `{action}` of the schedule failed: {error}")
}

impl Timeline {
    /// Whether a fault has met a request, a watcher, a lease or a connection of a client.
    pub fn has_met_clients(&self) -> bool {
        self.actions.iter().any(|action| action.met.as_ref().is_some_and(|met| met.count > 0))
    }

    /// Why the first action of a schedule that failed did so.
    #[doc(hidden)]
    pub fn failed_step(&self) -> Option<String> {
        let mut ended = self.actions.iter().filter(|one| one.is_scheduled && one.has_ended);
        ended.find_map(|one| Some(failed(&one.action, one.error.as_ref()?)))
    }

    /// Completes the record of an action that begins.
    pub(super) fn record_kind(&mut self, index: usize, is_scheduled: bool) {
        let Some(action) = self.actions.get_mut(index) else { return };
        let (meets, client) = (action.typed.meets(), action.typed.client());
        (action.met, action.is_scheduled) =
            ((meets != Meets::Nothing).then(Met::default), is_scheduled);
        if action.typed == Action::Quiet {
            self.meeting.clear();
        }
        if [Meets::Traffic, Meets::Connections].contains(&meets) {
            self.meeting.truncate(MEETING_MAX - 1);
            self.meeting.insert(0, (index, client.map(str::to_owned)));
        }
    }

    /// Records that the last such action has met something.
    pub(super) fn record_met(&mut self, action: &Action, what: &str, point: Option<&String>) {
        let action = self.actions.iter_mut().rev().find(|one| one.typed == *action);
        if let Some(met) = action.and_then(|action| action.met.as_mut()) {
            met.add(|| (what.to_owned(), point.cloned()));
        }
    }

    /// Records what a client has done.
    pub(super) fn record_seen(&mut self, client: &str, now: Duration, seen: &Seen) {
        if matches!(seen, Seen::Connected | Seen::Disconnected | Seen::Sent(_)) {
            return;
        }
        self.clients.record(client, now, seen);
        let what = || match seen {
            Seen::Call { request, .. } => request.to_string(),
            Seen::Renewed { .. } => "a renewal".to_owned(),
            Seen::Other => "a request".to_owned(),
            _ => "a watch".to_owned(),
        };
        let is_compacted = match seen {
            Seen::WatchEnded { interruption, .. } => *interruption == Some(Interruption::Compacted),
            Seen::Call { error, .. } => *error == Some(CallError::Answer(Error::Compacted)),
            _ => false,
        };
        if is_compacted {
            let action = self
                .actions
                .iter_mut()
                .rev()
                .find(|one| matches!(one.typed, Action::Compact | Action::CompactWatch(_)));
            action
                .and_then(|action| action.met.as_mut())
                .into_iter()
                .for_each(|met| met.add(|| (what(), None)));
        }
        // These are parts of a call.
        if !matches!(
            seen,
            Seen::Wrote { .. } | Seen::Granted { .. } | Seen::Revoked(_) | Seen::Locked { .. }
        ) {
            for (index, _) in self
                .meeting
                .iter()
                .filter(|(_, only)| only.as_ref().is_none_or(|only| only == client))
            {
                let met = self.actions.get_mut(*index).and_then(|action| action.met.as_mut());
                met.into_iter().for_each(|met| met.add(|| (what(), None)));
            }
        }
    }
}
