//! Shared code of the black-box tests: a server process, and clients for it.
//!
//! * [`process`]: any process, with exactly the given arguments. It can be stopped in every way, and
//!   started again.
//! * [`member`]: such a process of kvorum or etcd, with free ports and a data directory.
//! * [`server`]: starts it, waits until it is healthy, and connects to it.
//! * [`cluster::Cluster`]: several of them.
//! * [`judge`]: finds the etcd that kvorum is compared with.
//! * [`grpc`]: calls any method of `proto/` with encoded messages, and shows any message as JSON.
//! * [`http`]: a small HTTP/1.1 client.
//! * [`accepted`]: intended differences from etcd.
//! * [`ca`]: creates certificates.
//! * [`ports`]: free ports for servers.
//! * [`mask`]: removes the parts of an answer that two correct servers cannot have in common.
//! * [`wait`]: waits for a condition, with a limit.
//! * [`frozen_clock`]: keeps the timeouts of a runtime from ending.
//! * [`test_log`]: captures the log of a server in this process.
//! * [`seed_range`]: reads the seeds of a test from a variable.
//! * [`scrape`]: reads `/metrics`.
//! * [`scratch`]: a temporary directory in memory.
//! * [`disk`], [`slow_link`]: a file system that can be filled or frozen, and a proxy with a limited rate.
//! * [`balancer`]: a proxy that gives each connection to another server.
//! * [`again`], [`namespaces`]: run a test in a process, or a network, of its own.
//!
//! The benchmarks include [`member`], [`ports`], [`process`] and [`wait`], so these use no other module.
//!
//! A test that needs more than Rust and a C compiler is ignored, and its reason names the command that
//! runs it (`tests/run.sh`). It fails if something is missing.
//!
//! Nothing here sleeps for a fixed time. Everything polls a condition, and names the condition if
//! it does not become true.

#![allow(dead_code, unused_macros, reason = "every test binary uses a part of this")]

pub(crate) mod accepted;
pub(crate) mod again;
pub(crate) mod balancer;
pub(crate) mod ca;
pub(crate) mod cluster;
pub(crate) mod disk;
pub(crate) mod frozen_clock;
pub(crate) mod grpc;
pub(crate) mod http;
pub(crate) mod json_call;
pub(crate) mod judge;
pub(crate) mod mask;
pub(crate) mod member;
pub(crate) mod namespaces;
#[path = "../../src/os/test_ports.rs"]
pub(crate) mod ports;
pub(crate) mod process;
pub(crate) mod scrape;
pub(crate) mod scratch;
#[path = "../../src/random/seed_range.rs"]
pub(crate) mod seed_range;
pub(crate) mod server;
pub(crate) mod slow_link;
#[path = "../../src/os/test_log.rs"]
pub(crate) mod test_log;
pub(crate) mod wait;

/// The position of the last byte that is not zero. Log segments end with megabytes of zeros, which a
/// debug build skips much faster in pages.
pub(crate) fn last_used(bytes: &[u8]) -> Option<usize> {
    const PAGE: [u8; 4096] = [0; 4096];
    let page = bytes.chunks(PAGE.len()).rposition(|page| *page != PAGE[..page.len()])?;
    bytes[..bytes.len().min((page + 1) * PAGE.len())].iter().rposition(|byte| *byte != 0)
}
