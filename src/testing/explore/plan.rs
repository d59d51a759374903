//! Chooses the faults to try, and their requests. This module has no clock.
//!
//! Requests are *similar* if they have the same client, method and family of keys, and follow the same kind of request.
//! They probably come from one place of the program, so the first and the last one get their faults before the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvorum_member::error::Error;

use crate::actions::method::{Method, Methods};
use crate::actions::selector::Selector;
use crate::actions::{Action, Target};
use crate::comparison::calls::Call;
use crate::comparison::fault::PlannedFault;
use crate::comparison::mask::Mask;
use crate::faults::layer::{ETCD_TIMEOUT, Point, REPEAT_TIME, REPEATS_MAX};
use crate::faults::named_clients::UNNAMED;
use crate::schedule::Schedule;

/// The most plans.
pub(super) const PLANS_MAX: usize = 10_000;
/// Of more similar requests, only a sample of about this size gets each fault. Otherwise the time grows with the square
/// of the length of a loop.
pub(super) const SIMILAR_MAX: usize = 100;
/// A held lease has expired so long after its TTL, and the cluster has noticed that.
const EXPIRY: Duration = Duration::from_secs(3);

/// A write has had its event after this time.
const EVENT_TIME: Duration = Duration::from_millis(100);

/// One fault at one request.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) schedule: Schedule,
    pub(super) point: Point,
    pub(super) fault: PlannedFault,
    /// How long the fault holds up the test.
    pub(super) wait: Duration,
}

impl Plan {
    /// Reads the step of a plan. `None` if no plan has such a step.
    pub(super) fn read(step: &str) -> Option<Plan> {
        Plan::of(step.parse().ok()?)
    }

    fn of(schedule: Schedule) -> Option<Plan> {
        let (point, action) = schedule.first_request()?;
        let (fault, wait) = match action {
            Action::LoseResponse(_) => (PlannedFault::LoseResponse, None),
            Action::Kill(_) => (PlannedFault::KillLeader, None),
            Action::FailRequest(..) => (PlannedFault::FailRequest, None),
            Action::FailRead(_) => (PlannedFault::FailRead, Some(REPEATS_MAX)),
            Action::HoldResponse(_) => (PlannedFault::HoldResponse, Some(ETCD_TIMEOUT)),
            Action::CancelWatch(_) => (PlannedFault::CancelWatch, None),
            Action::HoldWatch(_) => (PlannedFault::Compact, None),
            Action::LateWrite(_) => (PlannedFault::LateWrite, None),
            Action::DelayRequest(wait, _) => (PlannedFault::ExpireLease, Some(*wait)),
            Action::RestartCommand => (PlannedFault::RestartCommand, None),
            _ => return None,
        };
        Some(Plan { point: point.clone(), fault, wait: wait.unwrap_or_default(), schedule })
    }

    /// The TTL of the lease that it lets expire.
    pub(super) fn ttl(&self) -> Duration {
        if self.fault == PlannedFault::ExpireLease {
            self.wait.saturating_sub(EXPIRY)
        } else {
            Duration::ZERO
        }
    }

    /// The calls from its request on.
    pub(super) fn calls_from<'a>(&'a self, calls: &'a [Call]) -> impl Iterator<Item = &'a Call> {
        let mut left = self.point.number;
        calls.iter().skip_while(move |call| {
            left -= u64::from(selects(&self.point.requests, call));
            left > 0
        })
    }

    /// The plan that goes on failing a read, if this one has failed it once and the client has repeated it.
    pub(super) fn until_given_up(&self, read: &Call, later: &[Call]) -> Option<Plan> {
        let is_hidden =
            later.iter().any(|one| one.is_like(read) && one.sent < read.ended + REPEAT_TIME);
        let is_read =
            self.fault == PlannedFault::FailRequest && read.has_error(&[Error::LeaderChanged]);
        let actions = vec![(Duration::ZERO, Action::FailRead(Selector::default()))];
        Plan::of(Schedule::at_request(&self.point, false, actions)).filter(|_| is_read && is_hidden)
    }
}

