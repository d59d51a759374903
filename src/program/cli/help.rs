//! The layout of help texts. They fit a terminal of 80 columns.

use clap::Command;
use kvorum::version::ETCD_VERSION;
use kvorum_server::config::help::wrapped;

/// Names with what they do.
pub(crate) type Rows = Vec<(String, String)>;

/// The order of the parts of each help text. A command's `before_help` has its details and its example.
const TEMPLATE: &str = "{about}\n\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}";

/// The heading of the flags that select a server and a user.
pub(crate) const CONNECTION: &str = "Connection options";

/// The help text of the command that is called by these words.
pub(crate) fn of(words: &str, command: &Command) -> String {
    render(words, command.clone().help_template(TEMPLATE))
}

/// Only the flags of a command.
pub(crate) fn options_of(words: &str, command: Command) -> String {
    render(words, command.help_template("{options}"))
}

fn render(words: &str, command: Command) -> String {
    // Otherwise clap chooses between two layouts, by the length of the texts.
    let command = command.mut_args(|flag| flag.hide_env(true).next_line_help(true));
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

/// The output of `etcdctl version` or `etcdutl version`.
pub(crate) fn version_of(tool: &str) -> String {
    let api = ETCD_VERSION.rsplit_once('.').map_or("", |(api, _)| api);
    format!("{tool} version: {ETCD_VERSION}\nAPI version: {api}\n")
}
