//! Chooses the faults to try, and their requests. This module has no clock.
//!
//! Requests are *similar* if they have the same client, method and family of keys, and follow the same kind of request.
//! They probably come from one place of the program, so only the first and the last one get faults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::calls::Call;
use super::mask::Mask;
use crate::error::Error;
use crate::testing::actions::Action;
use crate::testing::actions::Target;
use crate::testing::actions::method::{Method, Methods};
use crate::testing::actions::selector::Selector;
use crate::testing::faults::layer::Point;
use crate::testing::faults::named_clients::UNNAMED;
use crate::testing::schedule::Schedule;

/// The most groups of similar requests that get faults.
const GROUPS_MAX: usize = 2000;
/// A held lease has expired so long after its TTL, and the cluster has noticed that.
const EXPIRY: Duration = Duration::from_secs(3);

/// A write has had its event after this time.
const EVENT_TIME: Duration = Duration::from_millis(100);

/// The names of the faults, with their groups. Those that find most bugs come first.
pub(super) const KINDS: [(&str, &str); 8] = [
    ("lose-response", "requests"),
    ("kill", "members"),
    ("fail-request", "requests"),
    ("cancel-watch", "watchers"),
    ("compact", "watchers"),
    ("late-write", "requests"),
    ("hold-renewals", "sessions"),
    ("restart-command", "command"),
];

/// In the order of [`KINDS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Lose,
    Kill,
    Fail,
    Cancel,
    Compact,
    Late,
    Expire,
    Restart,
}

/// One fault at one request.
pub(super) struct Plan {
    pub(super) schedule: Schedule,
    pub(super) point: Point,
    pub(super) fault: Fault,
    /// How long the fault holds up the test.
    pub(super) wait: Duration,
}

pub(super) fn usual_kinds() -> BTreeSet<&'static str> {
    KINDS.iter().take(Fault::Restart as usize).map(|(kind, _)| *kind).collect()
}

impl Fault {
    pub(super) fn kind(self) -> &'static str {
        KINDS.get(self as usize).map_or("", |(kind, _)| kind)
    }

    pub(super) fn explanation(self) -> &'static str {
        match self {
            Fault::Lose => "the write was applied, and its response was lost",
            Fault::Kill => "the write was applied, and the leader was killed before its response",
            Fault::Fail => "the request failed without an effect",
            Fault::Cancel => "the stream of a watcher ended before the event of this write",
            Fault::Compact => {
                "a compaction removed the event of this write before a watcher got it"
            }
            Fault::Late => {
                "the write timed out, and was applied after the next write to its key, or else at the end. A comparison of the revision prevents that"
            }
            Fault::Expire => "a lease expired while this request and its renewals were held up",
            Fault::Restart => {
                "the write was applied; then the test was killed, and ran again on the same data"
            }
        }
    }
}

impl Plan {
    /// Reads the step of a plan. `None` if no plan has such a step.
    pub(super) fn read(step: &str) -> Option<Plan> {
        Plan::of(step.parse().ok()?)
    }

    fn of(schedule: Schedule) -> Option<Plan> {
        let (point, action) = schedule.first_request()?;
        let (fault, wait) = match action {
            Action::LoseResponse(_) => (Fault::Lose, None),
            Action::Kill(_) => (Fault::Kill, None),
            Action::FailRequest(..) => (Fault::Fail, None),
            Action::CancelWatch(_) => (Fault::Cancel, None),
            Action::HoldWatch(_) => (Fault::Compact, None),
            Action::LateWrite(_) => (Fault::Late, None),
            Action::DelayRequest(wait, _) => (Fault::Expire, Some(*wait)),
            Action::RestartCommand => (Fault::Restart, None),
            _ => return None,
        };
        Some(Plan { point: point.clone(), fault, wait: wait.unwrap_or_default(), schedule })
    }

    /// The TTL of the lease that it lets expire.
    pub(super) fn ttl(&self) -> Duration {
        self.wait.saturating_sub(EXPIRY)
    }
}

