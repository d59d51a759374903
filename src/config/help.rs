//! The text of `--help`, generated from the table of flags.

use super::flag::{self, Config, Flag};
use super::value::Kind;

/// A flag, as shell completion needs it.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct FlagHelp {
    pub name: &'static str,
    /// The first sentence of its help text.
    pub help: String,
    pub values: Values,
}

/// The values that shell completion offers for a flag.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub enum Values {
    None,
    Words(Vec<&'static str>),
    Path,
    Any,
}

/// Returns all flags, in the order of the help text.
#[doc(hidden)]
pub fn flags() -> impl Iterator<Item = FlagHelp> {
    flag::all().map(|flag| {
        let help = flag.help.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        let sentence = help.split_once(". ").map_or(help.as_str(), |(first, _)| first);
        let values = match flag.kind() {
            Kind::Bool => Values::None,
            Kind::Path => Values::Path,
            _ => flag.words().map_or(Values::Any, |words| Values::Words(words.to_vec())),
        };
        FlagHelp { name: flag.name, help: sentence.trim_end_matches('.').to_owned(), values }
    })
}

/// The usage text, printed after an error in the command line.
pub(super) const USAGE: &str = "Usage:

  kvorum [flags]
    Start a server.

  kvorum snapshot save|status|restore
    Save, inspect or restore a snapshot, like etcdctl and etcdutl.

  kvorum state save|diff|reset FILE
    Save the keys of a running server, show what has changed since, or put them back.

  kvorum top [flags]
    Show the members of a running cluster, the keys that fill it, and its busiest clients.

  kvorum history KEY [flags]
    Show the earlier versions of a key, with their differences.

  kvorum etcdctl|etcdutl COMMAND [flags]
    Run a command of one of etcd's tools. `kvorum etcdctl help` lists those of etcdctl.

  kvorum test-cluster [--members 3] | run -- COMMAND | ACTION
    Start a cluster for tests, with faults on demand, run a command on it, or apply an action to it.

  kvorum version | --version
    Show the version of kvorum, and of etcd whose behaviour it implements.

  kvorum help [command] | -h | --help
    Show the help information about the flags, or about a command.

  kvorum completion bash|fish|zsh
    Print a script for shell completion of commands and flags.

  kvorum --config-file
    Path to the configuration file, in YAML. When it is given, every other flag and environment variable is ignored.
    Durations are integer nanoseconds (600000000000 for 10m) or texts such as \"10m\".

Every flag has an environment variable: ETCD_ and the flag in capitals, with _ for -.
";

/// Returns the flags by group, each on its own line with its default.
pub(super) fn flags_by_group() -> String {
    let mut defaults = Config::default();
    let mut text = String::new();
    let mut group = "";
    for flag in flag::all() {
        if flag.group != group {
            let end_of_last = if group.is_empty() { "" } else { "\n" };
            text.push_str(&format!("{end_of_last}{}:\n", flag.group));
            group = flag.group;
        }
        text.push_str(&format!("  --{} '{}'\n", flag.name, shown_default(flag, &mut defaults)));
        for line in flag.help {
            text.push_str(&format!("    {}\n", line.trim()));
        }
        if flag.name == "feature-gates" {
            for line in flag::gate_lines() {
                text.push_str(&format!("    {line}\n"));
            }
        }
        match flag.effect {
            flag::Effect::Works => {}
            flag::Effect::Nothing(why) => {
                text.push_str(&format!("    Has no effect here: {why}.\n"))
            }
        }
    }
    text.push_str("\nCAUTIOUS with unsafe flags! They may break the guarantees given by the consensus protocol!\n");
    text
}

/// Returns a flag's default as shown in the help text and the documentation.
pub(super) fn shown_default(flag: &Flag, defaults: &mut Config) -> String {
    match flag.name {
        "data-dir" => "${name}.etcd".to_owned(),
        "version" => "false".to_owned(),
        _ => flag.text(defaults),
    }
}
