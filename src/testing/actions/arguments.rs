//! The kinds of arguments that actions have, and how each is read and written.

use std::collections::VecDeque;
use std::fmt;
use std::mem::take;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_server::config::parse_duration;

use crate::actions::occasion::needs_method;
use crate::actions::selector::{Selector, escaped, unescaped, unknown};

/// Which member an action is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// `leader`: the current leader. If there is none, the action waits for one, or fails at once if
    /// there can be none.
    Leader,
    /// `follower`: the first running member that does not lead.
    Follower,
    /// `m2` or `2`: the member with this index. Indexes start from 0, names from `m1`.
    Member(usize),
    /// `all`: each member to which the action can apply.
    All,
}

/// Why a text is not an action.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAction(pub(super) String);

/// What follows the name of an action, and was not read yet.
pub(super) struct Words<'a> {
    text: &'a str,
    /// In lower case.
    words: VecDeque<String>,
    options: Vec<(String, &'a str)>,
    /// The error for too few or too many words.
    wrong: InvalidAction,
}

impl<'a> Words<'a> {
    pub(super) fn new(text: &'a str, wrong: InvalidAction) -> Words<'a> {
        let (mut words, mut options) = (VecDeque::new(), Vec::new());
        let mut written = text.split_whitespace();
        while let Some(word) = written.next() {
            let flag = word.strip_prefix("--");
            let option = flag.unwrap_or(word).split_once('=');
            match option.or_else(|| Some((flag?, written.next().unwrap_or_default()))) {
                Some((name, value)) => options.push((name.to_lowercase(), value)),
                None => words.extend(word.split(['/', '"', '\'']).map(str::to_lowercase)),
            }
        }
        words.retain(|word| !word.is_empty());
        Words { text, words, options, wrong }
    }

    /// Checks that all was read.
    pub(super) fn end(self) -> Result<(), InvalidAction> {
        if self.words.is_empty() && self.options.is_empty() { Ok(()) } else { Err(self.wrong) }
    }

    fn word(&mut self) -> Result<String, InvalidAction> {
        self.words.pop_front().ok_or_else(|| self.wrong.clone())
    }

    /// The next word, up to a dash. The dash of a negative number stays, so that the number is refused.
    fn part(&mut self) -> Result<String, InvalidAction> {
        let mut word = self.word()?;
        if !word.trim_start_matches('-').starts_with(|char: char| char.is_ascii_digit()) {
            word = word.trim_start_matches('-').to_owned();
        }
        let Some((part, rest)) = word.split_once('-').filter(|(part, _)| !part.is_empty()) else {
            return Ok(word);
        };
        if !rest.is_empty() {
            self.words.push_front(rest.to_owned());
        }
        Ok(part.to_owned())
    }

    /// All words. There must be one.
    fn rest(&mut self) -> Result<String, InvalidAction> {
        let first = self.word()?;
        Ok(self.words.drain(..).fold(first, |rest, word| format!("{rest} {word}")))
    }
}

/// A kind of argument.
pub(super) trait Argument {
    fn read(words: &mut Words<'_>) -> Result<Self, InvalidAction>
    where
        Self: Sized;

    /// What `read` reads.
    fn text(&self) -> String;

    /// The members that it names.
    fn targets(&self) -> Vec<Target> {
        Vec::new()
    }
}

impl Argument for Target {
    fn read(words: &mut Words<'_>) -> Result<Target, InvalidAction> {
        words.part()?.parse()
    }

    fn text(&self) -> String {
        self.to_string()
    }

    fn targets(&self) -> Vec<Target> {
        vec![*self]
    }
}

/// The groups of a partition. Nobody can be in two of them.
impl Argument for Vec<Vec<Target>> {
    fn read(words: &mut Words<'_>) -> Result<Self, InvalidAction> {
        let text = words.rest()?.replace('-', " ");
        let text = text.split(',').map(str::trim).collect::<Vec<_>>().join(",");
        let mut groups = Self::new();
        for group in text.split_whitespace() {
            let group: Vec<Target> = group.split(',').map(str::parse).collect::<Result<_, _>>()?;
            if let Some(member) = groups.iter().flatten().find(|member| group.contains(member)) {
                return Err(InvalidAction(format!(
                    "{member} is in two groups of the partition; name each member once, as in \
                     `partition m1,m2 m3`"
                )));
            }
            groups.push(group);
        }
        Ok(groups)
    }

    fn text(&self) -> String {
        let group =
            |group: &Vec<Target>| group.iter().map(Target::text).collect::<Vec<_>>().join(",");
        self.iter().map(group).collect::<Vec<_>>().join(" ")
    }

