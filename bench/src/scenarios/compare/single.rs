//! The usual requests on a single member. Each function starts an empty server.

use std::time::Duration;

use crate::error::Failure;
use crate::load::fill;
use crate::load::watchers::Watchers;
use crate::load::workload::{Kind, Load, USUAL_KEYS, VALUE_BYTES};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, SETTLING, run_all};

pub const PUT_1: &str = "put, 1 client";
pub const PUT_10: &str = "put, 10 clients";
pub const PUT_100: &str = "put, 100 clients";
pub const PUT_1000: &str = "put, 1,000 clients";
pub const GET_100: &str = "get, linearizable, 100 clients";
pub const GET_1000: &str = "get, linearizable, 1,000 clients";
pub const MEMORY: &str = "memory, 100,000 keys of 1 KiB";
pub const EVENTS: &str = "put to event, 1,000 watchers at 50,000 events/s";

const WATCHERS: usize = 1_000;
/// Keys of the large group, and bytes of their values.
const LARGE_KEYS: usize = 100_000;
const LARGE_VALUE_BYTES: usize = 1_024;

/// The start, and puts.
pub async fn put(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server(side).await?;
    figures.time("start to first put", server.startup());
    tokio::time::sleep(SETTLING).await;
    figures.memory("memory, idle", &[server.pid()])?;
    let runs = [(PUT_1, 1), (PUT_10, 10), (PUT_100, 100), (PUT_1000, 1_000)]
        .map(|(name, clients)| (name, plan.load(server.endpoint(), Kind::Put, clients)));
    run_all(&server, &runs, figures).await
}

/// Other requests on a small state.
pub async fn small(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server(side).await?;
    let load = |kind, clients| plan.load(server.endpoint(), kind, clients);
    fill::keys(server.endpoint(), 0..USUAL_KEYS, VALUE_BYTES).await?;
    let runs = [
        (GET_100, load(Kind::Range, 100)),
        (GET_1000, load(Kind::Range, 1_000)),
        ("get, serializable, 100 clients", Load { serializable: true, ..load(Kind::Range, 100) }),
        ("compare and put, 100 clients", load(Kind::TxnUpdate, 100)),
        ("as Kubernetes mixes, 100 clients", load(Kind::Kubernetes, 100)),
        ("lease keepalive, 100 clients", load(Kind::KeepAlive, 100)),
        ("put to 1,000 watchers", Load { conns: 10, ..load(Kind::Watch, 1) }),
    ];
    run_all(&server, &runs, figures).await
}

/// Memory, lists and gets with [`LARGE_KEYS`].
pub async fn large(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server(side).await?;
    let keys = plan.scaled(LARGE_KEYS);
    let load = |kind, clients| Load { keys, ..plan.load(server.endpoint(), kind, clients) };
    let state = Load { val_size: LARGE_VALUE_BYTES, ..load(Kind::Load, 100) };
    run_all(&server, &[("put 100,000 keys of 1 KiB, 100 clients", state)], figures).await?;
    figures.memory(MEMORY, &[server.pid()])?;
    let runs = [
        ("list 500 of 100,000, 10 clients", load(Kind::List, 10)),
        ("list all 100,000, 1 client", load(Kind::ListAll, 1)),
        ("get, 100,000 keys, 100 clients", load(Kind::Range, 100)),
    ];
    run_all(&server, &runs, figures).await?;
    figures.memory("memory, after the lists", &[server.pid()])
}

/// The time from a put to its events, with [`WATCHERS`] watchers.
pub async fn watch(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server(side).await?;
    let mut watchers = Watchers::connect(server.endpoint(), server.pid()).await?;
    watchers.grow_to(plan.scaled(WATCHERS)).await?;
    // The first events allocate buffers.
    watchers.run(Duration::ZERO).await?;
    figures.run(EVENTS, watchers.run(plan.duration).await?)?;
    figures.memory("memory, 1,000 watchers", &[server.pid()])
}
