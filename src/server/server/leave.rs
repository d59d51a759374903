//! Removes a server from its cluster.

use std::time::Duration;

use kvorum_member::error::Error;
use kvorum_member::os::paused_clock;
use kvorum_member::pb::etcdserverpb::MemberRemoveRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Server;

/// No new attempt begins after this time. It is longer than a new connection needs to count as healthy.
const ATTEMPTS_FOR: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Whether this server has asked for its own removal.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Departure {
    None,
    InProgress,
    /// The request has timed out or was dropped, and may still be applied.
    Unknown,
    Done,
}

/// Publishes the outcome of [`Server::leave`] when it is dropped.
struct Attempt<'a> {
    departure: &'a watch::Sender<Departure>,
    outcome: Departure,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.departure.send_replace(self.outcome);
    }
}

impl Server {
    /// Whether a call of [`Server::leave`] has succeeded. Waits for one that is in progress.
    pub(super) async fn has_left(&self) -> bool {
        let mut departure = self.departure.subscribe();
        let outcome = departure.wait_for(|departure| *departure != Departure::InProgress).await;
        outcome.is_ok_and(|outcome| *outcome == Departure::Done)
    }

    /// Removes this member from its cluster, and waits until it has stopped serving. Call [`Server::shutdown`] afterwards.
    /// To [join](crate::config::Config::join) again, it needs an empty directory. As with `member remove`, let one member leave at a time.
    ///
    /// # Errors
    /// [`Error::NotEnoughStartedMembers`] for the last member, [`Error::UnhealthyCluster`] if the others would have no
    /// quorum, or no response from the cluster. The server keeps running, unless it was removed after an ambiguous error.
    pub async fn leave(&self) -> Result<(), Error> {
        Error::check_runtime()?;
        let (id, began, _slow) =
            (self.engine.member_id(), Instant::now(), paused_clock::slow_down());
        self.departure.send_replace(Departure::InProgress);
        let mut attempt = Attempt { departure: &self.departure, outcome: Departure::Unknown };
        let mut unknown = None;
        while let Err(error) = self.engine.member_remove(MemberRemoveRequest { id }).await {
            // The others stop answering a member as soon as they have removed it.
            if self.engine.is_removed(id)
                || self.fatal.get().is_some_and(|fatal| fatal.is_removal())
            {
                break;
            }
            unknown = unknown.or_else(|| Some(error.clone()).filter(Error::is_ambiguous));
            if self.engine.peers().is_empty()
                || self.engine.has_stopped()
                || began.elapsed() >= ATTEMPTS_FOR
            {
                if unknown.is_none() {
                    attempt.outcome = Departure::None;
                }
                return Err(unknown.unwrap_or(error));
            }
            sleep(RETRY_BACKOFF).await;
        }
        // Until then, the others may need this member to learn of the removal.
        let mut stopped = self.engine.shared().published.stopped.subscribe();
        stopped.wait_for(|stopped| *stopped).await.map_err(|_| Error::Stopped)?;
        attempt.outcome = Departure::Done;
        Ok(())
    }
}
