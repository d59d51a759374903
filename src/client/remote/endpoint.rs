//! One server of a client, and whether it can answer.
//!
//! A member that hangs or is cut off from its peers still accepts connections. With TLS 1.3, so does a
//! server that refuses the client's certificate. A health check finds all of these before a write is sent.

use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::Status;

use super::unusable::{Check, Unusable};
use super::{Remote, error_of};
use crate::error::Error;

/// Time for the answer to a health check, at first.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);

/// See the module documentation.
#[derive(Debug)]
pub struct Endpoint {
    /// Its URL.
    pub url: String,
    /// The connection to it.
    pub remote: Remote,
    /// When it answered last, and whether that needed a leader.
    answered: Mutex<Option<(Instant, bool)>>,
}

impl Endpoint {
    pub(super) fn new(url: String, remote: Remote) -> Endpoint {
        Endpoint { url, remote, answered: Mutex::default() }
    }

    /// Returns why the server cannot be used. Other errors are left to the request.
    pub async fn problem(&self, needs_leader: bool, patience: Duration) -> Option<Unusable> {
        let (url, session) = (&self.url, self.remote.anonymous().needing_leader(needs_leader));
        let check = session.call("/grpc.health.v1.Health/Check", Bytes::new());
        match tokio::time::timeout(patience, check).await {
            Err(_) => Some(Unusable::new(format!("{url} does not answer"), Check::Runs)),
            Ok(Err(status)) if error_of(&status) == Error::NoLeader => {
                Some(Unusable::new(format!("{url} has no leader"), Check::Leader))
            }
            Ok(checked) => Unusable::of_connection(url, &checked.err()?),
        }
    }

    /// Returns when a server that was usable no longer is. One answer serves all streams that wait here.
    pub(super) async fn failure(&self, needs_leader: bool, patience: Duration) -> Status {
        loop {
            tokio::time::sleep(PATIENCE).await;
            if self.has_answered(PATIENCE, needs_leader) {
                continue;
            }
            match self.problem(needs_leader, patience).await {
                Some(problem) => return Status::unavailable(problem.cause),
                None => self.note_answer(needs_leader),
            }
        }
    }

    pub(super) fn has_answered(&self, within: Duration, needs_leader: bool) -> bool {
        self.answered
            .lock()
            .is_some_and(|(at, had_leader)| at.elapsed() < within && (had_leader || !needs_leader))
    }

    pub(super) fn note_answer(&self, had_leader: bool) {
        *self.answered.lock() = Some((Instant::now(), had_leader));
    }

    pub(super) fn note_failure(&self) {
        *self.answered.lock() = None;
    }
}

/// Returns an endpoint with a scheme. `is_secure` chooses one if it has none.
pub fn endpoint_url(endpoint: &str, is_secure: bool) -> String {
    if let Some((scheme @ ("unix" | "unixs"), path)) = endpoint.split_once(':') {
        let path = path.strip_prefix("//").unwrap_or(path);
        return format!("{}://{path}", if is_secure { "unixs" } else { scheme });
    }
    let default = (if is_secure { "https" } else { "http" }, endpoint);
    let (scheme, address) = endpoint.split_once("://").unwrap_or(default);
    // Go accepts brackets around any host, and templates for IPv6 write them.
    let bracketed = address.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let bracketed = bracketed.filter(|(host, _)| !host.contains(':'));
    let address = bracketed.map_or(address.to_owned(), |(host, port)| format!("{host}{port}"));
    // For Go, `:2379` is on this machine.
    let host = if address.starts_with(':') { "127.0.0.1" } else { "" };
    format!("{}://{host}{address}", scheme.to_lowercase())
}

/// Whether connections to this URL use TLS.
pub fn has_tls(url: &str) -> bool {
    url.starts_with("https:") || url.starts_with("unixs:")
}
