//! `kvorum completion SHELL`: a script for shell completion of commands, flags and values.
//!
//! The script is generated from the definitions of commands and flags, so it matches the program that
//! printed it. Bash gets a word list for each command. Fish and zsh also show the help texts.
//!
//! Flags may stand before a command. So each script skips flags and their values, and treats a word
//! as a command if a [`Context`] has it. The script of clap_complete for bash does not, and does not complete `--flag=value`.

use std::collections::BTreeSet;

use clap::{Arg, Command, ValueHint};
use kvorum_server::config::help::{FlagHelp, Values};

use super::Failure;
use super::arguments::Arguments;
use super::help::{Rows, about};

/// Generates the script of one shell.
type Writer = fn(&str, &[Context]) -> String;

const SHELLS: [(&str, Writer); 3] = [("bash", bash), ("fish", fish), ("zsh", zsh)];

/// What may follow some words of a command line.
pub(crate) struct Context {
    /// The words after the program's name, such as `snapshot save`.
    pub(crate) words: String,
    pub(crate) commands: Rows,
    /// Each with the letter of its short form.
    pub(crate) flags: Vec<(FlagHelp, Option<char>)>,
}

/// The contexts of a program, which is the first one, and of all its commands.
pub(crate) fn contexts(program: &Command) -> Vec<Context> {
    let mut program = program.clone().disable_help_subcommand(true);
    program.build();
    contexts_below("", &program)
}

fn contexts_below(words: &str, command: &Command) -> Vec<Context> {
    let commands =
        command.get_subcommands().map(|below| (below.get_name().to_owned(), about(below)));
    let shells = SHELLS.iter().filter(|_| command.get_name() == "completion");
    let shells =
        shells.map(|(name, _)| ((*name).to_owned(), "Print the script for this shell".to_owned()));
    let own = Context {
        words: words.to_owned(),
        commands: commands.chain(shells).collect(),
        flags: command.get_arguments().map(|flag| (flag_help(flag), flag.get_short())).collect(),
    };
    let below = command.get_subcommands().flat_map(|below| {
        contexts_below(format!("{words} {}", below.get_name()).trim_start(), below)
    });
    [own].into_iter().chain(below).collect()
}

fn flag_help(flag: &Arg) -> FlagHelp {
    let words =
        Vec::from_iter(flag.get_possible_values().iter().map(|word| word.get_name().to_owned()));
    FlagHelp {
        name: flag.get_long().unwrap_or_default().to_owned(),
        help: flag.get_help().map(ToString::to_string).unwrap_or_default(),
        values: match flag.get_value_hint() {
            _ if !flag.get_action().takes_values() => Values::None,
            _ if !words.is_empty() => Values::Words(words),
            ValueHint::AnyPath => Values::Path,
            _ => Values::Any,
        },
    }
}

/// Returns the completion script of a program for the shell that the argument names.
pub(crate) fn script(
    program: &str,
    arguments: &Arguments,
    contexts: &[Context],
) -> Result<String, Failure> {
    let shell = arguments
        .only(&format!("wrong number of arguments; use `{program} completion bash|fish|zsh`"))?;
    let found = SHELLS.iter().find(|(name, _)| *name == shell);
    let names = SHELLS.map(|(name, _)| name).join(", ");
    let (_, write) = found.ok_or_else(|| {
        Failure::usage(format!("unsupported shell {shell:?}; use one of {names}"))
    })?;
    Ok(write(program, contexts))
}

fn names(context: &Context) -> String {
    let commands = context.commands.iter().map(|(name, _)| name.clone());
    let flags = context.flags.iter().map(|(flag, _)| format!("--{}", flag.name));
    commands.chain(flags).collect::<Vec<_>>().join(" ")
}

/// The patterns of the flags that have a list of values, with those values.
fn with_words(contexts: &[Context]) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    for (flag, short) in contexts.iter().flat_map(|context| &context.flags) {
        if let Values::Words(words) = &flag.values {
            found.push((Vec::from_iter(spellings(&flag.name, *short)).join("|"), words.join(" ")));
        }
    }
    // The longest list of a flag stays.
    found.sort_by_key(|(pattern, words)| (pattern.clone(), usize::MAX - words.len()));
    found.dedup_by_key(|(pattern, _)| pattern.clone());
    found
}

/// The ways to write a flag with this name and this letter.
fn spellings(name: &str, short: Option<char>) -> impl Iterator<Item = String> + use<> {
    [format!("--{name}")].into_iter().chain(short.map(|short| format!("-{short}")))
}

/// The flags that take the next word as their value in every command that has them.
fn with_values(contexts: &[Context]) -> Vec<String> {
    let flags = contexts.iter().flat_map(|context| &context.flags);
    let names = |is_switch| -> BTreeSet<String> {
        let flags =
            flags.clone().filter(|(flag, _)| matches!(flag.values, Values::None) == is_switch);
        flags.flat_map(|(flag, short)| spellings(&flag.name, *short)).collect()
    };
    names(false).difference(&names(true)).cloned().collect()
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
    for (pattern, words) in with_words(contexts) {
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
        for (flag, short) in &context.flags {
            // In a zsh spec, brackets and colons end the help text.
            let help = quoted(&flag.help).replace(['[', ']'], "").replace(':', "\\:");
            let rest = match &flag.values {
                Values::None => format!("[{help}]"),
                Values::Words(words) => format!("=[{help}]:value:({})", words.join(" ")),
                Values::Path => format!("=[{help}]:file:_files"),
                Values::Any => format!("=[{help}]:value:"),
            };
            for name in spellings(&flag.name, *short) {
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
        for (flag, short) in &context.flags {
            let values = match &flag.values {
                Values::None => String::new(),
                Values::Words(words) => format!(" -x -a '{}'", words.join(" ")),
                Values::Path => " -r -F".to_owned(),
                Values::Any => " -x".to_owned(),
            };
            let short = short.map(|short| format!(" -s {short}")).unwrap_or_default();
            let (name, help) = (&flag.name, quoted(&flag.help));
            script.push_str(&format!("{condition} -l {name}{short}{values} -d '{help}'\n"));
        }
    }
    script
}
