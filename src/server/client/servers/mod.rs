//! The servers of a client from [`Client::connect`](super::Client::connect), or of a command.
//!
//! ```text
//! calls ───────────────────────────▶ one HTTP/2 stream each ─┐
//! watchers ─▶ the task of watches ─▶ one stream for all ─────┼─▶ endpoints
//! sessions ─▶ the task of renewals ▶ one stream for all ─────┘
//! ```
//!
//! Reads, renewals and watches continue on another endpoint. A write does so only if no server has got it.

mod calls;
mod renewals;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::error::Error;
use kvorum_member::os::paused_clock;
use kvorum_member::pb::etcdserverpb::{
    LeaseKeepAliveResponse, SnapshotRequest, SnapshotResponse, WatchCreateRequest, WatchResponse,
};
use kvorum_member::pb::rpc;
use tonic::Streaming;

use self::calls::Calls;
pub use self::calls::Settings;
pub(super) use self::calls::error_of_failed;
use self::renewals::Renewals;
use self::watches::Watches;
pub use self::watches::{OnLeaderLoss, Subscription, UNREAD_TOO_LONG, WatchEnd};
use super::remote::{Call, Effect, Endpoints, Failed, Need};

/// A new watch waits beyond the timeout if this many bytes have arrived for other watches meanwhile. The value
/// is larger than the ping traffic of an idle connection.
const BUSY_BYTES_MIN: u64 = 16 << 10;

/// See the module documentation. Clones share the streams.
#[derive(Debug, Clone)]
pub struct Servers(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    calls: Calls,
    watches: Watches,
    renewals: Renewals,
}

impl Servers {
    /// Starts the two tasks, so call it within a tokio runtime. They end with the last clone and the last watch.
    pub fn new(endpoints: Arc<Endpoints>, settings: Settings) -> Servers {
        let calls = Calls { endpoints, settings };
        let watches = Watches::start(calls.clone());
        let renewals = Renewals::start(calls.clone());
        Servers(Arc::new(Parts { calls, watches, renewals }))
    }

    /// Waits until an endpoint answers, and logs in.
    pub(super) async fn reach(endpoints: Endpoints, timeout: Duration) -> Result<Servers, Error> {
        let _slow = paused_clock::slow_down();
        endpoints.reach(Need::Answer, timeout).await.map_err(error_of_failed)?;
        let needs_login = endpoints.current().remote.awaits_login();
        let settings = Settings {
            timeout,
            stream_need: Need::Work,
            response_bytes_max: usize::MAX,
            resumes_after_any_error: true,
            tell: None,
        };
        let servers = Servers::new(Arc::new(endpoints), settings);
        if needs_login {
            let nothing: Call<'_, ()> = &|_| Box::pin(async { Ok(()) });
            servers.calls().send(Effect::Read, nothing).await.map_err(error_of_failed)?;
        }
        Ok(servers)
    }

    pub(super) fn calls(&self) -> &Calls {
        &self.0.calls
    }

    /// Renews a lease once.
    ///
    /// # Errors
    /// No server has answered in time, or one has refused it.
    pub async fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Failed> {
        let _slow = paused_clock::slow_down();
        let renewed =
            tokio::time::timeout(self.calls().settings.timeout, self.0.renewals.renew(id));
        renewed.await.unwrap_or_else(|_| Err(self.calls().timed_out()))
    }

    /// Adds a watch. Its first response is the server's confirmation or refusal.
    pub fn subscribe(&self, create: WatchCreateRequest, on_loss: OnLeaderLoss) -> Subscription {
        self.0.watches.add(create, on_loss)
    }

    /// Adds a watch, and waits for its first response within the timeout.
    pub(super) async fn watch(
        &self,
        create: WatchCreateRequest,
        on_loss: OnLeaderLoss,
    ) -> Result<(WatchResponse, Subscription), Error> {
        Error::check_runtime()?;
        let _slow = paused_clock::slow_down();
        let Calls { endpoints, settings } = self.calls();
        let mut subscription = self.subscribe(create, on_loss);
        loop {
            let before = endpoints.received_watch_bytes();
            if let Ok(first) = tokio::time::timeout(settings.timeout, subscription.next()).await {
                return Ok((first?, subscription));
            }
            // On a slow link, the confirmation waits behind the events of other watches.
            if endpoints.received_watch_bytes() - before >= BUSY_BYTES_MIN {
                continue;
            }
            return Err(match self.calls().timed_out() {
                Failed::Unsent(_) if on_loss != OnLeaderLoss::Wait => Error::NoLeader,
                failed => error_of_failed(failed),
            });
        }
    }

    /// Asks up to which revision the watches have all their events. Each gets the answer as a response without
    /// events. A server does not answer while a watch is behind.
    pub fn request_progress(&self) {
        self.0.watches.request_progress();
    }

    /// Returns the first response of a snapshot file, and the others.
    pub(super) async fn snapshot(
        &self,
    ) -> Result<(SnapshotResponse, Streaming<SnapshotResponse>), Error> {
        let begin: Call<'_, _> = &|session| {
            Box::pin(async move {
                let mut responses = session.download(rpc::SNAPSHOT, SnapshotRequest {}).await?;
                Ok((calls::next(&mut responses).await?, responses))
            })
        };
        Error::check_runtime()?;
        self.calls().send(Effect::Read, begin).await.map_err(error_of_failed)
    }
}
