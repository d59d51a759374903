//! The layout of help texts. They fit a terminal of 80 columns.

use clap::{Arg, Command};
use kvorum::version::ETCD_VERSION;
use kvorum_server::config::help::wrapped;

/// Names with what they do.
pub(crate) type Rows = Vec<(String, String)>;

/// The help text of the command that is called by these words.
pub(crate) fn of(words: &str, command: &Command) -> String {
    let command = command.clone().mut_args(|flag| flag.hide_env(true));
    let mut command = command.bin_name(words).disable_help_subcommand(true).term_width(80);
    command.render_help().to_string()
}

/// What a command does.
pub(crate) fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

/// Two columns. The texts of the second one are wrapped.
pub(crate) fn columns<N: AsRef<str>, T: AsRef<str>>(
    rows: impl Iterator<Item = (N, T)> + Clone,
) -> String {
    let width = rows.clone().map(|(name, _)| name.as_ref().len()).max().unwrap_or(0);
    rows.map(|(name, text)| {
        wrapped(&format!("  {:<width$}  ", name.as_ref()), width + 4, text.as_ref())
    })
    .collect()
}

/// Describes flags with as much room for their texts as there is. Unlike clap, it leaves out the names of their values.
pub(crate) fn narrow(flags: &[Arg]) -> String {
    columns(flags.iter().map(|flag| {
        let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
        let default = flag.get_default_values().first();
        let default = default.map(|value| format!(" (default {})", value.display()));
        (format!("--{}", flag.get_long().unwrap_or_default()), help + &default.unwrap_or_default())
    }))
}

/// The beginning of a help text.
pub(crate) fn example(commands: &str) -> String {
    format!("Example:\n  {}\n\n", commands.replace('\n', "\n  "))
}

/// The output of `etcdctl version` or `etcdutl version`.
pub(crate) fn version_of(tool: &str) -> String {
    let api = ETCD_VERSION.rsplit_once('.').map_or("", |(api, _)| api);
    format!("{tool} version: {ETCD_VERSION}\nAPI version: {api}\n")
}
