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
mod replay;
pub(super) mod run;

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

pub use self::mix::Faults;
pub(super) use self::mix::{select, words};
#[doc(hidden)]
pub use self::replay::RecordedStep;
use crate::config::{closest, parse_duration};
use crate::random::Rng;
use crate::testing::actions::method::Methods;
use crate::testing::actions::{Action, InvalidAction, Meets, Target, occasion};
use crate::testing::faults::layer::Point;

/// The most actions of a schedule. It limits the memory of a run and the size of its report.
const MAX_EVENTS: u128 = 10_000;

/// How a step can begin, for error texts.
const STARTS: &str = "`at 70s:`, `then:`, `after 10s:`, `at the third write:`, `every 10s for 1m:` or `random every 5s for 1m:`";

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

/// What [`list`] reads.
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

/// Creates an action with random members.
type Fault = fn(&mut Random) -> Action;

/// What `random` accepts without a member.
const FAULTS: &[(&str, Fault)] = &[
    ("kill", |random| Action::Kill(random.member())),
    ("stop", |random| Action::Stop(random.member())),
    ("pause", |random| Action::Pause(random.member())),
    ("isolate", |random| Action::Isolate(random.member())),
    ("partition", Random::partition),
    ("cut", |random| {
        let (from, to) = random.two_members();
        Action::Cut { from, to }
    }),
    ("delay-network", |random| Action::DelayNetwork(random.member(), random.delay())),
    ("delay-disk", |random| Action::DelayDisk(random.member(), random.delay())),
    ("fail-disk", |random| Action::FailDisk(random.member())),
    ("fill-disk", |random| Action::FillDisk(random.member())),
    ("move-leader", |random| Action::MoveLeader(random.member())),
];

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

impl FromStr for Schedule {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Schedule, InvalidSchedule> {
        let text = text.trim_start_matches('\u{feff}');
        let mut schedule = Schedule {
            text: text.trim().to_owned(),
            seed: 1,
            steps: Vec::new(),
            awaiting: Vec::new(),
            has_end: false,
            end: Duration::ZERO,
        };
        let mut earliest_end = Duration::ZERO;
        let (mut count, mut follows_request) = (0, false);
        for (index, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default();
            for step in line.split(';').map(unquoted).filter(|step| !step.is_empty()) {
                let invalid =
                    |reason| InvalidSchedule { line: index + 1, step: step.to_owned(), reason };
                match setting(step).map_err(invalid)? {
                    Some(Setting::Seed(seed)) => schedule.seed = seed,
                    Some(Setting::End(end)) => (earliest_end, schedule.has_end) = (end, true),
                    None if schedule
                        .add_awaiting(step, &mut follows_request)
                        .map_err(invalid)? => {}
                    None => {
                        let step = Step::parse(index + 1, step, schedule.end).map_err(invalid)?;
                        count += step.count();
                        if count > MAX_EVENTS {
                            return Err(step.invalid(format!(
                                "the schedule has more than {MAX_EVENTS} actions; use a longer \
                                 interval after `every` or a shorter time after `for`"
                            )));
                        }
                        schedule.end = step.end().max(schedule.end);
                        schedule.steps.push(step);
                    }
                }
            }
        }
        schedule.end = schedule.end.max(earliest_end);
        Ok(schedule)
    }
}

impl Schedule {
    /// Reads a step that waits for a request, or that follows such a step. Returns whether it is one.
    fn add_awaiting(&mut self, text: &str, follows_request: &mut bool) -> Result<bool, String> {
        let (when, what) = text.split_once(':').unwrap_or_default();
        let words: Vec<&str> = when.split_whitespace().collect();
        let is_during = words.first().is_some_and(|word| word.eq_ignore_ascii_case("during"));
        let point =
            words.split_first().filter(|(at, _)| is_during || at.eq_ignore_ascii_case("at"));
        if let Some(point) = point.and_then(|(_, words)| Point::read(words)) {
            if self.awaiting.len() as u128 >= MAX_EVENTS {
                return Err(format!(
                    "more than {MAX_EVENTS} steps wait for a request; use a probability"
                ));
            }
            let (point, mut actions) = (point?, list(what)?);
            if let Some((_, action)) = actions.first_mut().filter(|_| !is_during) {
                if let (Action::FailRequest(error, _), [methods]) =
                    (&*action, &point.requests.methods[..])
                    && *methods != Methods::Any
                {
                    occasion::check(error, Some(methods)).map_err(|reason| {
                        reason.replace("leave out the method", "name another request")
                    })?;
                }
                aim(action, &point);
            }
            self.awaiting.push(Awaiting { text: text.to_owned(), point, is_during, actions });
            *follows_request = true;
            return Ok(true);
        }
        let Some(last) = self.awaiting.last_mut().filter(|_| *follows_request) else {
            return Ok(false);
        };
        let step =
            Step::parse(0, text, last.actions.last().map_or(Duration::ZERO, |(time, _)| *time))?;
        *follows_request = step.follows;
        match (step.follows, step.repeat, step.actions) {
            (false, ..) => return Ok(false),
            (true, None, Actions::Listed(more)) => {
                last.actions.extend(
                    more.into_iter().map(|(time, one)| (step.start.saturating_add(time), one)),
                );
            }
            _ => {
                return Err(
                    "`every` cannot follow a request; begin this step with `at 10s`".to_owned()
                );
            }
        }
        Ok(true)
    }
}

