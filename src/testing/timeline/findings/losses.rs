//! The rules of [`Recovery`] for a member that stays lost while a majority works. They apply only if no other fault
//! has come since the loss. The other rules judge watches and leases that have ended.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::{AFTERMATH, Cause, Context, Findings, Kind};
use crate::testing::recovery::advice::ALL_ENDPOINTS;
use crate::testing::recovery::{Recovery, SILENT, Symptom};

use crate::testing::trace::seen::Seen;
use crate::testing::trace::{Event, Lane, Reader as _, UNNAMED};

/// The time that a client has to recover, as by default in `failover`.
const WITHIN: Duration = Duration::from_secs(30);
/// The time between two looks at the problems.
const INTERVAL: Duration = Duration::from_secs(1);
/// A client has sent requests regularly if it did so in so many different seconds of this time.
const REGULAR: (usize, Duration) = (3, Duration::from_secs(15));

#[derive(Debug, Clone, Default)]
pub(super) struct Losses {
    pub(super) recovery: Recovery,
    /// Whether a client has a fault now, and whether one had one since the first action of the loss.
    has_other_fault: bool,
    had_other_fault: bool,
    looked: Duration,
    reported: BTreeSet<(Arc<str>, &'static str)>,
    /// The last seconds in which a member that is not lost has answered each client.
    answered: BTreeMap<Arc<str>, VecDeque<Duration>>,
    /// The clients that have been silent during a loss. They may have ended, unless they return with that member.
    silent: BTreeMap<Arc<str>, (usize, Cause)>,
}

impl Findings {
    /// Passes an event to these rules.
    pub(in crate::testing::timeline) fn read(&mut self, now: Duration, event: &Event) {
        let is_action = matches!(event, Event::Action { .. });
        if is_action || now >= self.losses.looked + INTERVAL {
            self.judge_loss(now);
        }
        let Findings { losses, situation, found, .. } = self;
        let cluster = &losses.recovery.cluster;
        let is_over = cluster.works_since.is_some_and(|since| since + AFTERMATH < now);
        if cluster.began.is_some() && !losses.recovery.has_fault() && (is_action || is_over) {
            losses.recovery.forget_faults();
            losses.reported.clear();
        }
        losses.recovery.read(now, event);
        let cluster = &losses.recovery.cluster;
        match event {
            Event::Situation(situation) => {
                losses.has_other_fault =
                    situation.faults.iter().any(|(lane, _)| matches!(lane, Lane::Client(_)));
            }
            Event::Action { .. } if cluster.began == Some(now) => losses.had_other_fault = false,
            Event::Action { .. } => losses.had_other_fault = true,
            Event::Client { name, member, seen: Seen::Call { error: None, .. }, .. }
                if **name != *UNNAMED && !cluster.lost.contains_key(member) =>
            {
                let times = losses.answered.entry(Arc::clone(name)).or_default();
                times.retain(|at| at.as_secs() < now.as_secs());
                times.drain(..times.len().saturating_sub(REGULAR.0 - 1));
                times.push_back(now);
                if let Some((_, cause)) =
                    losses.silent.remove(name).filter(|(lost, _)| lost == member)
                {
                    let text =
                        "sent no request to the members that work, until the lost member returned";
                    let context = &mut Context { client: name, now, situation, found };
                    context.report(kind(SILENT, [ALL_ENDPOINTS, ""]), &cause, b"", text);
                }
            }
            _ => {}
        }
        losses.had_other_fault |= losses.has_other_fault;
    }

    pub(super) fn judge_loss(&mut self, now: Duration) {
        let Findings { losses, situation, found, .. } = self;
        losses.looked = now;
        let cluster = &losses.recovery.cluster;
        let loss = cluster.began.zip(cluster.works_since).zip(cluster.lost.first_key_value());
        let Some(((began, since), (&member, &state))) = loss.filter(|_| !losses.had_other_fault)
        else {
            return;
        };
        let limit = since + WITHIN;
        let cause = Cause {
            at: began,
            fault: situation.fault.as_ref().and_then(|last| last.fault.clone()),
        };
        for problem in losses.recovery.problems(now) {
            let counts = match problem.symptom {
                Symptom::WatchEnded { .. }
                | Symptom::WatchGap { .. }
                | Symptom::LeaseNotReplaced { .. } => false,
                // A later one may be the next phase of a test.
                Symptom::Storm { .. } => problem.at < since + WITHIN / 2,
                _ => true,
            };
            let (client, name) = (&problem.client, problem.symptom.name());
            if counts
                && problem.is_final(now, limit, WITHIN)
                && losses.reported.insert((Arc::clone(client), name))
            {
                let (key, text) = (problem.symptom.key(), problem.symptom.to_string());
                let context = &mut Context { client, now, situation, found };
                context.add(kind(name, problem.fix(state)), &cause, key, text);
            }
        }
        for (client, times) in losses.answered.iter().filter(|_| now >= limit) {
            let is_regular =
                times.len() == REGULAR.0 && times.iter().all(|at| *at + REGULAR.1 > began);
            // Requests that fail at the lost member are another finding.
            let is_known = losses.reported.iter().any(|(name, _)| name == client);
            if is_regular && times.back() < Some(&since) && !is_known {
                losses.silent.insert(Arc::clone(client), (member, cause.clone()));
            } else {
                losses.silent.remove(client);
            }
        }
    }
}

/// A finding has one sentence as its fix.
fn kind(name: &'static str, [first, second]: [&'static str; 2]) -> Kind {
    (name, if first.is_empty() { second } else { first }.trim_end_matches('.'))
}
