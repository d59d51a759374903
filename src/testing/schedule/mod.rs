//! Fault schedules: which action happens when, as text.
//!
//! ```text
//! # One step in a line, or separated by semicolons.
//! seed 7
//! every 10s for 1m: kill leader, after 2s restart all
//! at 70s: partition m1,m2 m3
//! then after 10s: heal
//! random every 5s for 1m: kill, pause, isolate
//! end at 3m
//! ```
//!
//! | Text | Meaning |
//! |---|---|
//! | `at 70s:` | 70 seconds after the start |
//! | `then:`, `after 10s:` | At the end of the step before, or so long after it |
//! | `every 10s for 1m:` | After 10, 20, … and 60 seconds, or later if the actions take longer than 10 seconds. Can follow `at`, `then` or `after` |
//! | `kill leader, after 2s heal` | Two actions, the second one 2 seconds after the end of the first |
//! | `random every 5s for 1m: kill, pause` | One of these on a random member. It ends before the next one |
//! | `at the third write below /orders/:` | When this request arrives. It waits for the first action, so that a fault of requests meets it |
//! | `during the third write:` | When this request has had its effect. Its response is lost, and all requests wait for the actions |
//! | `seed 7` | Other random faults. The same seed gives the same faults |
//! | `end at 3m` | The run lasts at least so long |
//!
//! This module has no clock: [`Schedule::events`] says what to do when.

mod mix;
mod parse;
mod random;
pub(crate) mod replay;
pub(super) mod run;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use kvorum_member::random::Rng;

pub use self::mix::Faults;
pub(super) use self::mix::{select, words};
use self::random::{Fault, Random};
use crate::actions::method::Methods;
use crate::actions::{Action, Meets, Target};
use crate::faults::layer::Point;

/// When which action happens. See the [module](self) for the syntax.
#[derive(Debug, Clone)]
pub struct Schedule {
    text: String,
    seed: u64,
    steps: Vec<Step>,
    awaiting: Vec<Awaiting>,
    end: Duration,
    /// Whether it has `end at`. Otherwise a run waits for the requests of its steps.
    has_end: bool,
}

/// Actions, each with its time after the first.
pub(super) type Timed = Vec<(Duration, Action)>;

/// A step that waits for a request.
#[derive(Debug, Clone)]
struct Awaiting {
    text: String,
    point: Point,
    /// Whether its actions follow the effect of the request.
    is_during: bool,

    actions: Timed,
}

/// The step with those that follow it.
impl fmt::Display for Awaiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.is_during { "during" } else { "at" };
        write!(f, "{word} {}: {}", self.point, written(&self.actions))
    }
}

/// The actions as a schedule has them after a colon.
fn written(actions: &[(Duration, Action)]) -> String {
    let mut before = Duration::ZERO;
    let texts = actions.iter().map(|(time, action)| {
        match time.saturating_sub(std::mem::replace(&mut before, *time)).as_millis() {
            0 => action.to_string(),
            pause => format!("after {pause}ms {action}"),
        }
    });
    texts.collect::<Vec<_>>().join(", ")
}

/// An action of a [`Schedule`] and its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The time since the start of the run.
    pub at: Duration,
    /// What happens.
    pub action: Action,
}

/// An action with what a run needs to find its time.
#[derive(Debug, Clone)]
pub(crate) struct Planned {
    /// The action, and its time if no action before it takes time.
    pub(crate) event: Event,
    /// Identifies it among the actions of its schedule.
    pub(crate) number: usize,
    pub(crate) time: Time,
}

/// What the time of an action refers to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Time {
    /// The start of the run.
    Fixed,
    /// The start of the run, but the action waits for the ones before it.
    Repeated,
    /// The end of the action with this number.
    After { number: usize, delay: Duration },
}

/// Why a text is not a schedule, or does not fit the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} of the schedule, `{step}`: {reason}")]
pub struct InvalidSchedule {
    /// The number of the line, from 1.
    pub line: usize,
    /// The step as it was written.
    pub step: String,
    /// What is wrong, and what is possible.
    pub reason: String,
}

/// A line of the schedule.
#[derive(Debug, Clone)]
struct Step {
    line: usize,
    text: String,
    /// When it begins if no action takes time.
    start: Duration,
    /// Whether it begins after the end of the steps before it.
    follows: bool,
    /// The interval, and how often the actions happen. `None`: once, at the start.
    repeat: Option<(Duration, u32)>,
    actions: Actions,
}

#[derive(Debug, Clone)]
enum Actions {
    Listed(Timed),
    /// One of these each time.
    Random(Vec<Choice>),
}

#[derive(Debug, Clone)]
enum Choice {
    Listed(Action),
    Drawn(Fault),
}

