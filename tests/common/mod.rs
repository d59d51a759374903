//! Shared code of the black-box tests: a server process, and clients for it.
//!
//! * [`process`]: any process, with exactly the given arguments. It can be stopped in every way, and
//!   started again.
//! * [`server::TestServer`]: such a process of kvorum or etcd, with free ports and a data directory.
//! * [`judge`]: finds or builds the etcd that kvorum is compared with.
//! * [`grpc`]: calls any method of `proto/` with encoded messages, and shows any message as JSON.
//! * [`http`]: a small HTTP/1.1 client.
//! * [`accepted`]: intended differences from etcd.
//! * [`ca`]: creates certificates.
//! * [`ports`]: free ports for servers.
//! * [`mask`]: removes the parts of an answer that two correct servers cannot have in common.
//! * [`wait`]: waits for a condition, with a limit.
//! * [`scrape`]: reads `/metrics`.
//! * [`rng`]: random numbers for tests with seeds.
//!
//! Nothing here sleeps for a fixed time. Everything polls a condition, and names the condition if
//! it does not become true.

#![allow(dead_code, reason = "every test binary uses a part of this")]
#![allow(clippy::indexing_slicing, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "this is test code")]

pub(crate) mod accepted;
pub(crate) mod ca;
pub(crate) mod grpc;
pub(crate) mod http;
pub(crate) mod judge;
pub(crate) mod mask;
#[path = "../../src/test_ports.rs"]
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod rng;
pub(crate) mod scrape;
pub(crate) mod server;
pub(crate) mod wait;

/// Says that `test` does not run because of `why`; under CI that is a failure.
pub(crate) fn skip(test: &str, why: &str) {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{test} cannot run: {why}");
    eprintln!("skipped {test}: {why}");
}
