//! The ranges that one client watches. A range without an [`Outage`] gets its events.
//!
//! ```text
//! all its watchers are on lost members ─▶ OnLostMember ─┐
//! a fault ends its last watcher ────────▶ Interrupted ──┼─ a watcher at a working member ─▶ Resumed
//! the client ends that during faults ───▶ Left ─────────┘
//! ```
//!
//! A new watcher can leave a gap. Only a read of the keys closes that.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::locks::Locks;
use super::symptom::Gap;
use super::{
    AFTERMATH, Assessment, CALM, Change, Cluster, Context, Effects, FOLLOWED_MAX, Holding, Moment,
    Problem, Refusals, Symptom, Unseen, Use,
};
use crate::testing::actions::method::Method;
use crate::testing::trace::Event;
use crate::testing::trace::seen::{Interruption, Range, Request, Seen, contains, stem};

/// A key is looked for in so many ranges that begin before it.
const NEIGHBOURS_MAX: usize = 32;
/// So many ranges that a client has read are remembered.
const READS_MAX: usize = 1000;
/// Reads within this time are the pages of one list. A later one shows that the client polls.
const LIST_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(crate) struct Watches {
    /// The watchers of each range, by their numbers.
    open: BTreeMap<Range, BTreeMap<u64, Watcher>>,
    outages: BTreeMap<Range, Outage>,
    /// The first ranges that it has tried to read. It probably keeps their values.
    read: BTreeMap<Range, ()>,
    repaired: Duration,
}

#[derive(Debug, Clone)]
struct Watcher {
    member: usize,
    created: Duration,
    /// The revision up to which other watchers of the range, which have ended, got all events.
    reached: Option<i64>,
    is_reachable: bool,
}

#[derive(Debug, Clone, Default)]
struct Outage {
    state: State,
    since: Moment,
    /// The client has all events up to this revision. That is known only after the end of a watcher that asked for puts.
    seen: Option<i64>,
    /// The revision of the first change that it lacks.
    lacks: Option<i64>,
    /// The first and the last time at which it has read the keys since.
    reads: Option<(Duration, Duration)>,
    gap: Option<Problem>,
    /// The watchers that a compaction has ended at the revision `seen`.
    compactions: Option<Refusals>,
}

#[derive(Debug, Clone, Default, PartialEq)]
enum State {
    OnLostMember(usize),
    Interrupted(usize, Interruption),
    Left {
        was_lost: bool,
    },
    #[default]
    Resumed,
}

