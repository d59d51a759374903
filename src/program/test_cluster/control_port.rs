//! The port of a test cluster's HTTP API.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use axum::serve::Listener;
use kvorum_member::os::same_user::{Ancestor, SameUser};
use kvorum_testing::trace::journal::Journal;
use tokio::net::{TcpListener, TcpStream};

/// A listener on 127.0.0.1.
pub(super) struct ControlPort {
    listener: TcpListener,
    /// `None` if everybody may connect.
    same_user: Option<SameUser>,
    journal: Journal,
}

impl ControlPort {
    /// Port 0 chooses a free port, which refuses other users of the machine.
    pub(super) async fn bind(port: u16, journal: Journal) -> io::Result<ControlPort> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let same_user = if port == 0 {
            SameUser::of_listener(listener.local_addr()?, Ancestor::Own)
        } else {
            None
        };
        Ok(ControlPort { listener, same_user, journal })
    }
}

impl Listener for ControlPort {
    type Io = TcpStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TcpStream, SocketAddr) {
        loop {
            let (stream, remote) = Listener::accept(&mut self.listener).await;
            match self.same_user.as_ref().map(|same_user| same_user.check(remote)) {
                Some(Err(refusal)) => self.journal.refused(refusal),
                _ => return (stream, remote),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}
