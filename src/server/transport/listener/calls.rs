//! Runs short gRPC calls in the task of their connection.
//!
//! hyper starts a task for each call. Such tasks move between threads and contend for the state of
//! their connection, and each wakes the connection's task again to send its response. For a put this
//! costs more than the put. Calls that may compute or block for long still get their own task.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kvorum_member::pb::rpc;
use parking_lot::Mutex;

use crate::transport::self_wakes::absorb_self_wakes;
use crate::transport::spin::{ConnectionSpin, Spin};

/// How a call runs.
#[derive(Clone, Copy, Default)]
enum Kind {
    /// In a task of its own.
    #[default]
    Long,
    /// In the task of its connection.
    Short,
    /// Like [`Kind::Short`], and the connection may [spin](crate::transport::spin) for it. A transaction
    /// counts even if it only reads.
    Write,
}

impl Kind {
    fn of_method(path: &str) -> Kind {
        const WRITES: [&str; 3] = [rpc::PUT.path, rpc::TXN.path, rpc::DELETE_RANGE.path];
        // `Range` starts a task itself if it reads more than one key.
        const SHORT: [&str; 4] =
            [rpc::RANGE.path, rpc::WATCH.path, rpc::LEASE_KEEP_ALIVE.path, rpc::PEER_MESSAGES.path];
        if WRITES.contains(&path) {
            Kind::Write
        } else if SHORT.contains(&path) {
            Kind::Short
        } else {
            Kind::Long
        }
    }
}

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Receives the calls of one connection from hyper. Only the connection's task uses it.
#[derive(Clone)]
pub(super) struct Executor {
    arrived: Arc<Mutex<Arrived>>,
    spin: Option<Arc<ConnectionSpin>>,
}

#[derive(Default)]
struct Arrived {
    next: Kind,
    /// `--max-concurrent-streams` limits them.
    calls: Vec<Call>,
}

impl Executor {
    pub(super) fn new(spin: Option<Arc<Spin>>) -> Executor {
        Executor { arrived: Arc::default(), spin: spin.map(ConnectionSpin::new) }
    }

    /// Names the method of the call that hyper passes next.
    pub(super) fn announce(&self, path: &str) {
        self.arrived.lock().next = Kind::of_method(path);
    }

    /// Runs the connection and its short calls, until the connection ends.
    pub(super) async fn run<T>(&self, mut connection: Pin<&mut impl Future<Output = T>>) -> T {
        let mut calls = FuturesUnordered::new();
        absorb_self_wakes(self.spin.as_deref(), |cx| {
            // The calls come first, so that the connection sends all their responses together.
            advance(&mut calls, cx);
            let ended = connection.as_mut().poll(cx);
            let before = calls.len();
            calls.extend(self.arrived.lock().calls.drain(..));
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
        let mut arrived = self.arrived.lock();
        let write = match std::mem::take(&mut arrived.next) {
            Kind::Long => {
                tokio::spawn(call);
                return;
            }
            Kind::Short => None,
            Kind::Write => self.spin.as_ref().map(ConnectionSpin::begin_write),
        };
        // Otherwise busy calls could use up tokio's budget for the task at every turn, and the
        // connection would never read or write. The send buffer limits the work of a call.
        let call = tokio::task::unconstrained(call);
        // The write counts as in progress until the call ends or is dropped.
        arrived.calls.push(Box::pin(call.map(|()| drop(write))));
    }
}
