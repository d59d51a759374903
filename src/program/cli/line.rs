//! Lets clap read a command line in the syntax of etcd's tools, and gives its errors their texts.
//!
//! In that syntax, a flag may stand before its command, a value may begin with a dash, a boolean flag takes `=false`, and
//! a later flag replaces an earlier one. An empty environment variable counts as not set.

use std::error::Error as _;
use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};

use super::Failure;
use super::arguments::{Arguments, did_you_mean, variable};
use super::help;

/// The arguments that are no flags, before and after `--`.
const BEFORE: &str = "before dashes";
const AFTER: &str = "after dashes";

/// How the words of a command may be written.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Words {
    Whole,
    /// Or shortened, as long as they are unique.
    Abbreviated,
}

/// Whether the values of flags are parsed.
#[derive(Clone, Copy, PartialEq)]
enum Values {
    AsWritten,
    Typed,
}

/// A command line whose command is known.
pub(crate) struct Line<'a> {
    program: &'a Command,
    /// The commands below the program that the words name.
    path: Vec<&'a Command>,
    /// Whether `help` precedes one of the words.
    is_help: bool,
    /// All other arguments.
    pub(crate) rest: Vec<OsString>,
}

/// What a command line asks for.
pub(crate) enum Request<T> {
    Help(String),
    Run(T, Arguments),
}

/// Why a command line is refused.
#[derive(Debug)]
pub(crate) enum Mistake {
    /// With the flag, but without what may be its value.
    UnknownFlag(String, Box<Failure>),
    /// The line has the right form, but a flag refuses its value.
    Value(Arguments, Box<Failure>),
    Other(Box<Failure>),
}

impl From<Mistake> for Failure {
    fn from(mistake: Mistake) -> Failure {
        let (Mistake::UnknownFlag(_, failure)
        | Mistake::Value(_, failure)
        | Mistake::Other(failure)) = mistake;
        *failure
    }
}

impl<'a> Line<'a> {
    /// Finds the words of a command between the flags.
    pub(crate) fn new(program: &'a Command, arguments: Vec<OsString>, words: Words) -> Line<'a> {
        let mut line = Line { program, path: Vec::new(), is_help: false, rest: arguments };
        while line.command().has_subcommands() {
            let at = line.flags_len();
            let word = line.rest.get(at).and_then(|word| word.to_str()).unwrap_or_default();
            let word = word.trim_end_matches(['\r', '\n']);
            let command = line.command();
            let names = command.get_subcommands().map(Command::get_name).chain(["help"]);
            let similar = Vec::from_iter(names.filter(|name| name.starts_with(word)));
            let name = match similar.as_slice() {
                similar if similar.contains(&word) => word,
                [only] if words == Words::Abbreviated => only,
                _ => break,
            };
            match command.find_subcommand(name) {
                Some(below) => line.path.push(below),
                None => line.is_help = true,
            }
            line.rest.remove(at);
        }
        line
    }

    pub(crate) fn command(&self) -> &'a Command {
        self.path.last().unwrap_or(&self.program)
    }