impl Watches {
    pub(super) fn record(
        &mut self,
        context: Context<'_>,
        member: usize,
        seen: &Seen,
        locks: &Locks,
        effects: &mut Effects<'_>,
    ) {
        match seen {
            Seen::Watching { number, range, after, is_from_present }
                if self.open.len() < FOLLOWED_MAX =>
            {
                effects.change(
                    context.client,
                    Change::Began(Holding::Watcher(*number, range.0.clone())),
                );
                let watcher =
                    Watcher { member, created: context.now, reached: None, is_reachable: true };
                self.open.entry(range.clone()).or_default().insert(*number, watcher);
                // A client that waits for a lock or a result now watches another key of the same kind.
                if !self.outages.contains_key(range) {
                    self.forget_waits(&range.0, locks.has_similar(context.client, &range.0));
                }
                self.check_gap(context, range, *after, *is_from_present);
                self.follow_members(context, range, effects);
            }
            Seen::WatchEnded { number, range, seen, lacks, interruption } => {
                let why = interruption.as_ref().map(ToString::to_string);
                effects.change(
                    context.client,
                    Change::Ended(Holding::Watcher(*number, range.0.clone()), why),
                );
                let Some(watcher) =
                    self.open.get_mut(range).and_then(|watchers| watchers.remove(number))
                else {
                    return;
                };
                let seen = seen.and(watcher.reached.max(*seen));
                if let Some(other) =
                    self.open.get_mut(range).and_then(|watchers| watchers.values_mut().next())
                {
                    other.reached = other.reached.max(seen);
                }
                if self.open.get(range).is_some_and(BTreeMap::is_empty) {
                    self.open.remove(range);
                }
                self.end(context, range, &watcher, (seen, *lacks), interruption.clone());
            }
            Seen::Call { request, error, .. } => {
                let read = request.read.iter().filter(|_| !request.is_count);
                for (key, end) in read.take(READS_MAX.saturating_sub(self.read.len())) {
                    self.read
                        .insert((Bytes::copy_from_slice(key), Bytes::copy_from_slice(end)), ());
                }
                if error.is_none() && !context.cluster.is_lost(member) {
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
                let ranges = Vec::from_iter(self.open.keys().cloned());
                ranges.iter().for_each(|range| self.follow_members(context, range, effects));
            }
            Event::Client { seen: seen @ Seen::Wrote { revision, .. }, .. } => {
                for put in seen.applied() {
                    for range in overlapping(&self.outages, &(put.key.clone(), Bytes::new())) {
                        let outage = self
                            .outages
                            .get_mut(&range)
                            .filter(|outage| outage.state != State::Resumed);
                        if let Some(outage) = outage.filter(|outage| outage.seen < Some(*revision))
                        {
                            outage.lacks.get_or_insert(*revision);
                        }
                    }
                }
            }
            _ => {}
        }
    }

    /// Begins or ends the outage of a range with open watchers, as their members require.
    fn follow_members(&mut self, context: Context<'_>, range: &Range, effects: &mut Effects<'_>) {
        let Some(watchers) = self.open.get_mut(range) else { return };
        for (number, watcher) in watchers.iter_mut() {
            let is_reachable = !context.cluster.is_lost(watcher.member)
                && !context.cluster.isolated.contains(context.client);
            if std::mem::replace(&mut watcher.is_reachable, is_reachable) != is_reachable {
                effects.change(
                    context.client,
                    Change::Reachability(Holding::Watcher(*number, range.0.clone())),
                );
            }
        }
        let Some(newest) = watchers.values().next_back().cloned() else { return };
        let outage = self.outages.get(range).filter(|outage| outage.state != State::Resumed);
        if self.is_working(range, context.cluster) {
            let Some(since) = outage.map(|outage| outage.since.at) else { return };
            self.note_repair(context, since);
            self.outages.entry(range.clone()).and_modify(|outage| outage.state = State::Resumed);
        } else if outage.is_none() || newest.created == context.now {
            self.interrupt(context, range, State::OnLostMember(newest.member));
        }
    }

    /// An outage that begins long after the faults is no part of the recovery: the client may try all members in turn.
    fn note_repair(&mut self, context: Context<'_>, since: Duration) {
        let recovery = context.cluster.works_since.unwrap_or(context.now);
        if since < recovery.max(self.repaired) + CALM {
            self.repaired = context.now;
        }
    }

    fn interrupt(&mut self, context: Context<'_>, range: &Range, state: State) -> &mut Outage {
        if self.outages.len() >= FOLLOWED_MAX {
            self.outages.pop_first();
        }
        let outage = self.outages.entry(range.clone()).or_default();
        if std::mem::replace(&mut outage.state, state) == State::Resumed {
            (outage.since, outage.reads) = (context.moment(), None);
            if matches!(outage.state, State::OnLostMember(_)) {
                (outage.seen, outage.lacks, outage.compactions) = (None, None, None);
            }
        }
        outage
    }

    fn end(
        &mut self,
        context: Context<'_>,
        range: &Range,
        watcher: &Watcher,
        (seen, lacks): (Option<i64>, Option<i64>),
        why: Option<Interruption>,
    ) {
        let (cluster, member) = (context.cluster, watcher.member);
        if self.is_working(range, cluster) {
            return;
        }
        let is_fault = |why: &Interruption| {
            *why != Interruption::Closed
                || cluster.has_broken(context.client, member, watcher.created)
        };
        let state = match why.filter(is_fault) {
            Some(why) => State::Interrupted(member, why),
            None if cluster.is_lost(member) => State::Left { was_lost: true },
            None if cluster.is_before_faults(watcher.created)
                || self.outages.contains_key(range) =>
            {
                State::Left { was_lost: false }
            }
            None => return,
        };
        let is_compacted = matches!(state, State::Interrupted(_, Interruption::Compacted));
        let outage = self.interrupt(context, range, state);
        if std::mem::replace(&mut outage.seen, seen) != seen {
            outage.compactions = None;
        }
        outage.lacks =
            outage.lacks.into_iter().chain(lacks).filter(|lacks| Some(*lacks) > seen).min();
        if is_compacted {
            Refusals::add(&mut outage.compactions, context);
        }
    }

    /// A new watcher gets the events `after` a revision.
    fn check_gap(
        &mut self,
        context: Context<'_>,
        range: &Range,
        after: i64,
        is_from_present: bool,
    ) {
        let keeps_values = self.keeps_values(range);
        let Some(outage) = self.outages.get_mut(range) else { return };
        if let Some(gap) = outage.gap_before(after, is_from_present, keeps_values, context.cluster)
        {
            let is_interrupted =
                matches!(outage.state, State::Interrupted(..)) && outage.seen.is_some();
            let is_certain = is_interrupted && matches!(gap, Gap::Missed | Gap::Compacted);
            let symptom = Symptom::WatchGap { resumed: context.now, gap };
            outage.gap.take_if(|earlier| is_certain && !earlier.is_certain);
            outage.gap.get_or_insert(Problem {
                is_certain,
                ..context.problem(&outage.since, &range.0, symptom)
            });
        }
        outage.compactions.take_if(|_| outage.seen < Some(after));
    }

    /// Forgets the outages of single keys that are similar to this one. A missed change counts, except in the queue of a lock.
    fn forget_waits(&mut self, key: &[u8], is_lock: bool) {
        let first = (Bytes::copy_from_slice(stem(key)), Bytes::new());
        let similar =
            self.outages.range(&first..).take_while(|(range, _)| range.0.starts_with(&first.0));
        let waits = similar
            .take(NEIGHBOURS_MAX)
            .filter(|(_, outage)| is_lock || !outage.has_missed() && outage.gap.is_none())
            .map(|(range, _)| range)
            .filter(|range| range.1.is_empty() && stem(&range.0) == stem(key));
        for range in Vec::from_iter(waits.cloned()) {
            self.outages.remove(&range);
            // A paused member does not see that the client has closed its watcher.
            if self
                .open
                .get(&range)
                .is_some_and(|watchers| watchers.values().all(|watcher| !watcher.is_reachable))
            {
                self.open.remove(&range);
            }
        }
    }

    fn note_request(&mut self, context: Context<'_>, request: &Request, locks: &Locks) {
        if self.outages.is_empty() {
            return;
        }
        // A client also knows the keys that it has deleted, and a lock that it has tried to take.
        let tries_lock = request.has_comparison && request.put.iter().any(|put| put.lease != 0);
        let knows_all = request.method == Method::DeleteRange || tries_lock;
        for read in if knows_all { &request.ranges } else { &request.read } {
            if locks.has_similar(context.client, &read.0) {
                self.forget_waits(&read.0, true);
            }
            for range in
                overlapping(&self.outages, read).iter().filter(|range| replaces(read, range))
            {
                if !(request.is_count && self.keeps_values(range)) {
                    self.note_read(context, range);
                }
            }
        }
    }

    fn note_read(&mut self, context: Context<'_>, range: &Range) {
        let Some(outage) = self.outages.get_mut(range) else { return };
        let was_stale =
            outage.gap.take().is_some() || outage.state != State::Resumed && outage.reads.is_none();
        (outage.lacks, outage.compactions) = (None, None);
        outage.reads = Some((outage.reads.map_or(context.now, |(first, _)| first), context.now));
        let since = outage.since.at;
        if outage.state == (State::Left { was_lost: false }) {
            self.outages.remove(range);
        } else if was_stale {
            self.note_repair(context, since);
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, found: &mut Assessment) {
        found.note_repair(self.repaired);
        for ((key, _), outage) in &self.outages {
            found.problems.extend(outage.gap.clone());
            if let Some(compactions) =
                outage.compactions.as_ref().filter(|refusals| refusals.are_ignored())
            {
                found.problems.push(context.problem(
                    &compactions.first,
                    key,
                    Symptom::CompactedWatch,
                ));
            }
            let problem = |symptom| context.problem(&outage.since, key, symptom);
            match (&outage.state, outage.reads) {
                // The next refusal may be on its way.
                (State::Resumed, _) if outage.compactions.is_some() => {
                    found.lacks(context, Unseen::Watch(key.clone()))
                }
                (State::Resumed, _) => {}
                // A client that polls has a second way to get its data.
                (_, Some((first, last))) if first + LIST_TIME < last => {}
                (_, Some(_)) => found.lacks(context, Unseen::SecondRead(key.clone())),
                (State::Left { .. }, None) => found.lacks(context, Unseen::Watch(key.clone())),
                (State::OnLostMember(member), None) => {
                    found.problems.push(problem(Symptom::WatchOnLostMember(*member)))
                }
                (State::Interrupted(member, why), None) => {
                    let is_certain = outage.has_missed()
                        && outage.gap.is_none()
                        && !outage.is_restored(context.cluster);
                    found.problems.push(Problem {
                        is_certain,
                        ..problem(Symptom::WatchEnded(*member, why.clone()))
                    });
                }
            }
        }
    }

    pub(super) fn forget_faults(&mut self) {
        self.outages.retain(|_, outage| {
            outage.gap.take_if(|gap| !gap.is_certain);
            let is_open = matches!(outage.state, State::Interrupted(..)) && outage.reads.is_none();
            is_open || outage.gap.is_some() || outage.compactions.is_some()
        });
    }

    fn keeps_values(&self, range: &Range) -> bool {
        overlapping(&self.read, range).iter().any(|read| replaces(read, range))
    }

    fn is_working(&self, range: &Range, cluster: &Cluster) -> bool {
        self.open.get(range).is_some_and(|watchers| {
            watchers.values().any(|watcher| !cluster.is_lost(watcher.member))
        })
    }

    pub(super) fn has_working(&self, cluster: &Cluster) -> bool {
        self.open.keys().any(|range| self.is_working(range, cluster))
    }

    pub(super) fn uses(&self, member: usize) -> impl Iterator<Item = Use> {
        let there = self
            .open
            .iter()
            .filter(move |(_, watchers)| watchers.values().any(|watcher| watcher.member == member));
        there.map(|((key, _), _)| Use::Watch(Bytes::copy_from_slice(stem(key))))
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }
}

impl Outage {
    fn has_missed(&self) -> bool {
        self.seen.is_some() && (self.lacks.is_some() || self.compactions.is_some())
    }

    fn is_restored(&self, cluster: &Cluster) -> bool {
        cluster.restored.is_some_and(|restored| self.since.at < restored + AFTERMATH)
    }

    /// The gap between the events that the client has and those `after` a revision.
    fn gap_before(
        &self,
        after: i64,
        is_from_present: bool,
        keeps_values: bool,
        cluster: &Cluster,
    ) -> Option<Gap> {
        // No fault has taken events from it.
        if matches!(self.state, State::Resumed | State::Left { was_lost: false }) {
            return None;
        }
        // It has the current values, unless a change came between its read and its watch.
        let is_skipped = self.lacks.is_some_and(|lacks| lacks <= after);
        if self.reads.is_some() {
            return (is_skipped && is_from_present).then_some(Gap::FromPresent);
        }
        // Its values and its revision are those of a history that no longer exists.
        if self.is_restored(cluster) {
            return (keeps_values || !is_from_present).then_some(Gap::Restored);
        }
        // Only the client knows how far an open watcher has come, so a revision that it names is believed then.
        if is_skipped && (self.seen.is_some() || is_from_present) {
            return Some(Gap::Missed);
        }
        // A client that has never read the keys may want only new events.
        if !keeps_values {
            return None;
        }
        // Anybody could have written in these revisions.
        if self.compactions.is_some() && self.seen < Some(after) {
            return Some(Gap::Compacted);
        }
        is_from_present.then_some(Gap::FromPresent)
    }
}

/// Whether a read gives a client the keys of an overlapping watch. One key does not replace a range.
fn replaces(read: &Range, watched: &Range) -> bool {
    !read.1.is_empty() || watched.1.is_empty()
}

/// The ranges of a map that have a key of this one.
fn overlapping<T>(map: &BTreeMap<Range, T>, range: &Range) -> Vec<Range> {
    let start = (range.0.clone(), Bytes::new());
    let before = map
        .range(..&start)
        .rev()
        .take(NEIGHBOURS_MAX)
        .filter(|(other, _)| contains(other, &range.0));
    let within = map.range(&start..).take_while(|(other, _)| contains(range, &other.0));
    before.chain(within).map(|(range, _)| range.clone()).collect()
}
