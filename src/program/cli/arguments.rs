//! The flags and arguments of a command, in the syntax of etcd's tools.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use kvorum::config::parse_int;
use kvorum::internal::config::{closest, parse_duration, without_users};

use super::Failure;

/// A flag of a command.
pub(crate) struct Flag {
    /// Its name, without dashes.
    pub(crate) name: &'static str,
    /// The type of the value, for the help text. Empty for a boolean flag.
    pub(crate) kind: &'static str,
    /// The default value.
    pub(crate) default: &'static str,
    /// A one-line description.
    pub(crate) help: &'static str,
}

/// A boolean flag.
pub(crate) const fn switch(name: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: "", default: "", help }
}

/// A flag whose value is a text.
pub(crate) const fn string(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: "string", default, help }
}

/// A flag whose value is a number that is not negative.
pub(crate) const fn uint(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: "uint", default, help }
}

/// A flag whose value is a time such as `2s`.
pub(crate) const fn duration(
    name: &'static str,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, kind: "duration", default, help }
}

/// A flag whose value is a list with commas. Each further flag adds to the list.
pub(crate) const fn list(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: LIST, default, help }
}

const LIST: &str = "strings";

/// The output format. All commands have this flag.
pub(crate) const WRITE_OUT: Flag =
    string("write-out", "simple", "Print results as simple, table, json or fields; -w for short");

/// The output format of kvorum's own commands.
pub(crate) const TEXT_OR_JSON: Flag =
    string("write-out", "simple", "Print results as simple or json; -w for short");

/// The letters of the short flags, with their long names.
pub(super) const SHORT_NAMES: [(&str, &str); 5] = [
    ("d", "discovery-srv"),
    ("h", "help"),
    ("i", "interactive"),
    ("l", "listen"),
    ("w", WRITE_OUT.name),
];

/// The parsed flags and arguments.
#[derive(Debug, Default, Clone)]
pub(crate) struct Arguments {
    flags: BTreeMap<&'static str, String>,
    /// The flags that are on the command line or set by an environment variable.
    pub(crate) given: BTreeSet<&'static str>,
    /// Those of them that are on the command line.
    pub(crate) written: BTreeSet<&'static str>,
    /// Arguments that are not flags.
    pub(crate) positional: Vec<OsString>,
    /// The number of [`positional`](Arguments::positional) arguments before `--`, if there is one.
    pub(crate) before_dashes: Option<usize>,
}

impl Arguments {
    /// Returns the value of a flag, or its default.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.flags.get(name).map_or("", String::as_str)
    }

    /// Returns the value of a flag if it is set, even if the value is empty.
    pub(crate) fn given(&self, name: &str) -> Option<&str> {
        self.given.contains(name).then(|| self.get(name))
    }

    /// Replaces the value of a flag, or removes it.
    pub(crate) fn set(&mut self, name: &'static str, value: Option<&str>) {
        self.flags.insert(name, value.unwrap_or_default().to_owned());
        if value.is_some() {
            self.given.insert(name)
        } else {
            self.given.remove(name)
        };
    }

    /// Reads [`TEXT_OR_JSON`].
    pub(crate) fn wants_json(&self) -> Result<bool, Failure> {
        match self.get("write-out").to_lowercase().as_str() {
            "json" => Ok(true),
            "simple" => Ok(false),
            other => Err(Failure::new(format!(
                "unsupported output format {other:?}: use simple or json"
            ))),
        }
    }

    /// Returns whether a boolean flag is set.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.get(name) == "true"
    }

    /// Returns the number that a flag sets.
    pub(crate) fn int(&self, name: &str) -> Result<i64, Failure> {
        let value = self.get(name);
        parse_int(value).map_err(|error| invalid(name, value, &error))
    }

    /// Returns the time that a flag sets.
    pub(crate) fn duration(&self, name: &str) -> Result<Duration, Failure> {
        let value = self.get(name);
        parse_duration(value).map_err(|error| invalid(name, value, &error.to_string()))
    }

    /// Returns the only argument. Fails with `message` unless there is exactly one.
    pub(crate) fn only(&self, message: &str) -> Result<&OsStr, Failure> {
        match self.positional.as_slice() {
            [only] => Ok(only),
            _ => Err(Failure::usage(message)),
        }
    }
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

