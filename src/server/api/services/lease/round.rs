//! Renewals of one stream that run concurrently, so that they share one round trip to the leader.
//!
//! Each runs in a task. A renewal can hold a lock, so it must continue while its client reads no responses.

use std::collections::HashMap;

use futures_util::future::BoxFuture;
use kvorum_member::error::Error;
use kvorum_member::invariant::Must as _;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::LeaseKeepAliveResponse;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

/// Maximum number of leases that one stream renews concurrently.
const LEASES_MAX: usize = 256;

pub(super) type Answer = Result<LeaseKeepAliveResponse, Error>;
pub(super) type Renewal = BoxFuture<'static, Answer>;

/// One renewal for each of some leases. Its answer is valid for all requests that arrived before it began. Dropping
/// the round cancels the renewals.
#[derive(Default)]
pub(super) struct Round {
    tasks: JoinSet<(i64, Ended)>,
    /// By lease ID; `None` while the renewal runs.
    results: HashMap<i64, Option<Ended>>,
}

struct Ended {
    answer: Answer,
    at: Instant,
}

impl Ended {
    /// The answer with the TTL that is left, to the nearest second. It may have waited behind others, and Go's client
    /// counts a TTL from its arrival. `None` if no time is left, because a TTL of 0 means that the lease is gone.
    fn current_answer(&self) -> Option<Answer> {
        let mut answer = self.answer.clone();
        if let Ok(response) = &mut answer
            && response.ttl > 0
        {
            response.ttl -= self.at.elapsed().as_secs_f64().round() as i64;
            if response.ttl <= 0 {
                return None;
            }
        }
        Some(answer)
    }
}

impl Round {
    pub(super) fn has(&self, id: i64) -> bool {
        self.results.contains_key(&id)
    }

    pub(super) fn is_full(&self) -> bool {
        self.tasks.len() >= LEASES_MAX
    }

    /// Forgets the answers, and cancels the renewals that still run.
    pub(super) fn clear(&mut self) {
        // A new `JoinSet` allocates, and most renewals need no round.
        if !self.results.is_empty() {
            *self = Round::default();
        }
    }

    /// Records the renewals that have ended, which makes room for others, and forgets the answers without time left.
    pub(super) fn collect(&mut self) -> Result<(), Error> {
        while let Some(joined) = self.tasks.try_join_next() {
            self.record(joined)?;
        }
        self.results
            .retain(|_, ended| ended.as_ref().is_none_or(|ended| ended.current_answer().is_some()));
        Ok(())
    }

    /// Starts the renewal of a lease for which none runs.
    pub(super) fn start(&mut self, id: i64, renewal: Renewal) {
        self.results.insert(id, None);
        self.tasks.spawn(task::boxed(async move {
            let answer = renewal.await;
            (id, Ended { answer, at: Instant::now() })
        }));
    }

    /// Waits for the answer for a lease. `None` if the lease needs a renewal: the round does not have it, or its whole
    /// TTL has passed since the last one.
    pub(super) async fn answer(&mut self, id: i64) -> Option<Answer> {
        if !self.has(id) {
            return None;
        }
        match self.ended(id).await {
            Ok(ended) => ended.current_answer(),
            Err(error) => Some(Err(error)),
        }
    }

    async fn ended(&mut self, id: i64) -> Result<&Ended, Error> {
        while matches!(self.results.get(&id), Some(None)) {
            let joined = self.tasks.join_next().await;
            self.record(joined.must("a renewal without a result has a task"))?;
        }
        Ok(self.results.get(&id).and_then(Option::as_ref).must("the round has the lease"))
    }

    fn record(&mut self, joined: Result<(i64, Ended), JoinError>) -> Result<(), Error> {
        let (id, ended) = match joined.map_err(JoinError::try_into_panic) {
            Ok(ended) => ended,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime has cancelled the task, because it shuts down.
            Err(Err(_)) => return Err(Error::Stopped),
        };
        self.results.insert(id, Some(ended));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn renewal(id: i64, takes_ms: u64) -> Renewal {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(takes_ms)).await;
            Ok(LeaseKeepAliveResponse { id, ttl: 10, header: None })
        })
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_run_together_and_each_answer_serves_repeated_requests() {
        let (mut round, began) = (Round::default(), Instant::now());
        round.start(1, renewal(1, 900));
        round.start(2, renewal(2, 800));
        for id in [1, 2, 1, 2] {
            assert_eq!(round.answer(id).await.unwrap().unwrap().id, id);
        }
        assert_eq!(began.elapsed(), Duration::from_millis(900));
        assert!(round.answer(3).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_has_waited_behind_a_slow_one_has_the_ttl_that_is_left() {
        let mut round = Round::default();
        for (id, takes_ms) in [(1, 3_000), (2, 100), (3, 2_600), (4, 10_000)] {
            round.start(id, renewal(id, takes_ms));
        }
        for (id, ttl) in [(1, 10), (2, 7), (3, 10), (4, 10), (1, 3)] {
            assert_eq!(round.answer(id).await.unwrap().unwrap().ttl, ttl, "lease {id}");
        }
        assert!(round.answer(2).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_answer_for_a_missing_lease_stays_valid() {
        let mut round = Round::default();
        round.start(1, renewal(1, 3_000));
        round.start(2, Box::pin(async { Ok(LeaseKeepAliveResponse::default()) }));
        round.answer(1).await;
        assert_eq!(round.answer(2).await.unwrap().unwrap().ttl, 0);
    }
}
