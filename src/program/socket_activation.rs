//! Sockets that another program opened before it started this one, with systemd's protocol:
//!
//! ```text
//! LISTEN_PID=1234            the process that they are for; others ignore them
//! LISTEN_FDS=2               how many there are, from descriptor 3 on
//! LISTEN_FDNAMES=client:peer what they are for (FileDescriptorName= in a socket unit); optional
//! ```

use std::os::fd::{BorrowedFd, FromRawFd as _, OwnedFd, RawFd};

use kvorum::config::Config;
use kvorum::server::OpenSockets;
use kvorum_server::transport::listener::is_listening;
use rustix::io::{FdFlags, fcntl_getfd, fcntl_setfd};
use socket2::SockRef;

/// The first descriptor after standard input, output and error.
const FIRST: RawFd = 3;
/// More sockets are refused.
const SOCKETS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Clients,
    Peers,
    /// Not for this program.
    Unknown,
}

/// Takes the sockets that this process inherited, and lets the server advertise their port. Must be
/// called before the process listens on sockets of its own.
///
/// # Errors
/// The variables are invalid, or a descriptor is not a listening socket.
pub(crate) fn take_sockets(config: &mut Config) -> Result<OpenSockets, String> {
    let purposes = purposes(std::process::id(), |name| {
        std::env::var(name).ok().map(|value| value.trim().to_owned())
    })?;
    let mut sockets = OpenSockets::default();
    for (descriptor, purpose) in (FIRST..).zip(purposes) {
        let used = match purpose {
            Purpose::Clients => &mut sockets.clients,
            Purpose::Peers => &mut sockets.peers,
            Purpose::Unknown => continue,
        };
        let socket = take(descriptor).ok_or_else(|| {
            format!(
                "descriptor {descriptor} of LISTEN_FDS is not a listening socket; with systemd, use \
                 ListenStream= and Accept=no"
            )
        })?;
        used.push(socket);
    }
    for (flag, sockets) in
        [("--listen-client-urls", &sockets.clients), ("--listen-peer-urls", &sockets.peers)]
    {
        if !sockets.is_empty() {
            let count = sockets.len();
            tracing::warn!(count, "listening on inherited sockets (LISTEN_FDS) instead of {flag}");
        }
    }
    let port = sockets.clients.first().and_then(port);
    if let Some(port) = port
        && config.advertise_client_urls == Config::default().advertise_client_urls
    {
        config.advertise_client_urls =
            config.advertise_client_urls.iter().map(|url| url.with_port(port)).collect();
    }
    Ok(sockets)
}

fn port(socket: &OwnedFd) -> Option<u16> {
    Some(SockRef::from(socket).local_addr().ok()?.as_socket()?.port())
}

/// What each inherited socket is for, from the value of each variable.
fn purposes(
    process: u32,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Vec<Purpose>, String> {
    let Some(count) = variable("LISTEN_FDS").filter(|count| !count.is_empty()) else {
        return Ok(Vec::new());
    };
    let Some(listener) = variable("LISTEN_PID") else {
        tracing::warn!(
            "ignored LISTEN_FDS, because LISTEN_PID is not set; set it to the process ID of the server"
        );
        return Ok(Vec::new());
    };
    let listener: u32 = listener
        .parse()
        .map_err(|_| format!("LISTEN_PID={listener}: give the process ID of the server"))?;
    if listener != process {
        // The sockets were for a process that started this one.
        return Ok(Vec::new());
    }
    let count = count.parse().ok().filter(|count| *count <= SOCKETS_MAX).ok_or_else(|| {
        format!("LISTEN_FDS={count}: give the number of sockets, at most {SOCKETS_MAX}")
    })?;
    let Some(names) = variable("LISTEN_FDNAMES").filter(|names| !names.is_empty()) else {
        return Ok(vec![Purpose::Clients; count]);
    };
    let purposes: Vec<Purpose> = names.split(':').map(purpose).collect();
    if purposes.len() != count {
        return Err(format!(
            "LISTEN_FDNAMES={names} has {} names for LISTEN_FDS={count}; give one name for each socket",
            purposes.len()
        ));
    }
    Ok(purposes)
}

fn purpose(name: &str) -> Purpose {
    match name {
        "peer" => Purpose::Peers,
        // systemd's name for a socket without one is that of its unit, or "unknown".
        "client" | "unknown" | "" => Purpose::Clients,
        name if name.ends_with(".socket") => Purpose::Clients,
        _ => {
            tracing::warn!(
                name,
                "ignored an inherited socket: its name in LISTEN_FDNAMES is unknown. Use client or peer \
                 (with systemd, in FileDescriptorName=)"
            );
            Purpose::Unknown
        }
    }
}

/// Takes a descriptor, if it is a listening socket.
#[allow(unsafe_code, reason = "the number of an inherited descriptor is all that there is")]
fn take(descriptor: RawFd) -> Option<OwnedFd> {
    // SAFETY: it is borrowed for these checks only. If it is not open, they fail.
    let borrowed = unsafe { BorrowedFd::borrow_raw(descriptor) };
    fcntl_getfd(borrowed).ok()?;
    if !is_listening(&SockRef::from(&borrowed)).ok()? {
        return None;
    }
    // Other programs that this process starts must not inherit it.
    fcntl_setfd(borrowed, FdFlags::CLOEXEC).ok()?;
    // SAFETY: it is open. This process has not listened on a socket yet, so it was inherited and has
    // no other owner. Each number is taken once.
    Some(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(variables: &[(&str, &str)]) -> Result<Vec<Purpose>, String> {
        purposes(7, |name| {
            variables.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn sockets_are_for_clients_unless_they_are_named_peer() {
        use Purpose::{Clients, Peers, Unknown};
        let named = |count, names| {
            with(&[("LISTEN_PID", "7"), ("LISTEN_FDS", count), ("LISTEN_FDNAMES", names)])
        };
        assert_eq!(with(&[("LISTEN_PID", "7"), ("LISTEN_FDS", "2")]), Ok(vec![Clients; 2]));
        assert_eq!(named("2", "client:peer"), Ok(vec![Clients, Peers]));
        assert_eq!(named("3", "etcd.socket:unknown:"), Ok(vec![Clients; 3]));
        assert!(named("1", "client:peer").unwrap_err().contains("2 names"));
        assert_eq!(named("2", "control:peer"), Ok(vec![Unknown, Peers]));
    }

    #[test]
    fn sockets_for_another_process_are_ignored() {
        assert_eq!(with(&[]), Ok(vec![]));
        assert_eq!(with(&[("LISTEN_FDS", "1")]), Ok(vec![]));
        assert_eq!(with(&[("LISTEN_FDS", "1"), ("LISTEN_PID", "8")]), Ok(vec![]));
        for (name, text) in [("LISTEN_FDS", "many"), ("LISTEN_FDS", "101"), ("LISTEN_PID", "me")] {
            let error =
                with(&[(name, text), ("LISTEN_PID", "7"), ("LISTEN_FDS", "1")]).unwrap_err();
            assert!(error.starts_with(&format!("{name}={text}: give the")), "{error}");
        }
    }

    #[test]
    fn only_listening_sockets_are_taken() {
        use std::os::fd::AsRawFd as _;
        let file = tempfile::tempfile().unwrap();
        assert!(take(file.as_raw_fd()).is_none());
        assert!(take(RawFd::MAX).is_none());
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(take(socket.as_raw_fd()).is_none());
    }
}
