//! Free ports for the servers of tests. The tests in `tests/` include this file too.

use std::net::TcpListener;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// Returns a free port that no other test of this process gets. It is below the range from which the
/// kernel assigns ports, so no connection takes it before the server starts.
pub(crate) fn free_port() -> u16 {
    // Each process starts at a random port, so processes rarely try the same ones.
    static NEXT: LazyLock<AtomicU16> =
        LazyLock::new(|| AtomicU16::new(getrandom::u32().unwrap_or_default() as u16));
    loop {
        let port = 10_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 22_000;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}
