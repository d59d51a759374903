//! Refuses the start if a setting that restricts access or names the data would be ignored.
//!
//! A setting is *unused* if it is given beside a configuration file, if its name is misspelled or in the wrong
//! section, or if a later part of the file hides it.
//!
//! Most unused settings only get a warning. Those of [`CRITICAL`] prevent the start, unless the server gets the
//! same flag in another way, or already has its data.

use std::path::Path;

use super::builder::{Builder, Cause, Unused};
use super::flag::{Config, DEFAULT_NAME, Flag, env_name};
use super::report::{Origin, Problem};
use super::secrets::{HIDDEN, shown};
use super::value::Kind;
use super::{scalar, tidy};

/// What happens if a flag is ignored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Harm {
    /// The server admits callers that it should refuse.
    Open,
    /// The server starts with an empty store, or keeps its data in another place.
    OtherData,
}

/// The flags that must not be ignored.
const CRITICAL: [(&str, Harm); 16] = [
    ("client-cert-auth", Harm::Open),
    ("trusted-ca-file", Harm::Open),
    ("client-crl-file", Harm::Open),
    ("client-cert-allowed-hostname", Harm::Open),
    ("peer-client-cert-auth", Harm::Open),
    ("peer-trusted-ca-file", Harm::Open),
    ("peer-crl-file", Harm::Open),
    ("peer-cert-allowed-cn", Harm::Open),
    ("peer-cert-allowed-hostname", Harm::Open),
    ("host-whitelist", Harm::Open),
    ("config-file", Harm::OtherData),
    ("data-dir", Harm::OtherData),
    ("wal-dir", Harm::OtherData),
    ("initial-cluster", Harm::OtherData),
    ("initial-snapshot", Harm::OtherData),
    ("join", Harm::OtherData),
];

/// The edit distance of a misspelled name is at most the length of the right name divided by this. Other programs
/// have variables that begin with `ETCD_` too, so this is stricter than the search for a suggestion.
const LETTERS_PER_TYPO: usize = 7;

/// The critical flag that an unknown environment variable is meant for.
pub(super) fn flag_of_variable(variable: &str, value: &str) -> Option<&'static str> {
    let name = variable.get("ETCD_".len()..)?;
    // A client's certificate, as in `ETCD_CLIENT_CRT_FILE`, is no misspelled revocation list.
    if name.to_ascii_uppercase().ends_with("CRT_FILE") {
        return None;
    }
    let flag = CRITICAL.iter().map(|(flag, _)| *flag).find(|flag| is_spelling_of(name, flag))?;
    // A path, as in `ETCD_CLIENT_CERT_PATH`, is not meant for a boolean flag.
    if Flag::named(flag)?.kind() == Kind::Bool && truth(tidy::strip(value)).is_none() {
        return None;
    }
    Some(flag)
}

/// Reads a boolean as a flag or a configuration file can have it.
fn truth(value: &str) -> Option<bool> {
    tidy::parse_bool(value).or_else(|| scalar::truth(value))
}

/// The critical flag that an unknown key of a configuration file is meant for. It may be in any section.
pub(super) fn flag_of_key(key: &str) -> Option<&'static str> {
    let name = match last_part(key) {
        // Its name before etcd 3.4.
        "ca-file" => "trusted-ca-file",
        name => name,
    };
    let is_for_peers = key.to_ascii_lowercase().contains("peer");
    let flags = CRITICAL.iter().filter_map(|(flag, _)| Flag::named(flag));
    let mut with_key = flags.filter_map(|flag| Some((flag.name, flag.yaml_path()?)));
    // The sections for clients and for peers have the same keys.
    let in_section = with_key.clone().find(|(flag, path)| {
        let short = flag.trim_start_matches("peer-").trim_start_matches("client-");
        flag.starts_with("peer-") == is_for_peers
            && (is_spelling_of(name, last_part(path)) || is_spelling_of(name, short))
    });
    let found = in_section.or_else(|| with_key.find(|(flag, _)| is_spelling_of(name, flag)));
    found.map(|(flag, _)| flag)
}

fn last_part(key: &str) -> &str {
    key.rsplit_once('.').map_or(key, |(_, last)| last)
}