    fn targets(&self) -> Vec<Target> {
        self.concat()
    }
}

impl Argument for Duration {
    fn read(words: &mut Words<'_>) -> Result<Duration, InvalidAction> {
        let text = words.part()?;
        parse_duration(&text).map_err(|reason| {
            InvalidAction(format!(
                "{text:?} is not a duration ({reason}); write it like 200ms or 30s"
            ))
        })
    }

    fn text(&self) -> String {
        match self.subsec_nanos() {
            0 => format!("{}s", self.as_secs()),
            nanos if nanos % 1_000_000 == 0 => format!("{}ms", self.as_millis()),
            nanos if nanos % 1_000 == 0 => format!("{}us", self.as_micros()),
            _ => format!("{}ns", self.as_nanos()),
        }
    }
}

/// The name of a client.
impl Argument for String {
    fn read(words: &mut Words<'_>) -> Result<String, InvalidAction> {
        words.word()
    }

    fn text(&self) -> String {
        self.clone()
    }
}

/// A key: the whole text, with its case and its slashes.
impl Argument for Bytes {
    fn read(words: &mut Words<'_>) -> Result<Bytes, InvalidAction> {
        let key = unescaped(words.text.strip_prefix("key=").unwrap_or(words.text));
        (words.words, words.options) = Default::default();
        if key.is_empty() { Err(words.wrong.clone()) } else { Ok(key) }
    }

    fn text(&self) -> String {
        escaped(self)
    }
}

impl Argument for Selector {
    fn read(words: &mut Words<'_>) -> Result<Selector, InvalidAction> {
        let mut options = take(&mut words.options).into_iter();
        let selector =
            options.try_fold(Selector::default(), |all, (name, value)| all.with(&name, value));
        selector.and_then(|all| all.check_method().map(|()| all)).map_err(InvalidAction)
    }

    fn text(&self) -> String {
        self.to_string().trim_start().to_owned()
    }
}

/// The error of etcd with this text, or the only one that has these words.
impl Argument for Error {
    fn read(words: &mut Words<'_>) -> Result<Error, InvalidAction> {
        let text = words.rest()?;
        // No text of etcd has the word "timeout".
        let written = dashed(&text).replace("timeout", "request-timed-out");
        let of_streams = [Error::StreamSortUnsupported, Error::StreamFilterUnsupported];
        let all = Error::all().filter(|error| !of_streams.contains(error));
        let all: Vec<_> = all.map(|error| (error.text(), error)).collect();
        let mut found: Vec<_> = all.iter().filter(|(name, _)| name.contains(&written)).collect();
        if found.iter().any(|(name, _)| *name == written) {
            found.retain(|(name, _)| *name == written);
        } else if found.iter().any(|(_, error)| !needs_method(error)) {
            found.retain(|(_, error)| !needs_method(error));
        }
        let names: Vec<&str> = match found[..] {
            [(_, error)] => return Ok((*error).clone()),
            [] => all.iter().map(|(name, _)| &**name).collect(),
            _ => found.iter().map(|(name, _)| &**name).collect(),
        };
        Err(InvalidAction(unknown("error", &text, &names)))
    }

    fn text(&self) -> String {
        dashed(&self.to_string())
    }
}

/// The words of an error's text, with dashes between them: `leader-changed`.
fn dashed(text: &str) -> String {
    let text = text.to_lowercase();
    let words = text.split(|char: char| !char.is_alphanumeric());
    words.filter(|word| !["", "etcdserver", "mvcc"].contains(word)).collect::<Vec<_>>().join("-")
}

impl FromStr for Target {
    type Err = InvalidAction;

    fn from_str(text: &str) -> Result<Target, InvalidAction> {
        let text = text.trim().to_lowercase();
        match text.as_str() {
            "leader" => return Ok(Target::Leader),
            "follower" => return Ok(Target::Follower),
            "all" => return Ok(Target::All),
            _ => {}
        }
        let number = text.strip_prefix('m').unwrap_or(&text).parse::<usize>().ok();
        number.and_then(|number| number.checked_sub(1)).map(Target::Member).ok_or_else(|| {
            InvalidAction(format!(
                "{text:?} is not a member; use m1, m2, …, leader, follower or all"
            ))
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Leader => f.write_str("leader"),
            Target::Follower => f.write_str("follower"),
            Target::Member(index) => write!(f, "m{}", index.saturating_add(1)),
            Target::All => f.write_str("all"),
        }
    }
}
