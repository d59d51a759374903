//! The hint for each symptom, in the terms of the client's library.

use super::symptom::{Gap, Problem, Symptom};
use crate::testing::state::State;
use crate::testing::trace::seen::{Interruption, Library};

pub(crate) const ALL_ENDPOINTS: &str =
    "Give the client all endpoints, and let it try the next one after an error.";
const RETRY: &str =
    "Give each request a timeout, and repeat it after an error, so that it reaches another member.";
const WATCH_AGAIN: &str =
    "When a watch ends, read the keys again, and watch from the revision of that read.";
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

impl Problem {
    /// One or two hints, the more important one first. Either can be empty. `lost` is the state of the lost member.
    pub(crate) fn hints(&self, lost: State, library: Library) -> [&'static str; 2] {
        let notice = notice(lost, library);
        match &self.symptom {
            Symptom::WatchOnLostMember(_) => [notice, WATCH_AGAIN],
            Symptom::WatchEnded(_, Interruption::Closed) => [WATCH_AGAIN, ALL_ENDPOINTS],
            Symptom::WatchEnded(..) => [WATCH_AGAIN, ""],
            Symptom::WatchGap { gap: Gap::Restored, .. } => [READ_AFTER_RESTORE, ""],
            Symptom::WatchGap { .. } => [RESUME, ""],
            Symptom::CompactedWatch => [READ_AFTER_COMPACTION, ""],
            Symptom::Requests { .. } => [RETRY, notice],
            Symptom::NoRequests => [ALL_ENDPOINTS, notice],
            Symptom::Storm { .. } => [BACK_OFF, ""],
            Symptom::RefusedToken => [LOG_IN, ""],
            Symptom::LeaseLost(_) => [notice, "Repeat a renewal that fails, at another member."],
            Symptom::KeyMissing { .. } | Symptom::DeadLeaseUsed { .. } => [NEW_LEASE, notice],
            Symptom::WroteWithoutLock { .. } => [COMPARE_LOCK, ""],
            Symptom::TwoHolders { .. } => [STOP_WORK, COMPARE_LOCK],
            Symptom::SwappedTwice | Symptom::WroteTwice { .. } => [UNIQUE_ID, ""],
        }
    }
}

/// What lets a client notice a lost member in this state. One that runs is cut off.
pub(crate) fn notice(lost: State, library: Library) -> &'static str {
    match lost {
        State::Paused => keepalive(library),
        State::Running => require_leader(library),
        _ => "",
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