    /// The words of the command, without the name of the program.
    pub(crate) fn words(&self) -> Vec<&'a str> {
        self.path.iter().map(|command| command.get_name()).collect()
    }

    /// The first argument that is neither a word of the command, nor a flag of the program or its value.
    pub(crate) fn first_argument(&self) -> Option<&str> {
        self.rest.get(self.flags_len())?.to_str()
    }

    /// How many arguments at the start are flags of any command, or their values.
    fn flags_len(&self) -> usize {
        let mut at = 0;
        while let Some(argument) = self.rest.get(at).and_then(|argument| argument.to_str())
            && let Some(len) = flag_len(self.program, argument)
        {
            at += len;
        }
        at
    }

    fn name(&self) -> String {
        [vec![self.program.get_name()], self.words()].concat().join(" ")
    }

    /// The flags of the command and of those above it.
    fn flags(&self) -> impl Iterator<Item = &'a Arg> {
        [self.program].into_iter().chain(self.path.iter().copied()).flat_map(Command::get_arguments)
    }

    /// Parses the line. `T` is the type that the program's definition is derived from.
    pub(crate) fn parse<T: FromArgMatches>(&self) -> Result<Request<T>, Mistake> {
        let (name, command) = (self.name(), self.command());
        let show_help = || Ok(Request::Help(help::of(&name, command)));
        // The first pass checks only the form, so that no wrong value hides the help, and no variable a flag.
        let written = match self.matches(Values::AsWritten, Vec::new()) {
            Ok((_, written)) => written,
            Err(error) if error.kind() == ErrorKind::DisplayHelp || flag_in(&error) == "--help" => {
                return show_help();
            }
            Err(error) if error.kind() == ErrorKind::UnknownArgument => {
                return Err(Mistake::UnknownFlag(
                    flag_in(&error).to_owned(),
                    self.failure(&error).into(),
                ));
            }
            Err(error) => return Err(Mistake::Other(self.failure(&error).into())),
        };
        if let Some(word) = written.positional.first().filter(|_| command.has_subcommands()) {
            let word = word.to_string_lossy();
            let meant = did_you_mean(&word, command.get_subcommands().map(Command::get_name));
            let text = format!(
                "unknown command {word:?} for {name:?}{meant}\n\nRun '{name} --help' for usage."
            );
            return Err(Mistake::Other(Failure::new(text).into()));
        } else if command.has_subcommands() || self.is_help {
            return show_help();
        }
        let unset = || {
            self.flags()
                .filter(|flag| flag.get_long().is_some_and(|name| written.given(name).is_none()))
        };
        let parsed = self.matches(Values::Typed, unset().filter_map(from_variable).collect());
        let request = parsed.and_then(|(matches, arguments)| {
            Ok(Request::Run(T::from_arg_matches(&matches)?, arguments))
        });
        request.map_err(|error| {
            let mut failure = self.failure(&error);
            let flag = unset().find(|flag| flag.get_long() == flag_in(&error).strip_prefix("--"));
            if let Some(variable) = flag.and_then(Arg::get_env) {
                failure.message.push_str(&format!(
                    "\nThe value is that of {}; correct or unset it.",
                    variable.display()
                ));
            }
            Mistake::Value(written.clone(), failure.into())
        })
    }

    fn matches(
        &self,
        values: Values,
        variables: Vec<OsString>,
    ) -> Result<(ArgMatches, Arguments), clap::Error> {
        let words = self.words().into_iter().map(OsString::from);
        let line = words.chain(variables).chain(self.rest.clone());
        let matches =
            with_syntax(self.program.clone(), &self.words(), values).try_get_matches_from(line)?;
        let own = self.words().into_iter().try_fold(&matches, ArgMatches::subcommand_matches);
        let arguments = arguments_in(own.unwrap_or(&matches), self.flags(), &self.rest);
        Ok((matches, arguments))
    }

    /// The error in the words of etcd's tools, which scripts compare. No text has an argument that may be a password.
    fn failure(&self, error: &clap::Error) -> Failure {
        if let Some(own) = error.source().and_then(|source| source.downcast_ref::<Failure>()) {
            return Failure::with_code(&own.message, own.exit_code);
        }
        let flag = flag_in(error);
        let text = match (error.kind(), flag.strip_prefix("--"), error.source()) {
            (ErrorKind::UnknownArgument, Some(name), _) => {
                format!(
                    "unknown flag: {flag}{}",
                    did_you_mean(name, self.flags().filter_map(Arg::get_long))
                )
            }
            (ErrorKind::UnknownArgument, None, _) => {
                let letter = flag.chars().nth(1).unwrap_or_default();
                format!("unknown shorthand flag: {letter:?} in -{letter}")
            }
            (ErrorKind::InvalidUtf8, ..) => {
                return Failure::usage("a flag or its value is not UTF-8: convert it to UTF-8");
            }
            (ErrorKind::InvalidValue, ..) => format!("flag needs an argument: {flag}"),
            (_, _, Some(why)) => {
                let value = context(error, ContextKind::InvalidValue);
                return Failure::new(format!(
                    "invalid argument {value:?} for {flag:?} flag: {why}"
                ));
            }
            (kind, ..) => format!("{kind}: {flag}"),
        };
        let name = self.name();
        let usage = self.command().clone().bin_name(&name).render_usage();
        Failure::new(format!("{text}\n{usage}\n`{name} --help` lists the flags."))
    }
}