/// The result of [`plans`].
pub(super) struct Plans {
    /// In the order in which to try them.
    pub(super) all: Vec<Plan>,
    /// How many are left out because of [`PLANS_MAX`], and because of [`SIMILAR_MAX`].
    pub(super) beyond_limit: usize,
    pub(super) not_sampled: usize,
}

/// The plans of these kinds for the calls of a clean run.
pub(super) fn plans(calls: &[Call], mask: &Mask, kinds: &BTreeSet<&str>, samples: bool) -> Plans {
    let clients = BTreeSet::from_iter(calls.iter().map(|call| &*call.client));
    // Beside a named client, the others are the test's own: they prepare and check its keys.
    let is_tested =
        |call: &Call| !call.is_watch() && (call.client != UNNAMED || clients.len() == 1);
    // The calls that each fault can meet, by their kind and that of the call before them.
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    // The last kind of each client, and that of a put with a lease until the client's next write.
    let (mut before, mut leased) = (BTreeMap::new(), BTreeMap::new());
    for (index, call) in calls.iter().enumerate().filter(|(_, call)| is_tested(call)) {
        let kind = (
            &call.client,
            call.method,
            call.is_write,
            call.has_failed_comparison,
            mask.family(&call.key),
        );
        let previous = before.insert(&call.client, kind.clone());
        let mut add = |fault: PlannedFault, previous| {
            if kinds.contains(fault.kind()) {
                groups.entry((fault, kind.clone(), previous)).or_default().push(index);
            }
        };
        if call.error.is_some() || call.is_local {
            continue;
        }
        add(PlannedFault::FailRequest, previous.clone());
        // A client can have a deadline that it does not tell.
        if call.deadline.is_none_or(|time| time < ETCD_TIMEOUT)
            && (call.is_write || call.method == Some(Method::Range))
        {
            add(PlannedFault::HoldResponse, previous.clone());
        }
        if call.ttl.is_some()
            && (call.is_write || call.method == Some(Method::Range))
            && !call.is_removal()
            && let Some(holder) = leased.remove(&call.client)
        {
            add(PlannedFault::ExpireLease, Some(holder));
        }
        if !call.is_write || call.has_failed_comparison {
            continue;
        }
        if call.has_lease {
            leased.insert(&call.client, kind.clone());
        }
        let is_kv = call.method.is_some_and(Method::can_write_keys);
        let faults =
            [PlannedFault::LoseResponse, PlannedFault::KillLeader, PlannedFault::RestartCommand]
                .into_iter()
                .chain(is_kv.then_some(PlannedFault::LateWrite));
        faults.for_each(|fault| add(fault, previous.clone()));
        if call.watched.is_some() {
            [PlannedFault::CancelWatch, PlannedFault::Compact]
                .into_iter()
                .for_each(|fault| add(fault, None));
        }
    }
    // The requests of each round and fault: the first of similar ones, the last, and then the others.
    let (mut rounds, mut not_sampled) = (BTreeMap::<_, BTreeSet<_>>::new(), 0);
    for ((fault, (_, _, is_write, ..), _), all) in groups {
        // The first write may come before the watcher, and the test may end before it resumes after the last one.
        let middle = [PlannedFault::CancelWatch, PlannedFault::Compact]
            .contains(&fault)
            .then_some(all.len() / 2);
        for (at, index) in all.iter().enumerate() {
            let is_second =
                fault != PlannedFault::ExpireLease && (at + 1 == all.len() || Some(at) == middle);
            let round = if at == 0 { 0 } else { 2 - usize::from(is_second) };
            // The first ones stay together, because a loop can have several places that send such requests.
            let is_sample = all.len() <= SIMILAR_MAX
                || at < SIMILAR_MAX / 2
                || at % all.len().div_ceil(SIMILAR_MAX / 2) == 0;
            if samples && !is_second && !is_sample {
                not_sampled += 1;
                continue;
            }
            rounds.entry((round, fault)).or_default().insert((!is_write, *index));
        }
    }
    // The faults take turns. Those that rarely find something wait for the others.
    let turns = rounds.into_iter().flat_map(|((round, fault), requests)| {
        let is_rare = [PlannedFault::KillLeader, PlannedFault::LateWrite].contains(&fault);
        (0..).zip(requests).map(move |(turn, (_, index))| (round, is_rare, turn, fault, index))
    });
    let (turns, mut points) = (BTreeSet::<(_, _, usize, _, _)>::from_iter(turns), BTreeMap::new());
    let plans = turns.iter().take(PLANS_MAX).filter_map(|&(.., fault, index)| {
        let (call, earlier) = calls.get(..=index)?.split_last()?;
        let point =
            points.entry(index).or_insert_with(|| point(call, earlier, mask, clients.len() > 1));
        Plan::of(schedule(fault, point, call, mask))
    });
    Plans { all: plans.collect(), beyond_limit: turns.len().saturating_sub(PLANS_MAX), not_sampled }
}

