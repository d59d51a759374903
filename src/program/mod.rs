//! Code of the `kvorum` program that the library does not need: commands, test clusters, the control plane,
//! log format and outputs, signals, and settings of the operating system.

mod cli;
pub(crate) mod commands;
mod etcdctl;
mod etcdutl;
mod failure;
mod json;
mod kubernetes;
pub(crate) mod logging;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) mod memory;
#[cfg(target_os = "linux")]
pub(crate) mod memory_lock;
#[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
pub(crate) mod name_lookup;
pub(crate) mod open_files;
mod orphans;
pub(crate) mod parent;
pub(crate) mod ready_file;
pub(crate) mod signals;
pub(crate) mod socket_activation;
pub(crate) mod stdout;
pub(crate) mod systemd;
pub(crate) mod terminal;
pub(crate) mod test_cluster;
