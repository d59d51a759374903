//! The text of `--help`, generated from the table of flags.

use textwrap::{Options, WordSplitter};

use super::flag::{self, Config, Flag};
use super::value::Kind;

/// A flag, as shell completion needs it.
#[derive(Debug, Clone)]
pub struct FlagHelp {
    /// Without dashes.
    pub name: String,
    /// The first sentence of its help text.
    pub help: String,
    /// What may follow it.
    pub values: Values,
}

/// The values that shell completion offers for a flag.
#[derive(Debug, Clone)]
pub enum Values {
    /// The flag is a boolean.
    None,
    /// One of these.
    Words(Vec<String>),
    /// The name of a file.
    Path,
    /// Any text, so the shell offers none.
    Any,
}

/// Returns all flags, in the order of the help text.
pub fn flags() -> impl Iterator<Item = FlagHelp> {
    flag::all().map(|flag| {
        let help = flag.help.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        let sentence = help.split_once(". ").map_or(help.as_str(), |(first, _)| first);
        let values = match flag.kind() {
            Kind::Bool => Values::None,
            Kind::Path => Values::Path,
            _ => flag.words().map_or(Values::Any, |words| {
                Values::Words(words.iter().map(ToString::to_string).collect())
            }),
        };
        FlagHelp {
            name: flag.name.to_owned(),
            help: sentence.trim_end_matches('.').to_owned(),
            values,
        }
    })
}

/// The first line of the help text.
pub const ABOUT: &str =
    "kvorum is an etcd-compatible key-value store, with tools to test etcd clients";

/// The usage text, printed after an error in the command line.
pub(super) const USAGE: &str =
    "Usage:\n  kvorum [flags]\n\n`kvorum --help` lists the commands and the flags.\n";

/// The columns of a usual terminal.
const COLUMNS: usize = 80;

/// Breaks a text into lines that fit a terminal. The first one follows `first`, and the others are indented.
pub fn wrapped(first: &str, indent: usize, text: &str) -> String {
    let indent = " ".repeat(indent);
    let options = Options::new(COLUMNS)
        .initial_indent(first)
        .subsequent_indent(&indent)
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(false);
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    format!("{}\n", textwrap::fill(&words, options).trim_end())
}

/// Returns the flags by group, each on its own line with its default.
pub fn flags_help() -> String {
    let mut defaults = Config::default();
    let indented = |text: &str| wrapped("    ", 4, text);
    let mut text = wrapped(
        "",
        0,
        "The flags of the server follow, each with its default. Every flag has an environment variable: for example, \
         ETCD_DATA_DIR sets --data-dir. In the file of --config-file, durations are integer nanoseconds (600000000000 for 10m) or texts such as \"10m\".",
    );
    let mut group = "";
    for flag in flag::all() {
        if flag.group != group {
            text.push_str(&format!("\n{}:\n", flag.group));
            group = flag.group;
        }
        text.push_str(&wrapped(
            "  ",
            6,
            &format!("--{} '{}'", flag.name, shown_default(flag, &mut defaults)),
        ));
        text.push_str(&indented(&flag.help.join(" ")));
        if flag.name == "feature-gates" {
            text.extend(flag::gate_lines().into_iter().map(|line| indented(&line)));
        }
        if let flag::Effect::Nothing(why) = flag.effect {
            text.push_str(&indented(&format!("Has no effect here: {why}.")));
        }
    }
    text
}

/// Returns a flag's default as shown in the help text.
fn shown_default(flag: &Flag, defaults: &mut Config) -> String {
    match flag.name {
        "data-dir" => "${name}.etcd".to_owned(),
        "version" => "false".to_owned(),
        _ => flag.text(defaults),
    }
}
