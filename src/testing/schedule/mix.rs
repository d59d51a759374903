//! The random mix of faults that `kvorum run` causes. This module has no clock.
//!
//! Faults hide each other: a reconnection repairs a stale cache, and three lost responses end in an honest error. So
//! the mix consists of rounds, each with a *theme* and a random half of the other kinds. A round begins and ends
//! with the fault of its theme, and a long calm follows. Five seeds in a row begin with all themes.
//!
//! Short faults name roles and not members. A fault that could meet nothing waits until it can.

use std::collections::{BTreeSet, VecDeque};
use std::str::FromStr;
use std::time::Duration;

use kvorum_member::random::Rng;

use super::{Schedule, Timed, written};
use crate::actions::Action::{self, *};
use crate::actions::Target::{All, Follower, Leader, Member};
use crate::actions::selector::{Selector, unknown};
use crate::error::Error;

/// What a fault needs to meet something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    Followers,
    /// A majority remains without one member, and a client has used one.
    Spare,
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

/// A fault of the mix.
struct Fault {
    name: &'static str,
    /// Its names in `--faults`.
    kind: &'static str,
    group: &'static str,
    need: Need,
    actions: fn(&mut Draw<'_>) -> Timed,
}

impl Fault {
    fn is_short(&self) -> bool {
        ![LONG, LOSS].contains(&self.kind)
    }
}

/// What faults need to know of the program under test.
#[derive(Default)]
pub(super) struct Program {
    /// Its named clients.
    pub(super) clients: Vec<String>,
    /// The kinds of writes that it repeats.
    pub(super) writes: Vec<Selector>,
    pub(super) longest_ttl: Duration,
    /// The member that it needs most.
    pub(super) member: usize,
}

/// Makes the random choices of a fault.
struct Draw<'a> {
    random: &'a mut Rng,
    program: &'a Program,
    need: Need,
}

const SHORT_LEASE: Need = Need::Lease(Duration::from_secs(10));
/// The need of the first fault of a round, which has more time.
const LONG_LEASE: Need = Need::Lease(Duration::from_secs(60));

/// Each entry has the fields of a [`Fault`]. Each action follows its time in milliseconds.
macro_rules! faults {
    (|$draw:ident| $($name:expr, $kind:expr, $group:expr, $need:expr => $($ms:expr; $action:expr),+;)+) => {
        &[$(Fault {
            name: $name,
            kind: $kind,
            group: $group,
            need: $need,
            actions: |#[allow(unused_variables, reason = "some faults have no choice")] $draw| {
                vec![$((Duration::from_millis($ms), $action)),+]
            },
        }),+]
    };
}

