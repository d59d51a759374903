//! `kvorum completion SHELL`: a script for shell completion of commands, flags and values.
//!
//! The script is generated from the tables of commands and flags, so it matches the program that
//! printed it. Bash gets a word list for each command. Fish and zsh also show the help texts.

use kvorum::config::{FlagHelp, Values, flags};

use super::arguments::Flag;
use super::{COMMANDS, Failure, TOPICS, test_cluster};

/// Generates the script of one shell.
type Writer = fn(&[Context]) -> String;

const SHELLS: [(&str, Writer); 3] = [("bash", bash), ("fish", fish), ("zsh", zsh)];

/// What may follow some words of a command line.
pub(crate) struct Context {
    /// The words after the program's name, such as `snapshot save`. Empty for the server.
    words: String,
    /// Commands with their help texts.
    commands: Vec<(&'static str, &'static str)>,
    flags: Vec<FlagHelp>,
}

impl Context {
    /// What may follow these words.
    pub(crate) fn new(
        words: &str,
        commands: Vec<(&'static str, &'static str)>,
        flags: impl Iterator<Item = &'static Flag>,
    ) -> Context {
        let flag = |flag: &Flag| FlagHelp {
            name: flag.name,
            help: flag.help.to_owned(),
            values: match (flag.kind, flag.name) {
                ("", _) => Values::None,
                (_, "write-out") => Values::Words(vec!["fields", "json", "simple", "table"]),
                (_, "cacert" | "cert" | "data-dir" | "key" | "output" | "wal-dir") => Values::Path,
                _ => Values::Any,
            },
        };
        Context {
            words: words.to_owned(),
            commands,
            flags: flags.map(flag).chain([help()]).collect(),
        }
    }
}

fn help() -> FlagHelp {
    FlagHelp { name: "help", help: "Show the help.".to_owned(), values: Values::None }
}

/// Returns the completion script of the `kvorum` program for a shell.
pub(super) fn script(shell: &str) -> Result<String, Failure> {
    script_of("kvorum", shell, &contexts())
}

/// Returns the completion script of a program for a shell.
pub(crate) fn script_of(
    program: &str,
    shell: &str,
    contexts: &[Context],
) -> Result<String, Failure> {
    let found = SHELLS.iter().find(|(name, _)| *name == shell);
    let names = SHELLS.map(|(name, _)| name).join(", ");
    let (_, write) = found.ok_or_else(|| {
        Failure::usage(format!("unsupported shell {shell:?}; use one of {names}"))
    })?;
    // The writers name kvorum.
    Ok(write(contexts).replace("kvorum", program))
}