/// Parses a line of standard input that has the flags of one command.
pub(crate) fn parse_flags<T: Args>(
    name: &'static str,
    words: Vec<OsString>,
) -> Result<(T, Arguments), Mistake> {
    match Line::new(&T::augment_args(Command::new(name)), words, Words::Whole).parse()? {
        Request::Run(flags, arguments) => Ok((flags, arguments)),
        Request::Help(_) => Err(Mistake::Other(Failure::usage("help requested").into())),
    }
}

/// 1 if the argument is a flag of this command or of one below it, and 2 if its value follows.
fn flag_len(command: &Command, argument: &str) -> Option<usize> {
    let written = argument.split('=').next()?.strip_prefix('-')?;
    let own = command.get_arguments().find_map(|flag| {
        let is_alone = match written.strip_prefix('-') {
            Some(long) if flag.get_long() == Some(long) => !argument.contains('='),
            None if written.starts_with(flag.get_short()?) => argument.len() == 2,
            _ => return None,
        };
        Some(if is_alone && flag.get_action().takes_values() { 2 } else { 1 })
    });
    own.or_else(|| command.get_subcommands().find_map(|below| flag_len(below, argument)))
}

/// The flag with the value of its environment variable.
fn from_variable(flag: &Arg) -> Option<OsString> {
    let value = variable(flag.get_env()?.to_str()?).filter(|value| !value.is_empty())?;
    Some(format!("--{}={value}", flag.get_long()?).into())
}

/// Gives the syntax of etcd's tools to a command, and to those below it that `path` names.
fn with_syntax(command: Command, path: &[&str], values: Values) -> Command {
    let words = |id| {
        Arg::new(id).num_args(1..).action(ArgAction::Append).value_parser(value_parser!(OsString))
    };
    let command = command
        .no_binary_name(true)
        .args_override_self(true)
        .subcommand_required(false)
        .arg_required_else_help(false)
        .disable_help_subcommand(true)
        .mut_args(|flag| match flag.get_action().takes_values() {
            true if values == Values::AsWritten => {
                flag.env(None).allow_hyphen_values(true).value_parser(value_parser!(String))
            }
            true => flag.env(None).allow_hyphen_values(true),
            false => {
                let default = if flag.get_default_values().is_empty() { "false" } else { "true" };
                flag.env(None)
                    .action(ArgAction::Set)
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_value(default)
                    .default_missing_value("true")
                    .value_parser(boolean)
            }
        })
        .args([words(BEFORE), words(AFTER).last(true)]);
    match path {
        [word, rest @ ..] => command.mut_subcommand(word, |below| with_syntax(below, rest, values)),
        [] => command,
    }
}

/// The value of a boolean flag, as Go reads it.
fn boolean(value: &str) -> Result<bool, &'static str> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("give true or false"),
    }
}

fn arguments_in<'a>(
    matches: &ArgMatches,
    flags: impl Iterator<Item = &'a Arg>,
    line: &[OsString],
) -> Arguments {
    let raw = |id: &str| matches.get_raw(id).into_iter().flatten();
    let has_dashes = raw(AFTER).next().is_some() || line.last().is_some_and(|last| last == "--");
    let given = flags.filter_map(|flag| {
        let (id, name) = (flag.get_id().as_str(), flag.get_long()?.to_owned());
        matches.try_contains_id(id).ok()?;
        let values = Vec::from_iter(raw(id).map(|value| value.to_string_lossy()));
        (matches.value_source(id) == Some(ValueSource::CommandLine))
            .then(|| (name, values.join(",")))
    });
    Arguments {
        positional: raw(BEFORE).chain(raw(AFTER)).map(OsString::from).collect(),
        before_dashes: has_dashes.then(|| raw(BEFORE).count()),
        given: given.collect(),
    }
}

