//! The commands that do not start a server: `kvorum help`, `version`, `completion`, `test-cluster`, `top`, `history`,
//! `kvorum state …` and `kvorum snapshot …`. The latter have the flags and the output of `etcdctl snapshot` and
//! `etcdutl snapshot`.
//!
//! Most commands are a [`Command`]: its name, its flags and the function that runs
//! it. The syntax is that of etcd's tools: `--flag=v`, `--flag v`, `-w v`, and `--flag` alone for a
//! boolean. Flags may stand before the command and anywhere between the arguments. `--` ends the
//! flags. The flags of etcdctl's commands can also be set by environment variables:
//! `ETCDCTL_ENDPOINTS` sets `--endpoints`.
//!
//! | exit code | |
//! |---|---|
//! | 0 | success |
//! | 1 | the command failed, or the command or flag is unknown |
//! | 2 | wrong number of arguments, flags that exclude each other, or a wrong value of a flag of `test-cluster` |
//! | 3 | `snapshot rescue` wrote a file that lacks data |
//! | 4 | unknown output format |
//! | 5 | no server was reached, or it returned an error |
//!
//! These are etcd's codes, except for 2 and 3. etcd uses 128, which shells take for a signal. The commands
//! below `state` have the codes of diff(1).

pub(crate) mod arguments;
pub(crate) mod client;
pub(crate) mod completion;
pub(crate) mod connection;
mod endpoint;
mod history;
pub(crate) mod keys;
mod offline;
pub(crate) mod password;
pub(crate) mod progress;
mod rescue;
pub(crate) mod restore;
pub(crate) mod save;
mod state;
pub(crate) mod status;
pub(crate) mod table;
mod test_cluster;
mod top;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::process::ExitCode;

use kvorum::config::{self, Outcome};
use kvorum::version::ETCD_VERSION;

use self::arguments::{Arguments, Flag, WRITE_OUT, did_you_mean, name_and_value};
pub(crate) use super::failure::{EXIT_BAD_FEATURE, EXIT_ERROR, EXIT_SERVER, EXIT_USAGE, Failure};

/// A command with flags.
pub(crate) struct Command {
    name: &'static str,
    /// The words that call it.
    path: &'static str,
    /// Its arguments, for the help text.
    arguments: &'static str,
    /// A one-line description.
    help: &'static str,
    /// Its flags in groups, each with the prefix of its environment variables, which is empty if it has none.
    flags: &'static [(&'static [Flag], &'static str)],
    /// Runs the command and returns the text to print.
    run: fn(&Arguments) -> Result<String, Failure>,
}

impl Command {
    fn flags(&self) -> impl Iterator<Item = &'static Flag> + Clone + use<> {
        self.flags.iter().flat_map(|(flags, _)| *flags)
    }

    /// Parses its arguments. Returns `None` if they ask for help.
    fn parse(
        &self,
        arguments: impl Iterator<Item = OsString>,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Arguments>, Failure> {
        arguments::parse(self.flags, &|| help_of(self), arguments, variable)
    }
}

/// The commands of the program: name, arguments and a one-line description.
const TOPICS: [(&str, &str, &str); 8] = [
    ("help", "[command]", "Shows the flags of the server, or the help of a command"),
    ("version", "", "Shows the version of kvorum, and of etcd whose behaviour it implements"),
    ("completion", "bash|fish|zsh", "Prints a script for shell completion of commands and flags"),
    (
        "snapshot",
        "save|status|restore|rescue",
        "Saves, shows and restores snapshots of a server's data",
    ),
    (
        "state",
        "save|diff|reset",
        "Saves the keys of a running server, shows what has changed, and puts them back",
    ),
    (TOP.name, TOP.arguments, TOP.help),
    (HISTORY.name, HISTORY.arguments, HISTORY.help),
    (test_cluster::COMMAND.name, test_cluster::COMMAND.arguments, test_cluster::COMMAND.help),
];

/// The topics that have several commands.
const GROUPS: [&str; 2] = ["snapshot", "state"];

const CONNECTION: (&[Flag], &str) = (connection::WITHOUT_OUTPUT, "ETCDCTL_");

const TOP: Command = Command {
    name: "top",
    path: "top",
    arguments: "[options]",
    help: "Shows the members, the keys that fill the store, and the busiest clients",
    flags: &[(top::FLAGS, ""), CONNECTION],
    run: top::run,
};

