//! The ranges that one client watches. A range can have several watchers, and gets its events while a working member
//! has one of them. Otherwise it has an [`Outage`], whose module has the table of its states.

mod outage;
mod ranges;
#[cfg(test)]
mod tests;
mod unseen;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use self::outage::{Outage, Resumption, TIMEOUT_MIN, WatchState};
use self::ranges::{NEIGHBOURS_MAX, is_single_key, overlapping, read_replaces, single};
use super::context::{Assessment, Change, Context, Effects, FOLLOWED_MAX, Holding, Use};
use super::faults::Faults;
use super::locks::Locks;
use crate::actions::method::Method;
use crate::trace::seen::{Interruption, Range, Request, Seen, stem};
use crate::trace::{Event, UNNAMED};

/// The most ranges that are remembered as read by a client.
const READ_RANGES_MAX: usize = 1000;
/// An outage belongs to the recovery if it begins within this time after the faults, or after the last repair.
const RECOVERY_WINDOW: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(crate) struct Watches {
    /// The watchers of each range, by their numbers.
    open: BTreeMap<Range, BTreeMap<u64, Watcher>>,
    outages: BTreeMap<Range, Outage>,
    /// The first ranges that the client has tried to read. It probably caches their values.
    read_ranges: BTreeMap<Range, ()>,
    last_repair: Duration,
}

#[derive(Debug, Clone)]
struct Watcher {
    member: usize,
    created: Duration,
    /// The revision up to which other watchers of the range, which have ended, got all events.
    received_by_others: Option<i64>,
    is_reachable: bool,
}

impl Watches {
    /// Handles what this client has done at a member.
    pub(super) fn record(
        &mut self,
        context: Context<'_>,
        member: usize,
        seen: &Seen,
        locks: &Locks,
        effects: &mut Effects<'_>,
    ) {
        match *seen {
            Seen::Watching { number, ref range, after, is_from_present }
                if self.open.len() < FOLLOWED_MAX =>
            {
                effects.change(context.client, Change::Began(holding(number, range)));
                self.add_watcher(context, member, number, range, locks);
                let has_cache = self.has_cache(range);
                if let Some(outage) = self.outages.get_mut(range) {
                    let resumption = Resumption { after, is_from_present, has_cache };
                    outage.note_resumption(context, &range.0, resumption);
                }
                self.follow_members(context, range, effects);
            }
            Seen::WatchEnded { number, ref range, seen, lacks, ref interruption } => {
                let reason = interruption.as_ref().map(ToString::to_string);
                effects.change(context.client, Change::Ended(holding(number, range), reason));
                let Some((watcher, received)) = self.remove_watcher(number, range, seen) else {
                    return;
                };
                if let Some(state) = self.state_after(context, range, &watcher, interruption, lacks)
                {
                    let outage = self.interrupt(context, range, state);
                    outage.note_end(context, watcher.created, received, lacks);
                }
            }
            Seen::Call { ref request, ref error, .. } => {
                self.remember_read_ranges(request);
                if error.is_none() && !context.faults.is_lost(member) {
                    self.note_request(context, request, locks);
                }
            }
            _ => {}
        }
    }

    /// Handles the events that concern all clients.
    pub(super) fn observe(
        &mut self,
        context: Context<'_>,
        event: &Event,
        effects: &mut Effects<'_>,
    ) {
        match event {
            Event::Situation(_) => {
                for range in Vec::from_iter(self.open.keys().cloned()) {
                    self.follow_members(context, &range, effects);
                }
            }
            Event::Client { name, seen: seen @ Seen::Wrote { revision, .. }, .. } => {
                let is_by_probe = **name == *UNNAMED;
                for put in seen.applied() {
                    for range in overlapping(&self.outages, &single(&put.key)) {
                        if let Some(outage) = self.outages.get_mut(&range) {
                            outage.note_change(context, &put.key, *revision, is_by_probe);
                        }
                    }
                }
            }
            _ => {}
        }
    }

    fn add_watcher(
        &mut self,
        context: Context<'_>,
        member: usize,
        number: u64,
        range: &Range,
        locks: &Locks,
    ) {
        let watcher =
            Watcher { member, created: context.now, received_by_others: None, is_reachable: true };
        self.open.entry(range.clone()).or_default().insert(number, watcher);
        // A client that waits for a lock or a result now watches another key of the same kind.
        if !self.outages.contains_key(range) {
            self.forget_similar_keys(&range.0, locks.has_similar_key(context.client, &range.0));
        }
    }

