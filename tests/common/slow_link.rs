//! Proxies whose connections share a limited rate in one direction.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Connections take turns with pieces of this size.
const PIECE_BYTES: usize = 4096;
/// With a wrong MTU, a piece above this size blocks its connection.
const MTU_BYTES: usize = 2000;
/// The link may save up this much time. Timers are too coarse for each small piece.
const BURST: Duration = Duration::from_millis(20);

/// Dropping it closes all its connections.
pub struct SlowLink {
    rate: Arc<Rate>,
    proxies: JoinSet<()>,
}

/// The direction in which the rate applies.
#[derive(Clone, Copy)]
enum Slow {
    Requests,
    Responses,
}

struct Rate {
    bytes_per_second: u32,
    has_wrong_mtu: AtomicBool,
    /// When the bytes so far have passed.
    free_at: Mutex<Instant>,
}

impl SlowLink {
    pub fn new(bytes_per_second: u32) -> SlowLink {
        let free_at = Mutex::new(Instant::now());
        let rate = Arc::new(Rate { bytes_per_second, has_wrong_mtu: false.into(), free_at });
        SlowLink { rate, proxies: JoinSet::new() }
    }

    pub fn set_wrong_mtu(&self, is_wrong: bool) {
        self.rate.has_wrong_mtu.store(is_wrong, Ordering::Relaxed);
    }

    /// Returns the `host:port` of a proxy for the server at this one, whose responses are slow.
    pub async fn to(&mut self, server: String) -> String {
        self.proxy(server, Slow::Responses).await
    }

    /// Like [`SlowLink::to`], but the requests are slow.
    pub async fn towards(&mut self, server: String) -> String {
        self.proxy(server, Slow::Requests).await
    }

    async fn proxy(&mut self, server: String, slow: Slow) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let rate = Arc::clone(&self.rate);
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                connections.spawn(forward(client, server.clone(), Arc::clone(&rate), slow));
            }
        });
        address
    }
}

async fn forward(client: TcpStream, server: String, rate: Arc<Rate>, slow: Slow) -> io::Result<()> {
    let server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut source, mut sink) = match slow {
        Slow::Requests => (client, server),
        Slow::Responses => (server, client),
    };
    let (mut from_sink, mut to_sink) = sink.split();
    let (mut from_source, mut to_source) = source.split();
    let slowly = async {
        let mut piece = [0; PIECE_BYTES];
        loop {
            let length = from_source.read(&mut piece).await?;
            if length == 0 {
                return Ok(());
            }
            rate.pass(length).await;
            to_sink.write_all(&piece[..length]).await?;
        }
    };
    tokio::select! {
        ended = slowly => ended,
        ended = tokio::io::copy(&mut from_sink, &mut to_source) => ended.map(drop),
    }
}

impl Rate {
    async fn pass(&self, bytes: usize) {
        if bytes > MTU_BYTES && self.has_wrong_mtu.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        let mut free_at = self.free_at.lock().await;
        let takes = Duration::from_secs(bytes as u64) / self.bytes_per_second;
        *free_at = (*free_at).max(Instant::now() - BURST) + takes;
        if *free_at > Instant::now() {
            sleep_until(*free_at).await;
        }
    }
}