const HISTORY: Command = Command {
    name: "history",
    path: "history",
    arguments: "<key> [options]",
    help: "Shows the versions of a key that are not compacted, with their differences",
    flags: &[(history::FLAGS, ""), CONNECTION],
    run: history::run,
};

/// The commands that only `etcdutl` has.
const ETCDUTL: &[Command] = &[
    Command {
        name: "defrag",
        path: "etcdutl defrag",
        arguments: "--data-dir <directory>",
        help: "Frees the disk space of compacted versions in the data directory of a stopped member",
        flags: &[(offline::DEFRAG_FLAGS, "")],
        run: offline::defrag,
    },
    Command {
        name: "hashkv",
        path: "etcdutl hashkv",
        arguments: "<filename> [options]",
        help: "Prints a checksum of the keys and revisions in a snapshot file or data directory",
        flags: &[(offline::HASHKV_FLAGS, "")],
        run: offline::hashkv,
    },
    Command {
        name: "version",
        path: "etcdutl version",
        arguments: "",
        help: "Shows which etcd release this tool is compatible with",
        flags: &[(&[WRITE_OUT], "")],
        run: |_| Ok(version_of("etcdutl")),
    },
];

const COMMANDS: &[Command] = &[
    TOP,
    HISTORY,
    Command {
        name: "save",
        path: "snapshot save",
        arguments: "<filename> [options]",
        help: "Saves a snapshot of a server to a file",
        flags: &[(connection::FLAGS, "ETCDCTL_")],
        run: save::run,
    },
    Command {
        name: "status",
        path: "snapshot status",
        arguments: "<filename>",
        help: "Shows the hash, the revision, the number of keys and the size of a snapshot file or data directory",
        flags: &[(&[WRITE_OUT], "")],
        run: status::run,
    },
    Command {
        name: "restore",
        path: "snapshot restore",
        arguments: "<filename> --data-dir {output dir} [options]",
        help: "Creates the data directory of a member of a new cluster from a snapshot file or data directory",
        flags: &[(restore::FLAGS, ""), (&[WRITE_OUT], "")],
        run: restore::run,
    },
    Command {
        name: "rescue",
        path: "snapshot rescue",
        arguments: "<data-dir> <filename> [options]",
        help: "Saves what is intact in a stopped or damaged data directory, and lists what is missing",
        flags: &[(rescue::FLAGS, "")],
        run: rescue::run,
    },
    Command {
        name: "save",
        path: "state save",
        arguments: "<filename> [options]",
        help: "Saves the keys of a running kvorum or etcd to a file",
        flags: &[(state::FLAGS, ""), CONNECTION],
        run: state::save,
    },
    Command {
        name: "diff",
        path: "state diff",
        arguments: "<filename> [options]",
        help: "Shows the keys that differ from the file. Exits with 0 if none does, with 1 if some do, and with 2 after an error",
        flags: &[(state::FLAGS, ""), CONNECTION],
        run: state::diff,
    },
    Command {
        name: "reset",
        path: "state reset",
        arguments: "<filename> [options]",
        help: "Deletes the keys that were added since the save, and restores those that were changed or deleted",
        flags: &[(state::FLAGS, ""), (state::RESET_FLAGS, ""), CONNECTION],
        run: state::reset,
    },
];

/// The commands below one of [`GROUPS`].
fn commands_of(group: &str) -> impl Iterator<Item = &'static Command> {
    COMMANDS
        .iter()
        .chain(ETCDUTL)
        .filter(move |command| command.path.split(' ').next() == Some(group))
}

/// Lists the commands of `etcdctl` for shell completion. That module uses this one.
type Etcdctl = fn() -> Vec<completion::Context>;

/// Runs a command. Returns `None` if the command line does not name one.
pub(crate) fn run(arguments: impl Iterator<Item = OsString>, etcdctl: Etcdctl) -> Option<ExitCode> {
    let arguments: Vec<OsString> = arguments.collect();
    Some(print(answer(&arguments, etcdctl)?))
}

