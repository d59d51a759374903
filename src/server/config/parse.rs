//! Converts a command line and an environment to a [`Config`].
//!
//! Flags are applied first. The `ETCD_*` variables follow, unless there is a configuration file. A
//! flag and its variable may both be set if they have the same value.
//!
//! ```text
//! scan ──▶ settings (name, value) ──▶ apply: old names first, so that a new one wins ──▶ derive ──▶ validate
//! ```

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_file};
use kvorum_member::version;

use super::builder::Builder;
use super::command_line::{self, ScanEnd, scan};
use super::environment::Environment;
use super::flag::Config;
use super::report::{ConfigErrors, Notice, Origin, Problem};
use super::{default_host, help};

/// The result of parsing a command line.
#[derive(Debug)]
pub enum Outcome {
    /// Start a server. Log the notices first.
    Run {
        /// The checked configuration.
        config: Box<Config>,
        /// Notices about the sources of the values. Notices about the values themselves are
        /// returned by [`Config::validate`], and a starting server logs them.
        notices: Vec<Notice>,
    },
    /// Print this to standard output and exit with 0.
    Print(String),
    /// Print this to standard error and exit with this code: 2 if the command line cannot be
    /// parsed, 1 if the configuration is invalid.
    Fail {
        /// All mistakes, with their fixes.
        message: String,
        /// The process's exit code.
        exit_code: u8,
    },
}

/// Parses a command line (without the program's name) and an environment, and reads the
/// configuration file that they name. Also checks whether the data directory has a member, because
/// the settings of a new member are checked only if it has none. Determines the machine's address
/// if the server listens on 0.0.0.0 and no address is advertised.
pub fn parse<A, E>(args: A, env: E) -> Outcome
where
    A: IntoIterator,
    A::Item: Into<OsString>,
    E: IntoIterator<Item = (OsString, OsString)>,
{
    parse_with(
        args.into_iter().map(Into::into),
        env,
        |path| read_file(path, SETTINGS_BYTES_MAX),
        Path::exists,
        default_host::find,
    )
}

/// Like [`parse`], with functions for all access to the machine.
pub(super) fn parse_with(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
    exists: impl Fn(&Path) -> bool,
    default_host: impl FnOnce() -> Option<IpAddr>,
) -> Outcome {
    let texts =
        args.into_iter().zip(1..).map(|(arg, number)| arg.into_string().map_err(|_| number));
    let texts = match texts.collect::<Result<Vec<_>, usize>>() {
        Ok(texts) => texts,
        Err(number) => {
            return usage_error(&[format!("argument {number} is not UTF-8: convert it to UTF-8")]);
        }
    };
    if let Some(command @ ("gateway" | "grpc-proxy")) = texts.first().map(String::as_str) {
        return Outcome::Fail {
            message: format!(
                "the command {command:?} is not available: this program is a server only. \
                 Use etcd's own {command}, which works in front of this server too.\n"
            ),
            exit_code: 1,
        };
    }
    let line = match scan(&texts) {
        Ok(line) => line,
        Err(ScanEnd::Help) => {
            let (about, flags) = (help::ABOUT, help::flags_help());
            return Outcome::Print(format!("{about}\n\nUsage: kvorum [flags]\n\n{flags}"));
        }
        Err(ScanEnd::Errors(errors)) => return usage_error(&errors),
    };
    let mut builder = Builder::default();
    if let Some(errors) = builder.apply_command_line(&line.settings) {
        return usage_error(&errors);
    }
    if let Some(stray) = line.stray {
        return Outcome::Fail { message: command_line::stray(&stray), exit_code: 1 };
    }
    if line.version {
        return Outcome::Print(version::text());
    }
    let env = Environment::of(env);
    let config_file = line.config_file.or_else(|| env.config_file());
    if let Some(path) = config_file {
        builder = Builder::beside_file(&line.settings, &env);
        builder.apply_file(PathBuf::from(path), &read_file);
    } else {
        builder.apply_environment(&line.settings, &env);
    }
    builder.apply_root_password(&env, &read_file);
    builder.derive(&exists, default_host);
    builder.refuse_unused(&exists);
    let is_new = builder.config.in_memory || !exists(&builder.config.member_dir());
    conclude(builder, is_new)
}

fn usage_error(errors: &[String]) -> Outcome {
    Outcome::Fail { message: format!("{}\n{}", errors.join("\n"), help::USAGE), exit_code: 2 }
}

/// Runs the checks and returns the result.
fn conclude(builder: Builder, is_new: bool) -> Outcome {
    let Builder { config, origins, mut problems, notices, lines, .. } = builder;
    if let Err(errors) = config.validate_from(&origins, is_new) {
        problems.extend(errors.problems);
    }
    if problems.is_empty() {
        return Outcome::Run { config: Box::new(config), notices };
    }
    let place = |problem: &Problem| match &problem.origin {
        Origin::File { path, key } => match lines.get(key) {
            Some(line) => format!("file {}, line {line}, key {key}", path.display()),
            None => problem.origin.to_string(),
        },
        origin => origin.to_string(),
    };
    let message = format!("{}\n", ConfigErrors { problems }.text(place));
    Outcome::Fail { message, exit_code: 1 }
}
