//! Looks at the members, the faults and the leases of a test cluster again and again, for its reports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::RwLock;
use tokio::time::{sleep, timeout};

use super::status::{Disks, statuses};
use crate::testing::faults::layer::Layer;
use crate::testing::faults::named_clients::{Names, UNNAMED};
use crate::testing::faults::network::Network;
use crate::testing::members::Member;
use crate::testing::state::State;
use crate::testing::timeline::journal::Journal;
use crate::testing::timeline::{Lane, MemberState};

/// The time between two looks at members and faults.
const INTERVAL: Duration = Duration::from_millis(10);
/// The time between two questions for the leases, and the time for the answer.
const LEASES_INTERVAL: Duration = Duration::from_millis(200);

/// See the module documentation.
#[derive(Clone)]
pub(crate) struct Observer {
    pub(crate) members: Arc<RwLock<Vec<Arc<dyn Member>>>>,
    pub(crate) network: Network,
    pub(crate) disks: Arc<Disks>,
    pub(crate) names: Names,
    pub(crate) layer: Layer,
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
                let _ = timeout(LEASES_INTERVAL, self.look_at_leases()).await;
            }
        };
        tokio::join!(members, leases);
    }

    /// Records what the members do now, and the faults of members and clients.
    pub(crate) fn look(&self) {
        let (members, rules) = (self.members.read().clone(), self.network.rules());
        let members = statuses(&members, &rules, &self.disks);
        let mut faults = Vec::new();
        for member in &members {
            // A pause is a state.
            let texts = member.faults.iter().filter(|text| **text != State::Paused.to_string());
            faults.extend(texts.map(|text| (Lane::Member(member.name.clone()), text.clone())));
        }
        for name in self.names.all().into_iter().chain([UNNAMED.into()]) {
            let own = rules.clients.get(&name).map(|rules| rules.texts()).unwrap_or_default();
            let texts = own.into_iter().chain(self.layer.faults_of(&name));
            faults.extend(texts.map(|text| (Lane::Client(name.to_string()), text)));
        }
        self.journal.each(|timeline, at| {
            for member in &members {
                let is_leader = member.is_leader && member.state == State::Running;
                let state = MemberState { at, state: member.state, is_leader, term: member.term };
                timeline.record_member(&member.name, state);
            }
            timeline.record_faults(at, &faults);
        });
    }

    /// Asks the leader which leases exist, if a client has one.
    async fn look_at_leases(&self) -> Option<()> {
        let mut has_sessions = false;
        self.journal.each(|timeline, _| has_sessions |= timeline.clients.have_sessions());
        let members = has_sessions.then(|| self.members.read().clone())?;
        let views = members.iter().filter_map(|member| Some((member, member.running()?)));
        let (leader, _) =
            views.filter(|(_, view)| view.is_leader).max_by_key(|(_, view)| view.term)?;
        let asked = Instant::now();
        let mut leases = leader.admin().leases().await.ok()?;
        leases.sort_unstable();
        self.journal.each(|timeline, now| {
            // A new leader may not have applied the last grants yet.
            let granted_before = now.saturating_sub(asked.elapsed() + LEASES_INTERVAL);
            timeline
                .clients
                .record_leases(granted_before, now, |id| leases.binary_search(&id).is_ok());
        });
        Some(())
    }
}
