//! Raises the limit of open files, as the Go runtime does for etcd.
//!
//! By default systemd, shells and containers set a soft limit of 1024 open files, for old programs,
//! and a much higher hard limit. Each client connection needs one file. Only the binary raises the
//! limit, at startup: a library does not change its process.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// macOS has a soft limit of 256 and no hard limit. Some of its versions accept no higher soft limit than this.
const OPEN_MAX: u64 = 10_240;

/// Raises the soft limit of open files to the hard limit.
///
/// # Errors
/// The system refuses the change. The limit stays as it was.
pub(crate) fn allow_all() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return Ok(());
    }
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    match raise(limit.maximum) {
        Err(_) if limit.maximum.is_none() && limit.current < Some(OPEN_MAX) => {
            Ok(raise(Some(OPEN_MAX))?)
        }
        raised => Ok(raised?),
    }
}
