//! Admits to a port of 127.0.0.1 only the user of this process, root, and the users of its descendants.
//!
//! Linux names the owner of a connection's other end (`sock_diag(7)`). That is one lookup in a hash table, whereas
//! reading `/proc/net/tcp` takes longer with each socket of the machine. Other systems, and kernels without that
//! interface, cannot tell, so they admit everybody.
//!
//! Descendants count because a service under test may change its user.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::parent_id;
use std::sync::Once;

use rustix::io::Errno;
use rustix::process::geteuid;
use socket2::{Domain, Protocol, Socket, Type};

use super::session::session_of;

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The size of `nlmsghdr` and `inet_diag_msg`, and the positions of their fields.
const RESPONSE_BYTES: usize = 88;
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

const ROOT: u32 = 0;
const FIRST_PROCESS: u32 = 1;
/// Limit of the generations between a process and a descendant.
const GENERATIONS_MAX: usize = 64;

/// The process whose descendants may connect as any user.
#[derive(Debug, Clone, Copy)]
pub enum Ancestor {
    /// This process.
    Own,
    /// The parent of this process, such as a test that starts both a cluster and a service.
    Parent,
}

/// Why a connection is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// Its owner is unknown, usually because the client has closed it.
    UnknownUser,
    /// It belongs to the user with this ID.
    OtherUser(u32),
}

/// The cause and the next step after a [`Refusal::OtherUser`].
pub fn explain_refusal(uid: u32) -> String {
    let own = geteuid().as_raw();
    format!(
        "kvorum refused a connection of user {uid}, because a port that it has chosen admits no other user. \
         Run that client as user {own}, for example with `docker run --user {own}`, or open the endpoints to \
         all users with --client-ports"
    )
}

/// Checks the connections of one listener.
#[derive(Debug)]
pub struct SameUser {
    address: SocketAddrV4,
    /// The process ID of the [`Ancestor`].
    ancestor: u32,
    report: Once,
}

impl SameUser {
    /// For the socket that listens at `address`. `None` if the system cannot tell who connects.
    pub fn of_listener(address: SocketAddr, ancestor: Ancestor) -> Option<SameUser> {
        let SocketAddr::V4(address) = address else { return None };
        if !cfg!(target_os = "linux") {
            return None;
        }
        let can_tell = match find_socket(address, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0)) {
            Ok(found) => found.is_some(),
            // A shortage passes, and must not leave the port open.
            Err(error) => matches!(
                Errno::from_io_error(&error),
                Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS)
            ),
        };
        let ancestor = match ancestor {
            Ancestor::Parent if has_original_parent() => parent_id(),
            Ancestor::Parent | Ancestor::Own => std::process::id(),
        };
        can_tell.then(|| SameUser { address, ancestor, report: Once::new() })
    }

    /// Checks whether the accepted connection from `remote` may be served. Logs the first refusal of another user.
    ///
    /// # Errors
    /// The caller must close the connection.
    pub fn check(&self, remote: SocketAddr) -> Result<(), Refusal> {
        let uid = self.owner(remote).ok_or(Refusal::UnknownUser)?;
        if uid == ROOT || uid == geteuid().as_raw() || has_descendant(self.ancestor, uid) {
            return Ok(());
        }
        // The client sees only a reset, and the test tools hide warnings by default.
        self.report.call_once(|| {
            tracing::error!(
                address = %self.address,
                uid,
                "refused a connection of another user to a port that kvorum has chosen. Run that client \
                 as the user of kvorum, or choose the port yourself, for example with --client-ports or \
                 listen_client_urls"
            );
        });
        Err(Refusal::OtherUser(uid))
    }

    /// The user of the socket at `remote`. `None` if it was closed, because the kernel then reports root.
    fn owner(&self, remote: SocketAddr) -> Option<u32> {
        let SocketAddr::V4(remote) = remote else { return None };
        let found = find_socket(remote, self.address).ok()??;
        (found.inode != 0 && found.state != TCP_LISTEN).then_some(found.uid)
    }
}

/// Whether the parent has started this process. Process 1 is also the parent of orphans and system services, and all
/// processes of a machine descend from it. Those have other sessions, unlike the child of a test in a container.
fn has_original_parent() -> bool {
    match parent_id() {
        // The parent is outside the container.
        0 => false,
        FIRST_PROCESS => session_of(FIRST_PROCESS)
            .is_some_and(|session| session_of(std::process::id()) == Some(session)),
        _ => true,
    }
}

/// A TCP socket of this machine.
struct FoundSocket {
    state: u8,
    uid: u32,
    /// 0 if no process has the socket open.
    inode: u32,
}

/// Asks the kernel for the socket with these addresses. It falls back to one that listens at `local`.
fn find_socket(local: SocketAddrV4, remote: SocketAddrV4) -> io::Result<Option<FoundSocket>> {
    let request: [&[u8]; 14] = [
        // nlmsghdr: length, type, flags, sequence number and sender.
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // inet_diag_req_v2: family, protocol, no extensions, and all states.
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4],
        // inet_diag_sockid: the ports, the addresses with room for IPv6, any interface, and no cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],
        &[0xff; 8],
    ];
    let protocol = Protocol::from(NETLINK_SOCK_DIAG);
    let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol))?;
    // The kernel has answered when the write returns.
    kernel.set_nonblocking(true)?;
    kernel.write_all(&request.concat())?;
    let mut response = [0; RESPONSE_BYTES];
    let length = kernel.read(&mut response)?;
    Ok(response.get(..length).and_then(decode))
}

/// `None` for an error message, which means that there is no such socket.
fn decode(response: &[u8]) -> Option<FoundSocket> {
    let number = |at: usize| Some(u32::from_ne_bytes(*response.get(at..)?.first_chunk()?));
    if u16::from_ne_bytes(*response.get(TYPE_AT..)?.first_chunk()?) != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    let state = *response.get(STATE_AT)?;
    Some(FoundSocket { state, uid: number(UID_AT)?, inode: number(INODE_AT)? })
}

/// Whether a descendant of the process `ancestor` runs as this user.
fn has_descendant(ancestor: u32, uid: u32) -> bool {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let of_user = processes.filter(|entry| entry.metadata().is_ok_and(|meta| meta.uid() == uid));
    let mut ids = of_user.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.any(|process| is_descendant(process, ancestor))
}

fn is_descendant(process: u32, ancestor: u32) -> bool {
    let ancestors = std::iter::successors(parent_of(process), |process| parent_of(*process));
    ancestors.take(GENERATIONS_MAX).any(|found| found == ancestor)
}

fn parent_of(process: u32) -> Option<u32> {
    // The name of the process is in this file, and can have any bytes except a line break.
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn an_open_socket_has_its_user_and_a_closed_one_has_none() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let same_user = SameUser::of_listener(address, Ancestor::Own).unwrap();
        let client = TcpStream::connect(address).unwrap();
        let (_accepted, remote) = listener.accept().unwrap();
        assert_eq!(same_user.owner(remote), Some(geteuid().as_raw()));
        assert_eq!(same_user.check(remote), Ok(()));
        assert_eq!(same_user.check(address), Err(Refusal::UnknownUser), "a listener is no client");

        drop(client);
        // A process that another test starts has a copy of the socket until it runs its program.
        let began = Instant::now();
        while same_user.check(remote).is_ok() {
            assert!(began.elapsed() < Duration::from_secs(20), "a closed socket is admitted");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_child_is_a_descendant_and_the_parent_is_not() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        assert!(is_descendant(child.id(), std::process::id()));
        assert!(!is_descendant(parent_id(), std::process::id()));
        child.wait().unwrap();
    }
}
