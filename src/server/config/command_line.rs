//! Splits a command line into flags, with the syntax of Go's `flag` package, and applies them. No library has that
//! syntax, or Go's numbers and durations.
//!
//! The syntax is `--flag=v`, `--flag v`, `-flag v`, and `--flag` alone for a boolean. Text copied
//! from a web page or a word processor is accepted if that is safe: white space around an argument
//! is removed. A typographic dash or a command that ends too early gets its own error message.

use super::builder::Builder;
use super::closest::closest;
use super::deprecated::DEPRECATED;
use super::flag;
use super::known::Known;
use super::report::Origin;
use super::secrets::{HIDDEN, is_secret, shown};
use super::tidy::{is_blank, is_typographic_dash, parse_bool, strip};
use super::value::{Invalid, Kind};

/// A flag with its value.
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) known: Known,
    pub(super) value: String,
}

/// A parsed command line.
#[derive(Default)]
pub(super) struct CommandLine {
    pub(super) settings: Vec<Setting>,
    pub(super) version: bool,
    pub(super) config_file: Option<String>,
    /// The first argument that is not a flag. Later arguments were not parsed.
    pub(super) stray: Option<String>,
}

/// Why a command line does not start a server.
pub(super) enum ScanEnd {
    /// The user asks for help.
    Help,
    /// The mistakes, followed by suggestions.
    Errors(Vec<String>),
}

/// Parses a command line. Continues after a mistake, to report all of them.
pub(super) fn scan(args: &[String]) -> Result<CommandLine, ScanEnd> {
    let mut line = CommandLine::default();
    let (mut errors, mut hints) = (Vec::new(), Vec::new());
    let mut rest = args.iter().peekable();
    while let Some(arg) = rest.next() {
        let Some(name) = arg.trim_start_matches(is_blank).strip_prefix('-') else {
            // It may be the rest of a secret that contains a space.
            let is_rest = line.settings.last().is_some_and(|last| is_secret(&last.name));
            let is_rest = is_rest && !arg.chars().all(is_blank);
            line.stray = Some(if is_rest { HIDDEN.to_owned() } else { arg.clone() });
            break;
        };
        let name = name.strip_prefix('-').unwrap_or(name);
        if name.is_empty() {
            // `-` is not a flag. `--` ends the flags.
            line.stray = if arg.ends_with("--") { rest.next().cloned() } else { Some(arg.clone()) };
            break;
        }
        if name.starts_with(['-', '=']) {
            errors.push(format!("bad flag syntax: {}", shown_argument(arg)));
            continue;
        }
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (name.trim_end_matches(is_blank), None),
        };
        let Some(known) = Known::named(name) else {
            if matches!(name, "help" | "h") {
                return Err(if errors.is_empty() {
                    ScanEnd::Help
                } else {
                    ScanEnd::Errors(errors)
                });
            }
            let name = shown_argument(name);
            errors.push(format!("flag provided but not defined: -{name}"));
            hints.extend(hint(&name));
            if value.is_none() {
                // The next argument is probably the flag's value, not another mistake.
                rest.next_if(|next| !next.starts_with('-'));
            }
            continue;
        };
        let value = match value {
            Some(value) => value,
            None if known.kind() == Kind::Bool => "true".to_owned(),
            None => match rest.next() {
                Some(value) => value.clone(),
                None => {
                    errors.push(format!("flag needs an argument: -{name}"));
                    break;
                }
            },
        };
        match name {
            "version" => match parse_bool(strip(&value)) {
                Some(on) => line.version = on,
                None => errors
                    .push(format!("invalid boolean value {value:?} for -version: parse error")),
            },
            "config-file" => {
                line.config_file = Some(strip(&value).to_owned()).filter(|path| !path.is_empty());
            }
            _ => line.settings.push(Setting { name: name.to_owned(), known, value }),
        }
    }
    if errors.is_empty() {
        return Ok(line);
    }
    errors.extend(hints);
    Err(ScanEnd::Errors(errors))
}

/// An argument or a key that cannot be parsed, for a message. It may be a name with a value.
pub(super) fn shown_argument(argument: &str) -> String {
    let argument = shown("", argument);
    let is_dash = |c| c == '-' || is_typographic_dash(c) || is_blank(c);
    let named = argument.trim_start_matches(is_dash);
    let Some((name, value)) = named.split_once(|c| c == '=' || c == ':' || is_blank(c)) else {
        return argument;
    };
    let value_shown = match Known::named(name) {
        _ if value.is_empty() || value.starts_with("//") => return argument,
        // After white space, further flags may follow.
        Some(known) if !value.contains(is_blank) => shown(known.name(), value),
        _ => HIDDEN.to_owned(),
    };
    format!("{}{value_shown}", argument.strip_suffix(value).unwrap_or_default())
}

/// Suggests a correction for an unknown flag.
fn hint(name: &str) -> Option<String> {
    if let Some((flag, _)) = name.split_once(is_blank) {
        return Some(format!(
            "{name:?} contains white space that does not separate arguments: write --{flag}=VALUE \
             with normal spaces"
        ));
    }
    let names = flag::all().map(|flag| flag.name).chain(DEPRECATED.iter().map(|old| old.name));
    closest(name, names).map(|close| format!("-{name}: did you mean --{close}?"))
}

impl Builder {
    /// Applies the flags of the command line. Returns the errors for values of a wrong type, which
    /// Go treats as an invalid command line.
    pub(super) fn apply_command_line(&mut self, settings: &[Setting]) -> Option<Vec<String>> {
        let mut errors = Vec::new();
        let (old, new): (Vec<_>, Vec<_>) =
            settings.iter().partition(|setting| matches!(setting.known, Known::Old(_)));
        for Setting { name, known, value } in old.into_iter().chain(new) {
            let is_bool = known.kind() == Kind::Bool;
            let value = &self.tidy(name, value.clone(), &Origin::CommandLine);
            if let Err(invalid) = self.apply(*known, value, Origin::CommandLine) {
                match invalid.error {
                    Invalid::Syntax(message) if is_bool => {
                        errors.push(format!(
                            "invalid boolean value {value:?} for -{name}: {message}"
                        ));
                    }
                    Invalid::Syntax(message) => errors.push(format!(
                        "invalid value {:?} for flag -{name}: {message} (expected {})",
                        shown(name, value),
                        invalid.expected
                    )),
                    Invalid::Rule(message) => {
                        self.problem(name, value, Origin::CommandLine, message, &invalid.expected)
                    }
                }
            }
        }
        (!errors.is_empty()).then_some(errors)
    }
}

/// Returns the error text for an argument that is not a flag.
pub(super) fn stray(arg: &str) -> String {
    let arg = &shown_argument(arg);
    let mut text = format!("{arg:?} is not a valid flag. See 'kvorum --help'.\n");
    if arg.contains('\r') && arg.chars().all(is_blank) {
        text.push_str(
            "It is a carriage return: the script has Windows line endings, which break continued \
             lines. Convert the script with dos2unix, or with sed -i 's/\\r$//'.\n",
        );
    } else if let Some(dash) =
        arg.trim_start_matches(is_blank).chars().next().filter(|c| is_typographic_dash(*c))
    {
        let name = arg.trim_start_matches(|c| is_blank(c) || is_typographic_dash(c) || c == '-');
        text.push_str(&format!(
            "It starts with {dash} (U+{:04X}) instead of --, probably from a word processor: \
             write --{name}\n",
            u32::from(dash)
        ));
    }
    text
}
