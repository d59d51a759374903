//! The Lease service.
//!
//! As in etcd, a keepalive stream answers its requests in order, and ends with the
//! first request that fails. For a lease that does not exist, the engine returns a response with a
//! TTL of 0 or -1 instead of an error.
//!
//! Unlike in etcd, renewals that must wait for the leader wait together ([`round`]). One after the other, they would
//! queue up on a slow network until their leases expire.

mod round;

use std::collections::VecDeque;
use std::time::Instant;

use futures_util::{FutureExt as _, stream};
use kvorum_member::engine::Engine;
use kvorum_member::error::status::status;
use kvorum_member::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tonic::{Status, Streaming};

use self::round::{Answer, Renewal, Round};
use super::call::{Call, Method, answer, forward};
use super::pieces::{self, InPieces};
use super::until_stopped::UntilStopped;

/// Maximum number of renewals that are read from a stream before the first of them is answered.
const READ_AHEAD_MAX: usize = 4096;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "LeaseGrant" => forward!(lease_grant),
        "LeaseRevoke" => forward!(lease_revoke),
        "LeaseTimeToLive" => forward!(lease_time_to_live, encode_read),
        "LeaseLeases" => forward!(lease_leases, encode_read),
        "LeaseKeepAlive" => |call| answer(lease_keep_alive(call)),
        _ => return None,
    })
}

async fn lease_keep_alive(call: Call) -> Result<Body, Status> {
    let shares_frames = call.accepts_shared_frames();
    let (engine, requests) = call.requests::<LeaseKeepAliveRequest>().await?;
    let stopping = engine.stopping();
    let renewals = Box::new(Renewals::new(engine, requests));
    let answers = stream::unfold(renewals, |mut renewals| async move {
        let answer = renewals.answer_next().await?;
        Some((answer, renewals))
    });
    Ok(pieces::busy_stream(UntilStopped::new(Box::pin(answers), stopping), shares_frames))
}

/// The renewals of one stream. Those that have arrived are read together, so that one confirmation of leadership
/// covers them all.
struct Renewals {
    engine: Engine,
    requests: Streaming<LeaseKeepAliveRequest>,
    /// The lease IDs that were read and are not answered.
    ids: VecDeque<i64>,
    /// All `ids` had arrived by then.
    read_at: Instant,
    /// Renewals that began after `read_at`.
    round: Round,
    rest: Rest,
}

/// What follows the requests that were read.
enum Rest {
    More,
    Error(Status),
    End,
}

impl Renewals {
    fn new(engine: Engine, requests: Streaming<LeaseKeepAliveRequest>) -> Renewals {
        Renewals {
            engine,
            requests,
            ids: VecDeque::new(),
            read_at: Instant::now(),
            round: Round::default(),
            rest: Rest::More,
        }
    }

    async fn answer_next(&mut self) -> Option<Result<LeaseKeepAliveResponse, Status>> {
        if self.ids.is_empty() && matches!(self.rest, Rest::More) {
            self.read().await;
        }
        let Some(id) = self.ids.pop_front() else {
            return match std::mem::replace(&mut self.rest, Rest::End) {
                Rest::Error(error) => Some(Err(error)),
                Rest::More | Rest::End => None,
            };
        };
        Some(self.answer(id).await.map_err(status))
    }

    /// Answers the request that precedes `ids`.
    async fn answer(&mut self, id: i64) -> Answer {
        loop {
            if let Some(answer) = self.round.answer(id).await {
                return answer;
            }
            if self.ids.is_empty() {
                return self.engine.lease_keep_alive_after(id, self.read_at.elapsed()).await;
            }
            // A leader usually answers at once, and needs no tasks.
            let mut first = self.renewal(id);
            if let Some(answer) = first.as_mut().now_or_never() {
                return answer;
            }
            self.round.collect()?;
            self.round.start(id, first);
            self.start_next_renewals();
        }
    }

    fn start_next_renewals(&mut self) {
        for &id in &self.ids {
            if self.round.is_full() {
                break;
            }
            if !self.round.has(id) {
                self.round.start(id, self.renewal(id));
            }
        }
    }

    fn renewal(&self, id: i64) -> Renewal {
        let engine = self.engine.clone();
        let waited = self.read_at.elapsed();
        Box::pin(async move { engine.lease_keep_alive_after(id, waited).await })
    }

    /// Waits for a request, and also takes those that have arrived after it.
    async fn read(&mut self) {
        self.round.clear();
        let mut next = Some(self.requests.next().await);
        while let Some(request) = next.take() {
            match request {
                Some(Ok(request)) => self.ids.push_back(request.id),
                Some(Err(error)) => self.rest = Rest::Error(error),
                None => self.rest = Rest::End,
            }
            if matches!(self.rest, Rest::More) && self.ids.len() < READ_AHEAD_MAX {
                next = self.requests.next().now_or_never();
            }
        }
        self.read_at = Instant::now();
    }
}

impl InPieces for LeaseKeepAliveResponse {}
