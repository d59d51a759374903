//! Actions on a test cluster as text: for command lines, schedules and URLs.
//!
//! ```text
//! kill leader        cut m1 m2             delay-disk m1 200ms     add-member
//! restart all        partition m1,m2 m3    advance-clock 30s       heal
//! ```
//!
//! Case and extra spaces do not matter. Words may be separated by spaces, dashes or slashes, so
//! `delay disk m1 200ms` and `delay-disk/m1/200ms` are the same.
//!
//! The options of a [`Selector`] follow as `prefix=/jobs/` or `--prefix /jobs/`. Keys keep their case. Write
//! spaces, `%`, `,`, `;` and `#` in them as in a URL: `%20`.

mod arguments;
pub(super) mod method;
pub(super) mod occasion;
pub(super) mod selector;
mod table;
#[cfg(test)]
mod tests;

use std::fmt;
use std::str::FromStr;

use kvorum_server::config::closest;
use percent_encoding::percent_decode_str;

use self::arguments::Words;
pub use self::arguments::{InvalidAction, Target};
pub use self::table::Action;
pub(super) use self::table::Meets;
use self::table::{ENTRIES, Entry, Lasts, Until};
use crate::actions::selector::Selector;

impl Action {
    /// How each action is written, for help texts: `kill MEMBER`, `cut FROM TO`, …
    pub fn syntax() -> impl Iterator<Item = &'static str> {
        ENTRIES.iter().map(|entry| entry.syntax)
    }

    /// [`Action::syntax`], with what each action does.
    pub fn explanations() -> impl Iterator<Item = (&'static str, &'static str)> + Clone {
        ENTRIES.iter().map(|entry| (entry.syntax, entry.help))
    }

    /// Checks that the text begins with the name of an action. The error also offers the `others`.
    #[doc(hidden)]
    pub fn check_name(text: &str, others: &[&'static str]) -> Result<(), InvalidAction> {
        named(text, others).map(drop)
    }

    /// Whether the text begins with the name of an action that a later test could notice.
    #[doc(hidden)]
    pub fn names_permanent_one(text: &str) -> bool {
        named(text, &[]).is_ok_and(|(entry, _)| entry.lasts == Lasts::Permanent)
    }

    /// The action in the path of a URL. The query has its options, or the arguments that the path lacks.
    #[doc(hidden)]
    pub fn from_url(path: &str, query: &str) -> Result<Action, InvalidAction> {
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        let decoded = decoded.trim_matches('/');
        let options = query.replace('+', "%20").replace('&', " ");
        match decoded.parse::<Action>() {
            // A key decodes itself.
            Ok(Action::ExpireLease(_) | Action::HoldRenewals(_)) => path.parse(),
            Ok(action) if !action.parts().0.ends_with("[OPTIONS]") => Ok(action),
            _ => format!("{decoded} {options}").trim_end().parse(),
        }
    }

    /// The members that it names.
    #[doc(hidden)]
    pub fn targets(&self) -> Vec<Target> {
        self.parts().1.iter().flat_map(|argument| argument.targets()).collect()
    }

    /// The requests that it selects, if it is a fault of requests.
    pub(super) fn requests(&mut self) -> Option<&mut Selector> {
        match self {
            Action::LoseResponse(requests)
            | Action::FailRequest(_, requests)
            | Action::DelayRequest(_, requests)
            | Action::HoldResponse(requests)
            | Action::FailRead(requests)
            | Action::LateWrite(requests) => Some(requests),
            _ => None,
        }
    }

    /// The requests or watchers that it selects.
    pub(super) fn selector(&self) -> Option<&Selector> {
        match self {
            Action::LoseResponse(selector)
            | Action::FailRequest(_, selector)
            | Action::DelayRequest(_, selector)
            | Action::HoldResponse(selector)
            | Action::FailRead(selector)
            | Action::LateWrite(selector)
            | Action::HoldWatch(selector)
            | Action::DelayWatch(_, selector)
            | Action::CancelWatch(selector)
            | Action::CompactWatch(selector) => Some(selector),
            _ => None,
        }
    }

    /// The client, if it is a fault of only one.
    pub(super) fn client(&self) -> Option<&str> {
        match self {
            Action::IsolateClient(name)
            | Action::DelayClient(name, _)
            | Action::DropConnections(name) => Some(name.as_str()).filter(|name| *name != "all"),
            _ => None,
        }
    }

    /// What ends its fault, if something does.
    pub(super) fn repair(&self) -> Option<Action> {
        match (self.parts().2, &self.targets()[..]) {
            (Until::Done, _) => None,
            (Until::Heal, _) => Some(Action::Heal),
            (Until::Restart, [member @ Target::Member(_)]) => Some(Action::Restart(*member)),
            // Later another member is the leader.
            (Until::Restart, _) => Some(Action::Restart(Target::All)),
        }
    }
}

