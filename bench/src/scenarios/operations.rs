//! Long operations: those of an operator, first lists, large puts, and a restart with many leases.
//!
//! ```text
//! put each key twice ─▶ restart ─▶ first lists ─▶ hash ─▶ save ─▶ status ─▶ defragment ─▶ compact
//!                    ─▶ stop ─▶ defragment offline ─▶ restore
//! ```
//!
//! Keys are written in a random order, as independent writers do. A row that names `etcdctl` or `etcdutl`
//! runs the tool of its own side.

use std::ffi::OsStr;
use std::process::Command;
use std::time::Instant;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{
    HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
};
use kvorum_member::pb::rpc;
use kvorum_member::random::Rng;
use prost::Message as _;
use rustix::process::Signal;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::calls::{self, WORK_TIMEOUT};
use crate::load::client::{Connection, frame};
use crate::load::requests::{self, NAMESPACE_KEYS};
use crate::load::workload::{self, Load};
use crate::load::{cost, fill, objects, values};
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::scenarios::plan::Plan;
use crate::servers::cluster::Cluster;
use crate::servers::command;

/// The values of a store, which has two revisions of each key.
pub struct Store {
    name: &'static str,
    keys: usize,
    value_bytes: usize,
    value: fn(usize, u64) -> Bytes,
}

impl Store {
    /// The name of an operation on this store.
    pub fn operation(&self, name: &str) -> String {
        format!("{name}, {}", self.name)
    }
}

/// kvorum has this store in sled.
const SMALL: Store =
    Store { name: "64 B", keys: 50_000, value_bytes: 64, value: |bytes, _| values::next(bytes) };
/// kvorum has this store in the value file, compressed.
pub const LARGE: Store =
    Store { name: "1 KiB", keys: 50_000, value_bytes: 1_024, value: objects::json_like };

pub const FIRST_LISTS: &str = "first lists of half of the namespaces";
pub const DEFRAGMENT: &str = "defragmentation";
const LISTED_PART: usize = 2;
const HASHES: usize = 3;
const LARGE_PUTS: usize = 120;
const LARGE_PUT_CLIENTS: usize = 4;
const LEASES: usize = 50_000;
const LEASE_TTL_SECS: i64 = 3_600;
const GRANTING_CLIENTS: usize = 200;
/// Renewals that are sent before their responses are read.
const RENEWALS_IN_FLIGHT: usize = 10_000;

/// Measures a new server for each store and load.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    for store in [&SMALL, &LARGE] {
        of_store(plan, side, store, figures).await?;
    }
    large_puts(plan, side, figures).await?;
    many_leases(plan, side, figures).await
}

async fn of_store(
    plan: &Plan,
    side: usize,
    store: &Store,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let mut server = plan.server(side).await?;
    let endpoint = server.endpoint().to_owned();
    let keys = plan.scaled(store.keys);
    for seed in [1, 2] {
        put_in_random_order(&endpoint, store, keys, seed).await?;
    }
    server.restart(Signal::TERM).await?;
    let pids = [server.pid()];
    let directory = tempfile::tempdir_in(&plan.directory)?;
    let (file, restored) = (directory.path().join("backup.db"), directory.path().join("restored"));
    let tool = |name, words: &[&str], paths: &[&OsStr]| {
        let mut command = tool(plan, side, name);
        command.args(words).args(paths);
        command::output(command)
    };
    let mut record = |name, cost| figures.cost(&store.operation(name), cost);

    record(FIRST_LISTS, cost::of(&pids, first_lists(&endpoint, keys)).await?);
    record("HashKV, three times", cost::of(&pids, hashes(&endpoint)).await?);
    let save = ["--endpoints", &endpoint, "snapshot", "save"];
    record(
        "etcdctl snapshot save",
        cost::of(&pids, tool("etcdctl", &save, &[file.as_ref()])).await?,
    );
    let status = tool("etcdutl", &["snapshot", "status"], &[file.as_ref()]);
    record("etcdutl snapshot status", cost::of(&[], status).await?);
    record(DEFRAGMENT, cost::of(&pids, calls::defragment(&endpoint)).await?);
    record("compaction of half of the data", cost::of(&pids, calls::compact(&endpoint, 0)).await?);
    server.end(Signal::TERM).await?;
    let data_dir = server.member.data_dir();
    let defragment = tool("etcdutl", &["defrag", "--data-dir"], &[data_dir.as_ref()]);
    record("etcdutl defrag", cost::of(&[], defragment).await?);
    let restore = tool(
        "etcdutl",
        &["snapshot", "restore", "--data-dir"],
        &[restored.as_ref(), file.as_ref()],
    );
    record("etcdutl snapshot restore", cost::of(&[], restore).await?);
    Ok(())
}

