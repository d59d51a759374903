//! Renewals of one stream that run concurrently, so that they share one round trip to the leader.
//!
//! Each runs in a task. A renewal can hold a lock, so it must continue while its client reads no responses.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use crate::error::Error;
use crate::invariant::Must as _;
use crate::os::task;
use crate::pb::etcdserverpb::LeaseKeepAliveResponse;

/// Maximum number of leases that one stream renews concurrently.
const LEASES_MAX: usize = 256;
/// Maximum time for which an answer may wait behind those of other leases. Go's client counts a TTL from the arrival
/// of its answer, so an older one would promise time that the lease does not have.
const ANSWER_AGE_MAX: Duration = Duration::from_millis(250);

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
    fn is_old(&self) -> bool {
        self.at.elapsed() > ANSWER_AGE_MAX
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

    /// Forgets the answers that are too old, so that their leases can be renewed again.
    pub(super) fn forget_old_answers(&mut self) -> Result<(), Error> {
        while let Some(joined) = self.tasks.try_join_next() {
            self.record(joined)?;
        }
        self.results.retain(|_, ended| !ended.as_ref().is_some_and(Ended::is_old));
        Ok(())
    }

    /// Starts the renewal of a lease that the round does not have yet.
    pub(super) fn start(&mut self, id: i64, renewal: Renewal) {
        self.results.insert(id, None);
        self.tasks.spawn(task::boxed(async move {
            let answer = renewal.await;
            (id, Ended { answer, at: Instant::now() })
        }));
    }

    /// Waits for the answer for a lease of the round.
    pub(super) async fn answer(&mut self, id: i64) -> Answer {
        self.ended(id).await?.answer.clone()
    }

    /// Like [`Round::answer`]. Returns `None` if the round does not have the lease, or if its answer is too old.
    pub(super) async fn recent_answer(&mut self, id: i64) -> Option<Answer> {
        if !self.has(id) {
            return None;
        }
        match self.ended(id).await {
            Ok(ended) if ended.is_old() => None,
            Ok(ended) => Some(ended.answer.clone()),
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
            assert_eq!(round.recent_answer(id).await.unwrap().unwrap().id, id);
        }
        assert_eq!(began.elapsed(), Duration::from_millis(900));
        assert!(round.recent_answer(3).await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_has_waited_behind_a_slow_one_is_not_used() {
        let mut round = Round::default();
        round.start(1, renewal(1, 3_000));
        round.start(2, renewal(2, 100));
        round.start(3, renewal(3, 2_900));
        round.start(4, renewal(4, 5_000));
        assert_eq!(round.answer(1).await.unwrap().id, 1);
        assert!(round.recent_answer(2).await.is_none());
        round.forget_old_answers().unwrap();
        assert_eq!([2, 3, 4].map(|id| round.has(id)), [false, true, true]);
        assert_eq!(round.recent_answer(4).await.unwrap().unwrap().id, 4);
    }
}
