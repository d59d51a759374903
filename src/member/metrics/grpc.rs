//! Counters of gRPC calls, under the names of the Go gRPC middleware.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus::{Histogram, IntCounter, Registry};
use prost::Message as _;
use prost_types::FileDescriptorSet;

use super::register::{counter_vec, histogram_vec};

/// The `grpc_server_*` metrics: one [`GrpcMethod`] for each method in the descriptor set.
#[derive(Debug)]
pub struct Grpc {
    by_path: HashMap<String, Arc<GrpcMethod>>,
}

/// Counters of one gRPC method.
#[derive(Debug)]
pub struct GrpcMethod {
    /// Calls started.
    pub started: IntCounter,
    /// Messages received from clients.
    pub msg_received: IntCounter,
    /// Messages sent to clients.
    pub msg_sent: IntCounter,
    /// Whether the client or the server streams.
    pub streaming: bool,
    handled: Vec<IntCounter>,
    handling_seconds: Option<Histogram>,
}

impl GrpcMethod {
    /// Counts a finished call and, with `--metrics=extensive`, the time it took.
    pub fn handled(&self, code: tonic::Code, elapsed: Duration) {
        if let Some(counter) = self.handled.get(code as usize) {
            counter.inc();
        }
        if let Some(histogram) = &self.handling_seconds {
            histogram.observe(elapsed.as_secs_f64());
        }
    }
}

/// gRPC status codes by number, with the names that grpc-go uses.
pub(super) const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Prometheus' default buckets, which the Go gRPC middleware uses.
const HANDLING_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

impl Grpc {
    pub(super) fn new(r: &Registry, extensive: bool) -> prometheus::Result<Grpc> {
        let labels = ["grpc_method", "grpc_service", "grpc_type"];
        let with_code = ["grpc_code", "grpc_method", "grpc_service", "grpc_type"];
        let started = counter_vec(r, "grpc_server_started_total", "Calls started.", &labels)?;
        let handled = counter_vec(r, "grpc_server_handled_total", "Calls finished.", &with_code)?;
        let received = counter_vec(
            r,
            "grpc_server_msg_received_total",
            "Messages received from clients.",
            &labels,
        )?;
        let sent =
            counter_vec(r, "grpc_server_msg_sent_total", "Messages sent to clients.", &labels)?;
        let seconds = extensive
            .then(|| {
                histogram_vec(
                    r,
                    "grpc_server_handling_seconds",
                    "Time from the start of a call to its end.",
                    &labels,
                    HANDLING_BUCKETS.to_vec(),
                )
            })
            .transpose()?;

        let files = FileDescriptorSet::decode(crate::pb::DESCRIPTORS)
            .map_err(|error| prometheus::Error::Msg(error.to_string()))?;
        let services = files.file.iter().flat_map(|file| {
            file.service
                .iter()
                .map(|service| (format!("{}.{}", file.package(), service.name()), service))
        });
        let methods = services.flat_map(|(name, service)| {
            service.method.iter().map(move |method| (name.clone(), method))
        });
        let mut by_path = HashMap::new();
        for (service, method) in methods {
            let service = service.as_str();
            let kind = match (method.client_streaming(), method.server_streaming()) {
                (false, false) => "unary",
                (true, false) => "client_stream",
                (false, true) => "server_stream",
                (true, true) => "bidi_stream",
            };
            let values = [method.name(), service, kind];
            let entry = GrpcMethod {
                started: started.get_metric_with_label_values(&values)?,
                msg_received: received.get_metric_with_label_values(&values)?,
                msg_sent: sent.get_metric_with_label_values(&values)?,
                streaming: kind != "unary",
                handled: CODES
                    .iter()
                    .map(|&code| {
                        handled.get_metric_with_label_values(&[code, method.name(), service, kind])
                    })
                    .collect::<Result<_, _>>()?,
                handling_seconds: seconds
                    .as_ref()
                    .map(|vec| vec.get_metric_with_label_values(&values))
                    .transpose()?,
            };
            by_path.insert(format!("/{service}/{}", method.name()), Arc::new(entry));
        }
        Ok(Grpc { by_path })
    }

    /// The counters of the method with this HTTP/2 path, such as `/etcdserverpb.KV/Put`; `None` if
    /// no service has it. Look it up only once where possible.
    pub fn method(&self, path: &str) -> Option<&Arc<GrpcMethod>> {
        self.by_path.get(path)
    }
}
