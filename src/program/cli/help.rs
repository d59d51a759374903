//! The layout of help texts. They fit a terminal of 80 columns.

use kvorum::internal::config::wrapped;
use kvorum::version::ETCD_VERSION;

use super::arguments::Flag;

/// Names with what they do.
pub(crate) type Rows = Vec<(&'static str, &'static str)>;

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

/// Describes flags.
pub(crate) fn of_flags(flags: impl Iterator<Item = &'static Flag> + Clone) -> String {
    columns(flags.map(|Flag { name, kind, default, help }| {
        let default =
            if default.is_empty() { String::new() } else { format!(" (default {default:?})") };
        (format!("--{name} {kind}"), format!("{help}{default}"))
    }))
}

/// Describes flags with as much room for their texts as there is. It leaves out the types of their values.
pub(crate) fn narrow(flags: impl Iterator<Item = &'static Flag> + Clone) -> String {
    columns(flags.map(|Flag { name, default, help, .. }| {
        let default =
            if default.is_empty() { String::new() } else { format!(" (default {default})") };
        (format!("--{name}"), format!("{help}{default}"))
    }))
}

/// The beginning of a help text.
pub(crate) fn example(commands: &str) -> String {
    format!("Example:\n  {}\n\n", commands.replace('\n', "\n  "))
}

/// The help text of a command.
pub(crate) fn of_command(
    help: &str,
    usage: &str,
    flags: impl Iterator<Item = &'static Flag> + Clone,
) -> String {
    let flags = of_flags(flags);
    let title = if flags.is_empty() { "" } else { "\nFlags:\n" };
    format!("{}\nUsage:\n{}{title}{flags}", wrapped("", 0, help), wrapped("  ", 6, usage))
}

/// The output of `etcdctl version` or `etcdutl version`.
pub(crate) fn version_of(tool: &str) -> String {
    let api = ETCD_VERSION.rsplit_once('.').map_or("", |(api, _)| api);
    format!("{tool} version: {ETCD_VERSION}\nAPI version: {api}\n")
}