fn contexts() -> Vec<Context> {
    let server = Context {
        words: String::new(),
        commands: TOPICS.map(|(name, _, help)| (name, help)).to_vec(),
        flags: flags().chain([help()]).collect(),
    };
    let snapshot = Context {
        words: "snapshot".to_owned(),
        commands: COMMANDS.iter().map(|command| (command.name, command.help)).collect(),
        flags: vec![help()],
    };
    let help_of = Context {
        words: "help".to_owned(),
        commands: TOPICS.map(|(name, _, help)| (name, help)).to_vec(),
        flags: Vec::new(),
    };
    let completion = Context {
        words: "completion".to_owned(),
        commands: SHELLS
            .map(|(name, _)| (name, "Print the completion script for this shell"))
            .to_vec(),
        flags: vec![help()],
    };
    let commands = COMMANDS.iter().chain([&test_cluster::COMMAND]).map(|command| {
        let below = match command.name == test_cluster::COMMAND.name {
            true => test_cluster::actions().collect(),
            false => Vec::new(),
        };
        Context::new(command.path, below, command.flags.iter())
    });
    [server, snapshot, help_of, completion].into_iter().chain(commands).collect()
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

fn bash(contexts: &[Context]) -> String {
    let mut script =
        r#"# Completion of kvorum for bash. Load it with: source <(kvorum completion bash)
_kvorum() {
    local cur=${COMP_WORDS[COMP_CWORD]} flag=${COMP_WORDS[COMP_CWORD-1]} words= i
    # Bash takes the = of --flag=value for a word.
    if [[ $cur == = ]]; then cur=; elif [[ $flag == = ]]; then flag=${COMP_WORDS[COMP_CWORD-2]}; fi
    case $flag in
"#
        .to_owned();
    for (name, words) in with_words(contexts) {
        script.push_str(&format!(
            "    --{name}) COMPREPLY=($(compgen -W '{words}' -- \"$cur\")); return ;;\n"
        ));
    }
    script.push_str(
        r#"    esac
    # File names, which bash completes when there is nothing else.
    if [[ $flag == --* && ${COMP_WORDS[COMP_CWORD-1]} == = ]]; then return; fi
    for ((i = 1; i < COMP_CWORD && i < 3; i++)); do
        [[ ${COMP_WORDS[i]} == -* ]] && break
        words+="${words:+ }${COMP_WORDS[i]}"
    done
    case $words in
"#,
    );
    for context in contexts {
        script.push_str(&format!(
            "    '{}') COMPREPLY=($(compgen -W '{}' -- \"$cur\")) ;;\n",
            context.words,
            names(context)
        ));
    }
    script.push_str("    esac\n}\ncomplete -o default -F _kvorum kvorum\n");
    script
}

/// Escapes a text for single quotes in zsh and fish.
fn quoted(text: &str) -> String {
    text.replace('\\', "").replace('\'', "’")
}

fn zsh(contexts: &[Context]) -> String {
    let mut script = "#compdef kvorum\n\
        # Completion of kvorum for zsh. Load it with: source <(kvorum completion zsh)\n\
        _kvorum() {\n    local -a commands flags\n    local context=\n    local word\n    \
        for word in ${words[2,CURRENT-1]}; do\n        \
        [[ $word == -* || $context == *' '* ]] && break\n        context+=\"${context:+ }$word\"\n    done\n    \
        case $context in\n"
        .to_owned();
    for context in contexts {
        script.push_str(&format!("    '{}')\n        commands=(\n", context.words));
        for (name, help) in &context.commands {
            script.push_str(&format!("            '{name}:{}'\n", quoted(help)));
        }
        script.push_str("        )\n        flags=(\n");
        for flag in &context.flags {
            // In a zsh spec, brackets and colons end the help text.
            let help = quoted(&flag.help).replace(['[', ']'], "").replace(':', "\\:");
            let name = flag.name;
            let spec = match &flag.values {
                Values::None => format!("--{name}[{help}]"),
                Values::Words(words) => format!("--{name}=[{help}]:value:({})", words.join(" ")),
                Values::Path => format!("--{name}=[{help}]:file:_files"),
                Values::Any => format!("--{name}=[{help}]:value:"),
            };
            script.push_str(&format!("            '{spec}'\n"));
        }
        script.push_str("        ) ;;\n");
    }
    script.push_str(
        "    esac\n    \
         if (( $#commands && CURRENT == ${(w)#context} + 2 )) && [[ $PREFIX != -* ]]; then\n        \
         _describe command commands\n    else\n        \
         _arguments $flags '*:file:_files'\n    fi\n}\n\
         if [[ $funcstack[1] == _kvorum ]]; then _kvorum; else compdef _kvorum kvorum; fi\n",
    );
    script
}

fn fish(contexts: &[Context]) -> String {
    let mut script =
        "# Completion of kvorum for fish. Load it with: kvorum completion fish | source\n\
        function __kvorum_words\n    \
        set -l words\n    \
        for word in (commandline -opc)[2..-1]\n        \
        string match -q -- '-*' $word; and break\n        \
        test (count $words) -ge 2; and break\n        \
        set -a words $word\n    end\n    \
        test \"$words\" = \"$argv\"\nend\n"
            .to_owned();
    for context in contexts {
        let condition = format!("complete -c kvorum -n '__kvorum_words {}'", context.words);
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
            let help = quoted(&flag.help);
            script.push_str(&format!("{condition} -l {}{values} -d '{help}'\n", flag.name));
        }
    }
    script
}
