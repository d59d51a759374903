//! The table of commands. Help texts, suggestions, shell completion and the man page come from it.
//!
//! The syntax is that of etcd's tools: `--flag=v`, `--flag v`, `-w v`, and `--flag` alone for a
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
//! | 5 | `snapshot save` reached no server, or it returned an error |
//!
//! These are etcd's codes, except for 2 and 3. etcd uses 128, which shells take for a signal. The commands
//! below `state` have the codes of diff(1).

use std::ffi::OsString;

use kvorum::config::{self, Outcome};
use kvorum::internal::config::{closest, flags_help};

use super::cli::arguments::{self, Arguments, Flag, WRITE_OUT, did_you_mean, flags_len, variable};
use super::cli::completion::{self, Context};
use super::cli::help::{self, Rows, columns};
use super::cli::{
    connection, history, kubernetes, offline, rescue, restore, save, state, status, test_cluster,
    top,
};
use super::etcdctl;
use super::failure::Failure;
use super::terminal::command_line;

/// A command of the program.
pub(super) struct Command {
    /// The words that call it.
    path: &'static str,
    /// Its arguments, for the help text.
    arguments: &'static str,
    /// Its most usual arguments, with which its help text begins.
    example: &'static str,
    /// What it does, for lists. It fits into the line of its path.
    help: &'static str,
    /// The end of its help text.
    more: fn() -> String,
    /// Its flags in groups, each with the prefix of its environment variables, which is empty if it has none.
    flags: &'static [(&'static [Flag], &'static str)],
    /// The words that may follow it, for shell completion.
    words: fn() -> Rows,
    /// Runs it and returns the text to print.
    run: fn(&Arguments) -> Result<String, Failure>,
    /// Changes any failure of it. It gets the arguments.
    explain: fn(&[OsString], Failure) -> Failure,
}

const PLAIN: Command = Command {
    path: "",
    arguments: "<filename> [options]",
    example: "",
    help: "",
    more: String::new,
    flags: &[],
    words: Vec::new,
    run: |_| Ok(String::new()),
    explain: |_, failure| failure,
};

const CONNECTION: (&[Flag], &str) = (connection::WITHOUT_OUTPUT, "ETCDCTL_");
const OUTPUT: (&[Flag], &str) = (&[WRITE_OUT], "");

/// It has a table of its own, and gets its arguments unchanged.
const ETCDCTL: &str = "etcdctl";
/// It also has the flags and help texts of `run`, `explore` and `failover`.
const TEST_CLUSTER: &str = "test-cluster";
/// It also has the commands of `kvorum`.
const ETCDUTL: &str = "etcdutl";

