//! Reads etcd's flags, environment variables and YAML file into one checked [`Config`].
//!
//! ```text
//! command line ─┐
//! ETCD_*       ─┼─ parse ─▶ Config ─ validate ─▶ Warnings        (start)
//! YAML file    ─┘             ▲                └▶ ConfigErrors   (all mistakes, with location and fix)
//!                  a program that embeds the server creates its own
//! ```
//!
//! The table `config::flag` has everything about a flag: its field, name, YAML key and help text,
//! and whether it has an effect in this server. The parser, the checks and `--help` are
//! generated from it.
//!
//! Invariants:
//! - Parsing gets its arguments and environment as values and changes nothing in the process. It
//!   reads the configuration file and that of root's password, checks whether the data directory
//!   has a member, and may determine the machine's address.
//! - An accepted flag either works or is reported in the log. A setting that restricts access or
//!   names the data is used, or it prevents the start.
//! - No notice or error shows a password, a token, or the value of an unknown name.
//! - [`Config::validate`] reports all mistakes, not only the first.
//!
//! This module opens no listener, creates no directory and reads no certificate. The server does
//! that, so addresses in use and unreadable files are reported only then.

mod arguments;
mod builder;
mod closest;
mod command_line;
mod default_host;
mod deprecated;
mod derived;
pub(crate) mod duration;
mod effective;
pub(crate) mod encoding;
mod environment;
mod features;
mod file;
mod flag;
mod go_number;
pub mod help;
mod known;
mod log_rotation;
mod parse;
mod presets;
mod report;
mod root_password;
mod scalar;
pub(crate) mod secrets;
mod tidy;
mod tls;
mod unused;
mod url;
mod validate;
mod value;
mod yaml;
pub mod yaml_search;

#[cfg(test)]
mod tests;

pub use closest::closest;
pub use duration::parse as parse_duration;
pub use effective::AutoCompaction;
pub use encoding::decode as decode_text;
pub use features::{FeatureGates, Gate, Stage};
pub(crate) use flag::DEFAULT_NAME;
pub use flag::{Config, SAME_ORIGIN};
pub use go_number::parse_int;
pub use log_rotation::LogRotation;
pub use parse::{Outcome, parse};
pub use report::{ConfigErrors, Notice, Origin, Problem, Warnings};
pub use secrets::without_users;
pub use tls::CipherSuite;
pub use url::{Address, InvalidUrl, Scheme, Url};
pub use value::{
    AutoCompactionMode, ClusterState, LogFormat, LogLevel, LogOutput, MetricsLevel, TlsVersion,
};
