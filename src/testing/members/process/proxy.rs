//! Proxies in front of the peer addresses of members that are processes.
//!
//! ```text
//! m1 ──dials──▶ proxy of m2 ──▶ m2      what m1 sends follows the rules for m1 → m2,
//!                                       what m2 answers follows those for m2 → m1
//! ```
//!
//! Members advertise the address of their proxy. [`super::sender`] tells which member dials.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_member::os::listening::Listening;
use kvorum_member::os::task;
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::sender::{self, Connection, Sockets};
use crate::faults::network::Network;
use crate::wait::POLL_INTERVAL;

/// Time between two checks whether a caller that has sent something has hung up.
const HANG_UP_INTERVAL: Duration = Duration::from_millis(50);

/// The proxies of a cluster. Clones are the same.
#[derive(Clone)]
pub(super) struct Proxies {
    network: Network,
    /// The process ID of each member.
    members: Arc<Mutex<BTreeMap<usize, u32>>>,
    sockets: Arc<tokio::sync::Mutex<Sockets>>,
}

impl Proxies {
    pub(super) fn new(network: Network) -> Proxies {
        Proxies { network, members: Arc::default(), sockets: Arc::default() }
    }

    /// Whether this system tells who has opened a connection. The error says what is missing.
    pub(super) fn check(&self) -> Result<(), String> {
        if sender::is_known() {
            return Ok(());
        }
        Err("the network between processes needs /proc/net/tcp, which only Linux has; run the members \
             in one process (without --program)"
            .to_owned())
    }

    /// Names the process of a member.
    pub(super) fn add(&self, member: usize, process: u32) {
        self.members.lock().insert(member, process);
    }

    /// Opens the proxy of a member. It works while the returned future is polled, and closes all
    /// connections when that is dropped.
    pub(super) fn listen(
        &self,
        member: usize,
        port: u16,
        behind: u16,
    ) -> io::Result<impl Future<Output = ()> + Send + use<>> {
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = std::net::TcpListener::bind(address(port))?;
        listener.set_nonblocking(true)?;
        let listener = Listening::Exclusive(TcpListener::from_std(listener)?);
        let (proxies, behind) = (self.clone(), address(behind));
        Ok(async move {
            let mut connections = JoinSet::new();
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    Some(_) = connections.join_next() => continue,
                };
                match accepted {
                    Ok((caller, from)) => {
                        connections
                            .spawn(task::boxed(proxies.clone().join(caller, from, member, behind)));
                    }
                    // There are too many open files, or the caller has hung up.
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        })
    }

    /// The member that has opened a connection. The search has its own thread: if it delayed the other
    /// connections, the members would time out and open more of them.
    async fn sender(&self, from: SocketAddr, caller: &TcpStream) -> Option<usize> {
        let connection =
            Connection { from, to: caller.local_addr().ok()?, accepted_at: Instant::now() };
        let mut sockets = Arc::clone(&self.sockets).lock_owned().await;
        let (members, processes): (Vec<usize>, Vec<u32>) = self.members.lock().iter().unzip();
        let found = task::spawn_blocking(move || {
            let inode = sockets.inode(connection)?;
            drop(sockets);
            sender::holder(inode, &processes)
        });
        members.get(found.await.ok()??).copied()
    }

    /// Carries a connection to `member`, until it ends.
    async fn join(self, caller: TcpStream, from: SocketAddr, member: usize, behind: SocketAddr) {
        let Some(sender) = self.sender(from, &caller).await else {
            // A caller that has hung up cannot be found.
            tracing::debug!(%from, "refused a connection to a member from an unknown process");
            return;
        };
        // All delays are caused by `network`.
        let _ = caller.set_nodelay(true);
        tokio::select! {
            () = self.network.reach(sender, member) => {}
            // Otherwise its old requests would arrive when a cut ends.
            () = hung_up(&caller) => return,
        }
        if let Ok(callee) = TcpStream::connect(behind).await {
            let _ = callee.set_nodelay(true);
            self.network.join(sender, member, caller, callee).await;
        }
    }
}

/// Waits until the caller has closed the connection. Does not read what it has sent.
async fn hung_up(caller: &TcpStream) {
    while caller.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
        sleep(HANG_UP_INTERVAL).await;
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::timeout;

    use super::*;
    use crate::members::directory::Directory;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
    const SILENCE: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn a_cut_connection_ends_with_its_caller_and_with_the_proxy() {
        let network = Network::new();
        network.change(|rules| rules.cuts.insert((0, 1)));
        let proxies = Proxies::new(network);
        proxies.add(0, std::process::id());
        let directory = tempfile::tempdir().unwrap();
        let ports = Arc::new(Directory::kept(directory.path().to_owned()).unwrap());
        let ports = ports.ports("m2", None).unwrap();
        let proxy = proxies.listen(1, ports.peer.number, ports.client.number).unwrap();
        let proxy = task::spawn(proxy);
        let connect = async || {
            let address = (Ipv4Addr::LOCALHOST, ports.peer.number);
            let mut caller = TcpStream::connect(address).await.unwrap();
            caller.write_all(b"1").await.unwrap();
            timeout(SILENCE, caller.read_u8()).await.unwrap_err();
            caller
        };
        let (mut first, mut second) = (connect().await, connect().await);
        first.shutdown().await.unwrap();
        timeout(WAIT_TIMEOUT, first.read_u8()).await.unwrap().unwrap_err();
        timeout(SILENCE, second.read_u8()).await.unwrap_err();
        proxy.abort();
        timeout(WAIT_TIMEOUT, second.read_u8()).await.unwrap().unwrap_err();
    }
}
