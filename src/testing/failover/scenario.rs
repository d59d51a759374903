//! The scenarios, and their faults.

use std::collections::BTreeSet;
use std::time::Duration;

use kvorum_member::pb::etcdserverpb::RangeRequest;
use tokio::time::sleep;

use crate::actions::{Action, Target};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::schedule::{select, words};
use crate::trace::{Event, Profile};

/// The number of members.
pub(crate) const MEMBERS: usize = 3;

/// How long a member is down in a rolling restart, and how long all run before the next one stops.
const RESTART_TIME: Duration = Duration::from_secs(1);
/// How long there is no majority. After three election timeouts, a member ends the streams that require a leader.
const OUTAGE: Duration = Duration::from_secs(5);
/// An instance is cut off for at least this long, and for this much longer than the TTL of its leases.
pub(super) const CUT_OFF_MIN: Duration = Duration::from_secs(30);
const BEYOND_TTL: Duration = Duration::from_secs(3);
/// Under an operator, a member that hangs or is cut off is killed after this time, which is longer than the usual Lease.
/// The API server would never stop sending a part of its requests to a member that is cut off.
const OPERATOR_LOSS: Duration = Duration::from_secs(20);
/// This many keys are written and deleted between a backup and the start of the service.
const WRITES_AFTER_BACKUP: usize = 50;

/// What happens in a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ScenarioFault {
    Kill,
    Pause,
    Isolate,
    Start,
    Restart,
    Majority,
    Stale,
    CutOff,
    Tokens,
    Restore,
}

/// A fault, and the member that it is for. Without a member, it is for those that the service uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scenario {
    pub(super) fault: ScenarioFault,
    pub(super) member: Option<usize>,
    pub(super) name: &'static str,
}

const ALL: [(ScenarioFault, Option<usize>, &str); 19] = [
    (ScenarioFault::Kill, None, "kill-leader"),
    (ScenarioFault::Kill, Some(0), "kill-m1"),
    (ScenarioFault::Kill, Some(1), "kill-m2"),
    (ScenarioFault::Kill, Some(2), "kill-m3"),
    (ScenarioFault::Pause, None, "pause-leader"),
    (ScenarioFault::Pause, Some(0), "pause-m1"),
    (ScenarioFault::Pause, Some(1), "pause-m2"),
    (ScenarioFault::Pause, Some(2), "pause-m3"),
    (ScenarioFault::Isolate, None, "isolate-leader"),
    (ScenarioFault::Isolate, Some(0), "isolate-m1"),
    (ScenarioFault::Isolate, Some(1), "isolate-m2"),
    (ScenarioFault::Isolate, Some(2), "isolate-m3"),
    (ScenarioFault::Start, None, "start-without-m1"),
    (ScenarioFault::Restart, None, "rolling-restart"),
    (ScenarioFault::Majority, None, "lose-majority"),
    (ScenarioFault::Stale, None, "stale-member"),
    (ScenarioFault::CutOff, None, "cut-off-instance"),
    (ScenarioFault::Tokens, None, "expired-tokens"),
    (ScenarioFault::Restore, None, "restore-backup"),
];

/// Whom the fault of a scenario affects.
#[derive(Default)]
pub(super) struct Victim {
    pub(super) member: usize,
    /// An instance of the service, and the longest TTL of the leases that it renews.
    pub(super) client: String,
    pub(super) ttl: Duration,
}

impl Scenario {
    /// The name of each scenario, with its group.
    pub fn names() -> Vec<(&'static str, &'static str)> {
        ALL.map(|(fault, _, name)| (name, fault.texts().0)).into()
    }

    /// The scenarios that run without `--faults`, as a value of that flag. A service that fails `stale-member` usually
    /// fails `isolate-leader` too.
    pub const DEFAULT: &str = "all,-stale";

    /// The scenarios that a value of `--faults` selects.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an unknown name.
    pub fn select(list: &str) -> Result<Vec<Scenario>, Error> {
        let all = ALL.map(|(fault, member, name)| Scenario { fault, member, name });
        let usual = select(Scenario::DEFAULT, &Scenario::names(), BTreeSet::new())?;
        let names = select(list, &Scenario::names(), usual)?;
        let is_whole = |fault| {
            all.iter().filter(|other| other.fault == fault).all(|other| names.contains(other.name))
        };
        let has_first = |fault| {
            all.iter()
                .find(|first| first.fault == fault)
                .is_some_and(|first| names.contains(first.name))
        };
        let words = words(list);
        let is_named = |name: &str| words.iter().any(|word| word.trim_start_matches('+') == name);
        let runs = |&Scenario { fault, member, name }: &Scenario| match member {
            // Few services survive a restore, so not even `all` has it.
            _ if fault == ScenarioFault::Restore => is_named(fault.texts().0) || is_named(name),
            // The first scenario of a group loses each member that matters, so it stands for the whole group.
            None => is_whole(fault) || is_named(name),
            Some(_) => !is_whole(fault) && (has_first(fault) || is_named(name)),
        };
        Ok(all.into_iter().filter(|scenario| names.contains(scenario.name)).filter(runs).collect())
    }
}

impl ScenarioFault {
    /// The name of its group, and what happens in a few words.
    pub(super) fn texts(self) -> (&'static str, &'static str) {
        match self {
            ScenarioFault::Kill => ("kill", "the leader is killed"),
            ScenarioFault::Pause => ("pause", "the leader hangs"),
            ScenarioFault::Isolate => ("isolate", "the leader is isolated"),
            ScenarioFault::Start => ("start", "a member is down at start"),
            ScenarioFault::Restart => ("restart", "all restart in turn"),
            ScenarioFault::Majority => ("majority", "the majority is lost"),
            ScenarioFault::Stale => ("stale", "a member has old data"),
            ScenarioFault::CutOff => ("instance", "an instance is isolated"),
            ScenarioFault::Tokens => ("tokens", "all tokens expire"),
            ScenarioFault::Restore => ("restore", "a backup is restored"),
        }
    }

