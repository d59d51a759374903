//! Reads the text of a schedule. The parent module describes the syntax.

use std::str::FromStr;
use std::time::Duration;

use kvorum_server::config::{closest, parse_duration};

use super::random::FAULTS;
use super::{Actions, Awaiting, Choice, InvalidSchedule, Schedule, Step, Timed, aim};
use crate::actions::method::Methods;
use crate::actions::{Action, InvalidAction, Target, occasion};
use crate::faults::layer::Point;

/// The most actions of a schedule. It limits the memory of a run and the size of its report.
const MAX_EVENTS: u128 = 10_000;

/// How a step can begin, for error texts.
const STARTS: &str = "`at 70s:`, `then:`, `after 10s:`, `at the third write:`, `every 10s for 1m:` or `random every 5s for 1m:`";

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
