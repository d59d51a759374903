//! Raises the limit of open files, as the Go runtime does for etcd.
//!
//! By default systemd, shells and containers set a soft limit of 1024 open files, for old programs,
//! and a much higher hard limit. Each client connection needs one file. Only the binary raises the
//! limit, at startup: a library does not change its process. A user's command gets the earlier limit back, because some
//! programs crash or loop with a high one.

use std::process::Command;
use std::sync::OnceLock;
use std::{env, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS has a soft limit of 256 and no hard limit. Some of its versions accept no higher soft limit than this.
const OPEN_MAX: u64 = 10_240;

/// Passes the user's limit to a supervisor.
const VARIABLE: &str = "KVORUM_TEST_OPEN_FILES";

/// The soft limit before [`allow_all`], if there was one.
static OF_USER: OnceLock<u64> = OnceLock::new();

/// Lets a supervisor, which this command starts, call [`restore`].
pub(crate) fn pass_on(supervisor: &mut Command) {
    if let Some(limit) = OF_USER.get() {
        supervisor.env(VARIABLE, limit.to_string());
    }
}

/// Gives this process the limit of [`pass_on`], so that the command inherits it.
///
/// # Errors
/// The system refuses the change.
pub(crate) fn restore(command: &mut Command) -> io::Result<()> {
    command.env_remove(VARIABLE);
    let Some(limit) = env::var(VARIABLE).ok().and_then(|limit| limit.parse().ok()) else {
        return Ok(());
    };
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) })?)
}

/// Raises the soft limit of open files to the hard limit.
///
/// # Errors
/// The system refuses the change. The limit stays as it was.
pub(crate) fn allow_all() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return Ok(());
    }
    if let Some(current) = limit.current {
        OF_USER.get_or_init(|| current);
    }
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    match raise(limit.maximum) {
        Err(_) if limit.maximum.is_none() && limit.current < Some(OPEN_MAX) => {
            Ok(raise(Some(OPEN_MAX))?)
        }
        raised => Ok(raised?),
    }
}
