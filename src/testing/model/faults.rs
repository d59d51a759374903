//! The lost members, and the faults so far. A member is *lost* while it is down, paused or partitioned.
//!
//! ```text
//! ──────────────┬────────────────────────┬─────────────────────▶ time
//! before faults │ faults and elections   │ after faults
//!          first_action             works_since
//! ```
//!
//! A member can stay lost after the faults. A new action or election begins the middle part again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::actions::{Action, Meets, Target};
use crate::state::State;
use crate::trace::{Event, Lane, Situation};

/// The effects of a fault can arrive this long after its end.
pub(crate) const FAULT_EFFECT_DELAY: Duration = Duration::from_secs(1);
/// The most faults of connections that are remembered.
const DISCONNECTS_MAX: usize = 64;

/// When something happened, and the action of the last fault before it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Moment {
    pub(crate) at: Duration,
    pub(crate) fault: Option<Arc<str>>,
}

/// The first and the last time of something.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) first: Duration,
    pub(super) last: Duration,
}

impl Period {
    /// Extends a period until now, or begins one.
    pub(super) fn extended(period: Option<Period>, now: Duration) -> Period {
        Period { first: period.map_or(now, |period| period.first), last: now }
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Faults {
    /// When the first action began.
    pub(crate) first_action: Option<Duration>,
    /// Since when a majority has a leader, no action is in progress, and no client has a fault.
    pub(crate) works_since: Option<Duration>,
    /// When the time to recover began. Later actions and elections do not change it.
    pub(crate) recovery_start: Option<Duration>,
    pub(crate) lost_members: BTreeMap<usize, State>,
    pub(crate) has_client_fault: bool,
    pub(super) member_count: usize,
    pub(super) connected_clients: Vec<Arc<str>>,
    pub(super) isolated_clients: Vec<Arc<str>>,
    /// The last fault that had an effect.
    pub(super) last_fault: Option<Moment>,
    /// When the store last went back to a snapshot.
    pub(super) last_restore: Option<Duration>,
    has_leader: bool,
    has_fault: bool,
    /// The numbers of the actions that have not had their effect yet.
    actions_in_progress: BTreeSet<u64>,
    /// The last period with faults of members or connections.
    disturbance: Option<Period>,
    /// The newest comes first.
    disconnects: VecDeque<Disconnect>,
}

/// A fault that ends connections.
#[derive(Debug, Clone)]
struct Disconnect {
    action: u64,
    period: Period,
    /// `None` stands for all members, and for all clients.
    member: Option<usize>,
    client: Option<String>,
}

impl Faults {
    pub(super) fn read(&mut self, now: Duration, event: &Event) {
        match event {
            Event::Situation(situation) => self.take_situation(now, situation),
            Event::Action { number, action, member, .. } => {
                self.begin_action(now, *number, action, *member);
            }
            Event::Effect { number, .. } => _ = self.actions_in_progress.remove(number),
            Event::Met { action, .. } => self.note_fault(now, action),
            Event::Restored => self.last_restore = Some(now),
            Event::Recovering { .. } => self.recovery_start = Some(self.works_since.unwrap_or(now)),
            _ => return,
        }
        if self.has_leader && self.actions_in_progress.is_empty() && !self.has_client_fault {
            self.works_since.get_or_insert(now);
        } else {
            self.works_since = None;
        }
    }

    fn take_situation(&mut self, now: Duration, situation: &Situation) {
        self.lost_members.clear();
        for (index, member) in situation.members.iter().enumerate() {
            if member.is_lost {
                self.lost_members.insert(index, member.state);
            }
        }
        self.member_count = situation.members.len();
        self.has_leader = situation.members.iter().any(|member| member.is_steady);
        self.has_fault = situation.has_fault;
        self.has_client_fault =
            situation.faults.iter().any(|(lane, _)| matches!(lane, Lane::Client(_)));
        self.connected_clients = situation.connected.clone();
        self.isolated_clients = situation.isolated.clone();
        if self.has_fault {
            self.note_disturbance(now);
        }
    }

    /// `resolved` is the member that `leader` or `follower` in the action means.
    fn begin_action(
        &mut self,
        now: Duration,
        number: u64,
        action: &Action,
        resolved: Option<usize>,
    ) {
        self.first_action.get_or_insert(now);
        self.actions_in_progress.insert(number);
        if matches!(action.meets(), Meets::Traffic | Meets::Connections) {
            self.note_disturbance(now);
            self.note_fault(now, action);
        }
        if action.meets() == Meets::Connections {
            let member = match action.targets()[..] {
                [Target::Member(index)] => Some(index),
                _ => resolved,
            };
            self.disconnects.truncate(DISCONNECTS_MAX - 1);
            self.disconnects.push_front(Disconnect {
                action: number,
                period: Period { first: now, last: now },
                member,
                client: action.client().map(str::to_owned),
            });
        }
    }

    fn note_fault(&mut self, at: Duration, action: &Action) {
        self.last_fault = Some(Moment { at, fault: Some(action.to_string().into()) });
    }

    fn note_disturbance(&mut self, now: Duration) {
        let current = if self.is_disturbed(now) { self.disturbance } else { None };
        self.disturbance = Some(Period::extended(current, now));
    }

    pub(super) fn advance(&mut self, now: Duration) {
        if self.has_fault
            && let Some(disturbance) = &mut self.disturbance
        {
            disturbance.last = now;
        }
        for disconnect in &mut self.disconnects {
            // A paused member, and that of an isolated client, see the end of a connection only after the fault.
            let is_hidden = match disconnect.member {
                Some(member) => self.lost_members.contains_key(&member),
                None => !self.isolated_clients.is_empty(),
            };
            if is_hidden || self.actions_in_progress.contains(&disconnect.action) {
                disconnect.period.last = now;
            }
        }
        self.disconnects.retain(|disconnect| now < disconnect.period.last + FAULT_EFFECT_DELAY);
    }

    pub(crate) fn moment(&self, at: Duration) -> Moment {
        Moment { at, fault: self.last_fault.as_ref().and_then(|last| last.fault.clone()) }
    }

    pub(crate) fn is_lost(&self, member: usize) -> bool {
        self.lost_members.contains_key(&member)
    }

    /// Whether a member is lost, or an action is in progress.
    pub(crate) fn has_loss(&self) -> bool {
        !self.lost_members.is_empty() || !self.actions_in_progress.is_empty()
    }

    /// Whether members or connections had a fault at this time, or a moment before it.
    pub(crate) fn is_disturbed(&self, time: Duration) -> bool {
        self.disturbance.is_some_and(|period| time < period.last + FAULT_EFFECT_DELAY)
    }

    pub(super) fn is_before_faults(&self, time: Duration) -> bool {
        self.first_action.is_some_and(|first| time < first)
    }

    pub(super) fn is_after_faults(&self, time: Duration) -> bool {
        self.works_since.is_some_and(|since| since <= time)
    }

    /// When clients can be expected back. With exponential backoff, they wait about as long as an outage has lasted.
    pub(crate) fn expected_reconnect(&self) -> Duration {
        match self.disturbance {
            Some(Period { first, last }) => last + (last - first),
            None => Duration::ZERO,
        }
    }

    /// Whether a fault may just have broken a stream that was `opened` at this time.
    pub(super) fn may_have_broken(&self, client: &str, member: usize, opened: Duration) -> bool {
        self.disconnects.iter().any(|disconnect| {
            opened <= disconnect.period.first
                && disconnect.member.is_none_or(|only| only == member)
                && disconnect.client.as_ref().is_none_or(|only| only == client)
        })
    }
}
