//! Finds an endpoint that passes a health check.
//!
//! The endpoints are checked in order. The next one is started when the one before it has failed or is overdue.
//! An overdue check goes on, and a failed one is repeated. The first endpoint that passes is the result. So a
//! member that hangs costs little time, and the search also ends if all members are slow.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvorum_member::invariant::Must as _;
use tokio::time::sleep;

use super::endpoint::{Endpoint, Need, RETRY_BACKOFF};

/// The settings of one search.
pub(super) struct Search<'a> {
    /// There is at least one.
    pub(super) endpoints: &'a [Endpoint],
    /// The index of the endpoint to begin with.
    pub(super) first: usize,
    pub(super) need: Need,
    /// The time after which a check is overdue.
    pub(super) overdue_after: Duration,
}

/// What has happened to the check of the endpoint with this index.
enum Outcome {
    Passed(usize),
    Failed(usize),
    Overdue(usize),
}

type Checks<'a> = FuturesUnordered<BoxFuture<'a, Outcome>>;

impl<'a> Search<'a> {
    /// Returns the index of the endpoint. The caller limits the time. `skipped` gets each endpoint that is
    /// not usable at once.
    pub(super) async fn run(self, mut skipped: impl FnMut(&Endpoint)) -> usize {
        let count = self.endpoints.len();
        let mut later = (1..count).map(|offset| (self.first + offset) % count);
        let mut checks = Checks::new();
        // The endpoint that was started last, until it fails or is overdue.
        let mut awaited = Some(self.first);
        self.start(self.first, &mut checks);
        loop {
            let index = match checks.next().await.must("a failed check is repeated") {
                Outcome::Passed(index) => return index,
                Outcome::Failed(index) => {
                    checks.push(self.check(index, RETRY_BACKOFF));
                    index
                }
                Outcome::Overdue(index) => {
                    // Otherwise its check has failed already, which has given a better reason.
                    if awaited == Some(index) {
                        self.endpoint(index).note_silence(self.need);
                    }
                    index
                }
            };
            if awaited == Some(index) {
                skipped(self.endpoint(index));
                awaited = later.next();
                if let Some(next) = awaited {
                    self.start(next, &mut checks);
                }
            }
        }
    }

    fn start(&self, index: usize, checks: &mut Checks<'a>) {
        checks.push(self.check(index, Duration::ZERO));
        let overdue = self.endpoint(index).overdue(self.overdue_after);
        checks.push(Box::pin(async move {
            overdue.await;
            Outcome::Overdue(index)
        }));
    }

    fn check(&self, index: usize, delay: Duration) -> BoxFuture<'a, Outcome> {
        let check = self.endpoint(index).check(self.need);
        Box::pin(async move {
            // Even a timer of zero would wait for the next millisecond.
            if !delay.is_zero() {
                sleep(delay).await;
            }
            if check.await { Outcome::Passed(index) } else { Outcome::Failed(index) }
        })
    }

    fn endpoint(&self, index: usize) -> &'a Endpoint {
        self.endpoints.get(index).must("the index is that of an endpoint")
    }
}