/// The plans for the calls of a clean run, in the order in which to try them.
pub(super) fn plans(calls: &[Call], mask: &Mask) -> Vec<Plan> {
    // The calls that each fault can meet, by their kind and that of the call before them.
    let mut groups = BTreeMap::<_, Vec<usize>>::new();
    // The last kind of each client, and that of a put with a lease until the client's next write.
    let (mut before, mut leased) = (BTreeMap::new(), BTreeMap::new());
    for (index, call) in calls.iter().enumerate().filter(|(_, call)| !call.is_watch()) {
        let kind = (
            &call.client,
            call.method,
            call.is_write,
            call.has_failed_comparison,
            mask.family(&call.key),
        );
        let previous = before.insert(&call.client, kind.clone());
        let mut add = |fault, previous| {
            if groups.len() < GROUPS_MAX * KINDS.len() {
                groups.entry((fault, kind.clone(), previous)).or_default().push(index);
            }
        };
        if call.error.is_some() || call.is_local {
            continue;
        }
        add(Fault::Fail, previous.clone());
        if call.ttl.is_some()
            && (call.is_write || call.method == Some(Method::Range))
            && !call.is_removal()
            && let Some(holder) = leased.remove(&call.client)
        {
            add(Fault::Expire, Some(holder));
        }
        if !call.is_write || call.has_failed_comparison {
            continue;
        }
        if call.has_lease {
            leased.insert(&call.client, kind.clone());
        }
        let is_kv = call.method.is_some_and(Method::can_write_keys);
        let faults = [Fault::Lose, Fault::Kill, Fault::Restart]
            .into_iter()
            .chain(is_kv.then_some(Fault::Late));
        faults.for_each(|fault| add(fault, previous.clone()));
        if call.watched.is_some() {
            [Fault::Cancel, Fault::Compact].into_iter().for_each(|fault| add(fault, None));
        }
    }
    let mut chosen = BTreeSet::new();
    for ((fault, (_, _, is_write, ..), _), all) in groups {
        let others = match fault {
            // It takes long.
            Fault::Expire => [None, None],
            // The first write may come before the watcher, and the test may end before it resumes after the last one.
            Fault::Cancel | Fault::Compact => [all.get(all.len() / 2), all.last()],
            _ => [None, all.last()],
        };
        for index in all.first().into_iter().chain(others.into_iter().flatten()) {
            chosen.insert((Some(index) != all.first(), !is_write, fault, *index));
        }
    }
    let has_names = calls.iter().map(|call| &call.client).collect::<BTreeSet<_>>().len() > 1;
    let mut points = BTreeMap::new();
    let plans = chosen.into_iter().filter_map(|(.., fault, index)| {
        let (call, earlier) = calls.get(..=index)?.split_last()?;
        let point = points.entry(index).or_insert_with(|| point(call, earlier, mask, has_names));
        Plan::of(schedule(fault, point, call, mask))
    });
    plans.collect()
}

fn point(call: &Call, earlier: &[Call], mask: &Mask, has_names: bool) -> Point {
    let requests =
        Selector { methods: Vec::from_iter(call.method.map(Methods::Only)), ..Selector::default() };
    let requests = requests.prefix(mask.prefix(&call.key).to_vec());
    let requests =
        if has_names && call.client != UNNAMED { requests.client(&call.client) } else { requests };
    let same = earlier
        .iter()
        .filter(|one| one.method == call.method && requests.concerns(&one.client, &one.ranges));
    Point { number: same.count() as u64 + 1, requests }
}

fn schedule(fault: Fault, point: &Point, call: &Call, mask: &Mask) -> Schedule {
    let watchers = Selector::default()
        .prefix(mask.prefix(call.watched.as_deref().unwrap_or_default()).to_vec());
    let (any, is_read) =
        (Selector::default(), !call.is_write && call.method.is_some_and(Method::can_read_keys));
    let (first, later) = match fault {
        Fault::Lose => (Action::LoseResponse(any), vec![]),
        Fault::Kill => (Action::Kill(Target::Leader), vec![Action::Restart(Target::All)]),
        Fault::Fail if is_read => (Action::FailRequest(Error::LeaderChanged, any), vec![]),
        Fault::Fail => (Action::FailRequest(Error::Timeout, any), vec![]),
        Fault::Cancel => (Action::CancelWatch(watchers), vec![]),
        Fault::Compact => (
            Action::HoldWatch(watchers),
            vec![Action::AdvanceRevision, Action::Compact, Action::Heal],
        ),
        Fault::Late => (Action::LateWrite(any), vec![]),
        Fault::Expire => {
            let delay = call.ttl.unwrap_or_default().saturating_add(EXPIRY);
            (Action::DelayRequest(delay, any), vec![Action::HoldRenewals("one".into())])
        }
        Fault::Restart => (Action::RestartCommand, vec![]),
    };
    let pause = if fault == Fault::Compact { EVENT_TIME } else { Duration::ZERO };
    let actions = [(Duration::ZERO, first)]
        .into_iter()
        .chain(later.into_iter().map(|action| (pause, action)));
    Schedule::at_request(point, [Fault::Kill, Fault::Restart].contains(&fault), actions.collect())
}
