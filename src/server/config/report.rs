//! The results of parser and checks: mistakes that prevent the start, and notices for the log.

use std::fmt;
use std::path::PathBuf;

use kvorum_member::log_event::NOTICE;

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The value was not set.
    Default,
    /// The program that embeds the server has set the value in its `Config`.
    Program,
    /// The command line.
    CommandLine,
    /// This environment variable.
    Environment(String),
    /// A key of the configuration file.
    File {
        /// The path from `--config-file`.
        path: PathBuf,
        /// The key, with dots between the levels.
        key: String,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("the default"),
            Origin::Program => f.write_str("the program's Config"),
            Origin::CommandLine => f.write_str("the command line"),
            Origin::Environment(name) => write!(f, "environment variable {name}"),
            Origin::File { path, key } => write!(f, "file {}, key {key}", path.display()),
        }
    }
}

/// One mistake: the reason, the location and the fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The flag, without dashes. Empty if the mistake is not about a flag.
    pub flag: String,
    /// Its value. Secrets are masked.
    pub value: String,
    /// The source of the value.
    pub origin: Origin,
    /// The reason, with etcd's text if there is one.
    pub message: String,
    /// How to fix it.
    pub fix: String,
}

impl Problem {
    /// Formats the mistake. `place` formats the source of the value.
    fn text(&self, place: impl Fn(&Problem) -> String) -> String {
        let Problem { flag, value, message, fix, .. } = self;
        let place = match flag.as_str() {
            "" => String::new(),
            _ => format!("\n    where: --{flag}={value} ({})", place(self)),
        };
        format!("{message}{place}\n    fix:   {fix}")
    }

    /// The source of the value, for a program that embeds the server.
    fn field(&self) -> String {
        let field = self.flag.replace('-', "_");
        match &self.origin {
            Origin::Program => format!("Config::{field}"),
            Origin::Default => format!("the default of Config::{field}"),
            origin => origin.to_string(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(Problem::field))
    }
}

/// All mistakes of a configuration. Never empty. `Debug` gives the same text as `Display`, because a `main`
/// that returns an error prints that.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigErrors {
    /// The mistakes, in the order of the checks.
    pub problems: Vec<Problem>,
}

impl ConfigErrors {
    /// Formats the mistakes. `place` formats the source of a value.
    pub(super) fn text(&self, place: impl Fn(&Problem) -> String) -> String {
        let (count, noun) =
            (self.problems.len(), if self.problems.len() == 1 { "error" } else { "errors" });
        let mut text = format!(
            "failed to verify flags: {count} {noun} in the configuration, the server was not \
             started"
        );
        for problem in &self.problems {
            text.push_str("\n\n  ");
            text.push_str(&problem.text(&place));
        }
        text
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text(Problem::field))
    }
}

impl fmt::Debug for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for ConfigErrors {}

/// A message about the configuration for the log. It does not prevent the start.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// An environment variable was used.
    EnvironmentUsed {
        /// Its name.
        name: String,
        /// Its value. Secrets are masked.
        value: String,
    },
    /// An environment variable starts with `ETCD_` but matches no flag.
    EnvironmentUnknown {
        /// The variable as `NAME=(hidden)`. Its value may be the secret of another program.
        variable: String,
    },
    /// `ETCD_VERSION` is set, which has no effect.
    EnvironmentSpecial {
        /// Its value.
        value: String,
    },
    /// This flag or environment variable was ignored, because a configuration file is used.
    IgnoredBesideFile {
        /// `--flag` or `ETCD_VARIABLE`.
        what: String,
    },
    /// A configuration file was read.
    FileLoaded {
        /// Its path.
        path: PathBuf,
    },
    /// A key of the configuration file was used.
    FileKeyUsed {
        /// The flag that it sets, without dashes.
        flag: String,
    },
    /// The configuration file has an unknown key.
    FileKeyUnknown {
        /// The key, with dots between the levels.
        key: String,
    },
    /// A deprecated flag was used.
    Deprecated {
        /// The name, without dashes.
        flag: String,
        /// Its replacement, or why it has no effect.
        detail: String,
    },
    /// A flag is set that has no effect in this server.
    NoEffect {
        /// The flag, without dashes.
        flag: String,
        /// Its value.
        value: String,
        /// The reason.
        reason: String,
    },
    /// Other information or a warning.
    Advice {
        /// Whether it is a warning.
        warning: bool,
        /// The flag, without dashes.
        flag: String,
        /// The text.
        message: String,
    },
}

impl Notice {
    /// Logs the notice with `tracing`.
    pub fn log(&self) {
        match self {
            Notice::EnvironmentUsed { name, value } => {
                tracing::info!(name: NOTICE, { "variable-name" = name, "variable-value" = value }, "{self}");
            }
            Notice::EnvironmentUnknown { variable } => {
                tracing::warn!(name: NOTICE, { "environment-variable" = variable }, "{self}");
            }
            Notice::EnvironmentSpecial { value } => {
                tracing::warn!(name: NOTICE, key = "ETCD_VERSION", value, "{self}")
            }
            Notice::IgnoredBesideFile { what } => {
                tracing::warn!(name: NOTICE, ignored = what, "{self}")
            }
            Notice::FileLoaded { path } => {
                tracing::info!(name: NOTICE, path = %path.display(), "{self}")
            }
            Notice::FileKeyUsed { flag } => {
                tracing::debug!(name: NOTICE, { "flag-name" = flag }, "{self}")
            }
            Notice::FileKeyUnknown { key } => tracing::warn!(name: NOTICE, key, "{self}"),
            Notice::Deprecated { flag, detail } => {
                tracing::warn!(name: NOTICE, { "flag-name" = flag, detail }, "{self}")
            }
            Notice::NoEffect { flag, value, reason } => {
                tracing::info!(name: NOTICE, { "flag-name" = flag, value, reason }, "{self}");
            }
            Notice::Advice { warning: true, flag, .. } => {
                tracing::warn!(name: NOTICE, { "flag-name" = flag }, "{self}")
            }
            Notice::Advice { warning: false, flag, .. } => {
                tracing::info!(name: NOTICE, { "flag-name" = flag }, "{self}")
            }
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Notice::EnvironmentUsed { .. } => "recognized and used environment variable",
            Notice::EnvironmentUnknown { .. } => "unrecognized environment variable",
            Notice::EnvironmentSpecial { .. } => "cannot set special environment variable",
            Notice::IgnoredBesideFile { .. } => {
                "ignored because a configuration file is used. Set it in that file"
            }
            Notice::FileLoaded { .. } => {
                "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided"
            }
            Notice::FileKeyUsed { .. } => "the configuration file sets a flag",
            Notice::FileKeyUnknown { .. } => {
                "unknown key in the configuration file, ignored. Correct or remove it"
            }
            Notice::Deprecated { .. } => "deprecated flag is set",
            Notice::NoEffect { .. } => "flag has no effect in this server",
            Notice::Advice { message, .. } => message,
        })
    }
}

/// The notices of a valid configuration.
pub type Warnings = Vec<Notice>;
