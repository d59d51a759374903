//! `version`, `options` and `completion`.

use super::{Call, Command, Failure, commands, output, with_etcdctls_code};
use crate::program::cli::completion::{Context, script_of, shells};
use crate::program::cli::{connection, help_of_flags, version_of};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        words: "version",
        arguments: "",
        help: "Shows which etcd release this client is compatible with",
        flags: &[],
        run: |_| output::write(version_of("etcdctl")),
    },
    Command {
        words: "options",
        arguments: "",
        help: "Lists the flags that all commands have",
        flags: &[],
        run: |_| output::write(help_of_flags(connection::FLAGS)),
    },
    Command {
        words: "completion",
        arguments: "bash|fish|zsh",
        help: "Prints a script for shell completion of commands and flags",
        flags: &[],
        run: completion,
    },
];

fn completion(call: &Call) -> Result<(), Failure> {
    let shell = call.arguments.only("completion command needs 1 argument: bash, fish or zsh");
    let shell = shell.map_err(with_etcdctls_code)?.to_string_lossy();
    output::write(script_of("etcdctl", &shell, &contexts())?)
}

/// What may follow each command, for shell completion.
pub(crate) fn contexts() -> Vec<Context> {
    // Some first words, such as `member`, have several commands.
    let mut first: Vec<(&str, &str)> = Vec::new();
    let mut contexts = Vec::new();
    for command in commands() {
        let (word, second) = command.words.split_once(' ').unwrap_or((command.words, ""));
        let flags = command.flags.iter().chain(connection::FLAGS);
        let words = if command.words == "completion" { shells() } else { Vec::new() };
        contexts.push(Context::new(command.words, words, flags));
        if first.iter().any(|(known, _)| *known == word) {
            continue;
        }
        if second.is_empty() {
            first.push((word, command.help));
            continue;
        }
        first.push((word, "Has several commands"));
        let below = commands().filter_map(|command| {
            let (above, below) = command.words.split_once(' ')?;
            (above == word).then_some((below, command.help))
        });
        contexts.push(Context::new(word, below.collect(), connection::FLAGS.iter()));
    }
    contexts.push(Context::new("", first, connection::FLAGS.iter()));
    contexts
}
