//! Whether each periodic request of a client has had its turn at a lost member. A client that uses the members in turn
//! can retry its reads and lose its writes, so each group of requests must show what happens to it.
//!
//! | State of a group | Event | Next state |
//! |---|---|---|
//! | `Counting` | it is sent to a lost member | `Counting`, from 0 |
//! | `Counting` | it succeeds often enough at working members | `Avoids` |
//! | `Avoids` | it is sent to a lost member | `Counting`, from 0 |
//! | any | a request that a lost member has got is retried at another one | `Repeats` |

use std::collections::BTreeMap;

use super::retries::SUCCESSES_MIN;
use crate::model::context::Context;
use crate::trace::RequestGroup;
use crate::trace::seen::Request;

/// The successes in a row that a group needs while other requests of its client still go to a lost member. Twelve
/// requests all miss one of three members by chance in less than 1 % of the runs.
pub(crate) const SUCCESSES_MAX: u32 = 12;

#[derive(Debug, Clone, Default)]
pub(super) struct Turns(BTreeMap<RequestGroup, State>);

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    /// The successes since a lost member last got a request of this group, and since it last got any of this client.
    Counting {
        since_own: u32,
        since_any: u32,
    },
    Avoids,
    Repeats,
}

const UNPROVED: State = State::Counting { since_own: 0, since_any: 0 };

impl Turns {
    pub(super) fn note_sent_to_lost_member(&mut self, request: &Request) {
        let own_groups = RequestGroup::of(request);
        for (group, state) in &mut self.0 {
            match state {
                State::Repeats => {}
                _ if own_groups.contains(group) => *state = UNPROVED,
                State::Counting { since_any, .. } => *since_any = 0,
                State::Avoids => {}
            }
        }
    }

    pub(super) fn note_retry(&mut self, context: Context<'_>, request: &Request) {
        for group in periodic_groups(context, request) {
            self.0.insert(group, State::Repeats);
        }
    }

    pub(super) fn note_success(&mut self, context: Context<'_>, request: &Request) {
        if context.faults.recovery_start.is_none() {
            return;
        }
        for group in periodic_groups(context, request) {
            let state = self.0.entry(group).or_insert(UNPROVED);
            let State::Counting { since_own, since_any } = state else { continue };
            *since_own += 1;
            *since_any += 1;
            if *since_any >= SUCCESSES_MIN || *since_own >= SUCCESSES_MAX {
                *state = State::Avoids;
            }
        }
    }

    pub(super) fn has_had_turn(&self, group: &RequestGroup) -> bool {
        matches!(self.0.get(group), Some(State::Avoids | State::Repeats))
    }
}

/// The groups of a request that the service sends regularly without faults.
fn periodic_groups(context: Context<'_>, request: &Request) -> Vec<RequestGroup> {
    let mut groups = RequestGroup::of(request);
    groups.retain(|group| context.profile.interval(group).is_some());
    groups
}
