//! Finds the process that has opened a connection on this machine, without root.
//!
//! On Linux, `/proc/net/tcp` has the inode of each socket, and `/proc/<pid>/fd` the sockets of each
//! process. `tests/chaos` uses this file too, so it needs only the standard library.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The TCP sockets of this machine.
const SOCKETS: &str = "/proc/net/tcp";

/// Whether this system has the files.
#[allow(dead_code, reason = "tests/chaos runs on Linux only")]
pub(super) fn is_known() -> bool {
    Path::new(SOCKETS).exists()
}

/// The index of the process that has a socket with this local IPv4 address. It may also be a process of
/// the process group that one of them leads.
pub(super) fn find(address: SocketAddr, processes: &[u32]) -> Option<usize> {
    let socket = format!("socket:[{}]", inode(address)?);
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

/// The inode of the socket with this local address.
fn inode(address: SocketAddr) -> Option<u64> {
    let SocketAddr::V4(address) = address else { return None };
    let ip = u32::from_ne_bytes(address.ip().octets());
    let local = format!("{ip:08X}:{:04X}", address.port());
    let table = fs::read_to_string(SOCKETS).ok()?;
    let line = table.lines().find(|line| line.split_whitespace().nth(1) == Some(&local))?;
    line.split_whitespace().nth(9)?.parse().ok().filter(|inode| *inode != 0)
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
