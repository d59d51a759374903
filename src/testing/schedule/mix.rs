//! The random mix of faults that `kvorum test-cluster run` causes. This module has no clock.
//!
//! Faults hide each other: a reconnection repairs a stale cache, and three lost responses end in an honest error. So
//! the mix consists of rounds, each with a *theme* and a random half of the other kinds. A round begins and ends
//! with the fault of its theme, and a long calm follows. Five seeds in a row begin with all themes.
//!
//! Faults name roles and not members. A fault that could meet nothing waits until it can.

use std::collections::{BTreeSet, VecDeque};
use std::str::FromStr;
use std::time::Duration;

use super::Schedule;
use crate::random::Rng;
use crate::testing::error::Error;
use crate::testing::faults::selector::unknown;

/// What a fault needs to meet something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    Followers,
    /// No other fault waits for a write, or for a read.
    Write,
    Read,
    Watcher,
    /// A lease whose TTL is at most so long.
    Lease(Duration),
    Token,
    /// Members in this process.
    OwnMembers,
}

/// A fault: its name, its kind and group in `--faults`, its need, and its actions. `{a|b}` is one of both. A run fills
/// in `CLIENT`, `WRITE` and `LEASES`.
type Fault = (&'static str, &'static str, &'static str, Need, &'static str);

const SHORT_LEASE: Need = Need::Lease(Duration::from_secs(10));
/// The need of the first fault of a round, which has more time.
const LONG_LEASE: Need = Need::Lease(Duration::from_secs(60));

const FAULTS: &[Fault] = &[
    ("kill", "kill", "members", Need::Nothing, "kill leader, after {1s|2s} restart all"),
    ("kill all", "kill", "members", Need::Nothing, "kill all, after {1s|3s} restart all"),
    ("stop", "stop", "members", Need::Nothing, "stop leader, after 500ms restart all"),
    ("pause", "pause", "members", Need::Nothing, "pause leader, after 3s heal"),
    ("isolate", "isolate", "members", Need::Followers, "isolate {leader|follower}, after 4s heal"),
    ("no-leader", "no-leader", "members", Need::Followers, "no-leader 3s, after 3s heal"),
    ("move", "move-leader", "members", Need::Followers, "move-leader follower"),
    (
        "cut off",
        "isolate-client",
        "clients",
        Need::Nothing,
        "isolate-client CLIENT, after {3s|3s|6s} heal",
    ),
    ("slow", "delay-client", "clients", Need::Nothing, "delay-client CLIENT 200ms, after 1s heal"),
    ("drop", "drop-connections", "clients", Need::Nothing, "drop-connections CLIENT"),
    ("lose", "lose-response", "requests", Need::Write, "lose-response WRITE"),
    ("lose three", "lose-response", "requests", Need::Write, "lose-response count=3"),
    ("late", "delay-request", "requests", Need::Write, "delay-request {1s|3s|6s} WRITE"),
    (
        "fail write",
        "fail-request",
        "requests",
        Need::Write,
        "fail-request {request-timed-out|proposal-dropped} WRITE",
    ),
    ("fail read", "fail-request", "requests", Need::Read, "fail-request leader-changed {|count=2}"),
    (
        "cancel",
        "cancel-watch",
        "watchers",
        Need::Watcher,
        "hold-watch, after 1s cancel-watch, heal",
    ),
    (
        "cancel twice",
        "cancel-watch",
        "watchers",
        Need::Watcher,
        "hold-watch, after 1s cancel-watch count=2, heal",
    ),
    ("lag", "delay-watch", "watchers", Need::Watcher, "delay-watch 300ms, after 1s heal"),
    ("pass", "compact", "watchers", Need::Watcher, "hold-watch, after {1s|3s|6s} compact-watch"),
    ("compact", "compact", "watchers", Need::Nothing, "compact"),
    ("lease", "hold-renewals", "sessions", SHORT_LEASE, "hold-renewals {one|LEASES}"),
    ("token", "expire-tokens", "sessions", Need::Token, "expire-tokens"),
    (
        "outage",
        LONG,
        LONG,
        Need::Nothing,
        "{kill all, after 30s restart all|isolate-client CLIENT, after 30s heal|pause all, after 30s heal}",
    ),
    ("revoke", "expire-lease", OPERATOR, Need::Lease(Duration::MAX), "expire-lease {one|all}"),
    (
        "restore",
        "restore-snapshot",
        OPERATOR,
        Need::OwnMembers,
        "save-snapshot, after 2s restore-snapshot",
    ),
];

/// Only a theme has these faults, because one takes a whole round.
const LONG: &str = "long-outage";
/// The group that etcd does not show by itself.
const OPERATOR: &str = "operator";

