//! The time in which a watched range gets no events, and whether the client has missed any.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Resumed`, or no outage | all watchers of the range are on lost members | `OnLostMember` |
//! | any | a fault ends its last working watcher | `Interrupted` |
//! | any | the client ends that watcher on a lost member | `ClosedOnLostMember` |
//! | any | the client ends that watcher on a working member, during faults | `ClosedByClient` |
//! | any | a working member has a watcher | `Resumed` |
//! | `ClosedByClient` | the client reads the keys | no outage |
//!
//! A new watcher can leave a gap. Only a read of the keys closes that. A client that has closed its watcher itself may no
//! longer want the events, so its gap counts only if it caches the keys, and has closed several watchers like that, as a
//! read timeout does.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::unseen::UnseenKeys;
use crate::model::context::{Assessment, Context};
use crate::model::evidence::MissingEvidence;
use crate::model::faults::{FAULT_EFFECT_DELAY, Faults, Moment, Period};
use crate::model::refusals::Refusals;
use crate::model::symptom::{Gap, Problem, Symptom};
use crate::trace::seen::Interruption;

/// Reads within this time are the pages of one list. A later one shows that the client polls.
const LIST_TIME: Duration = Duration::from_secs(1);
/// A client that closes a watcher after this time, while it lacks an event, may have had a read timeout.
pub(super) const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Fewer timeouts in a row can be the ends of different tests.
const TIMEOUTS_MIN: u32 = 2;
/// The most keys of one range that are remembered as written by the probe.
const PROBED_KEYS_MAX: usize = 100;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) enum WatchState {
    OnLostMember(usize),
    Interrupted(usize, Interruption),
    ClosedOnLostMember,
    ClosedByClient,
    #[default]
    Resumed,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Outage {
    pub(super) state: WatchState,
    pub(super) since: Moment,
    /// The lifetime of the last watcher that has ended.
    pub(super) last_watcher: Option<Period>,
    /// How many watchers in a row the client has closed as after a read timeout, without a read of the keys.
    timeouts: u32,
    /// The client has all events up to this revision. That is known only after the end of a watcher that asked for puts.
    received: Option<i64>,
    /// The revision of the first change that it lacks.
    first_missed: Option<i64>,
    /// When it has read the keys during the outage.
    reads: Option<Period>,
    gap: Option<Problem>,
    pub(super) unseen: UnseenKeys,
    /// The keys of the range that the probe has written, and the last one that it has written twice.
    probed_keys: BTreeSet<Bytes>,
    rewritten_key: Option<Bytes>,
    /// The watchers that a compaction has ended at the revision `received`.
    compactions: Option<Refusals>,
}

/// Where a new watcher begins.
#[derive(Clone, Copy)]
pub(super) struct Resumption {
    /// It gets the events after this revision.
    pub(super) after: i64,
    /// Whether its client has named no revision.
    pub(super) is_from_present: bool,
    /// Whether its client has ever read the keys, and so probably caches their values.
    pub(super) has_cache: bool,
}

impl Outage {
    pub(super) fn is_over(&self) -> bool {
        self.state == WatchState::Resumed
    }

    /// Moves to a state without events.
    pub(super) fn enter(&mut self, context: Context<'_>, state: WatchState) {
        if self.is_over() {
            self.since = context.moment();
            self.reads = None;
            // Only the client knows how far a watcher has come that is still open.
            if matches!(state, WatchState::OnLostMember(_)) {
                self.received = None;
                self.first_missed = None;
                self.compactions = None;
            }
        }
        self.state = state;
    }

    /// Notes how far the last watcher had come when it ended. `undelivered` is an event that was on its way.
    pub(super) fn note_end(
        &mut self,
        context: Context<'_>,
        created: Duration,
        received: Option<i64>,
        undelivered: Option<i64>,
    ) {
        // A client that has made progress is not repeating the same compacted revision.
        if self.received != received {
            self.compactions = None;
        }
        self.received = received;
        let missed = [self.first_missed, undelivered].into_iter().flatten();
        self.first_missed = missed.filter(|revision| Some(*revision) > received).min();
        if matches!(self.state, WatchState::Interrupted(_, Interruption::Compacted)) {
            Refusals::add(&mut self.compactions, context);
        }
        self.last_watcher = Some(Period { first: created, last: context.now });
        let is_timeout =
            matches!(self.state, WatchState::ClosedByClient | WatchState::ClosedOnLostMember)
                && created + TIMEOUT_MIN <= context.now
                && received.is_some()
                && self.first_missed.is_some();
        self.timeouts = if is_timeout { self.timeouts.saturating_add(1) } else { 0 };
    }

    /// Notes a write to a key of the range.
    pub(super) fn note_change(
        &mut self,
        context: Context<'_>,
        key: &[u8],
        revision: i64,
        is_by_probe: bool,
    ) {
        if is_by_probe {
            self.note_probed_key(key);
        }
        if self.is_over() {
            self.unseen.note_event(key);
        } else if self.received < Some(revision) {
            self.first_missed.get_or_insert(revision);
            if is_by_probe {
                self.unseen.add(key, context.now, revision);
            }
        }
    }

    fn note_probed_key(&mut self, key: &[u8]) {
        if let Some(known) = self.probed_keys.get(key) {
            self.rewritten_key = Some(known.clone());
        } else if self.probed_keys.len() < PROBED_KEYS_MAX {
            self.probed_keys.insert(Bytes::copy_from_slice(key));
        }
    }

    /// Notes that the client has read the keys. Returns whether its values were stale until now.
    pub(super) fn note_read(&mut self, now: Duration) -> bool {
        let had_gap = self.gap.take().is_some();
        let is_first_read = !self.is_over() && self.reads.is_none();
        self.first_missed = None;
        self.compactions = None;
        self.timeouts = 0;
        self.reads = Some(Period::extended(self.reads, now));
        had_gap || is_first_read
    }

    /// Checks a new watcher of the range, which begins with `key`, for a gap.
    pub(super) fn note_resumption(
        &mut self,
        context: Context<'_>,
        key: &[u8],
        resumption: Resumption,
    ) {
        if let Some(gap) = self.gap_before(resumption, context.faults) {
            let is_same_watch = matches!(self.state, WatchState::Interrupted(..))
                || self.continues_after_timeouts(resumption);
            let is_position_known = is_same_watch && self.received.is_some();
            // A client that has never read the keys may want only the events that it can still get.
            let matters = gap == Gap::Missed || (gap == Gap::Compacted && resumption.has_cache);
            let is_certain = is_position_known && matters;
            // The first gap is kept, unless a later one is more certain.
            if self.gap.as_ref().is_none_or(|earlier| is_certain && !earlier.is_certain) {
                let symptom = Symptom::WatchGap {
                    resumed: context.now,
                    gap,
                    unseen_writes: Vec::new(),
                    rewritten_key: None,
                };
                self.gap =
                    Some(Problem { is_certain, ..context.problem(&self.since, key, symptom) });
            }
        }
        self.unseen.note_resumption(resumption.after);
        // The client has left the compacted revision.
        if self.received < Some(resumption.after) {
            self.compactions = None;
        }
    }

    /// The gap between the events that the client has and those of a new watcher.
    fn gap_before(&self, resumption: Resumption, faults: &Faults) -> Option<Gap> {
        let Resumption { after, is_from_present, .. } = resumption;
        // No fault has taken events from the client.
        if self.is_over()
            || (self.state == WatchState::ClosedByClient
                && !self.continues_after_timeouts(resumption))
        {
            return None;
        }
        let skips_a_change = self.first_missed.is_some_and(|revision| revision <= after);
        // It has the current values, unless a change came between its read and its watch.
        if self.reads.is_some() {
            return if skips_a_change && is_from_present { Some(Gap::FromPresent) } else { None };
        }
        // Its values and its revision are those of a history that no longer exists.
        if self.began_before_restore(faults) {
            return Some(Gap::Restored);
        }
        // Only the client knows how far an open watcher has come, so a revision that it names is believed then.
        if skips_a_change && (self.received.is_some() || is_from_present) {
            return Some(Gap::Missed);
        }
        // Anybody could have written in the compacted revisions.
        if self.compactions.is_some() && self.received < Some(after) {
            return Some(Gap::Compacted);
        }
        if is_from_present { Some(Gap::FromPresent) } else { None }
    }

    /// A client without a cache, such as a health check, may wait only for its own next write.
    fn continues_after_timeouts(&self, resumption: Resumption) -> bool {
        self.timeouts >= TIMEOUTS_MIN && resumption.has_cache
    }

    fn began_before_restore(&self, faults: &Faults) -> bool {
        faults.last_restore.is_some_and(|restore| self.since.at < restore + FAULT_EFFECT_DELAY)
    }

    /// Whether the client is known to lack an event.
    fn has_missed_event(&self) -> bool {
        self.received.is_some() && (self.first_missed.is_some() || self.compactions.is_some())
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap.is_some()
    }

    /// Whether the outage has done no harm so far.
    pub(super) fn is_harmless(&self) -> bool {
        !self.has_missed_event() && self.gap.is_none()
    }

    /// `key` is the first one of the range.
    pub(super) fn assess(&self, context: Context<'_>, key: &Bytes, assessment: &mut Assessment) {
        if let Some(mut problem) = self.gap.clone() {
            if let Symptom::WatchGap { unseen_writes, rewritten_key, .. } = &mut problem.symptom {
                *unseen_writes = self.unseen.write_times();
                rewritten_key.clone_from(&self.rewritten_key);
            }
            assessment.problems.push(problem);
        }
        if let Some(compactions) = &self.compactions
            && compactions.are_ignored()
        {
            let problem = context.problem(&compactions.first, key, Symptom::CompactedWatch);
            assessment.problems.push(problem);
        }
        match (&self.state, self.reads) {
            // The next refusal may be on its way.
            (WatchState::Resumed, _) if self.compactions.is_some() => {
                assessment.lacks(context, MissingEvidence::Watch(key.clone()));
            }
            (WatchState::Resumed, _) => {}
            // A client that polls has a second way to get its data.
            (_, Some(reads)) if reads.first + LIST_TIME < reads.last => {}
            (_, Some(_)) | (WatchState::ClosedOnLostMember | WatchState::ClosedByClient, None) => {
                let symptom = Symptom::WatchDropped { has_read: self.reads.is_some() };
                let problem = context.problem(&self.since, key, symptom);
                assessment.problems.push(Problem { is_certain: false, ..problem });
            }
            (WatchState::OnLostMember(member), None) => {
                let symptom = Symptom::WatchOnLostMember(*member);
                assessment.problems.push(context.problem(&self.since, key, symptom));
            }
            (WatchState::Interrupted(member, cause), None) => {
                // A gap is reported by itself, and a client cannot know of a restore.
                let is_certain = self.has_missed_event()
                    && self.gap.is_none()
                    && !self.began_before_restore(context.faults);
                let problem =
                    context.problem(&self.since, key, Symptom::WatchEnded(*member, cause.clone()));
                assessment.problems.push(Problem { is_certain, ..problem });
            }
        }
    }

    /// Drops what is a problem only during faults. Returns whether something is left to follow.
    pub(super) fn outlasts_faults(&mut self) -> bool {
        self.gap.take_if(|gap| !gap.is_certain);
        let is_unrepaired =
            matches!(self.state, WatchState::Interrupted(..)) && self.reads.is_none();
        is_unrepaired || self.gap.is_some() || self.compactions.is_some()
    }
}
