//! Applies the `ETCD_*` variables.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use super::builder::{Builder, Cause, Unused};
use super::closest::closest;
use super::command_line::Setting;
use super::deprecated::{DEPRECATED, IGNORED};
use super::known::Known;
use super::report::{Notice, Origin, Problem};
use super::secrets::{HIDDEN, shown};
use super::unused::flag_of_variable;
use super::url::Url;
use super::{flag, tidy};

pub(super) const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";
/// Names a file with that password, and takes precedence.
pub(super) const ROOT_PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";
/// The variables that have no flag. They also apply beside a configuration file.
const WITHOUT_FLAG: [&str; 2] = [ROOT_PASSWORD, ROOT_PASSWORD_FILE];
/// Bitnami's image sets this variable.
const BITNAMI: &str = "BITNAMI_APP_NAME";

/// The environment variables of the server.
#[derive(Default)]
pub(super) struct Environment {
    variables: BTreeMap<String, String>,
    problems: Vec<Problem>,
    pub(super) is_in_bitnami_image: bool,
}

impl Environment {
    pub(super) fn of(env: impl IntoIterator<Item = (OsString, OsString)>) -> Environment {
        let mut found = Environment::default();
        for (name, value) in env {
            let Ok(name) = name.into_string() else { continue };
            found.is_in_bitnami_image |= name == BITNAMI;
            if !name.starts_with("ETCD_") {
                // Never applied, but it may be a flag's variable in lower case.
                if name.to_ascii_uppercase().starts_with("ETCD_") {
                    found.variables.insert(name, value.to_string_lossy().into_owned());
                }
                continue;
            }
            match value.into_string() {
                Ok(value) => {
                    found.variables.insert(name, value);
                }
                Err(_) => found.problems.push(Problem {
                    flag: String::new(),
                    value: String::new(),
                    message: format!("the value of environment variable {name} is not UTF-8"),
                    fix: format!("unset {name}, or write its value in UTF-8"),
                    origin: Origin::Environment(name),
                }),
            }
        }
        found
    }

    /// Returns the path of the configuration file.
    pub(super) fn config_file(&self) -> Option<String> {
        let path = tidy::strip(self.variables.get(&flag::env_name("config-file"))?);
        (!path.is_empty()).then(|| path.to_owned())
    }

