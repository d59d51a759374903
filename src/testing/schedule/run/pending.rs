//! The actions of a run that have not begun, and which one is due. This module has no clock.
//!
//! Actions happen one after the other, in the order of their schedule. So a run with the same seed has
//! the same faults, however long each one takes.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::schedule::{Planned, Time};

/// An action that takes longer holds up neither the next one nor the end of the run. It may be the next
/// one that lets it end: `heal`, while `stop m1` waits for a slow disk.
pub(super) const ACTION_MAX: Duration = Duration::from_secs(10);

/// An action at a fixed time waits so long for the others.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// See the module documentation.
pub(super) struct Pending {
    waiting: VecDeque<Planned>,
    /// When the actions began that have not ended, by their numbers.
    running: BTreeMap<usize, Duration>,
    /// When the other ones ended.
    ended: BTreeMap<usize, Duration>,
}

impl Pending {
    /// `plan` is in the order of time.
    pub(super) fn new(plan: Vec<Planned>) -> Pending {
        Pending { waiting: plan.into(), running: BTreeMap::new(), ended: BTreeMap::new() }
    }

    /// Removes an action whose time has come. Call [`Pending::end`] when it has taken effect.
    pub(super) fn next(&mut self, now: Duration) -> Option<Planned> {
        let is_free = self.is_free(now);
        let due = self.waiting.iter().take_while(|planned| planned.event.at <= now);
        let position = due.enumerate().position(|(index, planned)| match planned.time {
            Time::Fixed => (index == 0 && is_free) || planned.event.at + DELAY_MAX <= now,
            Time::Repeated => index == 0 && is_free,
            Time::After { number, delay } => {
                let ended = self.end_of(number, now);
                index == 0 && is_free && ended.is_some_and(|ended| ended + delay <= now)
            }
        })?;
        let planned = self.waiting.remove(position)?;
        self.running.insert(planned.number, now);
        Some(planned)
    }

    /// The action with this number has taken effect, or has failed.
    pub(super) fn end(&mut self, number: usize, now: Duration) {
        self.running.remove(&number);
        self.ended.insert(number, now);
    }

    /// Lets no more actions begin.
    pub(super) fn clear(&mut self) {
        self.waiting.clear();
    }

    /// Whether all actions at the time 0 have had their effect.
    pub(super) fn has_begun(&self) -> bool {
        self.running.is_empty() && self.waiting.front().is_none_or(|next| !next.event.at.is_zero())
    }

    /// Whether nothing will happen any more.
    pub(super) fn is_over(&self, now: Duration) -> bool {
        self.waiting.is_empty() && self.is_free(now)
    }

    /// Whether no action must be waited for.
    fn is_free(&self, now: Duration) -> bool {
        self.running.values().all(|began| *began + ACTION_MAX <= now)
    }

    /// When an action ended, if it has, or counts as ended.
    fn end_of(&self, number: usize, now: Duration) -> Option<Duration> {
        let given_up = self.running.get(&number).map(|began| *began + ACTION_MAX);
        self.ended.get(&number).copied().or(given_up).filter(|ended| *ended <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Schedule;

    fn pending(schedule: &str) -> Pending {
        Pending::new(schedule.parse::<Schedule>().unwrap().plan(3).unwrap())
    }

    /// Runs a schedule whose actions take a number of seconds each, and returns when each one begins.
    fn times(schedule: &str, takes: &[(&str, u64)]) -> Vec<String> {
        let mut pending = pending(schedule);
        let (mut begun, mut running) = (Vec::new(), Vec::new());
        for now in (0..1000).map(|tenths| Duration::from_millis(100 * tenths)) {
            running.retain(|(number, end)| {
                if *end <= now {
                    pending.end(*number, now);
                }
                *end > now
            });
            while let Some(planned) = pending.next(now) {
                let action = planned.event.action.to_string();
                let length = takes.iter().find(|(name, _)| *name == action);
                let length = Duration::from_secs(length.map_or(0, |(_, length)| *length));
                if length.is_zero() {
                    pending.end(planned.number, now);
                } else {
                    running.push((planned.number, now + length));
                }
                begun.push(format!("{now:?} {action}"));
            }
        }
        assert!(pending.is_over(Duration::from_secs(1000)));
        begun
    }

    #[test]
    fn steps_and_actions_follow_the_end_of_the_one_before() {
        let slow = [("restart all", 3)];
        let text = "at 1s: kill m1, after 2s restart all; then: isolate m2; after 4s: heal";
        assert_eq!(
            times(text, &slow),
            ["1s kill m1", "3s restart all", "6s isolate m2", "10s heal"]
        );
        // The interval is longer than the two actions, or it is not.
        let text = "every 8s for 16s: kill m1, after 2s restart all; then: heal";
        let expected =
            ["8s kill m1", "10s restart all", "16s kill m1", "18s restart all", "21s heal"];
        assert_eq!(times(text, &slow), expected);
        let text = "every 4s for 8s: kill m1, after 2s restart all; after 1s: heal";
        let expected =
            ["4s kill m1", "6s restart all", "9s kill m1", "11s restart all", "15s heal"];
        assert_eq!(times(text, &slow), expected);
    }

    #[test]
    fn slow_actions_change_the_times_of_random_faults_but_not_the_faults() {
        let text = "seed 5; random every 2s for 20s: kill, pause, isolate, stop";
        let actions = |takes: &[(&str, u64)]| -> Vec<String> {
            let times = times(text, takes).into_iter();
            times.map(|time| time.split_once(' ').unwrap().1.to_owned()).collect()
        };
        let fast = actions(&[]);
        assert_eq!(fast.len(), 20);
        assert_eq!(actions(&[("heal", 2), ("restart m1", 3), ("restart m2", 1)]), fast);
    }

    #[test]
    fn an_action_that_hangs_does_not_hold_up_the_others_forever() {
        let hangs = [("stop m1", 50)];
        let fixed = "at 1s: stop m1; at 3s: heal";
        assert_eq!(times(fixed, &hangs), ["1s stop m1", "4s heal"]);
        let after = "at 1s: stop m1, after 2s heal";
        assert_eq!(times(after, &hangs), ["1s stop m1", "13s heal"]);
        let mut pending = pending("at 0s: stop m1");
        assert!(!pending.is_over(Duration::ZERO));
        assert!(pending.next(Duration::ZERO).is_some());
        assert!(!pending.is_over(ACTION_MAX / 2) && pending.is_over(ACTION_MAX));
    }
}
