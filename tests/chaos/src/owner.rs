//! Finds the member that has opened a connection to a proxy.
//!
//! That needs the kernel's table of all sockets, which is slow to read. So one thread serves all
//! clusters in the order of their requests, and each copy of the table answers all that are waiting.

#[path = "../../../src/testing/members/process/sender.rs"]
mod sender;

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::thread;
use std::time::Instant;

use tokio::sync::{mpsc, oneshot};

use self::sender::{Connection, Sockets};

/// Maximum number of requests in the queue. Further ones wait for room.
const QUEUE_MAX: usize = 1024;
/// The table can miss a socket while others are opened or closed.
const ATTEMPTS_MAX: usize = 2;

/// A connection, and where the inode of its socket goes.
type Request = (Connection, oneshot::Sender<Option<u64>>);

static QUEUE: LazyLock<mpsc::Sender<Request>> = LazyLock::new(|| {
    let (queue, mut requests) = mpsc::channel::<Request>(QUEUE_MAX);
    thread::spawn(move || {
        let mut sockets = Sockets::default();
        while let Some((connection, reply)) = requests.blocking_recv() {
            let _ = reply.send(sockets.inode(connection));
        }
    });
    queue
});

/// The index of the process that has connected `from` to `to`.
pub(crate) async fn find(from: SocketAddr, to: SocketAddr, pids: &[u32]) -> Option<usize> {
    for _ in 0..ATTEMPTS_MAX {
        let (reply, inode) = oneshot::channel();
        QUEUE.send((Connection { from, to, accepted_at: Instant::now() }, reply)).await.ok()?;
        if let Some(inode) = inode.await.ok()? {
            return sender::holder(inode, pids);
        }
    }
    None
}
