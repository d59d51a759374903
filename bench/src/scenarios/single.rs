//! The usual requests on a single member. Each function starts an empty server.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::error::Failure;
use crate::load::paced::{self, Paced};
use crate::load::watchers::Watchers;
use crate::load::workload::{Kind, Load, USUAL_KEYS, VALUE_BYTES};
use crate::load::{fill, usage};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, SETTLING, run_all};

/// Puts by 100 clients, and their connections.
pub const PUT_100: [(&str, usize); 3] = [
    ("put, 100 clients, 1 connection", 1),
    ("put, 100 clients, 10 connections", 10),
    ("put, 100 clients, 100 connections", 100),
];
pub const GET_100: &str = "get, linearizable, 100 clients";
pub const MIX: &str = "as Kubernetes mixes, 100 clients";
pub const RENEWALS: &str = "lease keepalive, 100 clients";
pub const WATCHED: &str = "put to 1,000 watchers";
pub const EVENTS: &str = "put to event, 1,000 watchers at 50,000 events/s";
pub const WATCHED_UNKNOWN: &str = "put to 1,000 watchers, unknown client";
pub const EVENTS_UNKNOWN: &str = "put to event, 10,000 watchers, unknown client";
pub const STOP: &str = "SIGTERM under load to exit";

const WATCHERS: usize = 1_000;

/// The start, and puts.
pub async fn many_clients(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    // The server inherits the limit.
    usage::allow_connections(1_000)?;
    let server = plan.server(side).await?;
    figures.time("start to first put", server.startup());
    tokio::time::sleep(SETTLING).await;
    figures.memory("memory, idle", &[server.pid()])?;
    let put = |clients| plan.load(server.endpoint(), Kind::Put, clients);
    let mut runs = vec![("put, 10 clients", put(10))];
    runs.extend(PUT_100.map(|(name, conns)| (name, Load { conns, ..put(100) })));
    runs.push(("put, 1,000 clients", put(1_000)));
    runs.push(("put, 1,000 clients, 1,000 connections", Load { conns: 1_000, ..put(1_000) }));
    run_all(&server, &runs, figures).await?;
    drop(server);
    let server = plan.server_with(side, &["--unsafe-no-fsync"]).await?;
    let put = plan.load(server.endpoint(), Kind::Put, 100);
    run_all(&server, &[("put, 100 clients, no fsync", put)], figures).await
}

/// Other requests on a small state.
pub async fn requests(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server(side).await?;
    let load = |kind, clients| plan.load(server.endpoint(), kind, clients);
    fill::keys(server.endpoint(), 0..USUAL_KEYS, VALUE_BYTES).await?;
    let runs = [
        (GET_100, load(Kind::Range, 100)),
        ("get, linearizable, 1,000 clients", load(Kind::Range, 1_000)),
        ("get, serializable, 100 clients", Load { serializable: true, ..load(Kind::Range, 100) }),
        ("compare and put, 100 clients", load(Kind::TxnUpdate, 100)),
        (MIX, load(Kind::Kubernetes, 100)),
        (RENEWALS, load(Kind::KeepAlive, 100)),
        (WATCHED, Load { conns: 10, ..load(Kind::Watch, 1) }),
    ];
    run_all(&server, &runs, figures).await
}

/// The time from a put to its events, with [`WATCHERS`] watchers, and the time of a stop with these watchers and
/// puts. Then the watches of an unknown client, which gets each message in a frame of its own.
pub async fn watch(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let mut server = plan.server(side).await?;
    let mut watchers = Watchers::connect(server.endpoint(), server.pid(), true).await?;
    watchers.grow_to(plan.scaled(WATCHERS)).await?;
    // The first events allocate buffers.
    watchers.run(Duration::ZERO).await?;
    figures.run(EVENTS, watchers.run(plan.duration).await?)?;
    figures.memory("memory, 1,000 watchers", &[server.pid()])?;
    let puts = Paced::puts(server.endpoint(), paced::RATE, None).await?;
    tokio::time::sleep(SETTLING).await;
    let signalled = Instant::now();
    server.end(Signal::TERM).await?;
    figures.time(STOP, signalled.elapsed());
    drop((puts, watchers, server));

    let server = plan.server(side).await?;
    let mut watchers = Watchers::connect(server.endpoint(), server.pid(), false).await?;
    watchers.grow_to(plan.scaled(10 * WATCHERS)).await?;
    watchers.run(Duration::ZERO).await?;
    figures.run(EVENTS_UNKNOWN, watchers.run(plan.duration).await?)?;
    drop((watchers, server));

    let server = plan.server(side).await?;
    let load = Load { conns: 10, is_known: false, ..plan.load(server.endpoint(), Kind::Watch, 1) };
    run_all(&server, &[(WATCHED_UNKNOWN, load)], figures).await
}
