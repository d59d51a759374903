//! `version`, `options` and `completion`.

use super::{Call, Command, Failure, commands, output, rows, with_etcdctls_code};
use crate::program::cli::completion::{Context, groups, next_words, script, shells};
use crate::program::cli::{connection, help};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        words: "version",
        arguments: "",
        help: "Shows which etcd release this client is compatible with",
        flags: &[],
        run: |_| output::write(help::version_of("etcdctl")),
    },
    Command {
        words: "options",
        arguments: "",
        help: "Lists the flags that all commands have",
        flags: &[],
        run: |_| output::write(help::of_flags(connection::FLAGS.iter())),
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
    output::write(script("etcdctl", &shell, &contexts())?)
}

/// What may follow each command, for shell completion.
pub(crate) fn contexts() -> Vec<Context> {
    let each = commands().map(|command| {
        let words = if command.words == "completion" { shells() } else { Vec::new() };
        Context::new(command.words, words, command.flags.iter().chain(connection::FLAGS))
    });
    let first = Context::new("", next_words("", rows()), connection::FLAGS.iter());
    each.chain(groups(rows(), connection::FLAGS)).chain([first]).collect()
}
