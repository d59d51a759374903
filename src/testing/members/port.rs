//! Reserves a port for a server that starts later, or that stops and starts again.
//!
//! While a reservation exists, Linux assigns its port to nobody, and refuses connections until the server listens. The
//! server must set `SO_REUSEADDR`, as kvorum and all programs in Go do.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use kvorum_member::os::listening::Listening;
use socket2::{Domain, Protocol, Socket, Type};

/// See the module documentation.
#[derive(Debug)]
pub struct Port {
    /// It is never 0.
    pub number: u16,
    /// macOS does not refuse connections to a socket that is bound but does not listen. It lets them hang. So there
    /// the port is only chosen, and not reserved.
    _socket: Option<Socket>,
}

impl Port {
    /// Reserves a port of 127.0.0.1 that the user has chosen; 0 for any free one. Another cluster that listens on it would
    /// share it.
    pub(crate) fn reserve_given(number: u16) -> io::Result<Port> {
        let probe = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, number));
        drop(Listening::Exclusive(probe.map_err(|error| unusable(number, &error))?));
        Port::reserve(number)
    }

    /// Reserves a port of 127.0.0.1; 0 for any free one.
    pub(crate) fn reserve(number: u16) -> io::Result<Port> {
        Port::reserve_at((Ipv4Addr::LOCALHOST, number).into())
            .map_err(|error| unusable(number, &error))
    }

    /// Reserves the port of an address. For port 0, the system chooses one that no other socket has, whatever the options
    /// of the two are.
    ///
    /// # Errors
    /// The port is in use, or the address is not one of this machine.
    pub fn reserve_at(address: SocketAddr) -> io::Result<Port> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        // gVisor ignores options that are set after the bind.
        socket.set_reuse_address(true)?;
        // Members listen with `--socket-reuse-port`.
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        let number = socket.local_addr()?.as_socket().map_or(0, |address| address.port());
        Ok(Port { number, _socket: cfg!(target_os = "linux").then_some(socket) })
    }
}

fn unusable(number: u16, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot use port {number}: {error}"))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_port_stays_taken_until_a_server_listens_on_it() {
        let port = Port::reserve(0).unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number));
        let other = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        assert_eq!(other.bind(&address.into()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        // Like Go's listeners, this one sets only SO_REUSEADDR.
        std::net::TcpListener::bind(address).unwrap();
    }

    /// If the system chose among all its ports, about four of these would be equal.
    #[test]
    fn no_two_reservations_get_the_same_port() {
        let ports = Vec::from_iter((0..500).map(|_| Port::reserve(0).unwrap()));
        let numbers: BTreeSet<u16> = ports.iter().map(|port| port.number).collect();
        assert_eq!(numbers.len(), ports.len());
    }
}