/// Runs a command of `etcdutl`. It also has those of `kvorum` that start no server.
pub(crate) fn etcdutl(arguments: impl Iterator<Item = OsString>, etcdctl: Etcdctl) -> ExitCode {
    let mut arguments: Vec<OsString> = arguments.collect();
    let help = || {
        let commands = commands_of("snapshot").chain(ETCDUTL);
        let lines = commands.map(|command| {
            format!("  {:<18}{}\n", command.path.trim_start_matches("etcdutl "), command.help)
        });
        format!(
            "Usage:\n  etcdutl <command>\n\nCommands:\n{}\n`etcdutl <command> --help` shows a command's flags.\n",
            lines.collect::<String>()
        )
    };
    let at = flags_len(&arguments, &|| ETCDUTL.iter().flat_map(Command::flags));
    let word = arguments
        .get(at)
        .map(|word| word.to_string_lossy().trim_end().to_owned())
        .unwrap_or_default();
    print(if ["", "help", "--help", "-h"].contains(&word.as_str()) {
        Ok(help())
    } else if ETCDUTL.iter().any(|command| command.name == word) {
        let name = arguments.remove(at);
        let arguments: Result<Vec<OsString>, Failure> =
            [name].into_iter().chain(arguments).map(without_line_end).collect();
        arguments.and_then(|arguments| dispatch("etcdutl", arguments.into_iter()))
    } else {
        let unknown =
            || Err(Failure::new(format!("unknown command {word:?} for \"etcdutl\"\n\n{}", help())));
        answer(&arguments, etcdctl).unwrap_or_else(unknown)
    })
}

/// Prints the result of a command.
pub(crate) fn print(result: Result<String, Failure>) -> ExitCode {
    let Err(Failure { message, exit_code, .. }) = result.and_then(super::stdout::write) else {
        return ExitCode::SUCCESS;
    };
    // A command that reported the reason itself has no message.
    if !message.is_empty() {
        let _ = writeln!(io::stderr(), "Error: {}", message.trim_end());
    }
    ExitCode::from(exit_code)
}

/// Returns the output of a command, or `None` if the command line starts a server.
fn answer(arguments: &[OsString], etcdctl: Etcdctl) -> Option<Result<String, Failure>> {
    let (first, rest) = arguments.split_first()?;
    if first == test_cluster::COMMAND.name {
        let rest = rest.iter().cloned().map(without_line_end).collect::<Result<_, _>>();
        return Some(rest.and_then(test_cluster::answer));
    }
    let topic =
        TOPICS.into_iter().find(|(name, ..)| *first == **name && commands_of(name).count() == 0);
    let Some(topic) = topic else {
        return command_first(arguments).map(|(group, arguments)| {
            let arguments: Result<Vec<OsString>, Failure> =
                arguments.into_iter().map(without_line_end).collect();
            let result = arguments.and_then(|arguments| dispatch(group, arguments.into_iter()));
            if group == "state" { result.map_err(state::with_code_of_diff) } else { result }
        });
    };
    let words: Vec<&str> = rest.iter().filter_map(|word| word.to_str()).map(str::trim).collect();
    Some(match (topic.0, words.as_slice()) {
        ("help", words) => help_on(words),
        (_, [.., "--help" | "-help" | "-h"]) => Ok(help_of_topic(topic)),
        ("version", []) => server(&["--version"]),
        ("completion", [shell]) => completion::script(shell, etcdctl()),
        _ => Err(Failure::usage(format!(
            "wrong number of arguments for {:?}\n\n{}",
            topic.0,
            help_of_topic(topic)
        ))),
    })
}

/// Returns what the server prints with these arguments.
fn server(arguments: &[&str]) -> Result<String, Failure> {
    match config::parse(arguments.iter().map(OsString::from), []) {
        Outcome::Print(text) => Ok(text),
        Outcome::Fail { message, exit_code } => {
            Err(Failure::with_code(message.trim_end(), exit_code))
        }
        Outcome::Run { .. } => Err(Failure::new("there is nothing to print")),
    }
}

fn help_on(words: &[&str]) -> Result<String, Failure> {
    match words {
        [] | ["--help" | "-h"] => server(&["--help"]),
        [group] if GROUPS.contains(group) => Ok(help_of_all(group)),
        [name @ ("top" | "history"), ..] => {
            dispatch(name, [*name, "--help"].map(OsString::from).into_iter())
        }
        ["test-cluster", ..] => Ok(test_cluster::help()),
        [group, name, ..] if GROUPS.contains(group) => {
            dispatch(group, [*name, "--help"].map(OsString::from).into_iter())
        }
        [command @ ("gateway" | "grpc-proxy"), ..] => server(&[command]),
        [name, ..] => match TOPICS.into_iter().find(|topic| topic.0 == *name) {
            Some(topic) => Ok(help_of_topic(topic)),
            None => {
                let meant = did_you_mean(name, TOPICS.into_iter().map(|topic| topic.0));
                Err(Failure::new(format!("unknown command {name:?} for \"kvorum\"{meant}")))
            }
        },
    }
}

