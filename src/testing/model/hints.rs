//! The hint for each symptom, in the terms of the client's library.

use super::symptom::{Gap, Problem, Symptom};
use crate::state::State;
use crate::trace::seen::{Interruption, Library};

pub(crate) const ALL_ENDPOINTS: &str =
    "Give the client all endpoints, and let it try the next one after an error.";
const RETRY: &str =
    "Give each request a timeout, and repeat it after an error, so that it reaches another member.";
const WATCH_AGAIN: &str = "When a watch is cancelled or its stream is closed, read the keys again, and watch from the revision of that read.";
const BACK_OFF: &str =
    "Wait between two attempts. After a compaction, read the keys again before you watch.";
const RESUME: &str = "Resume after the revision of the last event, not after that of a header. After a compaction, read the keys again.";
const READ_AFTER_COMPACTION: &str =
    "After a compaction, read the keys again, and watch from the revision of that read.";
const READ_AFTER_RESTORE: &str = "Read the keys again when a response has a lower revision than an earlier one, or restore with --bump-revision and --mark-compacted.";
const NEW_LEASE: &str = "When a lease is not found or a renewal has the TTL 0, grant a new lease and write its keys again.";
const COMPARE_LOCK: &str = "Compare the lock's key in the transaction of each write.";
const STOP_WORK: &str =
    "Stop the work when no renewal has succeeded for a TTL, or a renewal returns the TTL 0.";
pub(crate) const LOG_IN: &str =
    "After \"invalid auth token\", log in again and repeat the request.";
const UNIQUE_ID: &str = "A write that timed out may have been applied. Store a unique ID with it, and look for that before you repeat it.";
const WATCH_IF_NEEDED: &str = "If the service needs these events, let it watch the keys again.";
const RETRY_SAME_KEY: &str = "Repeat a write that fails, if possible with the same key.";
const KEY_OF_HOLDER: &str = "If others need that key, write it again with each new lease or lock.";
const RENEW_ELSEWHERE: &str = "Repeat a renewal that fails, at another member.";

/// What is known about a client, so that a hint names only settings that it lacks.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Circumstances {
    pub(crate) library: Library,
    /// The state of the lost member, if there is one. One that runs is cut off.
    pub(crate) lost: Option<State>,
    /// Whether other members have answered the client since. It has then noticed the loss.
    pub(crate) has_moved: bool,
}

impl Problem {
    /// The hints, the most important one first. There is at least one.
    pub(crate) fn hints(&self, client: Circumstances) -> Vec<&'static str> {
        let hints = match &self.symptom {
            // This watch or request has not noticed the loss, whatever the others do.
            Symptom::WatchOnLostMember(_) => [client.setting_to_notice(), Some(WATCH_AGAIN)],
            Symptom::Requests { waits: true, .. } => [Some(RETRY), client.setting_to_notice()],

            Symptom::WatchEnded(_, Interruption::Closed) if !client.has_moved => {
                [Some(WATCH_AGAIN), Some(ALL_ENDPOINTS)]
            }
            Symptom::WatchEnded(..) => [Some(WATCH_AGAIN), None],
            Symptom::WatchDropped { .. } => [Some(WATCH_IF_NEEDED), None],
            Symptom::WatchGap { gap: Gap::Restored, .. } => [Some(READ_AFTER_RESTORE), None],
            Symptom::WatchGap { .. } => [Some(RESUME), None],
            Symptom::CompactedWatch => [Some(READ_AFTER_COMPACTION), None],
            Symptom::Requests { waits: false, .. } => [Some(RETRY), client.missing_setting()],
            Symptom::WritePerhapsLost { .. } => [Some(RETRY_SAME_KEY), None],
            Symptom::NoRequests => [Some(ALL_ENDPOINTS), client.setting_to_notice()],
            Symptom::Storm { .. } => [Some(BACK_OFF), None],
            Symptom::RefusedToken => [Some(LOG_IN), None],
            Symptom::LeaseLost(_) => [client.missing_setting(), Some(RENEW_ELSEWHERE)],
            // No lease can be granted by a client that calls only a member that is down.
            Symptom::KeyMissing { .. } if client.lost == Some(State::Down) && !client.has_moved => {
                [Some(ALL_ENDPOINTS), Some(NEW_LEASE)]
            }
            Symptom::KeyMissing { .. } | Symptom::DeadLeaseUsed { .. } => {
                [Some(NEW_LEASE), client.missing_setting()]
            }
            Symptom::HolderKeyMissing => [Some(KEY_OF_HOLDER), None],
            Symptom::WroteWithoutLock { .. } => [Some(COMPARE_LOCK), None],
            Symptom::TwoHolders { .. } => [Some(STOP_WORK), Some(COMPARE_LOCK)],
            Symptom::SwappedTwice | Symptom::WroteTwice { .. } => [Some(UNIQUE_ID), None],
        };
        hints.into_iter().flatten().collect()
    }
}