const COMMANDS: &[Command] = &[
    Command { path: ETCDCTL, help: "Runs a command of etcdctl, such as put or get", ..PLAIN },
    Command {
        path: TEST_CLUSTER,
        help: "Starts a cluster with faults on demand, or causes a fault",
        flags: test_cluster::FLAGS,
        words: test_cluster::words,
        run: test_cluster::run,
        explain: test_cluster::explain,
        ..PLAIN
    },
    Command {
        path: "kubernetes",
        example: "--nodes 1 -- helm install shop ./chart --wait",
        arguments: "[flags] [-- COMMAND]",
        help: "Starts a Kubernetes control plane for tests",
        more: kubernetes::more_help,
        flags: &[(&[kubernetes::VERSION], "KVORUM_"), (kubernetes::FLAGS, "")],
        run: kubernetes::run,
        explain: kubernetes::explain,
        ..PLAIN
    },
    Command {
        path: "top",
        example: "--endpoints 127.0.0.1:2379",
        arguments: "[options]",
        help: "Shows the members, the largest keys and the busiest clients",
        more: || "On a terminal, it repeats this until you press q.\n".to_owned(),
        flags: &[(top::FLAGS, ""), CONNECTION],
        run: top::run,
        ..PLAIN
    },
    Command {
        path: "history",
        example: "/config/mode",
        arguments: "<key> [options]",
        help: "Shows the versions of a key, with their differences",
        flags: &[(history::FLAGS, ""), CONNECTION],
        run: history::run,
        ..PLAIN
    },
    Command {
        path: "state save",
        example: "clean.state",
        help: "Saves the keys of a running kvorum or etcd to a file",
        flags: &[(state::FLAGS, ""), (state::SAVE_FLAGS, ""), CONNECTION],
        run: state::save,
        explain: state::with_code_of_diff,
        ..PLAIN
    },
    Command {
        path: "state diff",
        example: "clean.state",
        help: "Shows the keys that differ from a saved state",
        more: || {
            "Exits with 0 if no key differs, with 1 if some do, and with 2 after an error.\n"
                .to_owned()
        },
        flags: &[(state::FLAGS, ""), (&[state::SHOW_SECRETS], ""), CONNECTION],
        run: state::diff,
        explain: state::with_code_of_diff,
        ..PLAIN
    },
    Command {
        path: "state reset",
        example: "clean.state",
        help: "Deletes added keys, and restores changed and deleted ones",
        flags: &[
            (state::FLAGS, ""),
            (state::RESET_FLAGS, ""),
            (&[state::SETTLE], "KVORUM_STATE_"),
            CONNECTION,
        ],
        run: state::reset,
        explain: state::with_code_of_diff,
        ..PLAIN
    },
    Command {
        path: "snapshot save",
        example: "backup.db",
        help: "Saves a snapshot of a server to a file",
        flags: &[(connection::FLAGS, "ETCDCTL_")],
        run: save::run,
        ..PLAIN
    },
    Command {
        path: "snapshot status",
        example: "backup.db -w table",
        arguments: "<filename or data-dir>",
        help: "Shows the hash, revision, keys and size of a snapshot",
        flags: &[OUTPUT],
        run: status::run,
        ..PLAIN
    },
    Command {
        path: "snapshot restore",
        example: "backup.db --data-dir restored.etcd",
        arguments: "<filename or data-dir> --data-dir <new> [options]",
        help: "Creates a member of a new cluster from a snapshot",
        flags: &[(restore::FLAGS, ""), OUTPUT],
        run: restore::run,
        ..PLAIN
    },
    Command {
        path: "snapshot rescue",
        example: "default.etcd rescued.db",
        arguments: "<data-dir> <filename> [options]",
        help: "Saves what is intact in a damaged data directory",
        more: || "The member must be stopped. The command lists what is missing.\n".to_owned(),
        flags: &[(rescue::FLAGS, "")],
        run: rescue::run,
        ..PLAIN
    },
    Command {
        path: "etcdutl defrag",
        example: "--data-dir default.etcd",
        arguments: "--data-dir <directory>",
        help: "Frees the disk space of a stopped member",
        flags: &[(offline::DEFRAG_FLAGS, "")],
        run: offline::defrag,
        ..PLAIN
    },
    Command {
        path: "etcdutl hashkv",
        example: "backup.db",
        arguments: "<filename or data-dir> [options]",
        help: "Prints a checksum of the keys and revisions in a snapshot",
        flags: &[(offline::HASHKV_FLAGS, "")],
        run: offline::hashkv,
        ..PLAIN
    },
    Command {
        path: "etcdutl version",
        arguments: "",
        help: "Shows which etcd release this tool is compatible with",
        flags: &[OUTPUT],
        run: |_| Ok(help::version_of(ETCDUTL)),
        ..PLAIN
    },
    Command {
        path: "completion",
        example: "bash >~/.local/share/bash-completion/completions/kvorum",
        arguments: "bash|fish|zsh",
        help: "Prints a script for shell completion of commands and flags",
        words: completion::shells,
        run: |arguments| {
            let shell = arguments
                .only("wrong number of arguments; use `kvorum completion bash|fish|zsh`")?;
            completion::script("kvorum", &shell.to_string_lossy(), &contexts())
        },
        ..PLAIN
    },
    Command {
        path: "version",
        arguments: "",
        help: "Shows the version of kvorum, and of the etcd that it follows",
        run: |arguments| match arguments.positional.is_empty() {
            true => server("--version"),
            false => Err(Failure::usage("wrong number of arguments; use `kvorum version`")),
        },
        ..PLAIN
    },
    Command {
        path: "help",
        example: "snapshot restore",
        arguments: "[command]",
        help: "Shows this text, or the flags of a command",
        words: || completion::next_words("", rows()),
        run: |arguments| help_on(&arguments.positional),
        ..PLAIN
    },
];