/// The faults with which a round begins. The first one comes again and again.
const THEMES: [&[&str]; 5] = [
    &["lose", "fail read", "late"],
    &["pass", "token", "cut off"],
    &["lease", "token", "pause", "fail read"],
    &["cancel twice", "isolate", "kill"],
    &["lose", "outage"],
];

/// No fault begins later in a round, except for that of its theme.
const ROUND: Duration = Duration::from_secs(18);
/// A round that has lasted so long ends at once.
const ROUND_MAX: Duration = Duration::from_secs(30);
/// The calm after a round. It is long after the first one, so that a short run has a quiet end, and then after every
/// third one.
const CALM: Duration = Duration::from_secs(20);
const LONG_CALM: Duration = Duration::from_secs(60);
/// The calm before each other fault, in milliseconds.
const GAPS: [u64; 8] = [500, 500, 500, 500, 1000, 1000, 2000, 4000];
/// The fault of the theme follows so many others.
const BETWEEN: usize = 3;

/// The length of [`Schedule::mix`].
const LENGTH: Duration = Duration::from_secs(3600);

/// The kinds of faults that a mix uses. The default has those that etcd shows without an operator.
///
/// As text, it is a list of kinds and groups. `-pause` removes one from the default, and `+expire-lease` adds one.
///
/// ```
/// use kvorum::testing::schedule::Faults;
///
/// assert!("requests,kill".parse::<Faults>()?.contains("lose-response"));
/// assert!(!"-members".parse::<Faults>()?.contains("kill"));
/// # Ok::<(), kvorum::testing::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults(BTreeSet<&'static str>);

impl Default for Faults {
    fn default() -> Faults {
        Faults(FAULTS.iter().filter(|fault| fault.2 != OPERATOR).map(|fault| fault.1).collect())
    }
}

impl Faults {
    /// The groups, each with its kinds.
    pub fn groups() -> Vec<(&'static str, Vec<&'static str>)> {
        let group = |faults: &[Fault]| {
            let mut kinds: Vec<_> = faults.iter().map(|fault| fault.1).collect();
            kinds.dedup();
            Some((faults.first()?.2, kinds))
        };
        FAULTS.chunk_by(|one, other| one.2 == other.2).filter_map(group).collect()
    }

    /// Whether it has this kind.
    pub fn contains(&self, kind: &str) -> bool {
        self.0.contains(kind)
    }
}

impl FromStr for Faults {
    type Err = Error;

    fn from_str(text: &str) -> Result<Faults, Error> {
        let table: Vec<_> = FAULTS.iter().map(|fault| (fault.1, fault.2)).collect();
        select(text, &table, Faults::default().0).map(Faults)
    }
}

/// The kinds that the text of [`Faults`] selects from a table of kinds and their groups.
pub(crate) fn select(
    text: &str,
    table: &[(&'static str, &'static str)],
    mut selected: BTreeSet<&'static str>,
) -> Result<BTreeSet<&'static str>, Error> {
    let text = text.to_lowercase();
    let words = text.split(|char: char| char.is_whitespace() || ",\"'\u{feff}".contains(char));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if words.is_empty() || words.iter().any(|word| !word.starts_with(['+', '-'])) {
        selected.clear();
    }
    for word in words {
        let name = word.trim_start_matches(['+', '-']);
        let named = table.iter().filter(|(kind, group)| [*kind, *group, "all"].contains(&name));
        let kinds: BTreeSet<_> = named.map(|(kind, _)| *kind).collect();
        if kinds.is_empty() {
            let known: BTreeSet<_> =
                table.iter().flat_map(|(kind, group)| [*kind, *group]).collect();
            return Err(Error::Invalid(unknown("kind of faults", name, &Vec::from_iter(known))));
        }
        selected = if word.starts_with('-') { &selected - &kinds } else { &selected | &kinds };
    }
    match selected.is_empty() {
        true => Err(Error::Invalid("no kind of faults is left; name one".to_owned())),
        false => Ok(selected),
    }
}

/// Chooses one fault after the other.
pub(super) struct Mix {
    faults: Vec<&'static Fault>,
    pub(super) random: Rng,
    seed: u64,
    /// The number of rounds that have ended.
    rounds: u64,
    /// When the round began; `None` between two rounds.
    began: Option<Duration>,
    theme: Option<&'static Fault>,
    /// The other faults of the round, and those of them that come next.
    subset: Vec<&'static Fault>,
    queue: VecDeque<&'static Fault>,
    /// The number of faults since that of the theme; `None` before it.
    since_theme: Option<usize>,
}

impl Mix {
    pub(super) fn new(seed: u64, faults: &Faults) -> Mix {
        Mix {
            faults: FAULTS.iter().filter(|fault| faults.contains(fault.1)).collect(),
            random: Rng::new(seed),
            seed,
            rounds: 0,
            began: None,
            theme: None,
            subset: Vec::new(),
            queue: VecDeque::new(),
            since_theme: None,
        }
    }