impl Circumstances {
    /// What lets the client notice the lost member. One that is down breaks its connections, which needs no setting.
    fn setting_to_notice(self) -> Option<&'static str> {
        match self.lost? {
            State::Paused => Some(keepalive(self.library)),
            State::Running => Some(require_leader(self.library)),
            State::Down | State::Removed => None,
        }
    }

    /// The same, unless the client has shown that it notices the loss.
    pub(crate) fn missing_setting(self) -> Option<&'static str> {
        if self.has_moved { None } else { self.setting_to_notice() }
    }
}

/// A member that hangs keeps its connections open.
fn keepalive(library: Library) -> &'static str {
    match library {
        Library::Go => {
            "Set DialKeepAliveTime and DialKeepAliveTimeout in clientv3.Config, for example to 10 s and 3 s."
        }
        Library::Python => {
            "Set the channel options grpc.keepalive_time_ms=10000, grpc.keepalive_timeout_ms=3000, \
             grpc.http2.ping_timeout_ms=3000 and grpc.http2.max_pings_without_data=0."
        }
        Library::Node => {
            "Set grpc.keepalive_time_ms: 10000 and grpc.keepalive_timeout_ms: 3000 in grpcOptions."
        }
        Library::Java => {
            "Set keepaliveTime and keepaliveTimeout in the builder of the client, for example to 10 s and 3 s."
        }
        Library::Rust => {
            "Turn on HTTP/2 keepalive, in etcd-client with ConnectOptions::with_keep_alive."
        }
        Library::Http => {
            "Give each connection a read timeout, and connect to another member after it. Check that the watch of your \
             library reports that timeout: that of etcd3gw does not."
        }
        Library::Operator | Library::Other => {
            "Turn on gRPC's keepalive, for example with pings every 10 s and a timeout of 3 s."
        }
    }
}

/// A member that is cut off answers pings.
fn require_leader(library: Library) -> &'static str {
    match library {
        Library::Go => {
            "Pass clientv3.WithRequireLeader(ctx) as the context of watches and requests."
        }
        Library::Java => {
            "Require a leader, for watches with WatchOption's withRequireLeader(true)."
        }
        Library::Http => {
            "Send the header Grpc-Metadata-Hasleader: true, and use another member after \"no leader\"."
        }
        _ => "Send the gRPC metadata hasleader: true, and use another member after \"no leader\".",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_client_that_calls_only_a_dead_member_is_first_told_to_use_the_others() {
        let problem = Problem {
            client: "".into(),
            symptom: Symptom::KeyMissing { ttl: Duration::from_secs(10) },
            key: "agents/one".into(),
            since: Default::default(),
            is_certain: false,
        };
        for (has_moved, first) in [(false, ALL_ENDPOINTS), (true, NEW_LEASE)] {
            let client = Circumstances { lost: Some(State::Down), has_moved, ..Default::default() };
            assert_eq!(problem.hints(client)[0], first);
        }
    }
}