/// etcd's tools are beside etcd, and kvorum has them as commands.
fn tool(plan: &Plan, side: usize, name: &str) -> Command {
    let program = plan.program(side);
    if side != KVORUM {
        return Command::new(program.with_file_name(name));
    }
    let mut command = Command::new(program);
    command.arg(name);
    command
}

async fn put_in_random_order(
    endpoint: &str,
    store: &Store,
    keys: usize,
    seed: u64,
) -> Result<(), Failure> {
    let mut random = Rng::new(seed);
    let mut order: Vec<u64> = (0..keys as u64).collect();
    order.sort_by_cached_key(|_| random.next());
    let put = |number: usize| PutRequest {
        key: requests::key(order[number]),
        value: (store.value)(store.value_bytes, seed * keys as u64 + number as u64),
        ..Default::default()
    };
    fill::with(endpoint, 0..keys, store.value_bytes, put, |_, _| {}).await
}

async fn first_lists(endpoint: &str, keys: usize) -> Result<(), Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let range = connection.path(rpc::RANGE.path)?;
    for namespace in (0..keys.div_ceil(NAMESPACE_KEYS)).step_by(LISTED_PART) {
        connection.discard(&range, requests::list(namespace as u64, false)).await?;
    }
    Ok(())
}

async fn hashes(endpoint: &str) -> Result<(), Failure> {
    for _ in 0..HASHES {
        calls::call(endpoint, rpc::HASH_KV, &HashKvRequest::default(), WORK_TIMEOUT).await?;
    }
    Ok(())
}

async fn large_puts(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let puts = async |endpoint: &str| {
        let load = Load::state(endpoint, LARGE_PUT_CLIENTS, plan.scaled(LARGE_PUTS), 1 << 20);
        workload::run(&load, &[]).await?.without_errors()
    };
    let server = plan.server(side).await?;
    figures.cost("120 puts of 1 MiB", cost::of(&[server.pid()], puts(server.endpoint())).await?);
    drop(server);
    let cluster = Cluster::start(plan.program(side), &plan.directory, &[]).await?;
    let leader = &cluster.endpoints()[cluster.leader().await?];
    figures.cost("the same to three members", cost::of(&cluster.pids(), puts(leader)).await?);
    Ok(())
}

async fn many_leases(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let mut server = plan.server(side).await?;
    let ids: Vec<i64> = (1..=plan.scaled(LEASES) as i64).collect();
    cost::of(&[server.pid()], grant(server.endpoint(), &ids)).await?;
    let begun = Instant::now();
    server.end(Signal::TERM).await?;
    figures.time("shutdown with 50,000 leases", begun.elapsed());
    server.serve().await?;
    let renewals = cost::of(&[server.pid()], renew(server.endpoint(), &ids)).await?;
    figures.cost("their first renewals after the start", renewals);
    Ok(())
}

async fn grant(endpoint: &str, ids: &[i64]) -> Result<(), Failure> {
    let connection = Connection::open(endpoint).await?;
    let path = connection.path(rpc::LEASE_GRANT.path)?;
    let mut clients = JoinSet::new();
    for ids in ids.chunks(ids.len().div_ceil(GRANTING_CLIENTS)) {
        let (mut connection, path, ids) = (connection.clone(), path.clone(), ids.to_vec());
        clients.spawn_local(async move {
            for id in ids {
                connection
                    .unary(&path, frame(&LeaseGrantRequest { id, ttl: LEASE_TTL_SECS }))
                    .await?;
            }
            Ok::<_, Failure>(())
        });
    }
    clients.join_all().await.into_iter().collect()
}

/// Renews the leases on one stream, as etcd's Go client does.
async fn renew(endpoint: &str, ids: &[i64]) -> Result<(), Failure> {
    let renewal = |id: &i64| frame(&LeaseKeepAliveRequest { id: *id });
    let mut connection = Connection::open(endpoint).await?;
    let path = connection.path(rpc::LEASE_KEEP_ALIVE.path)?;
    let mut stream = connection.open_stream(&path, renewal(&ids[0])).await?;
    stream.next().await?;
    for ids in ids[1..].chunks(RENEWALS_IN_FLIGHT) {
        stream.send(ids.iter().flat_map(renewal).collect())?;
        for id in ids {
            if LeaseKeepAliveResponse::decode(stream.next().await?)?.ttl <= 0 {
                return Err(format!("lease {id} was lost in the restart").into());
            }
        }
    }
    Ok(())
}
