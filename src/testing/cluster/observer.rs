//! Looks at the members, the faults and the leases of a test cluster again and again, for its reports. It also
//! tells members when they need no election.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use tokio::time::{sleep, timeout};

use super::status::{Disks, MemberStatus, statuses};
use crate::faults::layer::{Layer, quietly};
use crate::faults::named_clients::{Names, UNNAMED};
use crate::faults::network::Network;
use crate::members::Member;
use crate::state::State;
use crate::trace::journal::Journal;
use crate::trace::{self, Event, Lane, Situation};

/// The time between two looks at members and faults.
const INTERVAL: Duration = Duration::from_millis(10);
/// The time between two questions for the leases, and the time for the answer.
const LEASES_INTERVAL: Duration = Duration::from_millis(200);
const LEASES_MAX: Duration = Duration::from_secs(1);

/// See the module documentation.
#[derive(Clone)]
pub(crate) struct Observer {
    pub(crate) members: Arc<RwLock<Vec<Arc<dyn Member>>>>,
    pub(crate) network: Network,
    pub(crate) disks: Arc<Disks>,
    pub(crate) names: Names,
    pub(crate) layer: Arc<Layer>,
    pub(crate) journal: Journal,
}

impl Observer {
    /// Never ends.
    pub(crate) async fn run(self) {
        let members = async {
            loop {
                self.look();
                sleep(INTERVAL).await;
            }
        };
        let leases = async {
            loop {
                sleep(LEASES_INTERVAL).await;
                let _ = timeout(LEASES_MAX, self.look_at_leases()).await;
            }
        };
        tokio::join!(members, leases);
    }

    /// Records what the members do now, and the faults of members and clients.
    pub(crate) fn look(&self) {
        let (all, rules) = (self.members.read().clone(), self.network.rules());
        let members = statuses(&all, &rules, &self.disks);
        let present = members.iter().filter(|member| member.state != State::Removed).count();
        let steady = steady(&all, &members, present);
        for member in &all {
            member
                .simulated()
                .iter()
                .for_each(|it| it.set_steady(steady.contains(&member.index()), present));
        }
        let has_fault =
            members.iter().any(|one| one.state != State::Removed && !steady.contains(&one.index))
                || rules.clients.values().any(|client| !client.texts().is_empty());
        let connected = self.names.connected();
        let isolated = rules
            .clients
            .iter()
            .filter(|(_, client)| client.is_isolated)
            .map(|(name, _)| Arc::clone(name))
            .collect();
        let mut faults = Vec::new();
        for member in &members {
            // A pause is a state.
            let texts = member.faults.iter().filter(|text| **text != State::Paused.to_string());
            faults.extend(texts.map(|text| (Lane::Member(member.name.clone()), text.clone())));
        }
        for name in self.names.all().into_iter().chain([UNNAMED.into()]) {
            let own = rules.clients.get(&name).map(|rules| rules.texts()).unwrap_or_default();
            let texts = own.into_iter().chain(self.layer.rules.borrow().texts(&name));
            faults.extend(texts.map(|text| (Lane::Client(name.to_string()), text)));
        }
        let members = members.into_iter().map(
            |MemberStatus { index, name, state, is_leader, term, .. }| {
                let is_cut = |other: &Arc<dyn Member>| {
                    other.index() == index || rules.cuts.contains(&(other.index(), index))
                };
                let is_lost = state != State::Running || all.len() > 1 && all.iter().all(is_cut);
                let (is_leader, is_steady) =
                    (is_leader && state == State::Running, steady.contains(&index));
                trace::Member { name, state, is_leader, term, is_lost, is_steady }
            },
        );
        let members = members.collect();
        self.journal.write(&Event::Situation(Situation {
            members,
            faults,
            has_fault,
            connected,
            isolated,
        }));
    }

    /// Asks the leader which leases exist, if a client has one.
    async fn look_at_leases(&self) -> Option<()> {
        // A new leader may not have applied the last grants yet.
        let granted = Instant::now().checked_sub(LEASES_INTERVAL)?;
        self.layer.leases.borrow().before(granted).next()?;
        let members = self.members.read().clone();
        let views = members.iter().filter_map(|member| Some((member, member.running()?)));
        let (leader, _) =
            views.filter(|(_, view)| view.is_leader).max_by_key(|(_, view)| view.term)?;
        let mut leases = leader.admin().leases().await.ok()?;
        leases.sort_unstable();
        let is_gone = |id: &i64| leases.binary_search(id).is_err();
        let gone: Vec<i64> = self.layer.leases.borrow().before(granted).filter(is_gone).collect();
        self.layer.expired(&gone);
        let due = quietly(&self.layer.leases, |leases| leases.take_due());
        if due.is_empty() { None } else { leader.admin().renew(&due).await.ok() }
    }
}

/// The indexes of a leader without a fault, and of its followers without one, if they are a majority.
fn steady(all: &[Arc<dyn Member>], statuses: &[MemberStatus], voters: usize) -> Vec<usize> {
    let healthy = all.iter().zip(statuses).filter(|(_, status)| status.faults.is_empty());
    let views: Vec<_> =
        healthy.filter_map(|(member, _)| Some((member.index(), member.running()?))).collect();
    let leader =
        views.iter().filter(|(_, view)| view.is_leader).map(|(_, view)| (view.term, view.id)).max();
    let followers = views.iter().filter(|(_, view)| Some((view.term, view.leader)) == leader);
    let followers: Vec<usize> = followers.map(|(index, _)| *index).collect();

    if followers.len() > voters / 2 { followers } else { Vec::new() }
}
