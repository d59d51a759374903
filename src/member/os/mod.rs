//! What kvorum needs from the operating system: files, memory, clocks, names, tasks and the scheduler.

pub mod atomic_file;
pub mod backoff;
pub mod boot_clock;
pub mod disk_space;
pub mod dns;
pub mod faults;
pub(crate) mod file_lock;
pub mod files;
pub mod input;
pub(crate) mod large_file;
pub mod listening;
pub mod localhost;
pub mod memory;
pub mod paused_clock;
pub mod runtime;
pub mod same_user;
pub mod session;
pub mod shell;
pub mod task;
pub(crate) mod time_slice;
