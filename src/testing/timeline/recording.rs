//! Adds members, faults, actions and requests to a timeline, and completes it at the end of the run.

use std::collections::BTreeMap;
use std::iter::once;
use std::time::{Duration, SystemTime};

use super::series::{Request, Series, Span, attributed, in_both, spans_without_answer};
use super::{
    ActionRecord, Fault, Leader, MAX_ENTRIES, MAX_REQUESTS, Member, MemberState, READS,
    RequestKind, Timeline, WRITES,
};
use crate::actions::Action;
use crate::state::State;
use crate::trace::Lane;

impl Timeline {
    pub(crate) fn new(program: &str, schedule: String, seed: u64) -> Timeline {
        let began = Some(SystemTime::now());
        Timeline { program: program.to_owned(), schedule, seed, began, ..Timeline::default() }
    }

    /// Records what a member does now. States that did not change take no memory.
    pub(super) fn record_member(&mut self, name: &str, now: MemberState) {
        let index = self.members.iter().position(|member| member.name == name);
        let index = index.unwrap_or_else(|| {
            self.members.push(Member { name: name.to_owned(), states: Vec::new() });
            self.members.len() - 1
        });
        let Some(member) = self.members.get_mut(index) else { return };
        let is_same = |last: &MemberState| MemberState { at: now.at, ..*last } == now;
        if !member.states.last().is_some_and(is_same) && member.states.len() < MAX_ENTRIES {
            member.states.push(now);
        }
    }

    /// Records the faults that there are now. The others have ended.
    pub(super) fn record_faults(&mut self, now: Duration, present: &[(Lane, String)]) {
        let mut new: Vec<_> = present.iter().collect();
        self.open_faults.retain(|index| {
            let Some(fault) = self.faults.get_mut(*index) else { return false };
            fault.to = now;
            let count = new.len();
            new.retain(|(lane, text)| (lane, text) != (&fault.lane, &fault.text));
            new.len() < count
        });
        for (lane, text) in new.into_iter().take(MAX_ENTRIES - self.faults.len()).cloned() {
            self.open_faults.push(self.faults.len());
            self.faults.push(Fault { lane, text, from: now, to: now });
        }
    }

    /// Records that an action begins. Returns its index, for [`Timeline::record_effect`].
    pub(super) fn record_action(
        &mut self,
        at: Duration,
        action: &Action,
        member: Option<String>,
    ) -> usize {
        if self.actions.len() >= MAX_ENTRIES {
            return MAX_ENTRIES;
        }
        let error = Some("it had no effect before the end of the run".to_owned());
        self.actions.push(ActionRecord {
            at,
            took: Duration::ZERO,
            action: action.to_string(),
            typed: action.clone(),
            member,
            error,
            met: None,
            is_scheduled: false,
            has_ended: false,
        });
        self.actions.len() - 1
    }

    /// Records that an action had its effect, or failed.
    pub(super) fn record_effect(
        &mut self,
        action: usize,
        now: Duration,
        result: Result<(), String>,
    ) {
        if let Some(action) = self.actions.get_mut(action) {
            action.took = now.saturating_sub(action.at);
            (action.error, action.has_ended) = (result.err(), true);
        }
    }

    /// Records a request that ended. `member` is `None` if the request chooses its members itself.
    pub(crate) fn record_request(
        &mut self,
        kind: &str,
        member: Option<&str>,
        sent: Duration,
        answered: Duration,
        result: Result<(), String>,
    ) {
        if self.recorded >= MAX_REQUESTS {
            self.not_recorded += 1;
            return;
        }
        self.recorded += 1;
        let is_same = |series: &Series| series.kind == kind && series.member.as_deref() == member;
        let index = self.series.iter().position(is_same).unwrap_or_else(|| {
            let (kind, member) = (kind.to_owned(), member.map(str::to_owned));
            self.series.push(Series { kind, member, requests: Vec::new(), outages: Vec::new() });
            self.series.len() - 1
        });
        let error = result.err().map(String::into_boxed_str);
        let request = Request { sent, took: answered.saturating_sub(sent), error };
        if let Some(series) = self.series.get_mut(index) {
            series.requests.push(request);
        }
    }

    /// Ends the recording.
    pub(crate) fn finish(&mut self, length: Duration) {
        self.length = length;
        self.advance(length);
        self.clients.finish(length);
        // Writes and reads come first, then the program's own requests.
        let rank =
            |kind: &str| [WRITES, READS].iter().position(|known| *known == kind).unwrap_or(2);
        self.series.sort_by(|a, b| {
            (rank(&a.kind), &a.kind, &a.member).cmp(&(rank(&b.kind), &b.kind, &b.member))
        });
        for series in &mut self.series {
            series.requests.sort_by_key(|request| request.sent);
        }
        for of_kind in self.series.chunk_by_mut(|a, b| a.kind == b.kind) {
            let first = of_kind
                .iter()
                .filter_map(|series| series.requests.first())
                .min_by_key(|request| request.sent);
            let begin = first.map_or(Duration::ZERO, |request| request.sent);
            let mut common: Option<(String, Vec<Span>)> = None;
            for series in of_kind {
                let removed =
                    series.member.as_deref().and_then(|name| removal(&self.members, name));
                let own = spans_without_answer(&series.requests, removed.unwrap_or(length));
                series.outages = attributed(&self.actions, &own);
                // A client that knows all members gets no answer from one that does not exist.
                let (before, after) = (Request::refused(begin), removed.map(Request::refused));
                let requests = once(&before).chain(&series.requests).chain(&after);
                let spans = spans_without_answer(requests, length);
                common = Some(match common {
                    Some((kind, common)) => (kind, in_both(&common, &spans)),
                    None => (series.kind.clone(), spans),
                });
            }
            let kind = common.map(|(name, spans)| RequestKind {
                name,
                outages: attributed(&self.actions, &spans),
            });
            self.kinds.extend(kind);
        }
        self.leaders = leaders(&self.members);
    }
}

/// When a member was removed from the cluster.
fn removal(members: &[Member], name: &str) -> Option<Duration> {
    let member = members.iter().find(|member| member.name == name)?;
    member.states.iter().find(|state| state.state == State::Removed).map(|state| state.at)
}

/// The first leader of each term. A member that is cut off can take itself for the leader for
/// longer than it is.
fn leaders(members: &[Member]) -> Vec<Leader> {
    let mut terms: BTreeMap<u64, Leader> = BTreeMap::new();
    for member in members {
        for state in member.states.iter().filter(|state| state.is_leader) {
            let leader = Leader { at: state.at, member: member.name.clone(), term: state.term };
            let known = terms.entry(state.term).or_insert_with(|| leader.clone());
            if leader.at < known.at {
                *known = leader;
            }
        }
    }
    terms.into_values().collect()
}