fn selects(requests: &Selector, call: &Call) -> bool {
    let has_method = |method| requests.methods.iter().any(|one| one.selects(method, call.is_write));
    call.method.is_some_and(has_method) && requests.concerns(&call.client, &call.ranges)
}

fn point(call: &Call, earlier: &[Call], mask: &Mask, has_names: bool) -> Point {
    let requests =
        Selector { methods: Vec::from_iter(call.method.map(Methods::Only)), ..Selector::default() };
    let requests = requests.prefix(mask.prefix(&call.key).to_vec());
    let requests =
        if has_names && call.client != UNNAMED { requests.client(&call.client) } else { requests };
    let same = earlier.iter().filter(|one| selects(&requests, one));
    Point { number: same.count() as u64 + 1, requests }
}

fn schedule(fault: PlannedFault, point: &Point, call: &Call, mask: &Mask) -> Schedule {
    let watchers = Selector::default()
        .prefix(mask.prefix(call.watched.as_deref().unwrap_or_default()).to_vec());
    let (any, is_read) =
        (Selector::default(), !call.is_write && call.method.is_some_and(Method::can_read_keys));
    let (first, later) = match fault {
        PlannedFault::LoseResponse => (Action::LoseResponse(any), vec![]),
        PlannedFault::KillLeader => {
            (Action::Kill(Target::Leader), vec![Action::Restart(Target::All)])
        }
        PlannedFault::FailRequest if is_read => {
            (Action::FailRequest(Error::LeaderChanged, any), vec![])
        }
        PlannedFault::FailRequest => (Action::FailRequest(Error::Timeout, any), vec![]),
        PlannedFault::FailRead => (Action::FailRead(any), vec![]),
        PlannedFault::HoldResponse => (Action::HoldResponse(any), vec![]),
        PlannedFault::CancelWatch => (Action::CancelWatch(watchers), vec![]),
        PlannedFault::Compact => (
            Action::HoldWatch(watchers),
            vec![Action::AdvanceRevision, Action::Compact, Action::Heal],
        ),
        PlannedFault::LateWrite => (Action::LateWrite(any), vec![]),
        PlannedFault::ExpireLease => {
            let delay = call.ttl.unwrap_or_default().saturating_add(EXPIRY);
            (Action::DelayRequest(delay, any), vec![Action::HoldRenewals("one".into())])
        }
        PlannedFault::RestartCommand => (Action::RestartCommand, vec![]),
    };
    let pause = if fault == PlannedFault::Compact { EVENT_TIME } else { Duration::ZERO };
    let actions = [(Duration::ZERO, first)]
        .into_iter()
        .chain(later.into_iter().map(|action| (pause, action)));
    Schedule::at_request(
        point,
        [PlannedFault::KillLeader, PlannedFault::RestartCommand].contains(&fault),
        actions.collect(),
    )
}
