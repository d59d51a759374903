//! Monitors the watch stream: the health of its connection, and whether its server reports progress.
//!
//! Behind a load balancer, calls can reach another member than the stream. So the health checks use the stream's own
//! connection, unless the server allows only one stream on it.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_member::error::Error;
use kvorum_member::os::paused_clock;
use kvorum_member::pb::rpc::{self, Rpc};
use prost::Message;
use tokio::time::sleep;
use tonic::Status;

use crate::client::remote::{Endpoint, Endpoints, Need, Remote, Unusable, error_of};

/// A stream is first examined after this time. Most of those for locks and commands end before.
const FIRST_CHECK_DELAY: Duration = Duration::from_millis(500);
/// Pause before the server is asked for its version again, after a failure.
const VERSION_RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// See the module documentation.
pub(super) struct Monitor {
    endpoints: Arc<Endpoints>,
    /// The index of the stream's endpoint.
    index: usize,
    /// That endpoint, as the stream's connection reaches it.
    own: Endpoint,
    /// Whether the connection has answered a call beside the stream. With a limit of one stream, it never does.
    allows_calls: AtomicBool,
    reports_progress: AtomicBool,
}

impl Monitor {
    pub(super) fn new(endpoints: &Arc<Endpoints>, index: usize) -> Monitor {
        Monitor {
            endpoints: Arc::clone(endpoints),
            index,
            own: endpoints.get(index).of_watches(),
            allows_calls: AtomicBool::new(false),
            reports_progress: AtomicBool::new(false),
        }
    }

    /// Returns when the stream should be replaced.
    pub(super) async fn run(&self, need: Need) {
        let call_beside_stream = async {
            sleep(FIRST_CHECK_DELAY).await;
            self.own.passed(Need::Answer).await;
        };
        tokio::select! {
            () = call_beside_stream => self.allows_calls.store(true, Ordering::Relaxed),
            () = Arc::clone(&self.endpoints).replaced(self.index, need) => return,
        }
        tokio::select! {
            () = self.endpoints.connection_replaced(&self.own, self.index, need) => {}
            never = self.learn_version() => match never {},
        }
    }

    /// Why the member of the stream cannot be used, if its last health check has failed.
    pub(super) fn problem(&self) -> Option<Unusable> {
        if self.allows_calls.load(Ordering::Relaxed) {
            self.own.problem()
        } else {
            self.endpoints.get(self.index).problem()
        }
    }

    /// Whether the server is known to answer a request for progress, and only after all earlier events.
    pub(super) fn reports_progress(&self) -> bool {
        self.reports_progress.load(Ordering::Relaxed)
    }

    async fn learn_version(&self) -> Infallible {
        let remote = self.own.remote.for_health_checks();
        loop {
            if let Ok(is_trusted) = ask_about_progress(&remote).await {
                self.reports_progress.store(is_trusted, Ordering::Relaxed);
                return std::future::pending().await;
            }
            sleep(VERSION_RETRY_BACKOFF).await;
        }
    }
}

/// Finds out the value of [`Monitor::reports_progress`].
async fn ask_about_progress(remote: &Remote) -> Result<bool, Status> {
    let _slow = paused_clock::slow_down();
    let is_ordered = match ask(remote, rpc::STATUS).await {
        Ok(status) => has_ordered_progress(&status.version),
        // Some versions of etcd tell their status only to root. All of these have ordered progress.
        Err(status) if error_of(&status) == Error::PermissionDenied => true,
        Err(status) => return Err(status),
    };
    // etcd's gRPC proxy tells the version of its server, but logs an error for each request for progress. Only its own
    // list of members has no peer URLs.
    let list = ask(remote, rpc::MEMBER_LIST).await?;
    let is_proxy = list.members.iter().all(|member| member.peer_ur_ls.is_empty());
    Ok(is_ordered && !is_proxy)
}

/// Sends an empty request. It causes no login: the health checks renew an expired token.
async fn ask<Q, A: Message + Default>(remote: &Remote, method: Rpc<Q, A>) -> Result<A, Status> {
    let response = remote.with_current_token().call(method.path, bytes::Bytes::new()).await?;
    A::decode(response).map_err(|error| Status::internal(format!("invalid response: {error}")))
}

/// Whether this version of etcd answers a request for progress only after all earlier events. Kubernetes trusts
/// the same versions.
pub(super) fn has_ordered_progress(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    match numbers[..] {
        [3, 4, patch] => patch >= 31,
        [3, 5, patch] => patch >= 13,
        [major, minor, _] => (major, minor) >= (3, 6),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_trusted_only_if_it_cannot_overtake_events() {
        for version in ["3.4.31", "3.5.13", "3.6.0-rc.1", "3.7.5", "4.0.0"] {
            assert!(has_ordered_progress(version), "{version}");
        }
        for version in ["3.3.27", "3.4.23", "3.5.12", "3.7", ""] {
            assert!(!has_ordered_progress(version), "{version}");
        }
    }
}
