//! What each fault has met of the clients. A run in which no fault has met anything has tested nothing.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::Timeline;
use super::clients::{Interruption, Seen};
use crate::error::Error;

/// The most faults that meet the same request.
const MEETING_MAX: usize = 16;

/// How the texts of these actions begin.
const COMPACT: &str = "compact";
const QUIET: &str = "quiet";

/// What the fault of an action meets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Meets {
    /// The action is no fault.
    Nothing,
    /// The requests, watchers or leases that it selects. It records them itself.
    Selected,
    /// All that clients do until the cluster has recovered.
    Traffic,
    /// That, and open connections. Requests that it stops cannot be seen.
    Connections,
}

/// What a timeline must know of an action.
#[derive(Clone, Copy)]
pub(crate) struct Kind<'a> {
    pub(crate) meets: Meets,
    /// The client, if it is a fault of only one.
    pub(crate) client: Option<&'a str>,
    pub(crate) is_scheduled: bool,
}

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
    pub(super) fn record_kind(
        &mut self,
        index: usize,
        Kind { meets, client, is_scheduled }: Kind<'_>,
    ) {
        let Some(action) = self.actions.get_mut(index) else { return };
        (action.met, action.is_scheduled) =
            ((meets != Meets::Nothing).then(Met::default), is_scheduled);
        if meets != Meets::Nothing {
            let broad = (meets != Meets::Selected).then_some(&*action.action);
            self.clients.findings.note_fault(
                action.at,
                broad,
                (meets == Meets::Connections).then_some(client),
            );
        } else if action.action == QUIET {
            self.meeting.clear();
        }
        if [Meets::Traffic, Meets::Connections].contains(&meets) {
            self.meeting.truncate(MEETING_MAX - 1);
            self.meeting.insert(0, (index, client.map(str::to_owned)));
        }
    }

    /// Records that the last action with this text has met something. `first` describes that, and its point.
    pub(crate) fn record_met(
        &mut self,
        now: Duration,
        text: &str,
        first: impl FnOnce() -> (String, Option<String>),
    ) {
        self.clients.findings.note_met(now, text);
        let action = self.actions.iter_mut().rev().find(|action| action.action == text);
        if let Some(met) = action.and_then(|action| action.met.as_mut()) {
            met.add(first);
        }
    }

    /// Records whether a member or a connection has a fault now, and which clients are connected.
    pub(crate) fn record_situation(
        &mut self,
        now: Duration,
        has_fault: bool,
        connected: &[Arc<str>],
    ) {
        self.clients.findings.note_situation(now, has_fault, connected);
        if !self.clients.findings.is_disturbed(now) {
            self.meeting.clear();
        }
    }

    /// Records what a client has done.
    pub(crate) fn record_seen(&mut self, client: &str, now: Duration, seen: &Seen<'_>) {
        self.clients.record(client, now, seen);
        self.trace.iter_mut().for_each(|trace| trace.record(client, now, seen));
        let what = || match seen {
            Seen::Call { request, .. } => request.to_string(),
            Seen::Renewed { .. } => "a renewal".to_owned(),
            Seen::Other => "a request".to_owned(),
            _ => "a watch".to_owned(),
        };
        let is_compacted = match seen {
            Seen::WatchEnded { interruption, .. } => *interruption == Some(Interruption::Compacted),
            Seen::Call { error: Some((error, _)), .. } => *error == Error::Compacted.to_string(),
            _ => false,
        };
        if is_compacted {
            let action =
                self.actions.iter_mut().rev().find(|action| action.action.starts_with(COMPACT));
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