/// Lets a fault of requests meet the request at a point. Without a method, it would wait for a write.
fn aim(action: &mut Action, point: &Point) {
    if let Some(requests) = action.requests().filter(|requests| requests.methods.is_empty()) {
        let selects_reads = |methods: &&Methods| methods.only_reads() || **methods == Methods::Any;
        requests.methods.extend(point.requests.methods.iter().filter(selects_reads).cloned());
    }
}

/// A line that is no step.
enum Setting {
    Seed(u64),
    End(Duration),
}

/// Reads `seed 7`, `seed: 7`, `seed = 7`, `end 3m` and `end at 3m`.
fn setting(text: &str) -> Result<Option<Setting>, String> {
    let text = text.to_lowercase().replace([':', '='], " ");
    let mut words = Words::new(&text);
    match words.next() {
        Some("seed") => {
            let seed = words.next().and_then(|word| word.parse().ok());
            let seed = seed.filter(|_| words.next().is_none());
            seed.map(|seed| Some(Setting::Seed(seed)))
                .ok_or_else(|| "write the seed as one whole number: `seed 7`".to_owned())
        }
        Some("end") => {
            words.next_if("at");
            let end = words.duration("end at")?;
            match words.next() {
                None => Ok(Some(Setting::End(end))),
                Some(word) => Err(format!("`{word}` is too much; write `end at 3m`")),
            }
        }
        _ => Ok(None),
    }
}

