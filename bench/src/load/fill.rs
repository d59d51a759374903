//! Loads a large state quickly, with transactions of many puts.
//!
//! The way of loading must not count against etcd. It keeps up to 15,000 log entries in memory, whatever
//! their size, and reads its recent log at a start. So transactions have few bytes, and the last ones
//! have one put each.

use std::ops::Range;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::{
    PutRequest, RequestOp, TxnRequest, TxnResponse, request_op::Request,
};
use kvorum_member::pb::rpc;
use prost::Message as _;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::{Connection, frame};
use crate::load::{requests, values};

/// etcd's default for `--max-txn-ops`.
const TXN_PUTS: usize = 128;
/// Bytes of values in a transaction with more than one put.
const TXN_BYTES: usize = 16 << 10;
/// The last puts, which push the larger transactions out of the log.
const SINGLE_PUTS: usize = 20_000;
/// Transactions in flight.
const IN_FLIGHT: usize = 100;
/// How long a transaction may take.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Puts the [keys](requests::key) with these numbers. Returns the puts per second.
pub async fn keys(
    endpoint: &str,
    numbers: Range<usize>,
    value_bytes: usize,
) -> Result<f64, Failure> {
    let put = |number| PutRequest {
        key: requests::key(number as u64),
        value: values::next(value_bytes),
        ..Default::default()
    };
    let (begun, count) = (Instant::now(), numbers.len());
    with(endpoint, numbers, value_bytes, put, |_, _| {}).await?;
    Ok(count as f64 / begun.elapsed().as_secs_f64())
}

/// Sends `put` of each number, and calls `written` with the numbers and the revision of each
/// transaction.
pub async fn with(
    endpoint: &str,
    numbers: Range<usize>,
    value_bytes: usize,
    put: impl Fn(usize) -> PutRequest,
    written: impl Fn(Range<usize>, i64),
) -> Result<(), Failure> {
    let puts = (TXN_BYTES / value_bytes.max(1)).clamp(1, TXN_PUTS);
    let connection = Connection::open(endpoint).await?;
    let path = connection.path(rpc::TXN.path)?;
    let (mut left, mut in_flight) = (numbers, JoinSet::new());
    loop {
        while !left.is_empty() && in_flight.len() < IN_FLIGHT {
            let batch =
                left.start..left.start + left.len().saturating_sub(SINGLE_PUTS).clamp(1, puts);
            left.start = batch.end;
            let operation = |number| RequestOp { request: Some(Request::RequestPut(put(number))) };
            let success = batch.clone().map(operation).collect();
            let txn = frame(&TxnRequest { success, ..Default::default() });
            let (mut connection, path) = (connection.clone(), path.clone());
            in_flight.spawn_local(async move {
                (batch, tokio::time::timeout(TIMEOUT, connection.unary(&path, txn)).await)
            });
        }
        let Some(ended) = in_flight.join_next().await else { return Ok(()) };
        let (batch, answer) = ended?;
        let answer = answer
            .unwrap_or_else(|_| Err(format!("no answer in {TIMEOUT:?}").into()))
            .map_err(|error| format!("at key {} of {}: {error}", batch.start, left.end))?;
        let header = TxnResponse::decode(answer)?.header.ok_or("an answer without a header")?;
        written(batch, header.revision);
    }
}