/// The name of the environment variable of a flag.
pub(crate) fn variable_of(prefix: &str, flag: &Flag) -> String {
    format!("{prefix}{}", flag.name).to_uppercase().replace('-', "_")
}

fn invalid(name: &str, value: &str, why: &str) -> Failure {
    Failure::new(format!("invalid argument {value:?} for \"--{name}\" flag: {why}"))
}

/// Suggests the closest name, if there is one.
pub(crate) fn did_you_mean(written: &str, names: impl Iterator<Item = &'static str>) -> String {
    closest(written, names)
        .map(|name| format!("\n\nDid you mean this?\n\t{name}"))
        .unwrap_or_default()
}

/// Splits an argument into the flag's name and its value, if it contains one.
pub(crate) fn name_and_value(argument: &str) -> (&str, Option<&str>) {
    let (written, value) = match argument.split_once('=') {
        Some((written, value)) => (written, Some(value)),
        None => (argument, None),
    };
    if let Some(name) = written.strip_prefix("--") {
        return (name, value);
    }
    let letters = written.strip_prefix('-');
    if let Some((_, name)) = SHORT_NAMES.iter().find(|(short, _)| Some(*short) == letters) {
        return (name, value);
    }
    // `-wjson` is the same as `-w json` and `-w=json`.
    match written.strip_prefix("-w") {
        attached @ Some(_) => (WRITE_OUT.name, attached),
        None => (written, value),
    }
}

/// Returns how many arguments at the start are these flags or their values. The result exceeds the
/// number of arguments if a value is missing.
pub(crate) fn flags_len<F: Iterator<Item = &'static Flag>>(
    arguments: &[OsString],
    flags: &impl Fn() -> F,
) -> usize {
    let mut at = 0;
    while let Some(argument) = arguments.get(at).and_then(|argument| argument.to_str())
        && argument.starts_with('-')
    {
        let (name, value) = name_and_value(argument);
        let Some(flag) = flags().find(|flag| flag.name == name) else { break };
        at += if value.is_some() || flag.kind.is_empty() { 1 } else { 2 };
    }
    at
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

/// The value of a boolean flag, as Go reads it.
fn boolean(value: &str) -> Option<&'static str> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some("true"),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some("false"),
        _ => None,
    }
}