impl Step {
    /// Reads a step. `previous_end` is the time to which `then` and `after` refer.
    fn parse(line: usize, text: &str, previous_end: Duration) -> Result<Step, String> {
        let Some((when, what)) = text.split_once(':') else {
            return Err(format!(
                "a colon must separate the time and the action, as in `at 70s: heal`; a step \
                 begins with {STARTS}"
            ));
        };
        let when = when.to_lowercase().replace(',', " ");
        let mut words = Words::new(&when);
        let (mut start, mut is_random, mut follows) = (None, false, false);
        let (mut interval, mut length) = (None, None);
        while let Some(word) = words.next() {
            follows = match word {
                "at" => false,
                "then" | "after" => true,
                _ => follows,
            };
            match word {
                "at" => start = Some(words.duration("at")?),
                "then" => start = Some(previous_end),
                "after" => start = Some(previous_end.saturating_add(words.duration("after")?)),
                "every" => interval = Some(words.duration("every")?),
                "for" => length = Some(words.duration("for")?),
                "random" => is_random = true,
                _ => {
                    let known = ["at", "then", "after", "every", "for", "random"];
                    let meant = closest(word, known);
                    let meant = meant.map(|meant| format!("did you mean `{meant}`? "));
                    let meant = meant.unwrap_or_default();
                    return Err(format!(
                        "`{word}` is unknown here; {meant}A step begins with {STARTS}"
                    ));
                }
            }
        }
        let repeat = match (interval, length) {
            (None, None) => None,
            (Some(interval), Some(length)) => Some((interval, times(interval, length)?)),
            (Some(_), None) => {
                return Err("`every` needs an end: add `for 1m` before the colon".to_owned());
            }
            (None, Some(_)) => {
                return Err(
                    "`for` needs an interval, as in `every 10s for 1m:`. To end a fault, add \
                            `, after 5s heal` or `, after 5s restart all`"
                        .to_owned(),
                );
            }
        };
        if start.is_none() && repeat.is_none() && !is_random {
            return Err(format!("the time is missing; a step begins with {STARTS}"));
        }
        let actions = match (is_random, repeat) {
            (true, None) => {
                return Err("`random` needs an interval: `random every 5s for 1m:`".to_owned());
            }
            (true, Some(_)) => Actions::Random(choices(what)?),
            (false, _) => Actions::Listed(list(what)?),
        };
        let start = start.unwrap_or_default();
        Ok(Step { line, text: text.to_owned(), start, follows, repeat, actions })
    }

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

/// How often something happens that happens every `interval` for `length`.
fn times(interval: Duration, length: Duration) -> Result<u32, String> {
    if interval.is_zero() {
        return Err("the interval after `every` must be longer than 0".to_owned());
    }
    if length < interval {
        return Err("the time after `for` is shorter than the interval after `every`, so nothing \
                    would happen; use a longer one"
            .to_owned());
    }
    // More than this is refused anyway.
    Ok(u32::try_from(length.as_nanos() / interval.as_nanos()).unwrap_or(u32::MAX))
}

/// The actions after the colon, as they were separated by commas. A comma can also be part of an
/// action (`partition m1,m2 m3`): then a member follows it.
fn pieces(text: &str) -> Result<Vec<String>, String> {
    let mut pieces: Vec<String> = Vec::new();
    for piece in text.split(',').map(str::trim) {
        let is_member =
            piece.split_whitespace().next().is_some_and(|word| word.parse::<Target>().is_ok());
        match pieces.last_mut() {
            Some(last) if is_member => {
                last.push(',');
                last.push_str(piece);
            }
            _ if piece.is_empty() => {}
            _ => pieces.push(piece.to_owned()),
        }
    }
    if pieces.is_empty() {
        return Err("an action must follow the colon, as in `at 70s: kill leader`".to_owned());
    }
    Ok(pieces)
}

/// Reads `kill leader, after 2s restart all`.
fn list(text: &str) -> Result<Timed, String> {
    let mut time = Duration::ZERO;
    let mut actions = Vec::new();
    for piece in pieces(text)? {
        let mut words = Words::new(&piece);
        words.next_if("then");
        if words.next_if("after") {
            time = time.saturating_add(words.duration("after")?);
        }
        let action: Action =
            words.rest().parse().map_err(|error: InvalidAction| error.to_string())?;
        actions.push((time, action));
    }
    Ok(actions)
}

/// Reads `kill, pause leader, isolate`.
fn choices(text: &str) -> Result<Vec<Choice>, String> {
    let choice = |piece: String| {
        let lower = piece.to_lowercase();
        let name = lower.split_whitespace().collect::<Vec<_>>().join("-");
        if let Some((_, fault)) = FAULTS.iter().find(|(fault, _)| *fault == name) {
            return Ok(Choice::Drawn(*fault));
        }
        if lower.starts_with("after ") || lower.starts_with("then ") {
            return Err(
                "a random fault ends by itself before the next one; list only faults".to_owned()
            );
        }
        piece.parse::<Action>().map(Choice::Listed).map_err(|error| {
            let names = FAULTS.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
            format!("{error}. For a random member, write one of: {names}")
        })
    };
    pieces(text)?.into_iter().map(choice).collect()
}

/// A step without the spaces and quotes around it.
fn unquoted(text: &str) -> &str {
    text.trim_matches(|char: char| char.is_whitespace() || matches!(char, '"' | '\''))
}

/// The words of a text, from which durations are read.
struct Words<'a>(std::iter::Peekable<std::str::SplitWhitespace<'a>>);

impl<'a> Words<'a> {
    fn new(text: &'a str) -> Words<'a> {
        Words(text.split_whitespace().peekable())
    }

    fn next(&mut self) -> Option<&'a str> {
        self.0.next()
    }

    /// Whether the next word is this one, which is then read.
    fn next_if(&mut self, word: &str) -> bool {
        self.0.next_if(|next| next.eq_ignore_ascii_case(word)).is_some()
    }

    fn rest(self) -> String {
        self.0.collect::<Vec<_>>().join(" ")
    }

