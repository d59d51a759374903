//! Runs short gRPC calls in the task of their connection.
//!
//! hyper starts a task for each call. Such tasks move between threads and contend for the state of
//! their connection, and each wakes the connection's task again to send its response. For a put this
//! costs more than the put. Calls that may compute or block for long still get their own task.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::self_wakes::absorb_self_wakes;

/// The methods that run in the task of their connection. `Range` starts a task itself if it reads more
/// than one key.
const SHORT: [&str; 7] = [
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/kvorumpb.Peer/Messages",
];

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Receives the calls of one connection from hyper. Only the connection's task uses it.
#[derive(Clone, Default)]
pub(super) struct Executor(Arc<Mutex<Arrived>>);

#[derive(Default)]
struct Arrived {
    is_next_short: bool,
    /// `--max-concurrent-streams` limits them.
    calls: Vec<Call>,
}

impl Executor {
    /// Names the method of the call that hyper passes next.
    pub(super) fn announce(&self, path: &str) {
        self.0.lock().is_next_short = SHORT.contains(&path);
    }

    /// Runs the connection and its short calls, until the connection ends.
    pub(super) async fn run<T>(&self, mut connection: Pin<&mut impl Future<Output = T>>) -> T {
        let mut calls = FuturesUnordered::new();
        absorb_self_wakes(|cx| {
            // The calls come first, so that the connection sends all their responses together.
            advance(&mut calls, cx);
            let ended = connection.as_mut().poll(cx);
            let before = calls.len();
            calls.extend(self.0.lock().calls.drain(..));
            if calls.len() > before {
                advance(&mut calls, cx);
            }
            ended
        })
        .await
    }
}

fn advance(calls: &mut FuturesUnordered<Call>, cx: &mut Context<'_>) {
    while calls.poll_next_unpin(cx) == Poll::Ready(Some(())) {}
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        let mut arrived = self.0.lock();
        if std::mem::take(&mut arrived.is_next_short) {
            // Otherwise busy calls could use up tokio's budget for the task at every turn, and the
            // connection would never read or write. The send buffer limits the work of a call.
            arrived.calls.push(Box::pin(tokio::task::unconstrained(call)));
        } else {
            tokio::spawn(call);
        }
    }
}
