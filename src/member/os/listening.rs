//! Frees the port of a listener when the listener is dropped.
//!
//! Closing the descriptor is not enough. A process that another thread is starting has a copy of each descriptor until
//! its `exec`. With that copy, the socket goes on listening, and the next listener cannot bind the port.

use std::net::Shutdown;
use std::ops::Deref;
use std::os::fd::AsFd;

use socket2::SockRef;

/// A TCP listener.
#[derive(Debug)]
pub enum Listening<L: AsFd> {
    /// A drop ends the listening for all copies of the descriptor.
    Exclusive(L),
    /// A drop closes only this descriptor, because the owner of a copy still needs the socket.
    Shared(L),
}

impl<L: AsFd> Deref for Listening<L> {
    type Target = L;

    fn deref(&self) -> &L {
        let (Listening::Exclusive(listener) | Listening::Shared(listener)) = self;
        listener
    }
}

impl<L: AsFd> Drop for Listening<L> {
    fn drop(&mut self) {
        if let Listening::Exclusive(listener) = self {
            // macOS refuses this for a listener. There the port is free when the last copy is closed.
            let _ = SockRef::from(&*listener).shutdown(Shutdown::Read);
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use test_support::ports::free_port;

    use super::*;

    #[test]
    fn an_exclusive_listener_frees_its_port_although_a_copy_is_open() {
        let address = ("127.0.0.1", free_port());
        let listener = Listening::Exclusive(TcpListener::bind(address).unwrap());
        let _copy = listener.try_clone().unwrap();
        drop(listener);
        TcpListener::bind(address).unwrap();
    }

    #[test]
    fn the_copy_of_a_shared_listener_goes_on_accepting() {
        let listener = Listening::Shared(TcpListener::bind("127.0.0.1:0").unwrap());
        let copy = listener.try_clone().unwrap();
        drop(listener);
        let client = TcpStream::connect(copy.local_addr().unwrap()).unwrap();
        assert_eq!(copy.accept().unwrap().1, client.local_addr().unwrap());
    }
}