    /// Reads `10s` or `10 s`, which must follow `before`.
    fn duration(&mut self, before: &str) -> Result<Duration, String> {
        let example = "write it like 500ms, 10s or 1m30s";
        let Some(word) = self.0.next() else {
            return Err(format!("a duration must follow `{before}`; {example}"));
        };
        let mut text = word.to_lowercase();
        if text.ends_with(|char: char| char.is_ascii_digit())
            && let Some(unit) =
                self.0.next_if(|word| ["ms", "s", "m", "h"].contains(&&*word.to_lowercase()))
        {
            text.push_str(&unit.to_lowercase());
        }
        parse_duration(&text).map_err(|_| format!("`{text}` is not a duration; {example}"))
    }
}

/// Random choices that depend on the seed only.
struct Random {
    numbers: Rng,
    members: usize,
}

impl Random {
    fn member(&mut self) -> Target {
        Target::Member(self.numbers.below(self.members))
    }

    /// Two members. They differ if the cluster has two.
    fn two_members(&mut self) -> (Target, Target) {
        let from = self.numbers.below(self.members);
        let distance = 1 + self.numbers.below(self.members - 1);
        (Target::Member(from), Target::Member((from + distance) % self.members))
    }

    /// Cuts off a minority: one member of three, up to two of five.
    fn partition(&mut self) -> Action {
        let (first, size) =
            (self.numbers.below(self.members), 1 + self.numbers.below((self.members - 1) / 2));
        let is_cut_off = |index: &usize| (index + self.members - first) % self.members < size;
        let (minority, majority): (Vec<usize>, Vec<usize>) =
            (0..self.members).partition(is_cut_off);
        let groups = [majority, minority].into_iter().filter(|group| !group.is_empty());
        let group = |group: Vec<usize>| group.into_iter().map(Target::Member).collect();
        Action::Partition(groups.map(group).collect())
    }