impl Command {
    fn flags(&self) -> impl Iterator<Item = &'static Flag> + Clone + use<> {
        self.flags.iter().flat_map(|(flags, _)| *flags)
    }

    /// Parses its arguments. Returns `None` if they ask for help.
    pub(super) fn parse(
        &self,
        arguments: impl Iterator<Item = OsString>,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Arguments>, Failure> {
        let arguments = Vec::from_iter(arguments);
        // etcd's tools print their whole help after an error. That of the others would hide the error in the end of a log.
        let help = || match self.path.starts_with("snapshot") || self.path.starts_with(ETCDUTL) {
            true => self.help(&arguments).1,
            false => format!("`kvorum {} --help` lists the flags.", self.help(&arguments).0),
        };
        arguments::parse(self.flags, &help, arguments.iter().cloned(), variable)
    }

    fn answer(&self, arguments: &[OsString]) -> Result<String, Failure> {
        let clean: Vec<OsString> =
            arguments.iter().map(without_line_end).collect::<Result<_, _>>()?;
        match self.parse(clean.into_iter(), &variable)? {
            Some(arguments) => (self.run)(&arguments),
            None => Ok(self.help(arguments).1),
        }
    }

    /// The words that name it with these arguments, and its help text.
    fn help(&self, arguments: &[OsString]) -> (String, String) {
        if self.path == TEST_CLUSTER {
            return test_cluster::help(arguments);
        }
        let example = help::example(format!("kvorum {} {}", self.path, self.example).trim_end());
        let text = help::of_command(
            self.help,
            &format!("kvorum {} {}", self.path, self.arguments),
            self.flags(),
        );
        (
            self.path.to_owned(),
            format!("{example}{text}\n{}", (self.more)()).trim_end().to_owned() + "\n",
        )
    }
}

pub(super) fn find(path: &str) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.path == path)
}

/// The paths of all commands, and what they do.
fn rows() -> impl Iterator<Item = (&'static str, &'static str)> + Clone {
    test_cluster::test_commands().chain(COMMANDS.iter().map(|command| (command.path, command.help)))
}

/// The commands below a word, without that word.
fn below(group: &str) -> impl Iterator<Item = (&'static str, &'static Command)> {
    COMMANDS.iter().filter_map(move |command| {
        Some((command.path.strip_prefix(group)?.strip_prefix(' ')?, command))
    })
}

/// Returns the output of a command, or `None` if the command line starts a server.
pub(crate) fn answer(arguments: &[OsString]) -> Option<Result<String, Failure>> {
    if let [word, command @ ..] = arguments
        && word == etcdctl::job::WORD
    {
        return Some(etcdctl::job::supervise(command).map(|()| String::new()));
    }
    let is_test =
        arguments.first().and_then(|word| word.to_str()).is_some_and(test_cluster::is_command);
    let (path, rest) =
        if is_test { (TEST_CLUSTER.to_owned(), arguments.to_vec()) } else { split(arguments)? };
    if path == TEST_CLUSTER
        && !is_test
        && let Some(word) = test_cluster::command_in(&rest)
    {
        let text = format!("`{word}` is a command of its own; write `kvorum {word}`");
        return Some(Err(Failure::usage(text)));
    }
    if path == ETCDCTL {
        return Some(etcdctl::answer(rest).map(|()| String::new()));
    }
    let (command, result) = match find(&path) {
        Some(command) => (command, command.answer(&rest)),
        None => (below(&path).next()?.1, answer_group(&path, &rest)),
    };
    Some(result.map_err(|failure| (command.explain)(&rest, failure)))
}

/// Splits the arguments into the words of a command or of a group, and the others. Flags of the commands may
/// stand before each word, as in `etcdctl`. Any other flag belongs to the server, and so do the arguments after it.
fn split(arguments: &[OsString]) -> Option<(String, Vec<OsString>)> {
    let (mut path, mut rest, mut at) = (String::new(), arguments.to_vec(), 0);
    while find(&path).is_none() {
        at += flags_len(rest.get(at..).unwrap_or_default(), &|| {
            COMMANDS.iter().flat_map(Command::flags)
        });
        let Some(word) = rest.get(at).and_then(|word| word.to_str()) else { break };
        let longer = format!("{path} {word}").trim().to_owned();
        if longer == path || find(&longer).is_none() && below(&longer).next().is_none() {
            break;
        }
        path = longer;
        rest.remove(at);
    }
    (!path.is_empty()).then_some((path, rest))
}

