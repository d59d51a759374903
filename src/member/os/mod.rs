//! What kvorum needs from the operating system: files, memory, clocks, names, tasks and the scheduler.

pub mod atomic_file;
pub mod backoff;
pub(crate) mod boot_clock;
pub(crate) mod disk_space;
pub(crate) mod dns;
pub(crate) mod faults;
pub(crate) mod file_lock;
pub(crate) mod files;
pub mod input;
pub(crate) mod large_file;
pub(crate) mod listening;
pub(crate) mod localhost;
pub(crate) mod memory;
pub(crate) mod paused_clock;
pub(crate) mod runtime;
pub mod same_user;
pub mod session;
pub mod shell;
pub(crate) mod task;
#[cfg(test)]
pub(crate) mod test_log;
#[cfg(test)]
pub(crate) mod test_ports;
pub(crate) mod time_slice;