/// The flag that an error is about, without a value.
fn flag_in(error: &clap::Error) -> &str {
    context(error, ContextKind::InvalidArg).split(['=', ' ', '[']).next().unwrap_or_default()
}

fn context(error: &clap::Error, kind: ContextKind) -> &str {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text,
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser};

    use super::super::EXIT_ERROR;
    use super::*;

    #[derive(Parser)]
    #[command(name = "tool")]
    enum Tool {
        Restore(Flags),
        Rescue,
    }

    #[derive(Args, Debug)]
    struct Flags {
        #[arg(long, short = 'w', default_value = "none")]
        name: String,
        #[arg(long)]
        list: Vec<String>,
        #[arg(long)]
        skip: bool,
        #[arg(long, default_value_t = true)]
        check: bool,
    }

    fn parsed(arguments: &[&str]) -> Result<Option<(Flags, Arguments)>, Failure> {
        let arguments = arguments.iter().map(OsString::from).collect();
        Ok(match Line::new(&Tool::command(), arguments, Words::Abbreviated).parse()? {
            Request::Run(Tool::Restore(flags), arguments) => Some((flags, arguments)),
            _ => None,
        })
    }

    #[test]
    fn flags_may_be_written_as_etcds_tools_take_them() {
        let line =
            ["--list", "rescue", "--skip", "-wa", "rest", "file", "--list=b", "--name", "-1", ""];
        let (flags, arguments) = parsed(&line).unwrap().unwrap();
        assert_eq!((flags.name.as_str(), flags.skip, flags.check), ("-1", true, true));
        assert_eq!(flags.list, ["rescue", "b"]);
        assert_eq!(
            (arguments.positional, arguments.before_dashes),
            (vec!["file".into(), "".into()], None)
        );
        let line = ["restore", "--skip=false", "--check=0", "a", "--", "--name", "--"];
        let (flags, arguments) = parsed(&line).unwrap().unwrap();
        assert_eq!((flags.name.as_str(), flags.skip, flags.check), ("none", false, false));
        assert_eq!(arguments.positional, ["a", "--name", "--"]);
        assert_eq!((arguments.before_dashes, arguments.given("name")), (Some(1), None));
        assert_eq!(parsed(&["restore", "a", "--"]).unwrap().unwrap().1.before_dashes, Some(1));
        for line in [&["restore", "x", "--help"][..], &["help", "restore"], &["-h"], &[]] {
            assert!(parsed(line).unwrap().is_none(), "{line:?}");
        }
    }

    #[test]
    fn what_is_no_flag_is_refused_and_no_error_shows_a_password() {
        for (arguments, text) in [
            (&["restore", "--bla=s3cret"][..], "unknown flag: --bla\n"),
            (&["restore", "--nam", "s3cret"], "unknown flag: --nam\n\nDid you mean this?\n\tname"),
            (&["restore", "--password s3cret"], "unknown flag: --password\n"),
            (&["restore", "-ps3cret"], "unknown shorthand flag: 'p' in -p\n"),
            (&["restore", "--name"], "flag needs an argument: --name\n"),
            (&["restore", "--skip=maybe"], "invalid argument \"maybe\" for \"--skip\" flag"),
            (&["--skip", "rescue"], "unknown flag: --skip\n"),
            (&["res"], "unknown command \"res\" for \"tool\""),
        ] {
            let Failure { message, exit_code, .. } = parsed(arguments).unwrap_err();
            assert!(message.starts_with(text) && !message.contains("s3cret"), "{message}");
            assert_eq!(exit_code, EXIT_ERROR);
        }
    }
}
