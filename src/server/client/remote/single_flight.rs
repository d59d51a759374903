//! Lets concurrent callers share one login or one health check.
//!
//! A lock would not do: its holder is the future of a user, who may stop polling it. Here each caller drives
//! the shared work, and the work ends when the last caller is dropped.

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;

/// The work that is in progress, if there is any.
pub(super) struct SingleFlight<T>(Mutex<Option<WeakShared<BoxFuture<'static, T>>>>);

impl<T> Default for SingleFlight<T> {
    fn default() -> SingleFlight<T> {
        SingleFlight(Mutex::new(None))
    }
}

impl<T: Clone> SingleFlight<T> {
    /// Joins the work in progress, or else begins it with `begin`.
    pub(super) fn join(
        &self,
        begin: impl FnOnce() -> BoxFuture<'static, T>,
    ) -> Shared<BoxFuture<'static, T>> {
        let mut latest = self.0.lock();
        // Finished work can still exist, because a caller has not fetched its result. That result is outdated.
        if let Some(work) = latest.as_ref().and_then(WeakShared::upgrade)
            && work.peek().is_none()
        {
            return work;
        }
        let work = begin().shared();
        *latest = work.downgrade();
        work
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_is_shared_until_it_has_finished() {
        let flight = SingleFlight::default();
        let never_polled = flight.join(|| Box::pin(async { "first" }));
        assert_eq!(flight.join(|| Box::pin(async { "second" })).await, "first");
        assert_eq!(flight.join(|| Box::pin(async { "third" })).await, "third");
        assert_eq!(never_polled.await, "first");
    }
}