    /// Why it would test nothing of this service.
    pub(super) fn pointless(self, profile: &Profile) -> Option<&'static str> {
        if profile.is_operator {
            return self.pointless_for_operator(profile);
        }
        if self == ScenarioFault::Tokens && !profile.has_login {
            return Some("the service does not log in");
        }
        None
    }

    fn pointless_for_operator(self, profile: &Profile) -> Option<&'static str> {
        match self {
            ScenarioFault::Start => Some("the operator starts only after its API server is ready"),
            ScenarioFault::Stale => Some("an operator gets the same errors as in isolate-leader"),
            ScenarioFault::Tokens => Some("the API server does not log in to the store"),
            ScenarioFault::Restore => Some("an API server must be restarted after a restore"),
            ScenarioFault::CutOff if profile.control_planes < 2 => {
                Some("no second instance could take over; add --clients a,b to test the election")
            }
            ScenarioFault::CutOff if !profile.has_lease_object => {
                Some("no instance holds a Lease; turn on the operator's leader election")
            }
            ScenarioFault::CutOff
            | ScenarioFault::Kill
            | ScenarioFault::Pause
            | ScenarioFault::Isolate
            | ScenarioFault::Restart
            | ScenarioFault::Majority => None,
        }
    }

    /// Whether its member is the leader, and stays lost.
    pub(super) fn loses_leader(self) -> bool {
        matches!(
            self,
            ScenarioFault::Kill
                | ScenarioFault::Pause
                | ScenarioFault::Isolate
                | ScenarioFault::Stale
        )
    }

    /// Does what must happen before the service starts.
    pub(super) async fn prepare(self, cluster: &Cluster) -> Result<(), Error> {
        if self == ScenarioFault::Restore {
            // These are no actions, because the faults have not begun.
            cluster.save_snapshot().await?;
            for _ in 0..WRITES_AFTER_BACKUP {
                cluster.advance_revision().await?;
            }
        }
        Ok(())
    }

    /// Causes it, and records when the time to recover begins. Each named client of the cluster belongs to the service.
    pub(super) async fn cause(
        self,
        cluster: &Cluster,
        victim: Victim,
        is_operator: bool,
    ) -> Result<(), Error> {
        let apply = async |action| cluster.apply(&action).await;
        let (member, all) = (Target::Member(victim.member), || "all".to_owned());
        match self {
            ScenarioFault::Kill | ScenarioFault::Start => apply(Action::Kill(member)).await?,
            ScenarioFault::Pause => apply(Action::Pause(member)).await?,
            ScenarioFault::Isolate => apply(Action::Isolate(member)).await?,
            ScenarioFault::Restart => {
                for member in (0..MEMBERS).map(Target::Member) {
                    sleep(RESTART_TIME).await;
                    apply(Action::Stop(member)).await?;
                    sleep(RESTART_TIME).await;
                    apply(Action::Restart(member)).await?;
                }
            }
            ScenarioFault::Majority => {
                for member in (0..MEMBERS - 1).map(Target::Member) {
                    apply(Action::Kill(member)).await?;
                }
                sleep(OUTAGE).await;
                // A compaction needs a majority, so the service returns a moment later than that.
                apply(Action::IsolateClient(all())).await?;
                apply(Action::Restart(Target::All)).await?;
                compact(cluster).await?;
                apply(Action::DropConnections(all())).await?;
                apply(Action::Heal).await?;
            }
            ScenarioFault::Stale => {
                apply(Action::Pause(member)).await?;
                apply(Action::Isolate(member)).await?;
                apply(Action::DropConnections(all())).await?;
                sleep(OUTAGE).await;
                apply(Action::AdvanceRevision).await?;
                apply(Action::Resume(member)).await?;
                // The service chooses among all members again.
                apply(Action::DropConnections(all())).await?;
            }
            ScenarioFault::CutOff => {
                apply(Action::IsolateClient(victim.client.clone())).await?;
                sleep(CUT_OFF_MIN.max(victim.ttl + BEYOND_TTL)).await;
                apply(Action::DropConnections(victim.client)).await?;
                apply(Action::Heal).await?;
            }
            ScenarioFault::Tokens => {
                apply(Action::ExpireTokens).await?;
                // A stream needs its token only when it opens.
                apply(Action::DropConnections(all())).await?;
            }
            ScenarioFault::Restore => apply(Action::RestoreSnapshot).await?,
        }
        cluster.leader().await?;
        let is_killed_later =
            is_operator && matches!(self, ScenarioFault::Pause | ScenarioFault::Isolate);
        let allowance = if is_killed_later { OPERATOR_LOSS } else { Duration::ZERO };
        cluster.journal.write(&Event::Recovering { allowance });
        if is_killed_later {
            sleep(OPERATOR_LOSS).await;
            apply(Action::Kill(member)).await?;
        }
        Ok(())
    }
}

/// Compacts beyond the last event of every watcher, on all members.
async fn compact(cluster: &Cluster) -> Result<(), Error> {
    cluster.apply(&Action::AdvanceRevision).await?;
    cluster.apply(&Action::Compact).await?;
    // A member that has not applied the compaction yet would resume a watch. A linearizable read waits for that.
    for member in cluster.all() {
        let read =
            member.admin().range(RangeRequest { key: "\0".into(), ..RangeRequest::default() });
        read.await.map_err(|status| Error::request("read after the compaction", &status))?;
    }
    Ok(())
}
