//! The network between the members: a proxy in front of each member's peer address. It identifies
//! the sender, so each direction between two members is a separate link.
//!
//! ```text
//!   m1 ──dials──▶ proxy of m2 ──▶ m2      bytes of the call use link m1→m2,
//!                                         bytes of the answer use link m2→m1
//! ```
//!
//! Members advertise the address of the proxy. All connections come from 127.0.0.1, and `owner` finds
//! out which process opened them. So neither root nor network namespaces are needed.
//!
//! A cut link forwards nothing and reports nothing, like a network that lost a route: connections
//! stay open, and bytes that were already received are held. When the link is repaired, the caller
//! chooses whether these bytes arrive late or the connections are reset.
//!
//! A thin link forwards bytes at the rate of its [`Throttle`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

use crate::owner;
use crate::throttle::Throttle;

/// Bytes that one direction of one connection holds at most; then the sender waits.
const BUFFER_BYTES: usize = 64 * 1024;
/// The segment size of Ethernet.
const SEGMENT_BYTES: u32 = 1460;
/// A thin link forwards this much of one connection before the next one gets its turn.
const TURN_BYTES: usize = 4 * 1024;
/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1024;

/// How a link is.
#[derive(Debug, Clone, Default)]
struct Link {
    is_cut: bool,
    delay: Duration,
    throttle: Option<Arc<Throttle>>,
    /// Counts how often its connections were reset.
    resets: u64,
}

/// All links between members; a clone is the same links.
#[derive(Clone)]
pub struct Links {
    members: usize,
    links: Arc<Vec<watch::Sender<Link>>>,
    /// The process of each member, or 0.
    pids: Arc<Vec<AtomicU32>>,
}

impl Links {
    /// Links between so many members, all of them whole.
    pub fn new(members: usize) -> Links {
        let links = (0..members * members).map(|_| watch::Sender::new(Link::default()));
        let pids = (0..members).map(|_| AtomicU32::new(0)).collect();
        Links { members, links: Arc::new(links.collect()), pids: Arc::new(pids) }
    }

    /// Says which process a member is.
    pub fn set_pid(&self, member: usize, pid: u32) {
        self.pids[member].store(pid, Ordering::Relaxed);
    }

    fn link(&self, from: usize, to: usize) -> &watch::Sender<Link> {
        &self.links[from * self.members + to]
    }

    /// Lets nothing through any more.
    pub fn cut(&self, from: usize, to: usize) {
        self.link(from, to).send_modify(|link| link.is_cut = true);
    }

    /// Lets everything through later.
    pub fn delay(&self, from: usize, to: usize, delay: Duration) {
        self.link(from, to).send_modify(|link| link.delay = delay);
    }

    /// Limits the bandwidth. Links with the same throttle share it.
    pub fn throttle(&self, from: usize, to: usize, throttle: Arc<Throttle>) {
        self.link(from, to).send_modify(|link| link.throttle = Some(throttle));
    }

    /// Whether the bandwidth of any link is limited.
    pub fn has_throttle(&self) -> bool {
        self.links.iter().any(|link| link.borrow().throttle.is_some())
    }

    /// Makes all links whole. Connections over those that were cut are reset, if that is
    /// asked for, else what they hold comes late.
    pub fn mend(&self, reset: bool) {
        for link in self.links.iter() {
            link.send_modify(|link| {
                link.resets += u64::from(link.is_cut && reset);
                link.is_cut = false;
                link.delay = Duration::ZERO;
                link.throttle = None;
            });
        }
    }

    /// Passes connections on to `member`, until the task is dropped.
    pub async fn serve(self, listener: TcpListener, member: usize, target: SocketAddr) {
        while let Ok((caller, address)) = listener.accept().await {
            let links = self.clone();
            tokio::spawn(async move {
                let Ok(proxy) = caller.local_addr() else { return };
                // Connecting first saves the slow lookup for each call to a member that is down.
                let Ok(socket) = socket() else { return };
                let Ok(callee) = socket.connect(target).await else { return };
                let pids: Vec<u32> =
                    links.pids.iter().map(|pid| pid.load(Ordering::Relaxed)).collect();
                // Who calls and hangs up at once has nothing to say.
                let Some(from) = owner::find(address, proxy, &pids).await else { return };
                links.join(caller, callee, from, member).await;
            });
        }
    }

    /// Both directions of a connection that `from` made to `to`.
    async fn join(&self, caller: TcpStream, callee: TcpStream, from: usize, to: usize) {
        // Delays are of our making alone.
        let _ = (caller.set_nodelay(true), callee.set_nodelay(true));
        let (caller_in, caller_out) = caller.into_split();
        let (callee_in, callee_out) = callee.into_split();
        let there = pump(caller_in, callee_out, self.link(from, to).subscribe());
        let back = pump(callee_in, caller_out, self.link(to, from).subscribe());
        // Dropping what is left closes both connections.
        tokio::select! {
            _ = there => {}
            _ = back => {}
        }
    }
}

/// Listens at the address of a proxy.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// A socket with the buffers of a real link. With the defaults of the loopback device, the kernel
/// would accept megabytes from a member, which would then never notice a thin link.
fn socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(BUFFER_BYTES as u32)?;
    SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES)?;
    Ok(socket)
}

/// Bytes on their way over a link. An empty chunk is the end of the connection.
struct Chunk {
    bytes: Vec<u8>,
    /// When the delay of the link is over.
    due: Instant,
    /// Its share of [`BUFFER_BYTES`].
    _room: OwnedSemaphorePermit,
}

/// Passes bytes on until the connection ends or is reset. Reading goes on while earlier bytes are
/// delayed, so that their delays do not add up.
async fn pump(input: OwnedReadHalf, output: OwnedWriteHalf, mut link: watch::Receiver<Link>) {
    let resets = link.borrow().resets;
    let (queue, chunks) = mpsc::unbounded_channel();
    let reading = read_chunks(input, queue, link.clone());
    let writing = write_chunks(output, chunks, link.clone());
    tokio::select! {
        _ = link.wait_for(|link| link.resets != resets) => {}
        _ = writing => {}
        _ = reading => {}
    }
}

/// Does not return at the end of the connection, because that has to cross the link first.
async fn read_chunks(
    mut input: OwnedReadHalf,
    queue: mpsc::UnboundedSender<Chunk>,
    link: watch::Receiver<Link>,
) -> Option<()> {
    let room = Arc::new(Semaphore::new(BUFFER_BYTES));
    let mut buffer = vec![0; TURN_BYTES];
    loop {
        let length = input.read(&mut buffer).await.unwrap_or(0);
        let _room = room.clone().acquire_many_owned(length as u32).await.ok()?;
        let due = Instant::now() + link.borrow().delay;
        queue.send(Chunk { bytes: buffer[..length].to_vec(), due, _room }).ok()?;
        if length == 0 {
            return std::future::pending().await;
        }
    }
}

async fn write_chunks(
    mut output: OwnedWriteHalf,
    mut chunks: mpsc::UnboundedReceiver<Chunk>,
    mut link: watch::Receiver<Link>,
) -> Option<()> {
    let resets = link.borrow().resets;
    loop {
        let chunk = chunks.recv().await?;
        let state = link.wait_for(|link| !link.is_cut).await.ok()?.clone();
        if chunk.bytes.is_empty() || state.resets != resets {
            return Some(());
        }
        let mut due = chunk.due;
        if let Some(throttle) = &state.throttle {
            due = due.max(throttle.reserve(chunk.bytes.len(), Instant::now()));
        }
        // Even a timer that is due waits for the next millisecond.
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        output.write_all(&chunk.bytes).await.ok()?;
    }
}