/// Answers a word with several commands that none of them follows.
fn answer_group(group: &str, rest: &[OsString]) -> Result<String, Failure> {
    let mut names: Rows = below(group).map(|(name, command)| (name, command.help)).collect();
    if group == ETCDUTL {
        names.extend(below("snapshot").map(|(_, command)| (command.path, command.help)));
    }
    let program = if group == ETCDUTL { group.to_owned() } else { format!("kvorum {group}") };
    let help = format!(
        "Usage:\n  {program} <command>\n\nCommands:\n{}\n`{program} <command> --help` shows a command's flags.\n",
        columns(names.iter().copied())
    );
    let word = rest.get(flags_len(rest, &|| below(group).flat_map(|(_, command)| command.flags())));
    let word = word.map(|word| word.to_string_lossy()).unwrap_or_default();
    if ["", "-h", "--help", "help"].contains(&word.trim_end()) {
        return Ok(help);
    }
    let of_kvorum = (group == ETCDUTL).then(|| answer(rest)).flatten();
    of_kvorum.unwrap_or_else(|| {
        let meant = did_you_mean(&word, names.iter().map(|(name, _)| *name));
        Err(Failure::new(format!("unknown command {word:?} for {program:?}{meant}\n\n{help}")))
    })
}

/// The text of `kvorum --help`: the flags of the server, and then the commands, which stay on the screen.
pub(crate) fn overview() -> String {
    format!(
        "{}\nUsage:\n  kvorum [flags]              Starts a server, with the flags above\n  kvorum <command> [--help]\n\nCommands:\n{}",
        flags_help(),
        columns(rows())
    )
}

fn help_on(words: &[OsString]) -> Result<String, Failure> {
    let Some(first) = words.first().map(|word| word.to_string_lossy()) else {
        return Ok(overview());
    };
    if ["gateway", "grpc-proxy"].contains(&&*first) {
        return server(&first);
    }
    answer(&[words, &["--help".into()]].concat()).unwrap_or_else(|| {
        let meant = did_you_mean(&first, first_words());
        Err(Failure::new(format!("unknown command {first:?} for \"kvorum\"{meant}")))
    })
}

fn first_words() -> impl Iterator<Item = &'static str> {
    completion::next_words("", rows()).into_iter().map(|(word, _)| word)
}

/// What to write instead, if the server has refused these arguments because they were meant as a command.
pub(crate) fn suggestion(arguments: &[OsString]) -> Option<String> {
    let word = arguments
        .get(flags_len(arguments, &|| COMMANDS.iter().flat_map(Command::flags)))?
        .to_str()?;
    let of_etcdctl = completion::next_words("", etcdctl::rows());
    let text = if of_etcdctl.iter().any(|(name, _)| *name == word) {
        // Flags and the arguments of `user` are not repeated, because one can be a password.
        let has_flags = arguments.iter().any(|word| word.as_encoded_bytes().starts_with(b"-"));
        match has_flags || word == "user" {
            true => format!("{word} is a command of etcdctl: see `kvorum etcdctl {word} --help`\n"),
            false => format!(
                "{word} is a command of etcdctl: run `kvorum etcdctl {}`\n",
                command_line(arguments)
            ),
        }
    } else {
        let meant = closest(word, first_words()).filter(|_| !word.starts_with('-'))?;
        format!("Or did you mean the command {meant}?\n")
    };
    Some(text)
}

/// Returns what the server prints with this argument.
fn server(argument: &str) -> Result<String, Failure> {
    match config::parse([argument], []) {
        Outcome::Print(text) => Ok(text),
        Outcome::Fail { message, exit_code } => Err(Failure::with_code(message, exit_code)),
        Outcome::Run { .. } => Err(Failure::new("there is nothing to print")),
    }
}

/// What may follow each command, for shell completion.
fn contexts() -> Vec<Context> {
    let own = COMMANDS.iter().filter(|command| command.path != ETCDCTL);
    let own = own.map(|command| Context::new(command.path, (command.words)(), command.flags()));
    let of_etcdctl = etcdctl::contexts().into_iter().map(|context| context.below(ETCDCTL));
    let of_tests = test_cluster::commands()
        .map(|(name, flags)| Context::new(name, Vec::new(), flags.into_iter()));
    let first = Context::of_server(completion::next_words("", rows()));
    [first]
        .into_iter()
        .chain(completion::groups(rows(), &[]))
        .chain(own)
        .chain(of_tests)
        .chain(of_etcdctl)
        .collect()
}

