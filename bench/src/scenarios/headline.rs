//! A short selection from the other groups: one client, 100 clients, three members, and memory.

use crate::error::Failure;
use crate::load::fill;
use crate::load::workload::{Kind, USUAL_KEYS, VALUE_BYTES};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, run_all};
use crate::scenarios::throughput;

pub const PUT_1_NO_FSYNC: &str = "put, 1 client, no fsync";
pub const PUT_1: &str = "put, 1 client";
pub const PUT_100: &str = "put, 100 clients";
pub const GET_1: &str = "get, linearizable, 1 client";
pub const GET_100: &str = "get, linearizable, 100 clients";

/// Measures two empty servers and a new cluster.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = plan.server_with(side, &["--unsafe-no-fsync"]).await?;
    let put = plan.load(server.endpoint(), Kind::Put, 1);
    run_all(&server, &[(PUT_1_NO_FSYNC, put)], figures).await?;
    drop(server);

    let server = plan.server(side).await?;
    figures.memory("memory after the start", &[server.pid()])?;
    let load = |kind, clients| plan.load(server.endpoint(), kind, clients);
    run_all(&server, &[(PUT_1, load(Kind::Put, 1))], figures).await?;
    fill::keys(server.endpoint(), 0..USUAL_KEYS, VALUE_BYTES).await?;
    figures.memory("memory, 10,000 keys", &[server.pid()])?;
    let runs = [
        (GET_1, load(Kind::Range, 1)),
        (GET_100, load(Kind::Range, 100)),
        (PUT_100, load(Kind::Put, 100)),
    ];
    run_all(&server, &runs, figures).await?;
    drop(server);

    throughput::fixed_puts(plan, side, figures).await
}
