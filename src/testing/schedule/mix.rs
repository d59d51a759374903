//! The random mix of faults that `kvorum test-cluster run` causes.
//!
//! It consists of rounds. A round has each fault once, in a random order, so that a short run meets most
//! of them. Faults name roles and not members, so a seed means the same in every cluster.

use std::collections::BTreeSet;

use super::Schedule;
use crate::random::Rng;

/// The time without a fault before each one.
const CALM: &str = "after 500ms";

/// The faults of a cluster of any size. The long ones outlast the usual timeouts of clients.
const FAULTS: &[&str] = &[
    "kill leader, after 1s restart all",
    "pause leader, after 3s heal",
    "isolate-client all, after 3s heal",
    "delay-client all 200ms, after 1s heal",
    "drop-connections all",
    "lose-response count=3",
    "fail-request leader-changed count=2",
    "fail-request request-timed-out",
    "delay-request 3s",
    "hold-watch, after 1s compact, heal",
    "hold-watch, after 500ms cancel-watch, heal",
    "delay-watch 300ms, after 1s heal",
    "expire-lease all",
];

/// The faults that need more than one member.
const FAULTS_OF_SEVERAL: &[&str] = &[
    "isolate leader, after 3s heal",
    "isolate follower, after 3s heal",
    "no-leader 3s, after 3s heal",
    "move-leader follower",
    "stop leader, after 500ms restart all",
];

/// The number of faults in the mix. They take about an hour.
const STEPS: usize = 2000;

impl Schedule {
    /// A random mix of faults of members, named clients and requests, one after the other, for about an
    /// hour. The cluster needs a named client ([`Cluster::add_client`](crate::testing::Cluster::add_client)).
    #[expect(clippy::expect_used, reason = "a test reads all of its steps")]
    pub fn mix(seed: u64, members: usize) -> Schedule {
        let several = FAULTS_OF_SEVERAL.iter().filter(|_| members > 1);
        let (mut random, mut round, mut text) = (Rng::new(seed), Vec::new(), String::new());
        for _ in 0..STEPS {
            if round.is_empty() {
                round.extend(FAULTS.iter().chain(several.clone()));
            }
            let fault: &&str = round.swap_remove(random.below(round.len()));
            text.push_str(&format!("{CALM}: {fault}\n"));
        }
        text.parse::<Schedule>().expect("the mix is a schedule").with_seed(seed)
    }

    /// The rounds of a [mix](Schedule::mix) that have its first `count` actions. They repeat a run that has
    /// ended then. If that run failed early by chance, the rest of its round can still expose the bug.
    #[must_use]
    pub fn first_rounds(&self, count: usize) -> Schedule {
        let text = self.to_string();
        let round = text.lines().collect::<BTreeSet<_>>().len();
        let mut before = 0;
        let lines = text.lines().enumerate().map_while(|(index, line)| {
            let is_needed = before < count || index % round != 0;
            before += line.split(", ").count();
            is_needed.then_some(line)
        });
        let first = lines.collect::<Vec<_>>().join("\n").parse::<Schedule>();
        first.map_or_else(|_| self.clone(), |first| first.with_seed(self.seed()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_round_has_each_fault_and_its_lines_repeat_it() {
        let mix = Schedule::mix(7, 3);
        assert!((50 * 60..70 * 60).contains(&mix.end().as_secs()), "{:?}", mix.end());
        assert_ne!(mix.to_string(), Schedule::mix(8, 3).to_string());
        let all = [FAULTS, FAULTS_OF_SEVERAL].concat();
        let text = mix.to_string();
        let round: Vec<&str> = text.lines().take(all.len()).collect();
        assert!(all.iter().all(|fault| round.contains(&&*format!("{CALM}: {fault}"))));
        assert_eq!(mix.first_rounds(10).to_string(), round.join("\n"));
        let two = mix.first_rounds(40);
        assert_eq!(two.to_string().lines().count(), 2 * all.len());
        assert!(mix.events(3).unwrap().starts_with(&two.events(3).unwrap()));
        assert_eq!(mix.first_rounds(0).end(), Duration::ZERO);
        assert!(!Schedule::mix(7, 1).to_string().contains("follower"));
    }
}
