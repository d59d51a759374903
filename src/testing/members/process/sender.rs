//! Finds the process that has opened a connection on this machine, without root.
//!
//! On Linux, `/proc/net/tcp` has the inode of each socket, and `/proc/<pid>/fd` the sockets of each
//! process. `tests/chaos` uses this file too, so it needs only the standard library.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

/// The TCP sockets of this machine.
const SOCKETS: &str = "/proc/net/tcp";

/// Whether this system has the files.
#[allow(dead_code, reason = "tests/chaos runs on Linux only")]
pub(super) fn is_known() -> bool {
    Path::new(SOCKETS).exists()
}

/// A copy of the table of sockets. Reading it takes about 10 ms, and longer with many sockets. So one copy
/// serves all connections that were accepted before it was read.
#[derive(Default)]
pub(super) struct Sockets {
    table: String,
    /// When the reading began.
    read_at: Option<Instant>,
}

impl Sockets {
    /// The inode of the socket that has opened an IPv4 connection.
    pub(super) fn inode(&mut self, connection: Connection) -> Option<u64> {
        if self.read_at.is_none_or(|read_at| read_at <= connection.accepted_at) {
            let now = Instant::now();
            *self = Sockets { table: fs::read_to_string(SOCKETS).ok()?, read_at: Some(now) };
        }
        inode(&self.table, connection.from, connection.to)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Connection {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    /// When it was accepted, or any later time.
    pub(super) accepted_at: Instant,
}

/// The index of the process that has a socket. It may also be a process of the process group that one of
/// them leads.
pub(super) fn holder(inode: u64, processes: &[u32]) -> Option<usize> {
    let socket = format!("socket:[{inode}]");
    let found = processes.iter().position(|process| holds(*process, &socket));
    found.or_else(|| {
        let all = fs::read_dir("/proc").ok()?.flatten();
        let mut all = all.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
        all.find_map(|process| {
            let leader = group(process)?;
            let index = processes.iter().position(|process| *process == leader)?;
            holds(process, &socket).then_some(index)
        })
    })
}

/// The inode of the socket with these addresses. Connections to different addresses can have the same local one.
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let text = |address: SocketAddr| {
        let SocketAddr::V4(address) = address else { return None };
        Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port()))
    };
    let (_, rest) = table.split_once(&format!(": {} {} ", text(local)?, text(remote)?))?;
    rest.split_whitespace().nth(6)?.parse().ok().filter(|inode| *inode != 0)
}

/// Whether a process has such a file open.
fn holds(process: u32, file: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    let mut links = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| link == Path::new(file))
}

/// The process group of a process: `pid (name) state ppid pgrp …`; the name may contain anything. 0 is a
/// group outside of this container.
fn group(process: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let group: u32 = stat.rsplit_once(") ")?.1.split(' ').nth(2)?.parse().ok()?;
    Some(group).filter(|group| *group != 0)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn one_copy_of_the_table_serves_the_connections_that_were_accepted_before() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let to = listener.local_addr().unwrap();
        let connect = || {
            let stream = TcpStream::connect(to).unwrap();
            let from = stream.local_addr().unwrap();
            (stream, Connection { from, to, accepted_at: Instant::now() })
        };
        let mut sockets = Sockets::default();
        let mut read_at = |(_, connection): &(TcpStream, Connection)| {
            assert_eq!(
                holder(sockets.inode(*connection).unwrap(), &[0, std::process::id()]),
                Some(1)
            );
            sockets.read_at
        };
        let (first, second) = (connect(), connect());
        let earlier = read_at(&first);
        assert_eq!(read_at(&second), earlier);
        assert!(read_at(&connect()) > earlier);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn connections_with_the_same_local_address_are_told_apart() {
        let table = "\
   7: 0100007F:8000 0100007F:0001 06 00000000:00000000 03:00000B6D 00000000     0        0 0 3 0
   8: 0100007F:8000 0100007F:0002 01 00000000:00000000 00:00000000 00000000     0        0 52 1 0
   9: 0100007F:8000 0100007F:0003 01 00000000:00000000 00:00000000 00000000     0        0 53 1 0
";
        let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let inodes = [1, 2, 3, 4].map(|port| inode(table, address(0x8000), address(port)));
        assert_eq!(inodes, [None, Some(52), Some(53), None]);
    }
}
