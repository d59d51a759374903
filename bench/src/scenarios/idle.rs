//! The memory for idle connections and unread watches, and their effect on the latency of puts.
//!
//! ```text
//! put for a while: the normal p99 ─▶ idle connections ─▶ unread watches
//!   ─▶ put for --seconds: p99, peak memory ─▶ all disconnect
//! ```
//!
//! Every watch covers all keys that are put. HTTP/2's flow control stops the server after 64 KiB
//! for a client that does not read. The server keeps later events for it, or reads them from the
//! history again.

use std::path::Path;
use std::time::Duration;

use kvorum::pb::etcdserverpb::WatchCreateRequest;

use crate::args::Args;
use crate::error::Failure;
use crate::load::client::{Connection, Stream};
use crate::load::client_thread::{self, ClientThread};
use crate::load::puts::{Latencies, Puts, RATE};
use crate::load::requests::{PREFIX, PREFIX_END};
use crate::load::{usage, watch_stream};
use crate::report::numbers::{MIB, number};
use crate::report::tables::Columns;
use crate::report::{self, latencies};
use crate::scenarios::options::Options;
use crate::servers::server::Server;

const CONNECTIONS: usize = 10_000;
const WATCHERS: usize = 1_000;
/// How long puts are measured before.
const USUAL: Duration = Duration::from_secs(15);
/// Idle time after clients have connected.
const SETTLING: Duration = Duration::from_secs(5);
/// Idle time after they have disconnected. kvorum returns freed memory to the system within 15 s.
const RETURNING: Duration = Duration::from_secs(20);
/// How much memory kvorum may take for a connection that does nothing.
const TARGET_CONNECTION_KIB: f64 = 64.0;
/// How much it may take for an unread watch: its connection, the queue of its stream, and the data
/// in transit.
const TARGET_WATCH_KIB: f64 = 1_024.0;
const KIB: f64 = 1_024.0;

/// What was measured of one server.
struct Measured {
    usual: Latencies,
    meanwhile: Latencies,
    memory_before_mib: f64,
    memory_connections_mib: f64,
    memory_most_mib: f64,
    memory_after_mib: f64,
}

/// `kvorum-bench idle`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let duration = Duration::from_secs_f64(args.real("seconds", 60.0)?);
    let only = args.text("only", "");
    args.finish()?;
    usage::allow_connections(CONNECTIONS + WATCHERS)?;
    let sides = options
        .each(&only, async |program| measure(program, &options.directory, duration).await)
        .await?;
    println!(
        "{CONNECTIONS} idle connections and {WATCHERS} watches that nobody reads, {RATE} puts \
         per second for {duration:?}: {}\n",
        report::programs_and_machine(&options.programs)
    );
    let table = Columns::head(&sides);
    table.row("puts before: p50, p99, max, ms", |side| latencies::render(&side.usual));
    table.row("puts meanwhile: p50, p99, max, ms", |side| latencies::render(&side.meanwhile));
    table.row("of them failed", |side| (side.usual.failed + side.meanwhile.failed).to_string());
    table.row("memory before, MiB", |side| number(side.memory_before_mib));
    table.row("memory with the connections, MiB", |side| number(side.memory_connections_mib));
    table.row("memory with the watches at most, MiB", |side| number(side.memory_most_mib));
    table.row("memory after all have left, MiB", |side| number(side.memory_after_mib));
    table.row("per connection, KiB", |side| number(side.connection_kib()));
    table.row("per watch at most, KiB", |side| number(side.watch_kib()));
    let kvorum = table.side("kvorum");
    report::verdict(options.assert, &kvorum.map_or(Vec::new(), missed))
}

impl Measured {
    fn connection_kib(&self) -> f64 {
        let more = self.memory_connections_mib - self.memory_before_mib;
        more * KIB / CONNECTIONS as f64
    }

    /// This includes the history of the puts.
    fn watch_kib(&self) -> f64 {
        let more = self.memory_most_mib - self.memory_connections_mib;
        more * KIB / WATCHERS as f64
    }
}

/// The targets that kvorum missed.
fn missed(kvorum: &Measured) -> Vec<String> {
    let mut missed = latencies::missed(&kvorum.usual, &kvorum.meanwhile);
    for (what, kib, target) in [
        ("an idle connection", kvorum.connection_kib(), TARGET_CONNECTION_KIB),
        ("a watch that nobody reads", kvorum.watch_kib(), TARGET_WATCH_KIB),
    ] {
        if kib > target {
            missed.push(format!("{what} takes {} KiB, not {target} at most", number(kib)));
        }
    }
    missed
}

async fn measure(program: &Path, parent: &Path, duration: Duration) -> Result<Measured, Failure> {
    let server = Server::start(program, parent).await?;
    let endpoint = server.endpoint().to_owned();
    let memory_mib = || usage::resident_bytes(server.pid()).unwrap_or(0) as f64 / MIB;
    let usual = Puts::alone(&endpoint, RATE, None, USUAL).await?;
    let memory_before_mib = memory_mib();

    eprintln!("{}: {CONNECTIONS} connections", program.display());
    let at = endpoint.clone();
    let connect = async move || client_thread::connect(&at, CONNECTIONS).await;
    let connections = ClientThread::start(connect, async |_| ()).await?;
    tokio::time::sleep(SETTLING).await;
    let memory_connections_mib = memory_mib();

    eprintln!("{}: {WATCHERS} watches", program.display());
    let memory = usage::PeakMemory::start(server.pid());
    let at = endpoint.clone();
    let watch = async move || watch(client_thread::connect(&at, WATCHERS).await?).await;
    let watches = ClientThread::start(watch, async |_| ()).await?;
    let meanwhile = Puts::alone(&endpoint, RATE, None, duration).await?;
    let memory_most_mib = memory.most_bytes() as f64 / MIB;

    drop((connections, watches));
    tokio::time::sleep(RETURNING).await;
    Ok(Measured {
        usual,
        meanwhile,
        memory_before_mib,
        memory_connections_mib,
        memory_most_mib,
        memory_after_mib: memory_mib(),
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_much_memory_for_each_client_misses_a_target() {
        let mut latencies = Latencies::default();
        latencies.all.record(Duration::from_millis(1));
        let measured = |memory_connections_mib, memory_most_mib| Measured {
            usual: latencies.clone(),
            meanwhile: latencies.clone(),
            memory_before_mib: 20.0,
            memory_connections_mib,
            memory_most_mib,
            memory_after_mib: 20.0,
        };
        assert_eq!(missed(&measured(620.0, 1_600.0)).len(), 0);
        assert_eq!(missed(&measured(720.0, 1_600.0)).len(), 1);
        assert_eq!(missed(&measured(620.0, 1_700.0)).len(), 1);
    }
}
