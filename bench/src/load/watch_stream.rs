//! Opens streams of watchers, and waits for their events.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request::RequestUnion};
use kvorum_member::pb::rpc;
use tokio::task::JoinSet;

use crate::error::Failure;
use crate::load::client::{Connection, Stream, frame};
use crate::load::requests::scan_watch;

pub const METHOD: &str = rpc::WATCH.path;
/// Watchers that share a stream, as the watches of one client do.
pub const WATCHERS_PER_STREAM: usize = 10;
/// Time limit for an event to reach a watcher.
pub const EVENT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the events are counted while some are missing.
const POLL: Duration = Duration::from_millis(1);

/// The framed request that creates a watcher.
pub fn request(create: &WatchCreateRequest) -> Bytes {
    frame(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create.clone())) })
}

/// A stream with `count` equal watchers, all of which the server has created.
pub async fn open(
    connection: &Connection,
    create: &WatchCreateRequest,
    count: usize,
) -> Result<Stream, Failure> {
    let create = request(create);
    let path = connection.path(METHOD)?;
    let mut stream = connection.clone().open_stream(&path, create.clone()).await?;
    for _ in 1..count {
        stream.send(create.clone())?;
    }
    let mut created = 0;
    while created < count {
        let scan = scan_watch(&stream.next().await?).ok_or("not a WatchResponse")?;
        if scan.canceled {
            return Err("the server refuses the watchers".into());
        }
        created += usize::from(scan.created);
    }
    Ok(stream)
}

/// Waits until the `expected` number of events has `arrived`, or one of `tasks` has failed.
pub async fn wait(
    tasks: &mut JoinSet<Result<(), Failure>>,
    expected: u64,
    arrived: impl Fn() -> u64,
) -> Result<(), Failure> {
    let begun = Instant::now();
    while arrived() < expected {
        while let Some(ended) = tasks.try_join_next() {
            ended??;
        }
        if begun.elapsed() > EVENT_TIMEOUT {
            return Err(format!("only {} of {expected} events arrived", arrived()).into());
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
