//! The memory for idle connections and unread watches, and their effect on the latency of puts.
//!
//! ```text
//! put for a while: the normal latency ─▶ idle connections ─▶ unread watches
//!   ─▶ put for --seconds: latency, peak memory ─▶ all disconnect
//! ```
//!
//! Every watch covers all keys that are put. HTTP/2's flow control stops the server after 64 KiB
//! for a client that does not read. The server keeps later events for it, or reads them from the
//! history again.

use std::time::Duration;

use kvorum::pb::etcdserverpb::WatchCreateRequest;

use crate::error::Failure;
use crate::load::client::{Connection, Stream};
use crate::load::client_thread::{self, ClientThread};
use crate::load::paced::{Paced, RATE};
use crate::load::requests::{PREFIX, PREFIX_END};
use crate::load::{usage, watch_stream};
use crate::report::figures::Figures;
use crate::report::slowdown;
use crate::scenarios::plan::Plan;

pub const PER_CONNECTION: &str = "memory per idle connection";
/// This includes the history of the puts.
pub const PER_WATCH: &str = "memory per unread watch, at most";

const CONNECTIONS: usize = 10_000;
const WATCHERS: usize = 1_000;
/// How long puts are measured before.
const USUAL: Duration = Duration::from_secs(15);
/// Idle time after clients have connected.
const SETTLING: Duration = Duration::from_secs(5);
/// Idle time after they have disconnected. kvorum returns freed memory to the system within 15 s.
const RETURNING: Duration = Duration::from_secs(20);
const KIB: f64 = 1_024.0;

/// Measures an empty server.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let connection_count = plan.scaled(CONNECTIONS);
    let watch_count = plan.scaled(WATCHERS);
    // The server inherits the limit.
    usage::allow_connections(connection_count + watch_count)?;
    let server = plan.server(side).await?;
    let endpoint = server.endpoint().to_owned();
    let usual = Paced::puts_for(&endpoint, RATE, None, USUAL).await?;
    let before = usage::resident_bytes(server.pid()).ok_or("the server has ended")?;
    figures.size("memory before", before);

    let at = endpoint.clone();
    let connect = async move || client_thread::connect(&at, connection_count).await;
    let connections = ClientThread::start(connect, async |_| ()).await?;
    tokio::time::sleep(SETTLING).await;
    let connected = usage::resident_bytes(server.pid()).ok_or("the server has ended")?;
    figures.size("memory with the connections", connected);
    figures.amount(PER_CONNECTION, kib_each(before, connected, connection_count), "KiB");

    let memory = usage::PeakMemory::start(server.pid());
    let at = endpoint.clone();
    let watch = async move || watch(client_thread::connect(&at, watch_count).await?).await;
    let watches = ClientThread::start(watch, async |_| ()).await?;
    slowdown::record(figures, usual, Paced::puts_for(&endpoint, RATE, None, plan.duration).await?);
    figures.size("memory with the watches, at most", memory.most_bytes());
    figures.amount(PER_WATCH, kib_each(connected, memory.most_bytes(), watch_count), "KiB");

    drop((connections, watches));
    tokio::time::sleep(RETURNING).await;
    figures.memory("memory after all have left", &[server.pid()])
}

/// The growth of memory for each of `count` clients.
fn kib_each(before_bytes: u64, after_bytes: u64, count: usize) -> f64 {
    (after_bytes as f64 - before_bytes as f64) / KIB / count as f64
}

/// A watch of all keys on each connection.
async fn watch(connections: Vec<Connection>) -> Result<Vec<(Connection, Stream)>, Failure> {
    let create = WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        ..Default::default()
    };
    let create = watch_stream::request(&create);
    let mut watches = Vec::with_capacity(connections.len());
    for mut connection in connections {
        let path = connection.path(watch_stream::METHOD)?;
        let stream = connection.open_stream(&path, create.clone()).await?;
        watches.push((connection, stream));
    }
    Ok(watches)
}