    /// Returns the watcher, and the revision up to which the client has all events of the range.
    fn remove_watcher(
        &mut self,
        number: u64,
        range: &Range,
        received: Option<i64>,
    ) -> Option<(Watcher, Option<i64>)> {
        let watchers = self.open.get_mut(range)?;
        let watcher = watchers.remove(&number)?;
        // The position of a watcher that has asked for no puts stays unknown.
        let received =
            if received.is_some() { received.max(watcher.received_by_others) } else { None };
        match watchers.values_mut().next() {
            Some(other) => other.received_by_others = other.received_by_others.max(received),
            None => _ = self.open.remove(range),
        }
        Some((watcher, received))
    }

    /// The state of a range after this watcher has ended, or `None` if that begins no outage.
    fn state_after(
        &self,
        context: Context<'_>,
        range: &Range,
        watcher: &Watcher,
        interruption: &Option<Interruption>,
        undelivered: Option<i64>,
    ) -> Option<WatchState> {
        let Context { client, faults, .. } = context;
        if self.is_working(range, faults) {
            return None;
        }
        if let Some(cause) = interruption {
            // A stream also closes if its client closes it.
            let is_fault = *cause != Interruption::Closed
                || faults.may_have_broken(client, watcher.member, watcher.created);
            if is_fault {
                return Some(WatchState::Interrupted(watcher.member, cause.clone()));
            }
        }
        if faults.is_lost(watcher.member) {
            return Some(WatchState::ClosedOnLostMember);
        }
        let has_stalled = undelivered.is_some()
            && faults.first_action.is_some()
            && watcher.created + TIMEOUT_MIN <= context.now;
        if faults.is_before_faults(watcher.created)
            || has_stalled
            || self.outages.contains_key(range)
        {
            return Some(WatchState::ClosedByClient);
        }
        // The faults have not met this watcher.
        None
    }

    /// Begins or ends the outage of a range with open watchers, as their members require.
    fn follow_members(&mut self, context: Context<'_>, range: &Range, effects: &mut Effects<'_>) {
        let Some(watchers) = self.open.get_mut(range) else { return };
        let is_isolated = context.faults.isolated_clients.contains(context.client);
        for (number, watcher) in watchers.iter_mut() {
            let is_reachable = !is_isolated && !context.faults.is_lost(watcher.member);
            if watcher.is_reachable != is_reachable {
                watcher.is_reachable = is_reachable;
                effects.change(context.client, Change::Reachability(holding(*number, range)));
            }
        }
        let Some(newest) = watchers.values().next_back().cloned() else { return };
        let is_working = self.is_working(range, context.faults);
        let ongoing = self.outages.get_mut(range).filter(|outage| !outage.is_over());
        match ongoing {
            Some(outage) if is_working => {
                outage.state = WatchState::Resumed;
                let since = outage.since.at;
                self.note_repair(context, since);
            }
            None if is_working => {}
            // An outage keeps its state, unless the client has just chosen a lost member again.
            Some(_) if newest.created != context.now => {}
            _ => _ = self.interrupt(context, range, WatchState::OnLostMember(newest.member)),
        }
    }

    fn interrupt(&mut self, context: Context<'_>, range: &Range, state: WatchState) -> &mut Outage {
        if self.outages.len() >= FOLLOWED_MAX {
            self.outages.pop_first();
        }
        let outage = self.outages.entry(range.clone()).or_default();
        outage.enter(context, state);
        outage
    }

    /// Notes the end of an outage that began at this time. One that began long after the faults is no part of the
    /// recovery: the client may try all members in turn.
    fn note_repair(&mut self, context: Context<'_>, began: Duration) {
        let end_of_faults = context.faults.works_since.unwrap_or(context.now);
        if began < end_of_faults.max(self.last_repair) + RECOVERY_WINDOW {
            self.last_repair = context.now;
        }
    }

    /// Forgets the outages of single keys that are similar to this one. A missed change still counts, except in the
    /// queue of a lock.
    fn forget_similar_keys(&mut self, key: &[u8], is_lock: bool) {
        let mut forgotten = Vec::new();
        for (range, outage) in self.outages.range(single(stem(key))..).take(NEIGHBOURS_MAX) {
            if !range.0.starts_with(stem(key)) {
                break;
            }
            let is_similar = is_single_key(range) && stem(&range.0) == stem(key);
            if is_similar && (is_lock || outage.is_harmless()) {
                forgotten.push(range.clone());
            }
        }
        for range in forgotten {
            self.outages.remove(&range);
            // A paused member does not see that the client has closed its watcher.
            if let Some(watchers) = self.open.get(&range)
                && watchers.values().all(|watcher| !watcher.is_reachable)
            {
                self.open.remove(&range);
            }
        }
    }

