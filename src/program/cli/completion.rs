//! `kvorum completion SHELL`: a script for shell completion of commands, flags and values.
//!
//! The script is generated from the tables of commands and flags, so it matches the program that
//! printed it. Bash gets a word list for each command. Fish and zsh also show the help texts.
//!
//! Flags may stand before a command. So each script skips flags and their values, and treats a word
//! as a command if a [`Context`] has it.

use std::collections::BTreeSet;

use kvorum::internal::config::{FlagHelp, Values, flags};

use super::Failure;
use super::arguments::{Flag, SHORT_NAMES};
use super::help::Rows;

/// Generates the script of one shell.
type Writer = fn(&str, &[Context]) -> String;

const SHELLS: [(&str, Writer); 3] = [("bash", bash), ("fish", fish), ("zsh", zsh)];

/// What may follow some words of a command line.
pub(crate) struct Context {
    /// The words after the program's name, such as `snapshot save`. Empty for the server.
    words: String,
    /// Commands with their help texts.
    commands: Rows,
    flags: Vec<FlagHelp>,
    /// The server has `--discovery-srv` too, but no `-d`.
    has_short_flags: bool,
}

impl Context {
    /// What may follow these words.
    pub(crate) fn new(
        words: &str,
        commands: Rows,
        flags: impl Iterator<Item = &'static Flag>,
    ) -> Context {
        let mut names = BTreeSet::new();
        let flag = |flag: &Flag| FlagHelp {
            name: flag.name,
            help: flag.help.to_owned(),
            values: match (flag.kind, flag.name) {
                ("", _) => Values::None,
                (_, "write-out") => Values::Words(vec!["fields", "json", "simple", "table"]),
                (_, "consistency") => Values::Words(vec!["l", "s"]),
                (_, "order") => Values::Words(vec!["ASCEND", "DESCEND"]),
                (_, "sort-by") => {
                    Values::Words(vec!["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"])
                }
                (_, "cacert" | "cert" | "data-dir" | "key" | "output" | "wal-dir") => Values::Path,
                _ => Values::Any,
            },
        };
        Context {
            words: words.to_owned(),
            commands,
            flags: flags.filter(|flag| names.insert(flag.name)).map(flag).chain([help()]).collect(),
            has_short_flags: true,
        }
    }

    /// What may follow `kvorum`.
    pub(crate) fn of_server(commands: Rows) -> Context {
        Context {
            words: String::new(),
            commands,
            flags: flags().chain([help()]).collect(),
            has_short_flags: false,
        }
    }

    /// The same after this word.
    pub(crate) fn below(self, word: &str) -> Context {
        Context { words: format!("{word} {}", self.words).trim_end().to_owned(), ..self }
    }

    fn short(&self, name: &str) -> Option<&'static str> {
        short(name).filter(|_| self.has_short_flags)
    }
}

/// The words that may follow `completion`.
pub(crate) fn shells() -> Rows {
    SHELLS.map(|(name, _)| (name, "Print the completion script for this shell")).to_vec()
}

fn help() -> FlagHelp {
    FlagHelp { name: "help", help: "Show the help.".to_owned(), values: Values::None }
}

/// Returns the completion script of a program for a shell.
pub(crate) fn script(program: &str, shell: &str, contexts: &[Context]) -> Result<String, Failure> {
    let found = SHELLS.iter().find(|(name, _)| *name == shell);
    let names = SHELLS.map(|(name, _)| name).join(", ");
    let (_, write) = found.ok_or_else(|| {
        Failure::usage(format!("unsupported shell {shell:?}; use one of {names}"))
    })?;
    Ok(write(program, contexts))
}

/// The words that follow `above` in the paths of these commands, each once.
pub(crate) fn next_words(
    above: &str,
    commands: impl Iterator<Item = (&'static str, &'static str)>,
) -> Rows {
    let next = commands.filter_map(|(path, help)| match path.split_once(' ') {
        Some((first, _)) if above.is_empty() => Some((first, "Has several commands")),
        Some((first, second)) => (first == above).then_some((second, help)),
        None => above.is_empty().then_some((path, help)),
    });
    let mut seen = BTreeSet::new();
    next.filter(|(word, _)| seen.insert(*word)).collect()
}

