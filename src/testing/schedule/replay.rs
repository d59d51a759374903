//! Writes the faults that have happened as the steps of a schedule.
//!
//! A step has one fault, or several that overlap, with the actions that end them. So each selection of the steps is
//! a schedule that leaves a working cluster.

use std::time::Duration;

use crate::actions::{Action, Meets};
use crate::timeline::{ActionRecord, Timeline};

/// A fault that the end of a run has cut off lasts so much longer when it is repeated.
const LONGER: Duration = Duration::from_secs(1);

/// One of [`Timeline::steps`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedStep {
    /// As in a schedule.
    pub text: String,
    /// The number of its actions.
    pub actions: usize,
}

struct Step {
    text: String,
    actions: usize,
    at: Duration,
    /// When its last action ended.
    end: Duration,
    /// Whether it needs a `heal`, and a `restart`.
    open: (bool, bool),
}

impl Timeline {
    /// The steps of a schedule that repeats what the schedules of this cluster have done. A fault of requests waits
    /// for the request that it has met, and is left out if it has met none.
    pub fn steps(&self) -> Vec<String> {
        self.recorded_steps().into_iter().map(|step| step.text).collect()
    }

    /// The same for `--shrink`.
    #[doc(hidden)]
    pub fn recorded_steps(&self) -> Vec<RecordedStep> {
        let (mut steps, mut current): (Vec<(Duration, RecordedStep)>, Option<Step>) =
            Default::default();
        let origin = self.origin.unwrap_or_default();
        let mut reached = self.reached.clone();
        for record in self.actions().iter().filter(|record| record.is_scheduled) {
            let mut action = record.typed.clone();
            let mut begun = reached.iter_mut().filter(|(at, ..)| *at <= record.at);
            if let Some((.., actions)) =
                begun.find(|(.., actions)| actions.first() == Some(&action))
            {
                actions.remove(0);
                continue;
            }
            if action.requests().is_some_and(|requests| requests.parts.is_none()) {
                let point = record.met.as_ref().and_then(|met| met.point.as_ref());
                steps.extend(point.map(|point| {
                    (record.at, RecordedStep { text: format!("at {point}: {action}"), actions: 1 })
                }));
                continue;
            }
            let is_repair = action.meets() == Meets::Nothing && action != Action::SaveSnapshot;
            let mut step = match current.take_if(|step| is_repair || step.open != (false, false)) {
                Some(step) => step.followed_by(record),
                None if action == Action::Heal => continue,
                None => {
                    steps.extend(current.take().map(|step| (step.at, step.completed(record.at))));
                    let text = format!("at {}: {action}", time(record.at.saturating_sub(origin)));
                    Step {
                        text,
                        actions: 1,
                        at: record.at,
                        end: record.at + record.took,
                        open: (false, false),
                    }
                }
            };
            step.note(&action);
            current = Some(step);
        }
        steps.extend(current.map(|step| (step.at, step.completed(self.length()))));
        steps.extend(self.reached.iter().map(|(at, text, actions)| {
            (*at, RecordedStep { text: text.clone(), actions: actions.len() })
        }));
        steps.sort_by_key(|(at, _)| *at);
        steps.into_iter().map(|(_, step)| step).collect()
    }
}

impl Step {
    fn followed_by(self, record: &ActionRecord) -> Step {
        let after = match time(record.at.saturating_sub(self.end)) {
            time if time == "0s" => String::new(),
            time => format!("after {time} "),
        };
        Step {
            text: format!("{}, {after}{}", self.text, record.action),
            actions: self.actions + 1,
            end: record.at + record.took,
            ..self
        }
    }

    /// If the run has ended during the fault, the repeated fault must end nevertheless. It lasts at least as long.
    fn completed(self, length: Duration) -> RecordedStep {
        let after = time(length.saturating_sub(self.end) + LONGER);
        let actions = self.actions + usize::from(self.open.0) + usize::from(self.open.1);
        let text = match self.open {
            (false, false) => self.text,
            (true, false) => format!("{}, after {after} heal", self.text),
            (false, true) => format!("{}, after {after} restart all", self.text),
            (true, true) => format!("{}, after {after} heal, restart all", self.text),
        };
        RecordedStep { text, actions }
    }

    fn note(&mut self, action: &Action) {
        match (action, action.repair()) {
            (Action::Quiet, _) => self.open = (false, false),
            (
                Action::Heal | Action::Resume(_) | Action::FreeDisk(_) | Action::CompactWatch(_),
                _,
            ) => self.open.0 = false,
            (Action::Restart(_), _) => self.open.1 = false,
            // It ends with its lease.
            (Action::HoldRenewals(_), _) | (_, None) => {}
            (_, Some(Action::Heal)) => self.open.0 = true,
            (_, Some(_)) => self.open.1 = true,
        }
    }
}

/// In tenths of a second.
fn time(time: Duration) -> String {
    format!("{}s", (time.as_secs_f64() * 10.0).round() / 10.0)
}
