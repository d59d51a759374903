//! What the members of a test cluster do now, and which faults they have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Cluster;
use crate::faults::network::Rules;
use crate::members::{Member, Simulated};
use crate::state::State;

/// One member of a [`Cluster`], as it is now.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its index, from 0.
    pub index: usize,
    /// Its name: `m1`, `m2`, …
    pub name: String,
    /// Its member ID.
    pub id: u64,
    /// Where clients reach it.
    pub client_url: String,
    /// What it does.
    pub state: State,
    /// Whether it takes itself for the leader, and no member knows a later leader.
    pub is_leader: bool,
    /// The last term that it knows.
    pub term: u64,
    /// The faults that it has now, in words: `paused`, `isolated`, `cut off from m2`,
    /// `gets nothing from m2`, `sends nothing to m2`, `network delayed by 50ms`,
    /// `disk delayed by 200ms`, `disk full`, `disk fails` and `kept without a leader`.
    pub faults: Vec<String>,
}

/// The faults of disks that were caused and have not ended.
#[derive(Default)]
pub(crate) struct Disks(Mutex<BTreeMap<usize, Disk>>);

#[derive(Clone, Copy, Default)]
struct Disk {
    delay: Duration,
    /// Until the next sync, with which the member ends, or until it starts again.
    fails: bool,
}

impl Disks {
    pub(crate) fn delay(&self, member: usize, disk: &dyn Simulated, delay: Duration) {
        self.0.lock().entry(member).or_default().delay = delay;
        disk.set_sync_delay(delay);
    }

    pub(crate) fn fail(&self, member: usize, disk: &dyn Simulated, fails: bool) {
        self.0.lock().entry(member).or_default().fails = fails;
        disk.set_fails(fails);
    }

    fn of(&self, member: usize) -> Disk {
        self.0.lock().get(&member).copied().unwrap_or_default()
    }
}

impl Cluster {
    /// The members, also those that are down or were removed.
    pub fn members(&self) -> Vec<MemberStatus> {
        statuses(&self.all(), &self.network.rules(), &self.disks)
    }

    /// What each member does, for errors: `m1 is running (isolated), m2 is down`.
    pub(crate) fn situation(&self) -> String {
        let members = self.members().into_iter().map(|member| {
            let state = member.state.to_string();
            let faults = member.faults.into_iter().filter(|fault| *fault != state);
            let faults = faults.collect::<Vec<_>>().join(", ");
            match faults.as_str() {
                "" => format!("{} is {state}", member.name),
                faults => format!("{} is {state} ({faults})", member.name),
            }
        });
        members.collect::<Vec<_>>().join(", ")
    }
}

/// What these members do under these faults.
pub(crate) fn statuses(
    members: &[Arc<dyn Member>],
    rules: &Rules,
    disks: &Disks,
) -> Vec<MemberStatus> {
    let present = members.iter().filter(|member| member.state() != State::Removed);
    let present: Vec<usize> = present.map(|member| member.index()).collect();
    let views = members.iter().filter_map(|member| member.view());
    let led_term = views.filter(|view| view.leader != 0).map(|view| view.term).max();
    let status = |member: &dyn Member| {
        let (identity, state) = (member.identity(), member.state());
        let view = member.view().unwrap_or_default();
        let is_up = matches!(state, State::Running | State::Paused);
        let mut faults = Vec::new();
        if state != State::Removed {
            faults.extend((state == State::Paused).then(|| state.to_string()));
            faults.extend(network_faults(rules, identity.index, &present));
            faults.extend(disk_faults(disks.of(identity.index), member));
        }
        MemberStatus {
            index: identity.index,
            name: identity.name.clone(),
            id: view.id,
            client_url: identity.client_url.as_str().to_owned(),
            state,
            is_leader: is_up && view.is_leader && Some(view.term) >= led_term,
            term: view.term,
            faults,
        }
    };
    members.iter().map(|member| status(&**member)).collect()
}

/// The faults of a member's network. `present` are all members.
fn network_faults(rules: &Rules, member: usize, present: &[usize]) -> Vec<String> {
    let is_cut = |from, to| rules.cuts.contains(&(from, to));
    let is_isolated = |member: usize| {
        let mut others = present.iter().filter(|other| **other != member).peekable();
        others.peek().is_some()
            && others.all(|other| is_cut(member, *other) && is_cut(*other, member))
    };
    let mut faults = Vec::new();
    if is_isolated(member) {
        faults.push("isolated".to_owned());
    } else {
        // An isolated member is its own fault, not one of all others.
        for other in present.iter().copied().filter(|other| !is_isolated(*other)) {
            let name = format!("m{}", other.saturating_add(1));
            match (is_cut(member, other), is_cut(other, member)) {
                (true, true) => faults.push(format!("partitioned from {name}")),
                (true, false) => faults.push(format!("sends nothing to {name}")),
                (false, true) => faults.push(format!("gets nothing from {name}")),
                (false, false) => {}
            }
        }
    }
    faults.extend((!rules.silence().is_zero()).then(|| "kept without a leader".to_owned()));
    let delay = rules.delays.get(&member).filter(|delay| !delay.is_zero());
    faults.extend(delay.map(|delay| format!("network delayed by {delay:?}")));
    faults
}

fn disk_faults(disk: Disk, member: &dyn Member) -> Vec<String> {
    let is_up = matches!(member.state(), State::Running | State::Paused);
    let is_full = member.simulated().is_some_and(Simulated::is_full);
    let delay = (!disk.delay.is_zero()).then(|| format!("disk delayed by {:?}", disk.delay));
    let full = is_full.then(|| "disk full".to_owned());
    let fails = (disk.fails && is_up).then(|| "disk fails".to_owned());
    [delay, full, fails].into_iter().flatten().collect()
}
