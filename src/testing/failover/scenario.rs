//! The scenarios, and their faults.

use std::time::Duration;

use tokio::time::sleep;

use crate::pb::etcdserverpb::RangeRequest;
use crate::testing::actions::{Action, Target};
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::schedule::select;

/// The number of members.
pub const MEMBERS: usize = 3;

/// How long a member is down in a rolling restart, and how long all run before the next one stops.
const RESTART_TIME: Duration = Duration::from_secs(1);
/// How long there is no majority. After three election timeouts, a member ends the streams that require a leader.
const OUTAGE: Duration = Duration::from_secs(5);

/// What happens in a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    Pause,
    Isolate,
    Start,
    Restart,
    Majority,
}

/// A fault, and the member that it is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scenario {
    pub(super) fault: Fault,
    pub(super) member: usize,
    pub(super) name: &'static str,
    pub(super) group: &'static str,
}

const fn scenario(
    fault: Fault,
    member: usize,
    name: &'static str,
    group: &'static str,
) -> Scenario {
    Scenario { fault, member, name, group }
}

const ALL: [Scenario; 12] = [
    scenario(Fault::Kill, 0, "kill-m1", "kill"),
    scenario(Fault::Kill, 1, "kill-m2", "kill"),
    scenario(Fault::Kill, 2, "kill-m3", "kill"),
    scenario(Fault::Pause, 0, "pause-m1", "pause"),
    scenario(Fault::Pause, 1, "pause-m2", "pause"),
    scenario(Fault::Pause, 2, "pause-m3", "pause"),
    scenario(Fault::Isolate, 0, "isolate-m1", "isolate"),
    scenario(Fault::Isolate, 1, "isolate-m2", "isolate"),
    scenario(Fault::Isolate, 2, "isolate-m3", "isolate"),
    scenario(Fault::Start, 0, "start-without-m1", "start"),
    scenario(Fault::Restart, 0, "rolling-restart", "restart"),
    scenario(Fault::Majority, 0, "lose-majority", "majority"),
];

impl Scenario {
    /// The name of each scenario, with its group.
    pub fn names() -> [(&'static str, &'static str); 12] {
        ALL.map(|one| (one.name, one.group))
    }

    /// The scenarios that a value of `--faults` selects.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an unknown name.
    pub fn select(list: &str) -> Result<Vec<Scenario>, Error> {
        let names = select(list, &Scenario::names(), ALL.iter().map(|one| one.name).collect())?;
        Ok(ALL.into_iter().filter(|one| names.contains(one.name)).collect())
    }

    /// What happens, in a few words.
    pub(super) fn title(self) -> &'static str {
        match self.fault {
            Fault::Kill => "the leader is killed",
            Fault::Pause => "the leader hangs",
            Fault::Isolate => "the leader is cut off",
            Fault::Start => "a member is down at start",
            Fault::Restart => "all restart in turn",
            Fault::Majority => "the majority is lost",
        }
    }

    /// Whether its member is the leader, and stays lost.
    pub(super) fn loses_leader(self) -> bool {
        matches!(self.fault, Fault::Kill | Fault::Pause | Fault::Isolate)
    }

    /// Causes its faults. Each client of the cluster belongs to the service.
    pub(super) async fn cause(self, cluster: &Cluster) -> Result<(), Error> {
        let apply = async |action| cluster.apply(&action).await;
        let (member, all) = (Target::Member(self.member), || "all".to_owned());
        match self.fault {
            Fault::Kill | Fault::Start => apply(Action::Kill(member)).await?,
            Fault::Pause => apply(Action::Pause(member)).await?,
            Fault::Isolate => apply(Action::Isolate(member)).await?,
            Fault::Restart => {
                for member in (0..MEMBERS).map(Target::Member) {
                    sleep(RESTART_TIME).await;
                    apply(Action::Stop(member)).await?;
                    sleep(RESTART_TIME).await;
                    apply(Action::Restart(member)).await?;
                }
            }
            Fault::Majority => {
                for member in (0..MEMBERS - 1).map(Target::Member) {
                    apply(Action::Kill(member)).await?;
                }
                sleep(OUTAGE).await;
                // A compaction needs a majority, so the service returns a moment later than that.
                apply(Action::IsolateClient(all())).await?;
                apply(Action::Restart(Target::All)).await?;
                apply(Action::AdvanceRevision).await?;
                apply(Action::Compact).await?;
                // A member that has not applied the compaction yet would resume a watch. A linearizable read waits for that.
                for member in cluster.all() {
                    let read = member
                        .admin()
                        .range(RangeRequest { key: "\0".into(), ..RangeRequest::default() });
                    read.await
                        .map_err(|status| Error::request("read after the compaction", &status))?;
                }
                apply(Action::DropConnections(all())).await?;
                apply(Action::Heal).await?;
            }
        }
        cluster.leader().await.map(drop)
    }
}
