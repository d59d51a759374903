//! The launcher of the tests: processes, members and their ports.

#![allow(dead_code, reason = "the benchmarks use a part of this")]

#[path = "../../../tests/common/member.rs"]
pub mod member;
#[path = "../../../src/os/test_ports.rs"]
mod ports;
#[path = "../../../tests/common/process.rs"]
pub mod process;
#[path = "../../../tests/common/wait.rs"]
mod wait;
