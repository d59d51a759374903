//! The start and the exit of the program under test.
//!
//! If it is an operator of Kubernetes, the client of the store is the API server, which its author cannot change. Only
//! the writes of Lease objects are then the program's: they show that it is still the leader.

use std::time::Duration;

use super::Cluster;
use crate::testing::trace::seen::Seen;
use crate::testing::trace::{Event, UNNAMED};

const LEASES: &[u8] = b"/registry/leases/";
/// The Leases of API servers and of nodes.
const OF_OTHERS: [&[u8]; 2] = [b"kube-system/apiserver-", b"kube-node-lease/"];

#[derive(Debug, Clone, Default)]
pub(crate) struct Process {
    /// The time of its first start.
    pub(crate) started: Option<Duration>,
    pub(crate) ready: Option<Duration>,
    /// The time and the code of its last exit.
    pub(crate) exit: Option<(Duration, u8)>,
    /// When a member that is not lost first answered it after its last start.
    pub(crate) answered: Option<Duration>,
    pub(crate) is_operator: bool,
    /// While its control plane starts, a Lease is written by `--apply`.
    is_plane_starting: bool,
    has_probe: bool,
}

impl Process {
    pub(super) fn read(&mut self, now: Duration, event: &Event, cluster: &Cluster) {
        match event {
            Event::Expected(expected) => self.has_probe = expected.has_probe,
            Event::Started => (self.started, self.answered) = (self.started.or(Some(now)), None),
            Event::Ready => self.ready = Some(now),
            Event::Ended { code: Some(code), .. } => self.exit = Some((now, *code)),
            Event::ControlPlane { is_ready } => {
                (self.is_operator, self.is_plane_starting, self.answered) = (true, !is_ready, None);
            }
            _ if self.shows_work(event, cluster) => self.answered = self.answered.or(Some(now)),
            _ => {}
        }
    }

    fn shows_work(&self, event: &Event, cluster: &Cluster) -> bool {
        match event {
            // An operator needs no Lease.
            Event::Probe { failure: None, .. } => self.is_operator && self.has_probe,
            _ => self
                .own(event)
                .is_some_and(|(member, seen)| seen.is_answer() && !cluster.is_lost(member)),
        }
    }

    /// What the program itself has done in this event, and at which member.
    pub(crate) fn own<'a>(&self, event: &'a Event) -> Option<(usize, &'a Seen)> {
        let Event::Client { name, member, seen, .. } = event else { return None };
        let is_own = match seen {
            _ if **name == *UNNAMED || self.is_plane_starting => false,
            Seen::Call { request, .. } if self.is_operator => {
                request.put.iter().any(|put| is_lease_of_operator(&put.key))
            }
            _ => !self.is_operator,
        };
        is_own.then_some((*member, seen))
    }
}

fn is_lease_of_operator(key: &[u8]) -> bool {
    key.strip_prefix(LEASES)
        .is_some_and(|name| !OF_OTHERS.iter().any(|other| name.starts_with(other)))
}