impl Schedule {
    /// The same schedule with another seed.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Schedule {
        Schedule { seed, ..self }
    }

    /// The seed of the random faults. It is 1 if the schedule has none.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The time of the last action, or a later `end at`.
    pub fn end(&self) -> Duration {
        self.end
    }

    /// Whether it causes a fault.
    pub fn has_faults(&self) -> bool {
        let is_fault = |actions: &[(Duration, Action)]| {
            actions.iter().any(|(_, one)| one.meets() != Meets::Nothing)
        };
        self.awaiting.iter().any(|step| is_fault(&step.actions))
            || self.steps.iter().any(|step| match &step.actions {
                Actions::Listed(actions) => is_fault(actions),
                Actions::Random(_) => true,
            })
    }

    /// A schedule with one step, which waits for a request. See [`Awaiting::is_during`].
    pub(super) fn at_request(point: &Point, is_during: bool, actions: Timed) -> Schedule {
        let mut step = Awaiting { text: String::new(), point: point.clone(), is_during, actions };
        step.text = step.to_string();
        if let Some((_, action)) = step.actions.first_mut().filter(|_| !is_during) {
            aim(action, point);
        }
        let (text, steps, end) = (step.text.clone(), Vec::new(), Duration::ZERO);
        Schedule { text, seed: 1, steps, awaiting: vec![step], end, has_end: false }
    }

    /// The request and the first action of its first step that waits for a request.
    pub(super) fn first_request(&self) -> Option<(&Point, &Action)> {
        let step = self.awaiting.first()?;
        Some((&step.point, &step.actions.first()?.1))
    }

    /// All actions at times, in their order, for a cluster with so many members. In a run, those that
    /// follow the end of others are later by the time that the others take.
    ///
    /// # Errors
    /// A step names a member that the cluster does not have at that time.
    pub fn events(&self, members: usize) -> Result<Vec<Event>, InvalidSchedule> {
        Ok(self.plan(members)?.into_iter().map(|planned| planned.event).collect())
    }

    /// [`Schedule::events`], with what their times refer to.
    pub(crate) fn plan(&self, members: usize) -> Result<Vec<Planned>, InvalidSchedule> {
        let mut plan: Vec<(Planned, &Step)> = Vec::new();
        // The number and the time of the last action so far.
        let mut last: Option<(usize, Duration)> = None;
        for (index, step) in self.steps.iter().enumerate() {
            // Each step has its own numbers, so that a change of one step leaves the others.
            let seed = self.seed.wrapping_add((index as u64) << 32);
            let mut random = Random { numbers: Rng::new(seed), members: members.max(1) };
            let before = last.filter(|_| step.follows);
            let mut previous = None;
            for (event, continues) in step.events(&mut random) {
                let number = plan.len();
                let reference = if continues { previous } else { before };
                let time = match reference {
                    Some((number, at)) => {
                        Time::After { number, delay: event.at.saturating_sub(at) }
                    }
                    None if step.repeat.is_some() => Time::Repeated,
                    None => Time::Fixed,
                };
                previous = Some((number, event.at));
                if last.is_none_or(|(_, at)| at <= event.at) {
                    last = previous;
                }
                plan.push((Planned { event, number, time }, step));
            }
        }
        plan.sort_by_key(|(planned, _)| planned.event.at);
        let mut members = members;
        for (Planned { event, .. }, step) in &plan {
            let missing =
                |target: &&Target| matches!(target, Target::Member(index) if *index >= members);
            if let Some(target) = event.action.targets().iter().find(missing) {
                let reason = format!("there is no {target}; the cluster has m1 to m{members}");
                return Err(step.invalid(reason));
            }
            members += usize::from(event.action == Action::AddMember);
        }
        Ok(plan.into_iter().map(|(planned, _)| planned).collect())
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Lets a fault of requests meet the request at a point. Without a method, it would wait for a write.
fn aim(action: &mut Action, point: &Point) {
    if let Some(requests) = action.requests().filter(|requests| requests.methods.is_empty()) {
        let selects_reads = |methods: &&Methods| methods.only_reads() || **methods == Methods::Any;
        requests.methods.extend(point.requests.methods.iter().filter(selects_reads).cloned());
    }
}

impl Step {
    /// The actions, and whether each one follows the end of the one before it.
    fn events(&self, random: &mut Random) -> Vec<(Event, bool)> {
        let once = [self.start];
        let repeated = self.repeat.map(|(interval, count)| {
            let at = move |number| self.start.saturating_add(interval.saturating_mul(number));
            (1..=count).map(at)
        });
        let starts = repeated.into_iter().flatten();
        let starts = starts.chain(once.into_iter().filter(|_| self.repeat.is_none()));
        let mut events = Vec::new();
        for start in starts {
            match &self.actions {
                Actions::Listed(actions) => {
                    for (index, (after, action)) in actions.iter().enumerate() {
                        let at = start.saturating_add(*after);
                        events.push((Event { at, action: action.clone() }, index > 0));
                    }
                }
                Actions::Random(choices) => {
                    let Some(choice) = choices.get(random.numbers.below(choices.len())) else {
                        continue;
                    };
                    let action = match choice {
                        Choice::Listed(action) => action.clone(),
                        Choice::Drawn(fault) => fault(random),
                    };
                    let repair = action.repair();
                    events.push((Event { at: start, action }, false));
                    let at = start.saturating_add(self.lasts());
                    events.extend(repair.map(|action| (Event { at, action }, true)));
                }
            }
        }
        events
    }

    /// How long a random fault lasts: half of the interval.
    fn lasts(&self) -> Duration {
        self.repeat.map_or(Duration::ZERO, |(interval, _)| interval / 2)
    }

    /// The number of actions.
    fn count(&self) -> u128 {
        let each = match &self.actions {
            Actions::Listed(actions) => actions.len(),
            Actions::Random(_) => 2,
        };
        each as u128 * u128::from(self.repeat.map_or(1, |(_, count)| count))
    }

    /// The time of the last action.
    fn end(&self) -> Duration {
        let repeated =
            self.repeat.map_or(Duration::ZERO, |(every, count)| every.saturating_mul(count));
        let last = match &self.actions {
            Actions::Listed(actions) => actions.last().map_or(Duration::ZERO, |(after, _)| *after),
            Actions::Random(_) => self.lasts(),
        };
        self.start.saturating_add(repeated).saturating_add(last)
    }

    fn invalid(&self, reason: String) -> InvalidSchedule {
        InvalidSchedule { line: self.line, step: self.text.clone(), reason }
    }
}
