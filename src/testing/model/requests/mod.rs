//! The requests of one client.
//!
//! | Module | Follows |
//! |---|---|
//! | `retries` | the requests that a lost member has got |
//! | `turns` | which periodic requests have shown what happens to them there |
//! | `rate` | their number in each second |
//! | `token` | those that were refused because of the token |

mod rate;
mod retries;
#[cfg(test)]
mod tests;
mod token;
mod turns;

use std::collections::BTreeMap;
use std::time::Duration;

use self::rate::Rate;
use self::retries::{Retries, Retry};
use self::token::Token;
pub(crate) use self::turns::SUCCESSES_MAX;
use self::turns::Turns;
use super::context::{Assessment, Context, Use};
use super::evidence::MissingEvidence;
use super::symptom::{Problem, Symptom};
use crate::actions::method::Method;
use crate::trace::RequestGroup;
use crate::trace::seen::Seen;

#[derive(Debug, Clone, Default)]
pub(crate) struct Requests {
    retries: Retries,
    rate: Rate,
    token: Token,
    turns: Turns,
    /// Its last successes in three different seconds, the newest first.
    pub(crate) recent_successes: [Option<Duration>; 3],
    /// When each member last got a read and a write.
    last_use: BTreeMap<(usize, Use), Duration>,
}

impl Requests {
    /// Handles what this client has done at a member.
    pub(super) fn record(&mut self, context: Context<'_>, member: usize, seen: &Seen) {
        match seen {
            // Clients ask each member for this list on purpose.
            Seen::Sent(request) | Seen::Call { request, .. }
                if request.method == Method::MemberList => {}
            Seen::Sent(request) => {
                self.rate.count(context);
                let kind = if request.is_write { Use::Writes } else { Use::Reads };
                self.last_use.insert((member, kind), context.now);
                self.retries.note_sent(context.now, member, request);
                if context.faults.is_lost(member) {
                    self.turns.note_sent_to_lost_member(request);
                }
            }
            Seen::Watching { .. } => self.rate.count(context),
            Seen::Call { request, error, took, .. } => {
                self.token.record(context, request, error.as_ref());
                let sent = context.now.saturating_sub(*took);
                let retry = self.retries.note_end(context, member, request, sent, error.as_ref());
                if retry == Retry::Shown {
                    self.turns.note_retry(context, request);
                }
                if error.is_none() && !context.faults.is_lost(member) {
                    self.turns.note_success(context, request);
                    self.note_success(context);
                }
            }
            _ => {}
        }
    }

    fn note_success(&mut self, context: Context<'_>) {
        let now = Some(context.now);
        self.recent_successes = match self.recent_successes {
            [Some(last), second, third] if last.as_secs() == context.now.as_secs() => {
                [now, second, third]
            }
            [last, second, _] => [now, last, second],
        };
    }

    pub(super) fn assess(&self, context: Context<'_>, assessment: &mut Assessment) {
        assessment.note_repair(self.retries.last_repair(context.now));
        let [last_success, ..] = self.recent_successes;
        match &self.token.refusals {
            Some(refusals) if refusals.are_ignored() => {
                let problem =
                    context.problem(&refusals.first, &self.token.example, Symptom::RefusedToken);
                assessment.problems.push(problem);
            }
            // After a later success, another thread may have logged in for it.
            Some(refusals) if last_success <= Some(refusals.last) => {
                assessment.lacks(context, MissingEvidence::Retry);
            }
            _ if self.retries.has_undecided(context) => {
                assessment.lacks(context, MissingEvidence::Retry)
            }
            _ => {}
        }
        self.assess_after_faults(context, assessment);
    }

    fn assess_after_faults(&self, context: Context<'_>, assessment: &mut Assessment) {
        let Some(works_since) = context.faults.works_since else { return };
        // A failure in the first half of the time since the faults belongs to the recovery. A request that began there
        // and still waits does not.
        let half = works_since + context.now.saturating_sub(works_since) / 2;
        let lasting = (self.retries.waiting(context, half))
            .or_else(|| self.retries.failing(context.now, half))
            .or_else(|| self.rate.storm(context.now));
        if let Some((since, symptom)) = lasting {
            assessment.problems.push(context.problem(&context.faults.moment(since), b"", symptom));
        }
        if let Some((since, symptom)) = self.retries.perhaps_lost_write(context, half) {
            let problem = context.problem(&context.faults.moment(since), b"", symptom);
            assessment.problems.push(Problem { is_certain: false, ..problem });
        }
    }

    /// Whether the requests of this group have been seen to avoid a lost member, or to be repeated at another one.
    pub(crate) fn has_had_turn(&self, group: &RequestGroup) -> bool {
        self.turns.has_had_turn(group)
    }

    pub(super) fn forget_faults(&mut self) {
        self.retries.forget_faults();
        self.rate.forget_faults();
    }

    pub(crate) fn has_logged_in(&self) -> bool {
        self.token.has_logged_in
    }

    /// The most requests and new watchers in one second without a fault.
    pub(crate) fn usual_rate_max(&self) -> u64 {
        self.rate.usual_max
    }

    pub(super) fn uses(&self, member: usize) -> impl Iterator<Item = Use> {
        self.last_use.keys().filter(move |(used, _)| *used == member).map(|(_, kind)| kind.clone())
    }

    /// When this member last got a request.
    pub(super) fn last_at(&self, member: usize) -> Option<Duration> {
        self.last_use.iter().filter(|((used, _), _)| *used == member).map(|(_, at)| *at).max()
    }
}
