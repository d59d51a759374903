//! kvorum in the place of etcd: the same answers, the same files, and other people's programs.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "this is test code")]
#![allow(clippy::panic, clippy::unreachable, reason = "this is test code")]

mod differential;
mod etcd3gw;
mod examples;
mod grpc_proxy;
mod locks;
mod member_faults;
mod replace;
mod snapshot_files;
mod workload;