    fn remember_read_ranges(&mut self, request: &Request) {
        if request.is_count {
            return;
        }
        let room = READ_RANGES_MAX.saturating_sub(self.read_ranges.len());
        for (key, end) in request.read.iter().take(room) {
            self.read_ranges.insert((Bytes::copy_from_slice(key), Bytes::copy_from_slice(end)), ());
        }
    }

    /// Handles a request that has succeeded at a working member.
    fn note_request(&mut self, context: Context<'_>, request: &Request, locks: &Locks) {
        if self.outages.is_empty() {
            return;
        }
        for known in known_after(request) {
            if locks.has_similar_key(context.client, &known.0) {
                self.forget_similar_keys(&known.0, true);
            }
            for watched in overlapping(&self.outages, known) {
                // The number of keys does not refresh their cached values.
                let leaves_cache_stale = request.is_count && self.has_cache(&watched);
                if leaves_cache_stale {
                    continue;
                }
                if let Some(outage) = self.outages.get_mut(&watched) {
                    outage.unseen.note_read();
                }
                if read_replaces(known, &watched) {
                    self.note_read(context, &watched);
                }
            }
        }
    }

    fn note_read(&mut self, context: Context<'_>, range: &Range) {
        let Some(outage) = self.outages.get_mut(range) else { return };
        let was_stale = outage.note_read(context.now);
        let began = outage.since.at;
        if outage.state == WatchState::ClosedByClient {
            self.outages.remove(range);
        } else if was_stale {
            self.note_repair(context, began);
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, locks: &Locks, assessment: &mut Assessment) {
        assessment.note_repair(self.last_repair);
        for (range, outage) in &self.outages {
            if !locks.has_ended_with_lock(context.client, range)
                && !self.is_finished_wait(context, range, outage, locks)
            {
                outage.assess(context, &range.0, assessment);
            }
        }
    }

    /// A waiter for a lock watches the key before its own, and closes the watch when that key is deleted. It then has
    /// the lock, or watches an earlier key of the queue. Its next requests can arrive before the close.
    fn is_finished_wait(
        &self,
        context: Context<'_>,
        range: &Range,
        outage: &Outage,
        locks: &Locks,
    ) -> bool {
        if outage.state != WatchState::ClosedByClient || !is_single_key(range) || outage.has_gap() {
            return false;
        }
        let key = &range.0;
        let Some(lifetime) = outage.last_watcher else { return false };
        if locks.got_lock_from(context.client, key, lifetime) {
            return true;
        }
        let in_queue = self.open.iter().filter(|(other, _)| {
            is_single_key(other) && locks.are_in_own_queue(context.client, [key, &other.0])
        });
        let mut watchers = in_queue.flat_map(|(_, watchers)| watchers.values());
        watchers.any(|watcher| {
            watcher.created > lifetime.first && !context.faults.is_before_faults(watcher.created)
        })
    }

    pub(super) fn forget_faults(&mut self) {
        self.outages.retain(|_, outage| outage.outlasts_faults());
    }

    fn has_cache(&self, watched: &Range) -> bool {
        overlapping(&self.read_ranges, watched).iter().any(|read| read_replaces(read, watched))
    }

    fn is_working(&self, range: &Range, faults: &Faults) -> bool {
        let Some(watchers) = self.open.get(range) else { return false };
        watchers.values().any(|watcher| !faults.is_lost(watcher.member))
    }

    pub(super) fn has_working(&self, faults: &Faults) -> bool {
        self.open.keys().any(|range| self.is_working(range, faults))
    }

    pub(super) fn uses(&self, member: usize) -> Vec<Use> {
        let mut uses = Vec::new();
        for ((key, _), watchers) in &self.open {
            if watchers.values().any(|watcher| watcher.member == member) {
                uses.push(Use::Watch(Bytes::copy_from_slice(stem(key))));
            }
        }
        uses
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }
}

fn holding(number: u64, range: &Range) -> Holding {
    Holding::Watcher(number, range.0.clone())
}

/// The ranges whose state a client knows after this request. Beside those that it has read, these are the keys that
/// it has deleted, and a lock that it has tried to take.
fn known_after(request: &Request) -> &[Range] {
    let tries_lock = request.has_comparison && request.put.iter().any(|put| put.lease != 0);
    if request.method == Method::DeleteRange || tries_lock {
        &request.ranges
    } else {
        &request.read
    }
}