const FAULTS: &[Fault] = faults! { |draw|
    "kill", "kill", "members", Need::Nothing => 0; Kill(Leader), draw.pick([1000, 2000]); Restart(All);
    "kill all", "kill", "members", Need::Nothing => 0; Kill(All), draw.pick([1000, 3000]); Restart(All);
    "stop", "stop", "members", Need::Nothing => 0; Stop(Leader), 500; Restart(All);
    "pause", "pause", "members", Need::Nothing => 0; Pause(Leader), 3000; Heal;
    "isolate", "isolate", "members", Need::Followers => 0; Isolate(draw.pick([Leader, Follower])), 4000; Heal;
    "no-leader", "no-leader", "members", Need::Followers => 0; NoLeader(Duration::from_secs(3)), 3000; Heal;
    "move", "move-leader", "members", Need::Followers => 0; MoveLeader(Follower);
    LOSS, LOSS, "members", Need::Spare => 0; draw.loss(), 40_000; Heal, 40_000; Restart(All);
    "cut off", "isolate-client", "clients", Need::Nothing
        => 0; IsolateClient(draw.client()), draw.pick([3000, 3000, 6000]); Heal;
    "slow", "delay-client", "clients", Need::Nothing
        => 0; DelayClient(draw.client(), Duration::from_millis(200)), 1000; Heal;
    "drop", "drop-connections", "clients", Need::Nothing => 0; DropConnections(draw.client());
    "lose", "lose-response", "requests", Need::Write => 0; LoseResponse(draw.write());
    "lose three", "lose-response", "requests", Need::Write => 0; LoseResponse(any().count(3));
    "late", "delay-request", "requests", Need::Write
        => 0; DelayRequest(Duration::from_secs(draw.pick([1, 3, 6])), draw.write());
    "fail write", "fail-request", "requests", Need::Write
        => 0; FailRequest(draw.pick([kvorum_member::error::Error::Timeout, kvorum_member::error::Error::ProposalDropped]), draw.write());
    "fail read", "fail-request", "requests", Need::Read
        => 0; FailRequest(kvorum_member::error::Error::LeaderChanged, draw.pick([any(), any().count(2)]));
    "cancel", "cancel-watch", "watchers", Need::Watcher => 0; HoldWatch(any()), 1000; CancelWatch(any()), 1000; Heal;
    "cancel twice", "cancel-watch", "watchers", Need::Watcher
        => 0; HoldWatch(any()), 1000; CancelWatch(any().count(2)), 1000; Heal;
    "lag", "delay-watch", "watchers", Need::Watcher => 0; DelayWatch(Duration::from_millis(300), any()), 1000; Heal;
    "pass", "compact", "watchers", Need::Watcher
        => 0; HoldWatch(any()), draw.pick([1000, 3000, 6000]); CompactWatch(any());
    "compact", "compact", "watchers", Need::Nothing => 0; Compact;
    "lease", "hold-renewals", "sessions", SHORT_LEASE => 0; HoldRenewals(draw.leases().into());
    "token", "expire-tokens", "sessions", Need::Token => 0; ExpireTokens;
    "outage", LONG, LONG, Need::Nothing => 0; draw.outage(), 30_000; Heal, 30_000; Restart(All);
    "revoke", "expire-lease", OPERATOR, Need::Lease(Duration::MAX) => 0; ExpireLease(draw.pick(["one", "all"]).into());
    "restore", "restore-snapshot", OPERATOR, Need::OwnMembers => 0; SaveSnapshot, 2000; RestoreSnapshot;
};

fn any() -> Selector {
    Selector::default()
}

impl Draw<'_> {
    fn pick<T, const N: usize>(&mut self, choices: [T; N]) -> T {
        Vec::from(choices).swap_remove(self.random.below(N))
    }

    /// One of several clients, or all.
    fn client(&mut self) -> String {
        let clients = &self.program.clients;
        let one = clients.get(self.random.below(clients.len() + 1)).filter(|_| clients.len() > 1);
        one.map_or("all", |name| name).to_owned()
    }

    /// A rare kind of writes gets as many faults as a frequent one.
    fn write(&mut self) -> Selector {
        let writes = &self.program.writes;
        let one = writes.get(self.random.below(writes.len())).filter(|_| writes.len() > 1);
        one.cloned().unwrap_or_default()
    }

    /// One lease, or all if they expire in time.
    fn leases(&mut self) -> &'static str {
        let are_short = matches!(self.need, Need::Lease(ttl) if self.program.longest_ttl <= ttl);
        self.pick(["one", if are_short { "all" } else { "one" }])
    }

    fn loss(&mut self) -> Action {
        let losses: [fn(_) -> Action; 3] = [Kill, Pause, Isolate];
        self.pick(losses)(Member(self.program.member))
    }

    fn outage(&mut self) -> Action {
        let client = self.client();
        self.pick([Kill(All), IsolateClient(client), Pause(All)])
    }
}

/// Only a theme has these faults, because one takes a whole round.
const LONG: &str = "long-outage";
/// This fault is long too. It ends the round with faults of members, and each round without a theme.
const LOSS: &str = "lose-member";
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
/// # use kvorum_testing::schedule::Faults;
///
/// assert!("requests,kill".parse::<Faults>()?.contains("lose-response"));
/// assert!(!"-members".parse::<Faults>()?.contains("kill"));
/// # Ok::<(), kvorum_testing::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Faults(BTreeSet<&'static str>);

impl Default for Faults {
    fn default() -> Faults {
        Faults(
            FAULTS.iter().filter(|fault| fault.group != OPERATOR).map(|fault| fault.kind).collect(),
        )
    }
}