/// Parses the arguments of a command. Returns `None` if they ask for help.
///
/// `groups` are the command's flags, each group with the prefix of its environment variables, which
/// `variable` reads. A group without variables has an empty prefix. `help` is the help text, for
/// errors.
pub(crate) fn parse(
    groups: &[(&'static [Flag], &str)],
    help: &dyn Fn() -> String,
    mut arguments: impl Iterator<Item = OsString>,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<Arguments>, Failure> {
    let wrong = |what: String| Failure::new(format!("{what}\n{}", help()));
    let checked = |flag: &Flag, value: String| match (flag.kind, boolean(&value)) {
        ("", Some(value)) => Ok(value.to_owned()),
        ("", None) => Err(wrong(format!(
            "invalid argument {value:?} for \"--{}\" flag: give true or false",
            flag.name
        ))),
        _ => Ok(value),
    };
    let mut parsed = Arguments::default();
    for (flags, prefix) in groups {
        for flag in *flags {
            let name = variable_of(prefix, flag);
            let set = if prefix.is_empty() { None } else { variable(&name) };
            let value = match set.filter(|value| !value.is_empty()) {
                Some(value) => {
                    parsed.given.insert(flag.name);
                    checked(flag, value)?
                }
                None => flag.default.to_owned(),
            };
            parsed.flags.insert(flag.name, value);
        }
    }
    let flags = || groups.iter().flat_map(|(flags, _)| *flags);
    while let Some(argument) = arguments.next() {
        let is_flag = argument.len() > 1 && argument.as_encoded_bytes().starts_with(b"-");
        if parsed.before_dashes.is_some() || !is_flag {
            parsed.positional.push(argument);
            continue;
        }
        if argument == "--" {
            parsed.before_dashes = Some(parsed.positional.len());
            continue;
        }
        let text = |argument: OsString| {
            // The argument is not shown, because it may be a password.
            argument.into_string().map_err(|_| {
                Failure::usage("a flag or its value is not UTF-8: convert it to UTF-8")
            })
        };
        let argument = text(argument)?;
        let (name, value) = name_and_value(&argument);
        if name == "help" || name == "-help" {
            return Ok(None);
        }
        let flag = flags().find(|flag| flag.name == name).ok_or_else(|| {
            // The rest may be a password.
            let written = argument.split(['=', ' ']).next().unwrap_or_default();
            match written.strip_prefix("--") {
                Some(name) => {
                    let meant = did_you_mean(name, flags().map(|flag| flag.name));
                    wrong(format!("unknown flag: --{name}{meant}"))
                }
                None => {
                    let letter = written.chars().nth(1).unwrap_or_default();
                    wrong(format!("unknown shorthand flag: {letter:?} in -{letter}"))
                }
            }
        })?;
        let value = match value {
            Some(value) => checked(flag, value.to_owned())?,
            None if flag.kind.is_empty() => "true".to_owned(),
            None => match arguments.next() {
                Some(value) => text(value)?,
                None => return Err(wrong(format!("flag needs an argument: --{name}"))),
            },
        };
        let is_first = parsed.written.insert(flag.name);
        let value = match parsed.flags.remove(flag.name) {
            Some(before) if flag.kind == LIST && !is_first => format!("{before},{value}"),
            _ => value,
        };
        parsed.flags.insert(flag.name, value);
        parsed.given.insert(flag.name);
    }
    remove_users(&mut parsed)?;
    Ok(Some(parsed))
}

/// Keeps `user:password@` in URLs out of all messages. etcdctl ignores it in `--endpoints` too.
fn remove_users(parsed: &mut Arguments) -> Result<(), Failure> {
    for (name, value) in &mut parsed.flags {
        if *name == "endpoints" {
            *value = without_users(value);
        } else if (name.ends_with("-urls") || *name == "initial-cluster")
            && without_users(value) != *value
        {
            let text = format!("--{name}: URL must not contain a user or a password");
            return Err(Failure::new(text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::EXIT_ERROR;
    use super::*;

    fn parsed(arguments: &[&str]) -> Result<Option<Arguments>, Failure> {
        let command = crate::program::commands::find("snapshot restore").unwrap();
        command.parse(arguments.iter().map(OsString::from), &|_| None)
    }

    #[test]
    fn flags_may_be_written_as_etcds_tools_take_them() {
        let given = parsed(&["--name=a", "file", "--data-dir", "d", "--skip-hash-check", "-wjson"])
            .unwrap()
            .unwrap();
        assert_eq!(given.positional, ["file"]);
        assert_eq!((given.get("name"), given.get("data-dir")), ("a", "d"));
        assert_eq!(given.get("initial-cluster-token"), "etcd-cluster");
        assert!(given.is_set("skip-hash-check") && !given.is_set("mark-compacted"));
        let given = parsed(&["--skip-hash-check=false", "--", "--name"]).unwrap().unwrap();
        assert_eq!(given.positional, ["--name"]);
        assert!(!given.is_set("skip-hash-check"));
        assert!(parsed(&["x", "--help"]).unwrap().is_none());
    }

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

    #[test]
    fn no_error_shows_a_password() {
        for argument in ["-ps3cret", "--password s3cret", "--initial-cluster=a=http://u:s3cret@h:1"]
        {
            let message = parsed(&[argument]).unwrap_err().message;
            assert!(!message.contains("s3cret"), "{message}");
        }
        let arguments = [OsString::from("--endpoints=http://u:s3cret@h:1")].into_iter();
        let flags = [(super::super::connection::FLAGS, "")];
        let given = parse(&flags, &String::new, arguments, &|_| None).unwrap().unwrap();
        assert_eq!(given.get("endpoints"), "http://h:1");
    }

    #[test]
    fn what_is_no_flag_is_refused() {
        for (arguments, text) in [
            (&["--bla"][..], "unknown flag: --bla"),
            (&["-x"], "unknown shorthand flag: 'x' in -x"),
            (&["--name"], "flag needs an argument: --name"),
            (&["--skip-hash-check=maybe"], "invalid argument \"maybe\""),
        ] {
            let failure = parsed(arguments).unwrap_err();
            assert!(failure.message.starts_with(text), "{}", failure.message);
            assert_eq!(failure.exit_code, EXIT_ERROR);
        }
    }
}
