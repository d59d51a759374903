//! The usual fix for each symptom, in the terms of the client's library.

use super::{Problem, Symptom};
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
const NEW_LEASE: &str = "When a lease has expired, grant a new one, and write its keys again.";

impl Problem {
    /// One or two sentences, the more important one first. `lost` is the state of the lost member.
    pub(crate) fn fix(&self, lost: State) -> [&'static str; 2] {
        let notice = notice(lost, self.library);
        match &self.symptom {
            Symptom::WatchStays { .. } => [notice, WATCH_AGAIN],
            Symptom::WatchEnded { why: Interruption::Closed, .. } => [ALL_ENDPOINTS, WATCH_AGAIN],
            Symptom::WatchEnded { .. } | Symptom::WatchGap { .. } => [WATCH_AGAIN, ""],
            Symptom::Requests { .. } => [RETRY, notice],
            Symptom::LeaseLost { .. } => {
                [notice, "Repeat a renewal that fails, at another member."]
            }
            Symptom::LeaseNotReplaced { .. } => [NEW_LEASE, ""],
            Symptom::Storm { .. } => [BACK_OFF, ""],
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
