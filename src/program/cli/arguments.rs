//! The arguments of a command, and the values and flags that several commands have.

use std::ffi::{OsStr, OsString};

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Args, Command};
use kvorum_server::config::{closest, without_users};

use super::{EXIT_BAD_FEATURE, Failure};

/// What a command line has beside the values of its flags.
#[derive(Debug, Default, Clone)]
pub(crate) struct Arguments {
    /// Arguments that are not flags.
    pub(crate) positional: Vec<OsString>,
    /// The number of [`positional`](Arguments::positional) arguments before `--`, if there is one.
    pub(crate) before_dashes: Option<usize>,
    /// The flags that are set, with their values as they were written.
    pub(crate) given: Vec<(String, String)>,
}

impl Arguments {
    /// Returns a value as it was written, for a command that passes the flag on.
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        self.given.iter().find(|(given, _)| given == name).map(|(_, value)| value.as_str())
    }

    /// Returns the only argument. Fails with `message` unless there is exactly one.
    pub(crate) fn only(&self, message: &str) -> Result<&OsStr, Failure> {
        match self.positional.as_slice() {
            [only] => Ok(only),
            _ => Err(Failure::usage(message)),
        }
    }
}

/// Parses a value with a function. The words are for the help and for shell completion.
#[derive(Clone)]
pub(crate) struct Choice<T>(
    pub(crate) &'static [&'static str],
    pub(crate) fn(&str) -> Result<T, Failure>,
);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Choice<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &Command,
        flag: Option<&Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        self.1.parse_ref(command, flag, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.0.iter().map(PossibleValue::new)))
    }
}

/// A value of `--write-out`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    pub(crate) const NAMES: [(&str, Format); 5] = [
        ("simple", Format::Simple),
        ("fields", Format::Fields),
        ("json", Format::Json),
        ("protobuf", Format::Protobuf),
        ("table", Format::Table),
    ];
}

/// The output format of etcdutl.
#[derive(Args, Clone)]
pub(crate) struct WriteOut {
    /// Format of the results
    #[arg(long, short, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Choice(&["fields", "json", "simple", "table"], |name| format(name).map_err(|_| unsupported_format())))]
    pub(crate) write_out: Format,
}

/// Reads the `--write-out` of etcdctl, with its error.
pub(super) fn format(written: &str) -> Result<Format, Failure> {
    let found = Format::NAMES.into_iter().find(|(name, _)| *name == written);
    found
        .map(|(_, format)| format)
        .ok_or_else(|| Failure::with_code("unsupported output format", EXIT_BAD_FEATURE))
}

pub(super) fn unsupported_format() -> Failure {
    let message = "unsupported output format: set -w to fields, json, simple or table";
    Failure::with_code(message, EXIT_BAD_FEATURE)
}

/// The output format of kvorum's own commands.
#[derive(Args)]
pub(crate) struct TextOrJson {
    /// Format of the results
    #[arg(long, short, value_name = "FORMAT", default_value = "simple")]
    #[arg(value_parser = Choice(&["json", "simple"], text_or_json))]
    write_out: Format,
}

impl TextOrJson {
    pub(crate) fn is_json(&self) -> bool {
        self.write_out == Format::Json
    }
}

fn text_or_json(written: &str) -> Result<Format, Failure> {
    match written.to_lowercase().as_str() {
        "json" => Ok(Format::Json),
        "simple" => Ok(Format::Simple),
        other => {
            Err(Failure::new(format!("unsupported output format {other:?}: use simple or json")))
        }
    }
}

/// The definitions of a group of flags.
pub(crate) fn flags_of<T: Args>() -> Vec<Arg> {
    T::augment_args(Command::new("")).get_arguments().cloned().collect()
}

/// The value of a flag, unless it is missing or empty.
pub(crate) fn filled(value: &Option<String>) -> Option<&str> {
    value.as_deref().filter(|value| !value.is_empty())
}

/// Splits a list of URLs as scripts and templates write it: `a,b,`, `"a,b"`, `["a", "b"]` or `[a b]`.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    let is_around = |symbol: char| symbol.is_whitespace() || "\"'“”‘’\u{feff}".contains(symbol);
    let list = list.trim_matches(is_around);
    let inner = list.strip_prefix('[').and_then(|list| list.strip_suffix(']'));
    let inner = inner.filter(|inner| inner.parse::<std::net::Ipv6Addr>().is_err());
    let is_between = move |symbol: char| symbol == ',' || (inner.is_some() && symbol == ' ');
    let items = inner.unwrap_or(list).split(is_between);
    items.map(move |item| item.trim_matches(is_around)).filter(|item| !item.is_empty())
}

/// Refuses `user:password@` in a list of URLs, before a message can show it.
pub(crate) fn refuse_users(flag: &str, urls: &str) -> Result<(), Failure> {
    if without_users(urls) == urls {
        return Ok(());
    }
    Err(Failure::new(format!("--{flag}: URL must not contain a user or a password")))
}

/// Suggests the closest name, if there is one.
pub(crate) fn did_you_mean<'a>(written: &str, names: impl Iterator<Item = &'a str>) -> String {
    closest(written, names)
        .map(|name| format!("\n\nDid you mean this?\n\t{name}"))
        .unwrap_or_default()
}

/// Reads an environment variable that sets a flag.
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    let value = value.trim_end_matches(['\r', '\n']);
    // `docker run --env-file` keeps quotes. Those of a password may belong to it.
    let unquoted =
        ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    Some(unquoted.filter(|_| name != "ETCDCTL_PASSWORD").unwrap_or(value).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_templates_write_them() {
        for list in [
            "a:1,[::1]:2",
            " a:1 , [::1]:2,\r",
            "\"a:1,[::1]:2\"",
            "['a:1', '[::1]:2']",
            "[a:1 [::1]:2]",
        ] {
            assert_eq!(items(list).collect::<Vec<_>>(), ["a:1", "[::1]:2"], "{list}");
        }
        assert_eq!(
            items("[::1]").chain(items("unix://a b")).collect::<Vec<_>>(),
            ["[::1]", "unix://a b"]
        );
        assert_eq!(items("[]").chain(items("\"\"")).count(), 0);
    }
}
