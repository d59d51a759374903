//! Decides which problems are nearly always bugs, in any program.
//!
//! The program may be a test suite, which ends watches and leases on purpose. So each rule would rather miss a bug than
//! blame a correct program.

use std::time::Duration;

use super::kind::Kind;
use super::overdue::is_overdue;
use crate::model::{ClientModel, Model, Problem, Symptom};
use crate::trace::UNNAMED;

/// A client has this time to repair something, beyond what the faults take from it.
const REPAIR_TIME: Duration = Duration::from_secs(8);
/// A client may read the keys this long after it has created its watch.
const READ_TIME: Duration = Duration::from_secs(2);
/// The time that a client has to recover from the lasting loss of a member, as by default in `failover`.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// A storm of requests that begins later than this after the cluster works again may be the next phase of a test.
const STORM_DELAY_MAX: Duration = Duration::from_secs(15);
/// A client has sent requests regularly if it did so in three different seconds of this time.
const REGULARITY_WINDOW: Duration = Duration::from_secs(15);

/// Why the problems are examined.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Trigger {
    Timer,
    /// The next fault may repair a client.
    NextFault,
    End,
}

/// A member that stays lost, without any other fault.
#[derive(Clone, Copy)]
pub(crate) struct LastingLoss {
    pub(crate) member: usize,
    /// When the fault began.
    pub(crate) began: Duration,
    /// Since when a majority works without the member.
    pub(crate) works_since: Duration,
}

impl LastingLoss {
    /// Until when a client may need to recover.
    pub(crate) fn deadline(&self) -> Duration {
        self.works_since + RECOVERY_TIME
    }
}

/// A problem that is [a bug in any program](Problem::is_certain) is reported once the client has had its time to
/// repair it.
pub(crate) fn is_unrepaired(model: &Model, problem: &Problem, trigger: Trigger) -> bool {
    if !problem.is_certain {
        return false;
    }
    match problem.symptom {
        // The client has ignored several refusals already.
        Symptom::CompactedWatch | Symptom::RefusedToken => true,
        // A program often ends as soon as it notices these.
        Symptom::WatchGap { .. } | Symptom::DeadLeaseUsed { .. } if trigger == Trigger::End => true,
        // Some libraries replace a lease only at its next renewal.
        Symptom::DeadLeaseUsed { told, last } => last >= deadline(model, told, 2 * REPAIR_TIME),
        // For the others, a slow client may take until the next fault or the end.
        _ => trigger != Trigger::Timer && has_had_repair_time(model, problem),
    }
}

fn has_had_repair_time(model: &Model, problem: &Problem) -> bool {
    match problem.symptom {
        Symptom::WatchGap { resumed, .. } => has_run_for(model, problem, resumed, READ_TIME),
        Symptom::WatchEnded(..) => has_run_for(model, problem, problem.since.at, REPAIR_TIME),
        // A client can take a TTL to notice the end of its lease.
        Symptom::KeyMissing { ttl } => {
            has_run_for(model, problem, problem.since.at, REPAIR_TIME.saturating_add(ttl))
        }
        _ => false,
    }
}

/// Whether the client of a problem was still active when it had had `repair_time`, counted from `since`. A client that has
/// exited before that could not repair anything.
fn has_run_for(model: &Model, problem: &Problem, since: Duration, repair_time: Duration) -> bool {
    let Some(client) = model.clients.get(&problem.client) else { return false };
    client.last_active >= deadline(model, since, repair_time)
}

/// The end of a time that begins at `since`, or when clients have connected again after the faults.
fn deadline(model: &Model, since: Duration, time: Duration) -> Duration {
    since.max(model.faults.expected_reconnect()).saturating_add(time)
}

/// Whether the loss of a member has caused this problem, and the client still has it after its time to recover.
pub(crate) fn outlasts_loss(problem: &Problem, loss: LastingLoss, now: Duration) -> bool {
    // Scripts and checks have no name, and may use one member on purpose.
    if *problem.client == *UNNAMED {
        return false;
    }
    if !problem.is_certain {
        return false;
    }
    let is_caused_by_loss = match Kind::of(&problem.symptom) {
        Kind::WatchOnLostMember | Kind::RequestsToLostMember | Kind::LeaseLost => true,
        Kind::Storm => problem.since.at < loss.works_since + STORM_DELAY_MAX,
        _ => false,
    };
    is_caused_by_loss && is_overdue(problem, now, loss.deadline())
}

/// A client that sent requests regularly until a member was lost, and none since, may be waiting for that member. It may
/// also have ended, so the caller reports it only if it returns with the member.
pub(crate) fn is_silenced(client: &ClientModel, loss: LastingLoss) -> bool {
    let [Some(last), _, Some(third_last)] = client.requests.recent_successes else { return false };
    let was_regular = loss.began.saturating_sub(third_last) < REGULARITY_WINDOW;
    was_regular && last < loss.works_since
}

/// A client cannot know that a restore has taken its leases.
pub(crate) fn is_excused_by_restore(problem: &Problem, restore: Duration) -> bool {
    matches!(Kind::of(&problem.symptom), Kind::KeyMissing | Kind::FormerHolder)
        && problem.since.at < restore + REPAIR_TIME
}
