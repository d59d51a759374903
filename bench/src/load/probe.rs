//! Puts to one member until a put is acknowledged, to find the time at which the cluster serves.
//!
//! A put can be lost without a response, for example if it was forwarded to a leader that is then
//! killed. So a new put is sent every [`INTERVAL`], and the first success counts.

use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{PutRequest, PutResponse};
use prost::Message as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::error::Failure;
use crate::load::client::{Connection, frame};

/// Time between two puts. It is the precision of the measurement.
const INTERVAL: Duration = Duration::from_millis(5);
/// Time between two attempts to connect. A closed port refuses at once.
const CONNECT_PAUSE: Duration = Duration::from_millis(1);
/// How long a put may take. It limits the number of puts that wait.
const PUT_TIMEOUT: Duration = Duration::from_secs(1);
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

    /// Puts until a put succeeds in a later term than `term`, and returns that term. The caller
    /// sets the time limit.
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
            puts.spawn_local(timeout(PUT_TIMEOUT, put(connection)));
            let next = Instant::now() + INTERVAL;
            loop {
                let answer = tokio::select! {
                    Some(answer) = puts.join_next() => answer,
                    () = sleep_until(next) => break,
                };
                match answer {
                    Ok(Ok(Ok(now))) if now > term => return now,
                    // A response of the previous leader.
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
