//! Applies single settings to a [`Config`]. The command line, the environment and the file use it.
//!
//! It keeps the source of each value, and collects mistakes and notices. It does not stop at the
//! first mistake.

use std::collections::BTreeMap;

use super::deprecated::Meaning;
use super::flag::{Config, Flag};
use super::known::Known;
use super::report::{Notice, Origin, Problem};
use super::secrets::{shown, without_users};
use super::tidy::{self, parse_bool};
use super::url::{HAS_USER, without_final_slashes};
use super::value::Invalid;

/// Allow lists. An empty list admits everyone, so a value that only looks empty is an error.
const ALLOW_LISTS: [&str; 4] = [
    "client-cert-allowed-hostname",
    "host-whitelist",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

/// A configuration that is being built.
#[derive(Default)]
pub(super) struct Builder {
    pub(super) config: Config,
    pub(super) origins: BTreeMap<&'static str, Origin>,
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Vec<Notice>,
    /// The line of each key in the configuration file.
    pub(super) lines: BTreeMap<String, usize>,
    /// The original values of flags from which characters were removed.
    pub(super) untidy: BTreeMap<String, String>,
    /// The settings that were given and not applied.
    pub(super) unused: Vec<Unused>,
}

impl Builder {
    /// Adds a warning about a probable mistake.
    pub(super) fn advise(&mut self, flag: &str, message: String) {
        self.notices.push(Notice::Advice { warning: true, flag: flag.to_owned(), message });
    }

    /// Warns if a flag is empty whose default makes a member without data start with an empty store. An unset variable
    /// in a script or a template gives such a value.
    pub(super) fn warn_of_empty(&mut self, flag: &str, origin: &Origin) {
        let is_variable = matches!(origin, Origin::Environment(_));
        let instead = match flag {
            "join" => "joining one",
            "initial-snapshot" => "restoring a snapshot",
            // The sample file of etcd has these keys without values.
            "initial-cluster" | "initial-cluster-state" if is_variable => "joining one",
            _ => return,
        };
        let message = format!(
            "--{flag} is empty ({origin}), so a member without data may create an empty cluster instead of \
             {instead}; set the value, or remove the setting"
        );
        self.advise(flag, message);
    }

    /// Removes the characters that editors and shells add around a value.
    pub(super) fn tidy(&mut self, flag: &str, value: String, origin: &Origin) -> String {
        let tidied = tidy::strip(&value);
        let admits_all = tidied.is_empty() && ALLOW_LISTS.contains(&flag);
        if tidied == value || admits_all {
            self.untidy.remove(flag);
            return value;
        }
        let (shown, what) = (shown(flag, &value), tidy::removed(&value));
        self.advise(flag, format!("used the value {shown:?} ({origin}) without {what}"));
        let tidied = tidied.to_owned();
        self.untidy.insert(flag.to_owned(), value);
        tidied
    }

    /// Applies one setting.
    pub(super) fn apply(
        &mut self,
        known: Known,
        text: &str,
        origin: Origin,
    ) -> Result<(), Rejected> {
        match known {
            Known::Ignored(_) => Ok(()),
            Known::Flag(flag) => self.set_field(flag, text, origin),
            Known::Old(old) => {
                let detail = match old.meaning {
                    Meaning::Flag(now) => {
                        if let Some(flag) = Flag::named(now) {
                            self.set_field(flag, text, origin)?;
                        }
                        format!("use --{now}")
                    }
                    Meaning::Gate(gate) => {
                        let on = parse_bool(text).ok_or_else(|| Rejected {
                            error: Invalid::Syntax("parse error".to_owned()),
                            expected: "true or false".to_owned(),
                        })?;
                        self.config.feature_gates.set(gate, on);
                        self.origins.insert("feature-gates", origin);
                        format!("use --feature-gates={}={on}", gate.name())
                    }
                    Meaning::Dropped(takes, why) => {
                        takes
                            .check(text)
                            .map_err(|error| Rejected { error, expected: takes.expected() })?;
                        format!("it has no effect: {why}")
                    }
                    Meaning::RefusedUnless(harmless, why) if harmless.contains(&text) => {
                        format!("it has no effect: {why}")
                    }
                    Meaning::RefusedUnless(_, why) => {
                        return Err(Rejected {
                            error: Invalid::Rule(format!(
                                "--{}={} is not supported: {why}",
                                old.name,
                                shown(old.name, text)
                            )),
                            expected: format!("no --{} at all", old.name),
                        });
                    }
                };
                self.notices.push(Notice::Deprecated { flag: old.name.to_owned(), detail });
                Ok(())
            }
        }
    }

    fn set_field(
        &mut self,
        flag: &'static Flag,
        text: &str,
        origin: Origin,
    ) -> Result<(), Rejected> {
        let Some(field) = flag.field else { return Ok(()) };
        let urls;
        let text = if flag.name == "join" {
            urls = without_final_slashes(text);
            &urls
        } else {
            text
        };
        if text.is_empty() {
            self.warn_of_empty(flag.name, &origin);
        }
        let value = field(&mut self.config);
        // A field with its own list of words checks the value in `set`.
        if value.words().is_none()
            && let Some(words) = flag.words().filter(|words| !words.contains(&text))
        {
            let error = Invalid::Syntax("invalid value".to_owned());
            return Err(Rejected { error, expected: words.join(" or ") });
        }
        value.set(text).map_err(|error| {
            // The error may repeat any part of the text.
            let error = match without_users(text) == text {
                true => error,
                false => Invalid::Rule(HAS_USER.to_owned()),
            };
            Rejected { error, expected: flag.expected(value) }
        })?;
        self.origins.insert(flag.name, origin);
        Ok(())
    }

    pub(super) fn problem(
        &mut self,
        flag: &str,
        value: &str,
        origin: Origin,
        message: String,
        expected: &str,
    ) {
        self.problems.push(Problem {
            flag: flag.to_owned(),
            value: shown(flag, value),
            origin,
            message,
            fix: format!("write {expected}"),
        });
    }
}

/// An invalid value, with a description of the allowed values.
pub(super) struct Rejected {
    pub(super) error: Invalid,
    pub(super) expected: String,
}

/// A setting that the server does not use.
pub(super) struct Unused {
    /// The flag that it is meant for.
    pub(super) flag: &'static str,
    pub(super) value: String,
    pub(super) origin: Origin,
    pub(super) cause: Cause,
}

/// Why a setting is not used.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    BesideFile,
    WrongName,
    /// Its key or section is in the file again, or it is in a second document.
    Dropped,
}
