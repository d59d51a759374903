//! Memory and disk use of a small control plane whose objects change all the time. Its data stays in sled.
//!
//! ```text
//! create 5,000 objects ─▶ update any object, 100 times a second …
//!                         └─ every 30 s: compact to the revision of 30 s ago
//! ```
//!
//! An API server compacts in the same way, every five minutes.

use std::rc::Rc;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::TxnResponse;
use kvorum_member::pb::rpc;
use kvorum_member::random::Rng;
use prost::Message as _;

use crate::error::Failure;
use crate::load::client::{Connection, Path};
use crate::load::objects::{self, Resource};
use crate::load::{calls, requests};
use crate::report::figures::Figures;
use crate::scenarios::ceiling::Sampler;
use crate::scenarios::plan::Plan;

pub const PEAK_MEMORY: &str = "memory, at most";

const OBJECTS: usize = 5_000;
const OBJECT_BYTES: usize = 2_048;
/// `--scale` changes this number, and with it the time: half an hour without it.
const UPDATES: usize = 180_000;
const UPDATE_INTERVAL: Duration = Duration::from_millis(10);
/// Updates between two compactions, and also the history that a compaction keeps.
const COMPACT_EVERY: usize = 3_000;

/// Measures an empty server.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let server = Rc::new(plan.server(side).await?);
    let sampler = Sampler::start(&server);
    let mut pods = Pods::connect(server.endpoint()).await?;
    for number in 0..OBJECTS {
        pods.write(number).await?;
    }

    let mut random = Rng::new(0);
    let mut ticks = tokio::time::interval(UPDATE_INTERVAL);
    for update in 1..=plan.scaled(UPDATES) {
        ticks.tick().await;
        pods.write(random.next() as usize % OBJECTS).await?;
        if update.is_multiple_of(COMPACT_EVERY) {
            calls::compact(server.endpoint(), COMPACT_EVERY as i64).await?;
        }
    }

    let peak = sampler.peak();
    figures.size(PEAK_MEMORY, peak.memory_bytes);
    figures.size("disk without the log, at most", peak.disk_bytes);
    sampler.record_quarters(Instant::now(), figures);
    Ok(())
}

/// The only writer of the objects.
struct Pods {
    connection: Connection,
    txn: Path,
    pattern: Vec<u8>,
    /// The mod revision of each object, or 0 before it is created.
    revisions: Vec<i64>,
    writes: u64,
}

impl Pods {
    async fn connect(endpoint: &str) -> Result<Pods, Failure> {
        let connection = Connection::open(endpoint).await?;
        let txn = connection.path(rpc::TXN.path)?;
        let mut pattern = Resource::Pod.pattern();
        pattern.truncate(OBJECT_BYTES);
        Ok(Pods { connection, txn, pattern, revisions: vec![0; OBJECTS], writes: 0 })
    }

    /// Creates or updates an object, with the transaction of an API server.
    async fn write(&mut self, number: usize) -> Result<(), Failure> {
        self.writes += 1;
        let value = objects::object(&self.pattern, self.writes);
        let request = requests::update(&Resource::Pod.key(number), &value, self.revisions[number]);
        let response = TxnResponse::decode(self.connection.unary(&self.txn, request).await?)?;
        if !response.succeeded {
            return Err(format!("object {number} has changed without a write").into());
        }
        self.revisions[number] = response.header.ok_or("a response without a header")?.revision;
        Ok(())
    }
}
