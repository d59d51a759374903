//! The lost members, and the faults so far. A member is *lost* while it is down, paused or cut off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::testing::actions::{Action, Meets, Target};
use crate::testing::state::State;
use crate::testing::trace::{Event, Lane, Situation};

/// The effects of a fault can arrive so long after its end.
pub(crate) const AFTERMATH: Duration = Duration::from_secs(1);
/// The most faults of connections that are remembered.
const BREAKS_MAX: usize = 64;

/// When something happened, and the action of the last fault before it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Moment {
    pub(crate) at: Duration,
    pub(crate) fault: Option<Arc<str>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Cluster {
    /// When the first action began.
    pub(crate) began: Option<Duration>,
    /// Since when a majority has a leader, no action is in progress, and no client has a fault.
    pub(crate) works_since: Option<Duration>,
    /// When the time to recover began. Later actions and elections do not change it.
    pub(crate) recovery: Option<Duration>,
    pub(crate) lost: BTreeMap<usize, State>,
    pub(crate) has_client_fault: bool,
    pub(super) members: usize,
    pub(super) connected: Vec<Arc<str>>,
    pub(super) isolated: Vec<Arc<str>>,
    /// The last fault that had an effect.
    pub(super) fault: Option<Moment>,
    pub(super) restored: Option<Duration>,
    has_leader: bool,
    has_fault: bool,
    acting: BTreeSet<u64>,
    /// The beginning and the end of the last time with faults of members or connections.
    disturbed: Option<(Duration, Duration)>,
    breaks: Vec<Break>,
}

/// A fault that ends connections. It has no member or client if it affects all.
#[derive(Debug, Clone)]
struct Break {
    action: u64,
    from: Duration,
    to: Duration,
    member: Option<usize>,
    client: Option<String>,
}

impl Cluster {
    pub(super) fn read(&mut self, now: Duration, event: &Event) {
        match event {
            Event::Situation(situation) => self.see(now, situation),
            Event::Action { number, action, member, .. } => {
                self.begin(now, *number, action, *member)
            }
            Event::Effect { number, .. } => _ = self.acting.remove(number),
            Event::Met { action, .. } => self.note_fault(now, action),
            Event::Restored => self.restored = Some(now),
            Event::Recovering { .. } => self.recovery = self.works_since.or(Some(now)),
            _ => return,
        }
        let works = self.has_leader && self.acting.is_empty() && !self.has_client_fault;
        self.works_since = self.works_since.or(Some(now)).filter(|_| works);
    }

    fn see(&mut self, now: Duration, situation: &Situation) {
        let members = situation.members.iter().enumerate();
        self.lost = members
            .filter(|(_, member)| member.is_lost)
            .map(|(index, member)| (index, member.state))
            .collect();
        self.has_leader = situation.members.iter().any(|member| member.is_steady);
        self.has_client_fault =
            situation.faults.iter().any(|(lane, _)| matches!(lane, Lane::Client(_)));
        (self.members, self.has_fault) = (situation.members.len(), situation.has_fault);
        (self.connected, self.isolated) = (situation.connected.clone(), situation.isolated.clone());
        if self.has_fault {
            self.disturb(now);
        }
    }

    fn begin(&mut self, now: Duration, number: u64, action: &Action, meant: Option<usize>) {
        self.began.get_or_insert(now);
        self.acting.insert(number);
        if matches!(action.meets(), Meets::Traffic | Meets::Connections) {
            self.disturb(now);
            self.note_fault(now, action);
        }
        if action.meets() == Meets::Connections {
            let member = if let [Target::Member(index)] = action.targets()[..] {
                Some(index)
            } else {
                meant
            };
            let client = action.client().map(str::to_owned);
            self.breaks.truncate(BREAKS_MAX - 1);
            self.breaks.insert(0, Break { action: number, from: now, to: now, member, client });
        }
    }

    fn note_fault(&mut self, at: Duration, action: &Action) {
        self.fault = Some(Moment { at, fault: Some(action.to_string().into()) });
    }

    fn disturb(&mut self, now: Duration) {
        let going_on = self.disturbed.filter(|_| self.is_disturbed(now));
        self.disturbed = Some((going_on.map_or(now, |(from, _)| from), now));
    }

    pub(super) fn advance(&mut self, now: Duration) {
        if let Some((_, to)) = self.disturbed.as_mut().filter(|_| self.has_fault) {
            *to = now;
        }
        self.breaks.retain_mut(|fault| {
            // A paused member, and that of an isolated client, see the end of a connection only after the fault.
            let lasts = fault
                .member
                .map_or(!self.isolated.is_empty(), |member| self.lost.contains_key(&member));
            if lasts || self.acting.contains(&fault.action) {
                fault.to = now;
            }
            now < fault.to + AFTERMATH
        });
    }

    pub(crate) fn moment(&self, at: Duration) -> Moment {
        Moment { at, fault: self.fault.as_ref().and_then(|last| last.fault.clone()) }
    }

    pub(crate) fn is_lost(&self, member: usize) -> bool {
        self.lost.contains_key(&member)
    }

    /// Whether a member is lost, or an action is in progress.
    pub(crate) fn has_loss(&self) -> bool {
        !self.lost.is_empty() || !self.acting.is_empty()
    }

    /// Whether members or connections had a fault at this time, or a moment before it.
    pub(crate) fn is_disturbed(&self, time: Duration) -> bool {
        self.disturbed.is_some_and(|(_, to)| time < to + AFTERMATH)
    }

    pub(super) fn is_before_faults(&self, time: Duration) -> bool {
        self.began.is_some_and(|began| time < began)
    }

    pub(super) fn is_after_faults(&self, time: Duration) -> bool {
        self.works_since.is_some_and(|since| since <= time)
    }

    /// When clients can be expected back. After an outage, they wait about as long as it has lasted.
    pub(crate) fn reconnected(&self) -> Duration {
        self.disturbed.map_or(Duration::ZERO, |(from, to)| to + (to - from))
    }

    /// Whether a fault may just have broken a stream that was `opened` at this time.
    pub(super) fn has_broken(&self, client: &str, member: usize, opened: Duration) -> bool {
        let mut breaks = self.breaks.iter().filter(|fault| opened <= fault.from);
        breaks.any(|fault| {
            fault.member.is_none_or(|only| only == member)
                && fault.client.as_ref().is_none_or(|only| only == client)
        })
    }
}