/// Whether `written` is `name` except for case, separators and typing errors.
fn is_spelling_of(written: &str, name: &str) -> bool {
    let letters = |text: &str| -> String {
        text.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
    };
    let name = letters(name);
    strsim::osa_distance(&letters(written), &name) <= name.len() / LETTERS_PER_TYPO
}

impl Builder {
    /// Adds an error for each unused setting whose absence does harm. Call it after [`Builder::derive`].
    pub(super) fn refuse_unused(&mut self, exists: impl Fn(&Path) -> bool) {
        for unused in std::mem::take(&mut self.unused) {
            let value = tidy::strip(&unused.value);
            let harm = CRITICAL.iter().find(|(flag, _)| *flag == unused.flag);
            let consequence = match harm.map(|(_, harm)| *harm) {
                _ if value.is_empty() => continue,
                Some(Harm::Open) if self.admits_more_without(unused.flag, value) => {
                    "the server would admit callers that it must reject"
                }
                Some(Harm::OtherData)
                    if self.has_other_data_without(unused.flag, value, &exists) =>
                {
                    "the server would not use the data that it names"
                }
                None if unused.flag == "name" && self.misses_directory_of(value, &exists) => {
                    "the server would not use the data directory of that name"
                }
                _ => continue,
            };
            self.problems.push(unused.problem(consequence));
        }
    }

    fn admits_more_without(&mut self, flag: &str, value: &str) -> bool {
        if truth(value) == Some(false) || value == "*" {
            return false;
        }
        match flag {
            // With a CA, a certificate is demanded in any case.
            "client-cert-auth" => self.config.trusted_ca_file.is_none(),
            "peer-client-cert-auth" => self.config.peer_trusted_ca_file.is_none(),
            _ => Flag::named(flag).is_some_and(|flag| {
                flag.text(&mut self.config) == flag.text(&mut Config::default())
            }),
        }
    }

    fn has_other_data_without(
        &self,
        flag: &str,
        value: &str,
        exists: impl Fn(&Path) -> bool,
    ) -> bool {
        let is_new = self.config.in_memory || !exists(&self.config.member_dir());
        if self.origins.contains_key(flag) {
            return flag == "data-dir" && is_new && exists(&Path::new(value).join("member"));
        }
        match flag {
            "data-dir" if self.config.data_dir == Path::new(value) => false,
            // If both directories have a member, only the operator knows which one is right.
            "data-dir" => is_new || exists(&Path::new(value).join("member")),
            // The file can have any setting.
            "config-file" => true,
            _ => is_new,
        }
    }

    /// Whether a member of this name has data in its default directory, and the server would start without data.
    fn misses_directory_of(&self, name: &str, exists: impl Fn(&Path) -> bool) -> bool {
        self.config.name == DEFAULT_NAME
            && !self.origins.contains_key("data-dir")
            && !exists(&self.config.member_dir())
            && exists(&Path::new(&format!("{name}.etcd")).join("member"))
    }
}

impl Unused {
    fn problem(&self, consequence: &str) -> Problem {
        let key = Flag::named(self.flag).and_then(Flag::yaml_path).unwrap_or(self.flag);
        let (what, right) = match &self.origin {
            Origin::File { key: written, .. } => (format!("the key {written}"), in_file(key)),
            Origin::Environment(variable) => (variable.clone(), env_name(self.flag)),
            _ => (format!("--{}", self.flag), String::new()),
        };
        let (why, fix) = match self.cause {
            Cause::BesideFile => (
                "has no effect beside a configuration file",
                format!("set {} in that file, or remove {what}", in_file(key)),
            ),
            Cause::WrongName => ("is unknown", format!("write {right} instead, or remove it")),
            Cause::Dropped => (
                "is ignored, because it or its section is repeated, or it follows a `---`",
                "write one document, with each key and each section once".to_owned(),
            ),
        };
        Problem {
            flag: self.flag.to_owned(),
            value: match self.cause {
                Cause::BesideFile | Cause::Dropped => shown(self.flag, &self.value),
                // It may be the secret of another program.
                Cause::WrongName => HIDDEN.to_owned(),
            },
            origin: self.origin.clone(),
            message: format!("{what} {why}, so {consequence}"),
            fix,
        }
    }
}

/// Describes the place of a key in a configuration file.
fn in_file(key: &str) -> String {
    match key.rsplit_once('.') {
        Some((section, name)) => format!("{name} in the section {section}"),
        None => format!("{key} at the top level"),
    }
}