impl Faults {
    /// The groups, each with its kinds.
    pub fn groups() -> Vec<(&'static str, Vec<&'static str>)> {
        let group = |faults: &[Fault]| {
            let mut kinds: Vec<_> = faults.iter().map(|fault| fault.kind).collect();
            kinds.dedup();
            Some((faults.first()?.group, kinds))
        };
        FAULTS.chunk_by(|one, other| one.group == other.group).filter_map(group).collect()
    }

    /// Whether it has this kind.
    pub fn contains(&self, kind: &str) -> bool {
        self.0.contains(kind)
    }
}

impl FromStr for Faults {
    type Err = Error;

    fn from_str(text: &str) -> Result<Faults, Error> {
        let table: Vec<_> = FAULTS.iter().map(|fault| (fault.kind, fault.group)).collect();
        select(text, &table, Faults::default().0).map(Faults)
    }
}

/// The kinds that the text of [`Faults`] selects from a table of kinds and their groups.
pub(crate) fn select(
    text: &str,
    table: &[(&'static str, &'static str)],
    mut selected: BTreeSet<&'static str>,
) -> Result<BTreeSet<&'static str>, Error> {
    let words = words(text);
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

/// The names in a list for [`select`], with their signs.
pub(crate) fn words(text: &str) -> Vec<String> {
    let words = text.split(|char: char| char.is_whitespace() || ",\"'\u{feff}".contains(char));
    words.filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

/// Chooses one fault after the other.
pub(super) struct Mix {
    faults: Vec<&'static Fault>,
    random: Rng,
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
            faults: FAULTS.iter().filter(|fault| faults.contains(fault.kind)).collect(),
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
        program: impl FnOnce() -> Program,
        has: impl Fn(Need) -> bool,
    ) -> Option<(Timed, Need, Duration)> {
        if self.began.is_none() {
            self.begin_round(now);
        }
        let lasted = now.saturating_sub(self.began.unwrap_or(now));
        let (chosen, calm) = if lasted < ROUND {
            let chosen = self.next_of_round(&has)?;
            (Some(chosen), Duration::from_millis(self.random.pick(&GAPS)))
        } else {
            let last = self.last_of_round(lasted, &has);
            (last.map(|fault| (fault, fault.need)), self.end_round())
        };
        let Some((fault, need)) = chosen else { return Some((Vec::new(), Need::Nothing, calm)) };
        let program = &program();
        Some(((fault.actions)(&mut Draw { random: &mut self.random, program, need }), need, calm))
    }

    /// The fault of the theme if it is due, or another one.
    fn next_of_round(&mut self, has: &impl Fn(Need) -> bool) -> Option<(&'static Fault, Need)> {
        if let Some((theme, need)) = self.due_theme()
            && has(need)
        {
            self.since_theme = Some(0);
            return Some((theme, need));
        }
        let fault = self.other(has)?;
        self.since_theme = self.since_theme.map(|since| since + 1);
        Some((fault, fault.need))
    }

    fn due_theme(&self) -> Option<(&'static Fault, Need)> {
        let theme = self.theme?;
        match self.since_theme {
            None if theme.need == SHORT_LEASE => Some((theme, LONG_LEASE)),
            Some(since) if since < BETWEEN => None,
            _ => Some((theme, theme.need)),
        }
    }

    /// The loss of a member, the fault of the theme, or none.
    fn last_of_round(
        &self,
        lasted: Duration,
        has: &impl Fn(Need) -> bool,
    ) -> Option<&'static Fault> {
        let may_lose_member = self.theme.is_none() || self.names().contains(&"kill");
        let loss = self.faults.iter().find(|fault| fault.kind == LOSS);
        if may_lose_member
            && let Some(loss) = loss
            && has(loss.need)
        {
            return Some(loss);
        }
        self.theme.filter(|theme| lasted < ROUND_MAX && has(theme.need))
    }

    /// Returns the calm that follows the round.
    fn end_round(&mut self) -> Duration {
        let calm = if self.rounds.is_multiple_of(3) { LONG_CALM } else { CALM };
        self.began = None;
        self.rounds += 1;
        calm
    }

    fn names(&self) -> &'static [&'static str] {
        THEMES
            .get((self.seed.wrapping_add(self.rounds) % THEMES.len() as u64) as usize)
            .copied()
            .unwrap_or_default()
    }

    fn begin_round(&mut self, now: Duration) {
        let named = |name: &&str| self.faults.iter().copied().find(|fault| fault.name == *name);
        let (theme, first) =
            (self.names().first().and_then(named), self.names().iter().skip(1).filter_map(named));
        let queue: VecDeque<_> = first.collect();
        // The user has asked for the faults of an operator.
        let is_chosen =
            |fault: &&&Fault| fault.group == OPERATOR || fault.is_short() && self.random.one_in(2);
        self.subset = self.faults.iter().filter(is_chosen).copied().collect();
        (self.began, self.theme, self.queue, self.since_theme) = (Some(now), theme, queue, None);
    }

    /// The next fault that has what it needs. If the subset has none, any will do.
    fn other(&mut self, has: &impl Fn(Need) -> bool) -> Option<&'static Fault> {
        let short: Vec<_> = self.faults.iter().copied().filter(|fault| fault.is_short()).collect();
        let all = if short.is_empty() { self.faults.clone() } else { short };
        for mut more in [Vec::new(), self.subset.clone(), all] {
            more.retain(|fault| self.queue.iter().all(|next| next.name != fault.name));
            while !more.is_empty() {
                self.queue.push_back(more.swap_remove(self.random.below(more.len())));
            }
            if let Some(index) = self.queue.iter().position(|fault| has(fault.need)) {
                return self.queue.remove(index);
            }
        }
        None
    }
}