/// Removes the carriage return that a script with Windows line endings adds to an argument. It
/// would become part of a file name.
fn without_line_end(argument: &OsString) -> Result<OsString, Failure> {
    match argument.to_str().map(|text| (text, text.trim_end_matches(['\r', '\n']))) {
        Some((text, "")) if !text.is_empty() => Err(Failure::usage(
            "an argument is only a carriage return: the script has Windows line endings, which \
             break continued lines; convert it with dos2unix",
        )),
        Some((_, text)) => Ok(text.into()),
        None => Ok(argument.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::failure::{EXIT_ERROR, EXIT_USAGE};
    use super::*;

    #[test]
    fn what_is_no_server_answers() {
        let answer = |text: &str| {
            let arguments: Vec<OsString> = text.split(' ').map(OsString::from).collect();
            answer(&arguments)
        };
        let printed = |text: &str| answer(text).expect(text).expect(text);
        assert_eq!(printed("help"), overview());
        assert_eq!(printed("version"), server("--version").unwrap());
        assert_eq!(printed("help snapshot"), printed("snapshot --help"));
        assert_eq!(printed("help snapshot save"), printed("snapshot save --help"));
        assert_eq!(printed("help state reset"), printed("state reset --help"));
        assert!(printed("state").contains("\n  diff ") && !printed("snapshot").contains("diff"));
        assert_eq!(printed("help version"), printed("version --help"));
        assert_eq!(printed("help test-cluster"), printed("test-cluster --help"));
        assert!(
            printed("test-cluster actions -h")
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
            ("test-cluster --members=1 run -- true", "write `kvorum run`", EXIT_USAGE),
            ("test-cluster nosuch", "quiet, members, leader", EXIT_ERROR),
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
        let words = |text: &str| text.split_whitespace().map(OsString::from).collect::<Vec<_>>();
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
            ("-w=json snapshot -h", Some("-w=json -h")),
            // A flag's value, or an argument after a server flag, is not the command.
            ("--name snapshot", None),
            ("--name", None),
            ("--log-level snapshot", None),
            ("--listen-client-urls=a snapshot", None),
            ("", None),
        ] {
            // The name of the command in its group, and the other arguments.
            let first = split(&words(arguments))
                .map(|(path, rest)| [words(path.trim_start_matches("snapshot")), rest].concat());
            assert_eq!(first, expected.map(words), "{arguments}");
        }
        let failure = answer(&words("--name=a snapshot destroy"));
        assert!(failure.is_some(), "it is no server");
    }

    #[test]
    fn each_command_is_listed_suggested_and_explained_within_the_terminal() {
        let overview = overview();
        let screen: Vec<&str> = overview.lines().rev().take(23).collect();
        let mut texts = vec![overview.clone(), answer(&[ETCDUTL.into()]).unwrap().unwrap()];
        for command in COMMANDS {
            let is_listed =
                |line: &&str| line.trim().starts_with(command.path) && line.ends_with(command.help);
            assert!(
                screen.iter().any(is_listed),
                "{} is not on the last screen, in one line",
                command.path
            );
            texts.push(command.help(&[]).1);
        }
        for name in ["explore", "failover", "run"] {
            assert!(
                screen.iter().any(|line| line.trim().starts_with(name)),
                "{name} is not listed"
            );
            let text = answer(&[name.into(), "--help".into()]).unwrap().unwrap();
            assert_eq!(text, help_on(&[name.into()]).unwrap());
            assert!(
                text.starts_with(&format!("Example:\n  kvorum {name} "))
                    && text.lines().count() <= 42,
                "{text}"
            );
            texts.push(text);
        }
        texts.extend(etcdctl::help_texts());
        let wide: Vec<_> = texts
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| line.chars().count() > 80)
            .collect();
        assert_eq!(wide, [""; 0]);
        for (written, expected) in [
            ("histroy", Some("the command history?")),
            ("--name a snapshto", Some("the command snapshot?")),
            ("failovr", Some("the command failover?")),
            ("stat", Some("the command state?")),
            ("put a b", Some("`kvorum etcdctl put a b`")),
            ("--endpoints h:1 member list", Some("`kvorum etcdctl member")),
            ("--stat", None),
            ("serve", None),
        ] {
            let found = suggestion(&written.split(' ').map(OsString::from).collect::<Vec<_>>());
            assert_eq!(found.is_some(), expected.is_some(), "{written}");
            assert!(
                found.zip(expected).is_none_or(|(found, expected)| found.contains(expected)),
                "{written}"
            );
        }
    }
}