    /// The calm before the first fault. The theme of writes meets the first write.
    pub(super) fn first_calm(&mut self) -> Duration {
        let is_of_writes = THEMES.first() == Some(&self.names());
        Duration::from_millis(if is_of_writes { 0 } else { self.random.pick(&[100, 200, 500]) })
    }

    /// The actions of the fault that begins now, its need, and the calm after it. The end of a round can have no
    /// actions. `None` if no fault has what it needs.
    pub(super) fn next(
        &mut self,
        now: Duration,
        has: impl Fn(Need) -> bool,
    ) -> Option<(String, Need, Duration)> {
        if self.began.is_none() {
            self.begin_round(now);
        }
        let lasted = now.saturating_sub(self.began.unwrap_or_default());
        let is_last = lasted >= ROUND;
        let is_first = self.since_theme.is_none() && !is_last;
        let need = |fault: &Fault| {
            if is_first && fault.3 == SHORT_LEASE && self.theme == Some(fault) {
                LONG_LEASE
            } else {
                fault.3
            }
        };
        let is_due = lasted < ROUND_MAX
            && (is_last || self.since_theme.is_none_or(|since| since >= BETWEEN));
        let theme =
            self.theme.filter(|theme| is_due && has(need(theme))).map(|theme| (theme, need(theme)));
        let fault = match theme {
            None if is_last => None,
            None => Some(self.other(&has).map(|fault| (fault, fault.3))?),
            theme => theme,
        };
        self.since_theme =
            if theme.is_some() { Some(0) } else { self.since_theme.map(|since| since + 1) };
        let calm = match is_last {
            true if self.rounds.is_multiple_of(3) => LONG_CALM,
            true => CALM,
            false => Duration::from_millis(self.random.pick(&GAPS)),
        };
        if is_last {
            (self.began, self.rounds) = (None, self.rounds + 1);
        }
        let (actions, need) = fault.map_or(("", Need::Nothing), |(fault, need)| (fault.4, need));
        Some((self.chosen(actions), need, calm))
    }

    fn names(&self) -> &'static [&'static str] {
        THEMES
            .get((self.seed.wrapping_add(self.rounds) % THEMES.len() as u64) as usize)
            .copied()
            .unwrap_or_default()
    }

    fn begin_round(&mut self, now: Duration) {
        let named = |name: &&str| self.faults.iter().copied().find(|fault| fault.0 == *name);
        let (theme, first) =
            (self.names().first().and_then(named), self.names().iter().skip(1).filter_map(named));
        let queue: VecDeque<_> = first.collect();
        // The user has asked for the faults of an operator.
        let is_chosen =
            |fault: &&&Fault| fault.2 == OPERATOR || fault.2 != LONG && self.random.one_in(2);
        self.subset = self.faults.iter().filter(is_chosen).copied().collect();
        (self.began, self.theme, self.queue, self.since_theme) = (Some(now), theme, queue, None);
    }

    /// The next fault that has what it needs. If the subset has none, any will do.
    fn other(&mut self, has: &impl Fn(Need) -> bool) -> Option<&'static Fault> {
        let short: Vec<_> = self.faults.iter().copied().filter(|fault| fault.2 != LONG).collect();
        let all = if short.is_empty() { self.faults.clone() } else { short };
        for mut more in [Vec::new(), self.subset.clone(), all] {
            more.retain(|fault| !self.queue.contains(fault));
            while !more.is_empty() {
                self.queue.push_back(more.swap_remove(self.random.below(more.len())));
            }
            if let Some(index) = self.queue.iter().position(|fault| has(fault.3)) {
                return self.queue.remove(index);
            }
        }
        None
    }

    /// Replaces each `{a|b}` by one of its parts.
    fn chosen(&mut self, actions: &str) -> String {
        let parts = actions
            .split(['{', '}'])
            .map(|part| self.random.pick(&part.split('|').collect::<Vec<_>>()));
        parts.collect::<String>().trim_end().to_owned()
    }
}