fn help_of_topic((name, arguments, help): (&str, &str, &str)) -> String {
    let usage = format!("kvorum {name} {arguments}");
    format!("{help}\n\nUsage:\n  {}\n", usage.trim_end())
}

/// Removes the carriage return that a script with Windows line endings adds to an argument. It
/// would become part of a file name.
fn without_line_end(argument: OsString) -> Result<OsString, Failure> {
    match argument.to_str().map(|text| (text, text.trim_end_matches(['\r', '\n']))) {
        Some((text, "")) if !text.is_empty() => Err(Failure::usage(
            "an argument is only a carriage return: the script has Windows line endings, which \
             break continued lines; convert it with dos2unix",
        )),
        Some((_, text)) => Ok(text.into()),
        None => Ok(argument),
    }
}

/// Returns the first word of a [`Command`] and the arguments, with the name of the command first, or `None`
/// if none is called. Flags of the commands may stand before both words, as in `etcdctl`.
/// Any other flag belongs to the server, and so do the arguments after it.
fn command_first(arguments: &[OsString]) -> Option<(&'static str, Vec<OsString>)> {
    let flags_len = |arguments| flags_len(arguments, &|| COMMANDS.iter().flat_map(Command::flags));
    let (flags, rest) = arguments.split_at_checked(flags_len(arguments))?;
    let (first, rest) = rest.split_first()?;
    if let Some(name) = [TOP.name, HISTORY.name].into_iter().find(|name| first == *name) {
        return Some((name, [std::slice::from_ref(first), flags, rest].concat()));
    }
    let group = GROUPS.into_iter().find(|group| first == *group)?;
    let (more_flags, rest) = rest.split_at_checked(flags_len(rest))?;
    let (name, rest) = rest.split_at_checked(1).unwrap_or_default();
    Some((group, [name, flags, more_flags, rest].concat()))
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

fn dispatch(group: &str, mut arguments: impl Iterator<Item = OsString>) -> Result<String, Failure> {
    let name = arguments.next().unwrap_or_default();
    if ["", "-h", "--help", "help"].iter().any(|help| name == *help) {
        return Ok(help_of_all(group));
    }
    let command = commands_of(group).find(|command| name == *command.name).ok_or_else(|| {
        Failure::new(format!(
            "unknown command {:?} for \"kvorum {group}\"{}\n\n{}",
            name,
            did_you_mean(&name.to_string_lossy(), commands_of(group).map(|command| command.name)),
            help_of_all(group)
        ))
    })?;
    match command.parse(arguments, &variable)? {
        Some(arguments) => (command.run)(&arguments),
        None => Ok(help_of(command)),
    }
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

/// The output of `etcdctl version` or `etcdutl version`.
pub(crate) fn version_of(tool: &str) -> String {
    let api = ETCD_VERSION.rsplit_once('.').map_or("", |(api, _)| api);
    format!("{tool} version: {ETCD_VERSION}\nAPI version: {api}\n")
}

fn help_of_all(group: &str) -> String {
    let mut text = format!("Usage:\n  kvorum {group} <command>\n\nCommands:\n");
    for command in commands_of(group) {
        text.push_str(&format!("  {:<10}{}\n", command.name, command.help));
    }
    text + &format!("\n`kvorum {group} <command> --help` shows a command's flags.\n")
}

fn help_of(command: &Command) -> String {
    let Command { path, arguments, help, .. } = command;
    format!(
        "{help}\n\nUsage:\n  kvorum {path} {arguments}\n\nFlags:\n{}",
        help_of_flags(command.flags())
    )
}

/// Describes flags, one per line.
pub(crate) fn help_of_flags(flags: impl IntoIterator<Item = &'static Flag> + Clone) -> String {
    let mut text = String::new();
    let signature = |flag: &Flag| format!("--{} {}", flag.name, flag.kind);
    let width = flags.clone().into_iter().map(|flag| signature(flag).len()).max().unwrap_or(0);
    for flag in flags {
        let default = match flag.default {
            "" => String::new(),
            default => format!(" (default {default:?})"),
        };
        text.push_str(&format!("  {:<width$}   {}{default}\n", signature(flag), flag.help));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_server_answers() {
        let answer = |text: &str| {
            let arguments: Vec<OsString> = text.split(' ').map(OsString::from).collect();
            answer(&arguments, Vec::new)
        };
        let printed = |text: &str| answer(text).expect(text).expect(text);
        assert_eq!(printed("help"), server(&["--help"]).unwrap());
        assert_eq!(printed("version"), server(&["--version"]).unwrap());
        assert_eq!(printed("help snapshot"), printed("snapshot --help"));
        assert_eq!(printed("help snapshot save"), printed("snapshot save --help"));
        assert_eq!(printed("help state reset"), printed("state reset --help"));
        assert!(printed("state").contains("\n  diff ") && !printed("snapshot").contains("diff"));
        assert_eq!(printed("help version"), printed("version --help"));
        assert_eq!(printed("help test-cluster"), printed("test-cluster --help"));
        assert!(
            printed("test-cluster -h")
                .contains("\n  delay-disk MEMBER DURATION        delays each sync")
        );
        for (text, expected, code) in [
            ("help snapshto", "Did you mean this?\n\tsnapshot", EXIT_ERROR),
            ("help gateway", "Use etcd's own gateway", EXIT_ERROR),
            ("version 3", "wrong number of arguments", EXIT_USAGE),
            ("completion", "kvorum completion bash|fish|zsh", EXIT_USAGE),
            ("completion tcsh", "use one of bash, fish, zsh", EXIT_USAGE),
            ("snapshot destroy", "unknown command", EXIT_ERROR),
            ("test-cluster --members many", "give the number of members", EXIT_USAGE),
            ("test-cluster --members 10", "1 to 9 members, not 10", EXIT_USAGE),
            ("test-cluster --members 0", "1 to 9 members, not 0", EXIT_USAGE),
            ("test-cluster members --output x.json", "remove one of them", EXIT_USAGE),
            ("test-cluster --program etcd members", "remove one of them", EXIT_USAGE),
            ("test-cluster nosuch", "expire-lease, members, leader", EXIT_ERROR),
            ("test-cluster membrs", "did you mean members?", EXIT_ERROR),
            ("test-cluster --log-level warm", "Did you mean this?\n\twarn", EXIT_USAGE),
            ("test-cluster kil leader", "did you mean kill?", EXIT_ERROR),
            ("snapshot stats x", "Did you mean this?\n\tstatus", EXIT_ERROR),
            ("snapshot restore x --data_dir=d", "Did you mean this?\n\tdata-dir", EXIT_ERROR),
            ("snapshot status", "requires exactly one argument", EXIT_USAGE),
            ("snapshot status \r", "Windows line endings", EXIT_USAGE),
            ("snapshot status /no/such/file\r", "/no/such/file", EXIT_ERROR),
        ] {
            let failure = answer(text).expect(text).expect_err(text);
            assert!(failure.message.contains(expected), "{text}\n{}", failure.message);
            assert!(!failure.message.contains("/file\r"), "{}", failure.message);
            assert_eq!(failure.exit_code, code, "{text}");
        }
        assert!(answer("--name=help").is_none() && answer("serve").is_none());
    }

    #[test]
    fn a_command_may_stand_behind_its_flags() {
        let split = |text: &str| text.split_whitespace().map(OsString::from).collect::<Vec<_>>();
        for (arguments, expected) in [
            ("snapshot save f --cert c", Some("save f --cert c")),
            ("--endpoints=a snapshot save f", Some("save --endpoints=a f")),
            ("snapshot --endpoints a save f", Some("save --endpoints a f")),
            (
                "--endpoints a --insecure-skip-tls-verify -w json snapshot -wtable save f",
                Some("save --endpoints a --insecure-skip-tls-verify -w json -wtable f"),
            ),
            ("--endpoints=a snapshot", Some("--endpoints=a")),
            ("snapshot", Some("")),
            ("snapshot --help", Some("--help")),
            ("-w=json snapshot -h", Some("-h -w=json")),
            // A flag's value, or an argument after a server flag, is not the command.
            ("--name snapshot", None),
            ("--name", None),
            ("--log-level snapshot", None),
            ("--listen-client-urls=a snapshot", None),
            ("", None),
        ] {
            let first = command_first(&split(arguments)).map(|(_, arguments)| arguments);
            assert_eq!(first, expected.map(split), "{arguments}");
        }
        let failure =
            run(["--name=a", "snapshot", "destroy"].map(OsString::from).into_iter(), Vec::new);
        assert!(failure.is_some(), "it is no server");
    }
}