/// The contexts of the words that have several commands, such as `member`.
pub(crate) fn groups(
    commands: impl Iterator<Item = (&'static str, &'static str)> + Clone,
    flags: &'static [Flag],
) -> Vec<Context> {
    let groups: BTreeSet<&str> =
        commands.clone().filter_map(|(path, _)| Some(path.split_once(' ')?.0)).collect();
    groups
        .into_iter()
        .map(|group| Context::new(group, next_words(group, commands.clone()), flags.iter()))
        .collect()
}

fn names(context: &Context) -> String {
    let commands = context.commands.iter().map(|(name, _)| (*name).to_owned());
    let flags = context.flags.iter().map(|flag| format!("--{}", flag.name));
    commands.chain(flags).collect::<Vec<_>>().join(" ")
}

/// Returns every flag that has a list of values, without duplicates.
fn with_words(contexts: &[Context]) -> Vec<(&'static str, String)> {
    let flags = contexts.iter().flat_map(|context| &context.flags);
    let mut words: Vec<(&str, String)> = flags
        .filter_map(|flag| match &flag.values {
            Values::Words(words) => Some((flag.name, words.join(" "))),
            _ => None,
        })
        .collect();
    words.sort();
    words.dedup();
    words
}

/// The letter of a flag that has a short form, as in `-w`.
fn short(name: &str) -> Option<&'static str> {
    SHORT_NAMES.iter().find(|(_, long)| *long == name).map(|(short, _)| *short)
}

/// The ways to write a flag with this name and this letter.
fn spellings(name: &str, short: Option<&str>) -> impl Iterator<Item = String> {
    [format!("--{name}")].into_iter().chain(short.map(|short| format!("-{short}")))
}

/// The flags that take the next word as their value in every command that has them.
fn with_values(contexts: &[Context]) -> Vec<String> {
    let flags = contexts.iter().flat_map(|context| &context.flags);
    let names = |is_switch| -> BTreeSet<&str> {
        let flags = flags.clone().filter(|flag| matches!(flag.values, Values::None) == is_switch);
        flags.map(|flag| flag.name).collect()
    };
    names(false).difference(&names(true)).flat_map(|name| spellings(name, short(name))).collect()
}

/// The words of all contexts, each in quotes.
fn known(contexts: &[Context]) -> Vec<String> {
    let commands = contexts.iter().filter(|context| !context.words.is_empty());
    commands.map(|context| format!("'{}'", context.words)).collect()
}

/// A loop for bash and zsh over `typed`, the words before the one to complete. It sets `context`,
/// and `flag` if the next word is the value of that flag.
fn find_context(contexts: &[Context]) -> String {
    let (with_values, known) = (with_values(contexts).join("|"), known(contexts).join("|"));
    format!(
        r#"    local context= flag= word
    for word in "${{typed[@]}}"; do
        if [[ -n $flag ]]; then flag=; continue; fi
        case $word in {with_values}) flag=$word ;; esac
        word=${{context:+$context }}$word
        case $word in {known}) context=$word ;; esac
    done
"#
    )
}