impl Schedule {
    /// The default mix of faults, for about an hour, as it is for a program that has watchers, leases and tokens.
    /// [`Run::mix`](super::run::Run::mix) adapts it to the program. The cluster needs a named client
    /// ([`Cluster::add_client`](crate::testing::Cluster::add_client)).
    #[expect(clippy::expect_used, reason = "a test reads all of its steps")]
    pub fn mix(seed: u64, members: usize) -> Schedule {
        let (mut mix, mut text) = (Mix::new(seed, &Faults::default()), String::new());
        let (mut calm, has) = (mix.first_calm(), |need| need != Need::Followers || members > 1);
        let mut now = calm;
        while let Some((actions, _, after)) = mix.next(now, has).filter(|_| now < LENGTH) {
            if !actions.is_empty() {
                let actions =
                    actions.replace(" WRITE", "").replace("CLIENT", "all").replace("LEASES", "all");
                text.push_str(&format!(
                    "after {}ms: {actions}\n",
                    std::mem::take(&mut calm).as_millis()
                ));
                now += format!("at 0s: {actions}")
                    .parse::<Schedule>()
                    .expect("a fault is a step")
                    .end();
            }
            (calm, now) = (calm + after, now + after);
        }
        text.parse::<Schedule>().expect("the mix is a schedule").with_seed(seed)
    }

    /// The rounds of a [mix](Schedule::mix) that have its first `count` actions.
    #[must_use]
    pub fn first_rounds(&self, count: usize) -> Schedule {
        let (mut before, mut end) = (0, Duration::ZERO);
        let steps = self.steps.iter().take_while(|step| {
            let is_needed = before < count || before > 0 && step.start < end + CALM;
            (before, end) = (before + step.count() as usize, step.end());
            is_needed
        });
        let first =
            steps.map(|step| &*step.text).collect::<Vec<_>>().join("\n").parse::<Schedule>();
        first.map_or_else(|_| self.clone(), |first| first.with_seed(self.seed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_round(seed: u64) -> String {
        let (mut mix, mut text) = (Mix::new(seed, &Faults::default()), String::new());
        let mut now = mix.first_calm();
        while mix.rounds == 0 {
            let (actions, _, calm) = mix.next(now, |_| true).unwrap();
            text.push_str(&format!("at {now:?}: {actions}\n"));
            let pauses =
                actions.split("after ").skip(1).map(|rest| rest.split(' ').next().unwrap());
            now += calm
                + pauses
                    .map(|pause| crate::config::parse_duration(pause).unwrap())
                    .sum::<Duration>();
        }
        text
    }

    #[test]
    fn five_seeds_in_a_row_have_the_faults_that_find_most_bugs() {
        let all: Vec<String> = (0..10).map(|seed| first_round(seed) + "\n").collect();
        for (first, rounds) in all.windows(5).map(<[String]>::concat).enumerate() {
            for fault in [
                "at 0ns: lose-response WRITE\n",
                "compact-watch",
                "cancel-watch count=2",
                "hold-renewals",
                "expire-tokens",
                "fail-request leader-changed",
                ": isolate ",
                "after 30s",
            ] {
                assert!(rounds.contains(fault), "seed {first} lacks {fault:?}: {rounds}");
            }
        }
    }

    #[test]
    fn a_mix_has_rounds_and_only_the_faults_of_etcd() {
        let mix = Schedule::mix(7, 3);
        assert!((55 * 60..65 * 60).contains(&mix.end().as_secs()), "{:?}", mix.end());
        assert_ne!(first_round(7), first_round(12));
        let (text, one) = (mix.to_string(), mix.first_rounds(1));
        assert!((ROUND..ROUND_MAX + CALM).contains(&one.end()), "{one}");
        assert!(
            text.strip_prefix(&one.to_string()).unwrap().starts_with("\nafter 60000ms"),
            "{one}"
        );
        assert!(mix.events(3).unwrap().starts_with(&mix.first_rounds(40).events(3).unwrap()));
        assert_eq!(mix.first_rounds(0).end(), Duration::ZERO);
        assert!(
            text.contains("kill all")
                && !text.contains("expire-lease")
                && !text.contains("snapshot")
        );
        assert!(!Schedule::mix(7, 1).to_string().contains("follower"));
    }

    #[test]
    fn a_mix_has_only_the_selected_faults_that_can_meet_something() {
        for (faults, first) in [
            ("Watchers, -compact", None),
            ("long-outage", Some("30s")),
            ("operator", Some("snapshot")),
        ] {
            for seed in 0..5 {
                let mut mix = Mix::new(seed, &faults.parse().unwrap());
                let next = mix
                    .next(Duration::ZERO, |need| [Need::Nothing, Need::OwnMembers].contains(&need));
                assert_eq!(next.is_some(), first.is_some(), "{faults}");
                assert!(next.zip(first).is_none_or(|((actions, ..), part)| actions.contains(part)));
            }
        }
        let faults: Faults = "+expire-lease -pause".parse().unwrap();
        assert!(
            faults.contains("expire-lease") && faults.contains("kill") && !faults.contains("pause")
        );
        for (text, part) in [("puase", "did you mean pause?"), ("-all", "no kind"), ("", "no kind")]
        {
            assert!(text.parse::<Faults>().unwrap_err().to_string().contains(part), "{text}");
        }
    }
}
