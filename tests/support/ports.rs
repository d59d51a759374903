//! Free ports for the servers of tests.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{LazyLock, Mutex, PoisonError};

use tokio::net::TcpSocket;

/// The ports are below the range from which the kernel assigns ports, so no connection takes one before its
/// server starts.
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 220;
const BLOCK_PORTS: u16 = 100;
/// A process keeps only its last blocks, so that a long campaign can use the ports again.
const RESERVED_BLOCKS_MAX: usize = 32;

/// A process reserves a block of ports by binding its first port for UDP, which leaves it free for TCP.
/// Otherwise, two test processes that reach the same port go on to try the same ones.
#[derive(Default)]
pub struct Ports {
    next: u16,
    reserved: VecDeque<UdpSocket>,
}

impl Ports {
    pub fn take(&mut self) -> Option<u16> {
        for _ in 0..BLOCKS * BLOCK_PORTS {
            let port = FIRST_PORT + self.next;
            let is_ours = !self.next.is_multiple_of(BLOCK_PORTS) || self.reserve(port);
            self.next =
                (self.next + if is_ours { 1 } else { BLOCK_PORTS }) % (BLOCKS * BLOCK_PORTS);
            if is_ours && is_free(port) {
                return Some(port);
            }
        }
        None
    }

    fn reserve(&mut self, port: u16) -> bool {
        self.reserved.truncate(RESERVED_BLOCKS_MAX - 1);
        let Ok(socket) = UdpSocket::bind(("127.0.0.1", port)) else { return false };
        self.reserved.push_front(socket);
        true
    }
}

/// Whether a server can listen on `port`. The probe itself does not listen: a process that another test is starting has
/// a copy of the socket until its `exec`, and a listening copy would keep the server from binding.
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().and_then(|socket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    });
    probe.is_ok()
}

/// Returns a free port that no other caller gets, in this process or another one.
pub fn free_port() -> u16 {
    static PORTS: LazyLock<Mutex<Ports>> = LazyLock::new(|| {
        let block = getrandom::u32().unwrap_or_default() as u16 % BLOCKS;
        Mutex::new(Ports { next: block * BLOCK_PORTS, reserved: VecDeque::new() })
    });
    let port = PORTS.lock().unwrap_or_else(PoisonError::into_inner).take();
    port.expect("all ports for tests are taken: run fewer tests at once")
}
