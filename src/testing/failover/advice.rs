//! The cause of a failure in one sentence, and its usual fix for the service's client library.

use std::time::Duration;

use super::judge::{Cause, last_words};
use super::scenario::{Fault, Scenario};
use crate::testing::recovery::Symptom;
use crate::testing::trace::seen::{Interruption, Library};

const ALL_ENDPOINTS: &str =
    "Give the client all endpoints, and let it try the next one after an error.";
const RETRY: &str =
    "Give each request a timeout, and repeat it after an error, so that it reaches another member.";
const WATCH_AGAIN: &str =
    "When a watch ends, read the keys again, and watch from the revision of that read.";
const BACK_OFF: &str =
    "Wait between two attempts. After a compaction, read the keys again before you watch.";
const NEW_LEASE: &str = "When a lease has expired, grant a new one, and write its keys again.";
const SUPERVISED: &str = "If a supervisor restarts the service in production, add --supervised.";

impl Cause {
    /// Its name in JSON.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Cause::Client(problem) => problem.symptom.name(),
            Cause::Exit(_) => "exit",
            Cause::NotReady(_) => "not-ready",
            Cause::Silent => "no-requests",
            Cause::Probe { .. } => "probe",
        }
    }

    pub(super) fn text(&self, within: Duration) -> String {
        match self {
            Cause::Client(problem) if &*problem.client == "command" => {
                format!("The service {}.", problem.symptom)
            }
            Cause::Client(problem) => format!("The client {} {}.", problem.client, problem.symptom),
            Cause::Exit(code) => format!("The service exited with {code}."),
            Cause::NotReady(output) => {
                format!(
                    "The service was not ready after its normal start time plus {within:?}{}.",
                    last_words(output)
                )
            }
            Cause::Silent => {
                "The service stopped its requests to the members that work.".to_owned()
            }
            Cause::Probe { failed, all, output } => {
                format!(
                    "The probe still failed after {within:?} ({failed} of {all} runs failed){}.",
                    last_words(output)
                )
            }
        }
    }

    pub(super) fn fix(&self, scenario: Scenario, library: Library) -> String {
        let library = if let Cause::Client(problem) = self { problem.library } else { library };
        // What lets a client notice this fault.
        let notice = match scenario.fault {
            Fault::Pause => keepalive(library),
            Fault::Isolate => require_leader(library),
            _ => "",
        };
        let sentences = match self {
            Cause::Client(problem) => match &problem.symptom {
                Symptom::WatchStays { .. } => [notice, WATCH_AGAIN],
                Symptom::WatchEnded { why: Interruption::Closed, .. } => {
                    [ALL_ENDPOINTS, WATCH_AGAIN]
                }
                Symptom::WatchEnded { .. } => ["", WATCH_AGAIN],
                Symptom::Requests { .. } => [RETRY, notice],
                Symptom::LeaseLost { .. } => {
                    [notice, "Repeat a renewal that fails, at another member."]
                }
                Symptom::LeaseNotReplaced { .. } => [NEW_LEASE, ""],
                Symptom::Storm { .. } => [BACK_OFF, ""],
            },
            Cause::Exit(_) if scenario.fault == Fault::Start => [ALL_ENDPOINTS, ""],
            Cause::Exit(_) => {
                ["Repeat requests and watches that fail, instead of ending.", SUPERVISED]
            }
            Cause::NotReady(_) => [ALL_ENDPOINTS, ""],
            Cause::Silent => [ALL_ENDPOINTS, notice],
            Cause::Probe { .. } => [
                "Look for a cache that is not updated, and for a request that is not repeated.",
                notice,
            ],
        };
        sentences.join(" ").trim().to_owned()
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
            "Give each connection a read timeout, and connect to another member after it."
        }
        Library::Other => {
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