    /// The value of a variable, unless it is empty.
    pub(super) fn value(&self, variable: &str) -> Option<&str> {
        self.variables.get(variable).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The variables whose names are wrong spellings of those of critical flags.
    fn misspelled(&self) -> Vec<Unused> {
        let mut found = Vec::new();
        for (variable, value) in &self.variables {
            if names().all(|name| flag::env_name(name) != *variable)
                && let Some(flag) = flag_of_variable(variable, value)
            {
                let origin = Origin::Environment(variable.clone());
                found.push(Unused { flag, value: value.clone(), origin, cause: Cause::WrongName });
            }
        }
        found
    }
}

impl Builder {
    /// Applies the variables. A flag and its variable may both be set if they have the same value.
    pub(super) fn apply_environment(&mut self, settings: &[Setting], env: &Environment) {
        self.unused.extend(env.misspelled());
        self.problems.extend_from_slice(&env.problems);
        // If a flag is repeated, the last value counts.
        let on_line: BTreeMap<&str, &str> = settings
            .iter()
            .map(|setting| (setting.name.as_str(), tidy::strip(&setting.value)))
            .collect();
        let mut used = BTreeSet::from(WITHOUT_FLAG.map(str::to_owned));
        // Apply old names first, so that new names override them. Then sort by name.
        let mut names: Vec<&'static str> = names().collect();
        names.sort_by_key(|name| (!DEPRECATED.iter().any(|old| old.name == *name), *name));
        for name in names {
            let variable = flag::env_name(name);
            let Some(value) = env.variables.get(&variable) else { continue };
            let origin = Origin::Environment(variable.clone());
            if let Some(on_line) = on_line.get(name) {
                used.insert(variable.clone());
                // A systemd unit that loads an environment file often sets some flags, too.
                if tidy::strip(value) == *on_line {
                    continue;
                }
                self.problems.push(Problem {
                    flag: name.to_owned(),
                    value: shown(name, value),
                    // etcd's exact text, including both closing parentheses.
                    message: "conflicting environment variable is shadowed by corresponding command-line flag \
                              (either unset environment variable or disable flag))"
                        .to_owned(),
                    fix: format!("unset {variable}, or remove --{name} from the command line"),
                    origin,
                });
                continue;
            }
            let value = &self.tidy(name, value.clone(), &origin);
            if value.is_empty() {
                self.warn_of_empty(name, &origin);
                continue;
            }
            used.insert(variable.clone());
            if name == "version" {
                self.notices.push(Notice::EnvironmentSpecial { value: value.clone() });
                continue;
            }
            let Some(known) = Known::named(name) else { continue };
            match self.apply(known, value, origin.clone()) {
                Ok(()) => {
                    let value = shown(name, value);
                    self.notices.push(Notice::EnvironmentUsed { name: variable, value });
                }
                Err(invalid) => {
                    let message = format!(
                        "invalid value {:?} for {variable}: {}",
                        shown(name, value),
                        invalid.error.message()
                    );
                    self.problem(name, value, origin, message, &invalid.expected);
                }
            }
        }
        for variable in env.variables.keys() {
            if !used.contains(variable) && *variable != flag::env_name("config-file") {
                if variable.starts_with("ETCD_") {
                    let variable = format!("{variable}={HIDDEN}");
                    self.notices.push(Notice::EnvironmentUnknown { variable });
                }
                // In capitals, it differs from the name of its flag, which `closest` would not return.
                let name = variable.get("ETCD_".len()..).unwrap_or_default().to_uppercase();
                let close = closest(&name, flag::all().map(|flag| flag.name)).map(flag::env_name);
                // A variable with the right name is unused if it is empty.
                if let Some(close) = close.filter(|close| close != variable) {
                    self.advise(
                        "",
                        format!("ignored environment variable {variable}; did you mean {close}?"),
                    );
                }
            }
        }
        // Like etcd, require the advertised URLs if the listen URLs are set: the default advertised
        // URLs would send clients to a wrong address. Only with port 0, which etcd cannot advertise, the
        // listen URLs are right: the server replaces the port.
        if let Some(origin) = self.origins.get("listen-client-urls").cloned()
            && !self.origins.contains_key("advertise-client-urls")
        {
            let listened = &self.config.listen_client_urls;
            let is_right = listened.iter().all(Url::lacks_only_port);
            self.config.advertise_client_urls =
                if is_right { listened.clone() } else { Vec::new() };
            self.origins.insert("advertise-client-urls", origin);
        }
    }

    /// A builder for a configuration file. It notes the flags and variables that are ignored because of the file.
    pub(super) fn beside_file(settings: &[Setting], env: &Environment) -> Builder {
        let mut builder = Builder { unused: env.misspelled(), ..Builder::default() };
        for problem in &env.problems {
            if let Origin::Environment(name) = &problem.origin
                && WITHOUT_FLAG.contains(&name.as_str())
            {
                builder.problems.push(problem.clone());
            }
        }
        // The file is given already.
        builder.unused.retain(|unused| unused.flag != "config-file");
        let mut ignore = |what: String, flag, value: &str, origin| {
            builder.notices.push(Notice::IgnoredBesideFile { what });
            let value = value.to_owned();
            builder.unused.push(Unused { flag, value, origin, cause: Cause::BesideFile });
        };
        // If a flag is repeated, the last value counts.
        let on_line = BTreeMap::from_iter(settings.iter().map(|setting| (&setting.name, setting)));
        for (name, Setting { known, value, .. }) in on_line {
            ignore(format!("--{name}"), known.name(), value, Origin::CommandLine);
        }
        for (variable, value) in &env.variables {
            let flag = names().find(|name| flag::env_name(name) == *variable);
            if let Some(flag) = flag.filter(|flag| *flag != "config-file" && !value.is_empty()) {
                ignore(variable.clone(), flag, value, Origin::Environment(variable.clone()));
            }
        }
        builder
    }
}

/// Returns all known names, without duplicates.
fn names() -> impl Iterator<Item = &'static str> {
    let flags = flag::all().map(|flag| flag.name);
    flags.chain(DEPRECATED.iter().map(|old| old.name)).chain(IGNORED.iter().copied())
}