    fn delay(&mut self) -> Duration {
        Duration::from_millis(10 * (1 + self.numbers.below(20) as u64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The events as text: `10s kill leader`.
    fn events(text: &str) -> Vec<String> {
        let schedule: Schedule = text.parse().unwrap();
        let events = schedule.events(3).unwrap();
        events.iter().map(|event| format!("{:?} {}", event.at, event.action)).collect()
    }

    fn error(text: &str) -> String {
        let schedule = text.parse::<Schedule>();
        schedule.and_then(|schedule| schedule.events(3)).unwrap_err().to_string()
    }

    #[test]
    fn steps_give_actions_in_the_order_of_time() {
        let text = "every 10s for 30s: kill leader, after 2s restart all\n\
                    at 15s: partition m1,m2 m3\nat 16s: heal";
        let expected = [
            "10s kill leader",
            "12s restart all",
            "15s partition m1,m2 m3",
            "16s heal",
            "20s kill leader",
            "22s restart all",
            "30s kill leader",
            "32s restart all",
        ];
        assert_eq!(events(text), expected);
        assert_eq!(text.parse::<Schedule>().unwrap().end(), Duration::from_secs(32));
    }

    #[test]
    fn a_step_can_follow_the_end_of_the_one_before() {
        let text = "every 1s for 2s: kill m1, after 500ms restart m1; then: isolate m2; \
                    after 1s every 1s for 1s: heal; end at 1m";
        let expected = [
            "1s kill m1",
            "1.5s restart m1",
            "2s kill m1",
            "2.5s restart m1",
            "2.5s isolate m2",
            "4.5s heal",
        ];
        assert_eq!(events(text), expected);
        assert_eq!(text.parse::<Schedule>().unwrap().end(), Duration::from_secs(60));
    }

    #[test]
    fn a_step_can_wait_for_a_request() {
        let text = "AT the 2nd Write below /A/: kill leader, after 1s restart all; after 2s: compact; at 1s: heal";
        let schedule: Schedule = text.parse().unwrap();
        let [step] = &schedule.awaiting[..] else { panic!("{schedule:?}") };
        assert_eq!(step.point.to_string(), "the 2nd write below /A/");
        assert_eq!(step.actions.last(), Some(&(Duration::from_secs(3), Action::Compact)));
        assert_eq!(events(text), ["1s heal"]);
        assert!(schedule.has_faults() && !"at 1s: heal".parse::<Schedule>().unwrap().has_faults());
        let aimed: Schedule = "at get 1: lose-response".parse().unwrap();
        assert_eq!(aimed.awaiting[0].actions[0].1.to_string(), "lose-response method=range");
        assert!(error("at put 1: fail-request leader-changed").contains("only to reads"));
        assert!(error("at the write soon: heal").contains("`soon` is no number"));
        assert!(
            error("at read 1: heal; then every 1s for 1s: heal")
                .contains("cannot follow a request")
        );
    }

    #[test]
    fn input_is_accepted_as_people_type_and_save_it() {
        let text = "\u{feff}# a comment\r\n\r\n  SEED: 7\r\n'Every 10 s for 1M : Kill Leader'  # why\r\n\
                    \"at 70s: partition M1, 2  m3, then after 2 s heal\"\r\n";
        let schedule: Schedule = text.parse().unwrap();
        assert_eq!(schedule.seed(), 7);
        let events = events(text);
        assert_eq!(events.len(), 8);
        assert_eq!(events[5..], ["60s kill leader", "70s partition m1,m2 m3", "72s heal"]);
        assert!("".parse::<Schedule>().unwrap().events(3).unwrap().is_empty());
    }

    #[test]
    fn the_seed_decides_the_random_faults() {
        let names: Vec<&str> = FAULTS.iter().map(|(name, _)| *name).collect();
        let text = format!("random every 5s for 5m: {}", names.join(", "));
        let schedule: Schedule = text.parse().unwrap();
        let of_seed = |seed| schedule.clone().with_seed(seed).events(5).unwrap();
        assert_eq!(of_seed(3), of_seed(3));
        assert_ne!(of_seed(3), of_seed(4));
        // All kinds of faults occur, and each one ends before the next begins.
        let events = of_seed(3);
        for (name, _) in FAULTS {
            assert!(
                events.iter().any(|event| event.action.to_string().starts_with(name)),
                "{name}"
            );
        }
        let mut broken = 0;
        for event in &events {
            broken = if event.action.repair().is_some() { broken + 1 } else { 0 };
            assert!(broken <= 1, "{events:?}");
        }
        // The text of each event is an action, and works for clusters of any size.
        for members in 1..6 {
            for event in schedule.events(members).unwrap() {
                assert_eq!(event.action.to_string().parse(), Ok(event.action));
            }
        }
    }

    #[test]
    fn a_random_partition_leaves_a_majority() {
        for members in 3..8 {
            let mut random = Random { numbers: Rng::new(1), members };
            for _ in 0..50 {
                let Action::Partition(groups) = random.partition() else { panic!() };
                assert_eq!(groups.concat().len(), members);
                assert!(groups[0].len() * 2 > members && !groups[1].is_empty(), "{groups:?}");
            }
        }
    }

    #[test]
    fn an_error_names_the_line_and_what_is_possible() {
        for (text, parts) in [
            (
                "at 1s: heal\nevry 10s for 1m: heal",
                vec!["line 2", "`evry", "did you mean `every`?"],
            ),
            ("at 1s heal", vec!["line 1", "colon", "at 70s: heal"]),
            ("heal", vec!["colon"]),
            (": heal", vec!["the time is missing", "at 70s"]),
            ("at 1s:", vec!["an action must follow"]),
            ("at 1s: kil leader", vec!["did you mean kill?"]),
            ("at soon: heal", vec!["`soon` is not a duration", "10s"]),
            ("at 70: heal", vec!["`70` is not a duration", "10s"]),
            ("at: heal", vec!["a duration must follow `at`"]),
            ("every 10s: heal", vec!["add `for 1m`"]),
            ("every 0s for 1m: heal", vec!["longer than 0"]),
            ("every 10s for 5s: heal", vec!["nothing would happen"]),
            ("every 1ms for 1h: heal", vec!["more than 10000 actions"]),
            ("for 5s: isolate m1", vec!["every 10s for 1m", "after 5s heal"]),
            ("random: kill", vec!["random every 5s for 1m"]),
            (
                "random every 5s for 1m: explode",
                vec!["no action \"explode\"", "one of: kill, stop"],
            ),
            ("random every 5s for 1m: kill, after 1s heal", vec!["ends by itself"]),
            ("seed x", vec!["seed 7"]),
            ("end soon", vec!["not a duration"]),
            ("at 1s: kill m4", vec!["there is no m4", "m1 to m3"]),
            ("at 1s: partition m1,m2 m9", vec!["there is no m9"]),
        ] {
            let error = error(text);
            for part in parts {
                assert!(error.contains(part), "{text}: {error}");
            }
        }
        assert_eq!(events("at 1s: add-member, after 1s kill m4").len(), 2);
    }
}