impl Schedule {
    /// The default mix of faults, for about an hour, as it is for a program that has watchers, leases and tokens.
    /// [`Run::mix`](super::run::Run::mix) adapts it to the program. The cluster needs a named client
    /// ([`Cluster::add_client`](crate::Cluster::add_client)).
    #[expect(clippy::expect_used, reason = "a test reads all of its steps")]
    pub fn mix(seed: u64, members: usize) -> Schedule {
        let (mut mix, mut text) = (Mix::new(seed, &Faults::default()), String::new());
        let has = |need| match need {
            Need::Followers => members > 1,
            Need::Spare => members > 2,
            _ => true,
        };
        let mut calm = mix.first_calm();
        let mut now = calm;
        while let Some((actions, _, after)) =
            mix.next(now, Program::default, has).filter(|_| now < LENGTH)
        {
            if let Some((length, _)) = actions.last() {
                let pause = std::mem::take(&mut calm).as_millis();
                text.push_str(&format!("after {pause}ms: {}\n", written(&actions)));
                now += *length;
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
            let (actions, _, calm) = mix.next(now, Program::default, |_| true).unwrap();
            text.push_str(&format!("at {now:?}: {}\n", written(&actions)));
            now += calm + actions.last().map_or(Duration::ZERO, |(length, _)| *length);
        }
        text
    }

    #[test]
    fn five_seeds_in_a_row_have_the_faults_that_find_most_bugs() {
        let all: Vec<String> = (0..10).map(|seed| first_round(seed) + "\n").collect();
        for (first, rounds) in all.windows(5).map(<[String]>::concat).enumerate() {
            for fault in [
                "at 0ns: lose-response\n",
                "compact-watch",
                "cancel-watch count=2",
                "hold-renewals",
                "expire-tokens",
                "fail-request leader-changed",
                ": isolate ",
                "after 30000ms",
                "m1, after 40000ms",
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
            ("long-outage", Some("30000ms")),
            ("operator", Some("snapshot")),
        ] {
            for seed in 0..5 {
                let mut mix = Mix::new(seed, &faults.parse().unwrap());
                let next = mix.next(Duration::ZERO, Program::default, |need| {
                    [Need::Nothing, Need::OwnMembers].contains(&need)
                });
                assert_eq!(next.is_some(), first.is_some(), "{faults}");
                assert!(
                    next.zip(first)
                        .is_none_or(|((actions, ..), part)| written(&actions).contains(part))
                );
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