fn bash(program: &str, contexts: &[Context]) -> String {
    let find_context = find_context(contexts);
    let mut script = format!(
        r#"# Completion of {program} for bash. Load it with: source <({program} completion bash)
_{program}() {{
    # Bash splits COMP_WORDS at each = and :, also within a URL.
    local line=${{COMP_LINE:0:COMP_POINT}} typed
    local cur=${{line##*[[:space:]]}}
    read -ra typed <<<"${{line%"$cur"}}"
    typed=("${{typed[@]:1}}")
{find_context}    if [[ $cur == -*=* ]]; then flag=${{cur%%=*}} cur=${{cur#*=}}; fi
    case $flag in
"#
    );
    for (name, words) in with_words(contexts) {
        let pattern = spellings(name, short(name)).collect::<Vec<_>>().join("|");
        script.push_str(&format!(
            "    {pattern}) COMPREPLY=($(compgen -W '{words}' -- \"$cur\")); return ;;\n"
        ));
    }
    script.push_str(
        r"    # File names, which bash completes when there is nothing else.
    ?*) return ;;
    esac
    case $context in
",
    );
    for context in contexts {
        script.push_str(&format!(
            "    '{}') COMPREPLY=($(compgen -W '{}' -- \"$cur\")) ;;\n",
            context.words,
            names(context)
        ));
    }
    script + &format!("    esac\n}}\ncomplete -o default -F _{program} {program}\n")
}

/// Escapes a text for single quotes in zsh and fish.
fn quoted(text: &str) -> String {
    text.replace('\\', "").replace('\'', "’")
}

fn zsh(program: &str, contexts: &[Context]) -> String {
    let find_context = find_context(contexts);
    let mut script = format!(
        r#"#compdef {program}
# Completion of {program} for zsh. Load it with: source <({program} completion zsh)
_{program}() {{
    local -a commands flags typed
    typed=("${{(@)words[2,CURRENT-1]}}")
{find_context}    case $context in
"#
    );
    for context in contexts {
        script.push_str(&format!("    '{}')\n        commands=(\n", context.words));
        for (name, help) in &context.commands {
            script.push_str(&format!("            '{name}:{}'\n", quoted(help)));
        }
        script.push_str("        )\n        flags=(\n");
        for flag in &context.flags {
            // In a zsh spec, brackets and colons end the help text.
            let help = quoted(&flag.help).replace(['[', ']'], "").replace(':', "\\:");
            let rest = match &flag.values {
                Values::None => format!("[{help}]"),
                Values::Words(words) => format!("=[{help}]:value:({})", words.join(" ")),
                Values::Path => format!("=[{help}]:file:_files"),
                Values::Any => format!("=[{help}]:value:"),
            };
            for name in spellings(flag.name, context.short(flag.name)) {
                script.push_str(&format!("            '{name}{rest}'\n"));
            }
        }
        script.push_str("        ) ;;\n");
    }
    script
        + &format!(
            r"    esac
    if (( $#commands )) && [[ -z $flag && $PREFIX != -* ]]; then
        _describe command commands
    else
        _arguments $flags '*:file:_files'
    fi
}}
if [[ $funcstack[1] == _{program} ]]; then _{program}; else compdef _{program} {program}; fi
"
        )
}

fn fish(program: &str, contexts: &[Context]) -> String {
    let (with_values, known) = (with_values(contexts).join(" "), known(contexts).join(" "));
    let mut script = format!(
        r#"# Completion of {program} for fish. Load it with: {program} completion fish | source
function __{program}_words
    set -l context
    set -l flag
    for word in (commandline -opc)[2..-1]
        if test -n "$flag"
            set flag
        else if contains -- $word {with_values}
            set flag $word
        else if contains -- (string join -- ' ' $context $word) {known}
            set -a context $word
        end
    end
    test "$context" = "$argv"
end
"#
    );
    for context in contexts {
        let condition = format!("complete -c {program} -n '__{program}_words {}'", context.words);
        for (name, help) in &context.commands {
            script.push_str(&format!("{condition} -f -a {name} -d '{}'\n", quoted(help)));
        }
        for flag in &context.flags {
            let values = match &flag.values {
                Values::None => String::new(),
                Values::Words(words) => format!(" -x -a '{}'", words.join(" ")),
                Values::Path => " -r -F".to_owned(),
                Values::Any => " -x".to_owned(),
            };
            let short =
                context.short(flag.name).map(|short| format!(" -s {short}")).unwrap_or_default();
            let (name, help) = (flag.name, quoted(&flag.help));
            script.push_str(&format!("{condition} -l {name}{short}{values} -d '{help}'\n"));
        }
    }
    script
}
