//! Ends calls early: at their deadline, when a stream requires a leader and there is none, or when the member drains.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use http::{HeaderMap, HeaderName};
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::os::task;
use tokio::time::Sleep;
use tokio_stream::Stream as _;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use super::{InterceptorState, grpc_timeout};

/// Number of consecutive checks without a leader, one election timeout apart, after which streams
/// that require a leader are ended. New calls are refused immediately, but setting up a stream
/// again is more expensive.
pub(super) const LEADERLESS_CHECKS: u32 = 3;

/// Ends a stream of a member that drains. Go's client would not resume a watch after etcd's `no leader`.
const DRAINED: &str = "etcdserver: this member cannot serve; connect to another member";

static TIMEOUT_KEY: HeaderName = HeaderName::from_static("grpc-timeout");

/// Parses `grpc-timeout`: up to eight digits and a unit.
pub fn deadline(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(&TIMEOUT_KEY) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default();
    let is_short = text.len() <= 9 && text.starts_with(|first: char| first.is_ascii_digit());
    let limit = if is_short { grpc_timeout::parse(text) } else { None };
    let malformed = || Status::internal(format!("malformed grpc-timeout: {value:?}"));
    limit.map(Some).ok_or_else(malformed)
}

/// Returns a stream that yields when streams that require a leader must end. The first such stream
/// starts the task that checks for a leader. The task ends together with `InterceptorState`.
pub(super) fn watch_leader(shared: &Arc<InterceptorState>) -> WatchStream<()> {
    if !shared.watching_leader.swap(true, Ordering::Relaxed) {
        task::spawn(look_for_leader(Arc::downgrade(shared)));
    }
    WatchStream::from_changes(shared.leader_lost.subscribe())
}

async fn look_for_leader(shared: Weak<InterceptorState>) {
    let mut leaderless = 0;
    while let Some(period) = shared.upgrade().map(|shared| shared.settings.election_timeout) {
        tokio::time::sleep(period).await;
        let Some(shared) = shared.upgrade() else { return };
        leaderless = if (shared.settings.has_leader)() { 0 } else { leaderless + 1 };
        if leaderless >= LEADERLESS_CHECKS {
            leaderless = 0;
            shared.leader_lost.send_replace(());
        }
    }
}

/// Conditions that end a call early.
#[derive(Default)]
pub(super) struct Stops {
    pub(super) deadline: Option<Pin<Box<Sleep>>>,
    pub(super) leader_lost: Option<WatchStream<()>>,
    /// Yields when the member begins to drain. Each poll of the future takes a lock that all streams share, so it is
    /// in a set, which polls it only after a change.
    pub(super) drained: Option<FuturesUnordered<BoxFuture<'static, ()>>>,
}

impl Stops {
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if let Some(deadline) = &mut self.deadline
            && deadline.as_mut().poll(cx).is_ready()
        {
            return Poll::Ready(Status::deadline_exceeded("context deadline exceeded"));
        }
        if let Some(drained) = &mut self.drained
            && let Poll::Ready(Some(())) = Pin::new(drained).poll_next(cx)
        {
            return Poll::Ready(Status::unavailable(DRAINED));
        }
        if let Some(lost) = &mut self.leader_lost
            && let Poll::Ready(Some(())) = Pin::new(lost).poll_next(cx)
        {
            return Poll::Ready(status(Error::NoLeader));
        }
        Poll::Pending
    }
}
