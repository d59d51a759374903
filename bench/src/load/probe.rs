//! Puts to one member until one is acknowledged: is the cluster there, and since when?
//!
//! A put may be lost without an answer, as when the leader dies that it was forwarded to. So the next
//! one does not wait for it: there is one every [`INTERVAL`], and the first success counts.

use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{PutRequest, PutResponse};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::error::Failure;
use crate::load::client::{Connection, frame};

/// Time between two puts, and so the precision.
const INTERVAL: Duration = Duration::from_millis(5);
/// Time between two attempts to connect. A port that nobody listens on refuses at once.
const CONNECT_PAUSE: Duration = Duration::from_millis(1);
/// How long a put may take. It limits the number of puts that wait.
const PUT_PATIENCE: Duration = Duration::from_secs(1);
const KEY: &[u8] = b"probe";

/// A client of one member.
pub struct Probe {
    endpoint: String,
    connection: Option<Connection>,
}

impl Probe {
    /// One that is not connected yet. `endpoint` is `host:port`, or a URL of that.
    pub fn new(endpoint: &str) -> Probe {
        let endpoint = endpoint.strip_prefix("http://").unwrap_or(endpoint).to_owned();
        Probe { endpoint, connection: None }
    }

    /// Puts until a put succeeds in a later term than `term`. Returns that term. It never gives up.
    pub async fn acknowledged_after(&mut self, term: u64) -> u64 {
        let mut puts = JoinSet::new();
        loop {
            let connection = match &self.connection {
                Some(connection) => connection.clone(),
                None => match Connection::open(&self.endpoint).await {
                    Ok(connection) => self.connection.insert(connection).clone(),
                    Err(_) => {
                        sleep(CONNECT_PAUSE).await;
                        continue;
                    }
                },
            };
            puts.spawn_local(timeout(PUT_PATIENCE, put(connection)));
            let next = Instant::now() + INTERVAL;
            loop {
                let answer = tokio::select! {
                    Some(answer) = puts.join_next() => answer,
                    () = sleep_until(next) => break,
                };
                match answer {
                    Ok(Ok(Ok(now))) if now > term => return now,
                    // An answer of the leader that is gone.
                    Ok(Ok(Ok(_))) => {}
                    // The connection may be broken.
                    _ => self.connection = None,
                }
            }
        }
    }
}

/// The term in which the put was acknowledged.
async fn put(mut connection: Connection) -> Result<u64, Failure> {
    let path = connection.path("etcdserverpb.KV/Put")?;
    let put = PutRequest { key: Bytes::from_static(KEY), ..Default::default() };
    let answer = PutResponse::decode(connection.unary(&path, frame(&put)).await?)?;
    Ok(answer.header.ok_or("an answer without a header")?.raft_term)
}