impl FromStr for Action {
    type Err = InvalidAction;

    fn from_str(text: &str) -> Result<Action, InvalidAction> {
        let (Entry { syntax, read, .. }, rest) = named(text, &[])?;
        let wrong = InvalidAction(format!("{text:?} is incomplete or too long; use: {syntax}"));
        let mut words = Words::new(rest, wrong);
        let action = read(&mut words)?;
        words.end().map(|()| action)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (syntax, arguments, _) = self.parts();
        f.write_str(name_in(syntax))?;
        let texts = arguments.iter().map(|argument| argument.text());
        texts.filter(|text| !text.is_empty()).try_for_each(|text| write!(f, " {text}"))
    }
}

fn name_in(syntax: &str) -> &str {
    syntax.split_once(' ').map_or(syntax, |(name, _)| name)
}

fn is_separator(char: char) -> bool {
    char.is_whitespace() || "\u{feff}\"'/-".contains(char)
}

/// The text that follows this name and one separator. `None` if the text begins otherwise.
fn after<'a>(name: &str, text: &'a str) -> Option<&'a str> {
    let skip = |text: &'a str, word: &str| {
        let text = text.trim_start_matches(is_separator);
        let (first, rest) = text.split_once(is_separator).unwrap_or((text, ""));
        first.eq_ignore_ascii_case(word).then_some(rest)
    };
    name.split('-').try_fold(text, skip).map(str::trim)
}

/// The action whose name begins the text, and the rest of the text.
fn named<'a>(
    text: &'a str,
    others: &[&'static str],
) -> Result<(&'static Entry, &'a str), InvalidAction> {
    let found =
        ENTRIES.iter().filter_map(|entry| Some((entry, after(name_in(entry.syntax), text)?)));
    // `isolate-client` is not `isolate`.
    if let Some(found) = found.max_by_key(|(entry, _)| name_in(entry.syntax).len()) {
        return Ok(found);
    }
    let names = || Action::syntax().map(name_in).chain(others.iter().copied());
    let all = names().collect::<Vec<_>>().join(", ");
    let text = text.to_lowercase();
    let words: Vec<&str> =
        text.split(is_separator).filter(|word| !word.is_empty()).take(2).collect();
    let Some(&first) = words.first() else {
        return Err(InvalidAction(format!("the action is missing; use one of: {all}")));
    };
    let mut written = text.split(|char| char != '-' && is_separator(char));
    let written = written.find(|word| !word.is_empty()).unwrap_or(first);
    let both = words.join("-");
    // `kil leader` is closer to `no-leader` than to `kill`.
    let [one, other] =
        if words.get(1) == Some(&"leader") { [first, &both] } else { [&both, first] };
    Err(InvalidAction(match closest(one, names()).or_else(|| closest(other, names())) {
        Some(meant) => format!("there is no action {written:?}; did you mean {meant}?"),
        None => format!("there is no action {written:?}; use one of: {all}"),
    }))
}
