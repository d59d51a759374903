//! Sends finished spans to the collector, in batches.
//!
//! ```text
//! Span dropped ─▶ Queue (bounded) ─▶ task ── OTLP over gRPC ──▶ collector
//! ```
//!
//! A request never waits for the collector: if the queue is full, its spans are discarded. The limits
//! are etcd's, and so are the variables that change them: `OTEL_BSP_MAX_QUEUE_SIZE`,
//! `OTEL_BSP_MAX_EXPORT_BATCH_SIZE`, `OTEL_BSP_SCHEDULE_DELAY`, `OTEL_BSP_EXPORT_TIMEOUT`, and those of
//! the exporter (`OTEL_EXPORTER_OTLP_TIMEOUT`, `OTEL_EXPORTER_OTLP_HEADERS`).
//!
//! The SDK has such a queue too. Its thread cannot be stopped while the collector does not answer.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_otlp::{
    ExporterBuildError, RetryPolicy, SpanExporter, WithExportConfig as _, WithTonicConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanExporter as _, SpanProcessor};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Spans that wait for the collector. Further ones are discarded.
const QUEUE_SPANS: usize = 2048;
/// Spans that are sent together.
const BATCH_SPANS: usize = 512;
/// Time after which a batch is sent although it is not full.
const BATCH_INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for sending a batch, with all attempts.
const SEND_MAX: Duration = Duration::from_secs(30);
/// Attempts to send a batch. The exporter's own time limit, 10 s by default, usually ends them.
const ATTEMPTS_MAX: usize = 12;
/// Time limit for sending the last spans when the server stops.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The port of a gRPC target that names none.
const GRPC_PORT: u16 = 443;

/// The receiving end of the spans.
#[derive(Debug)]
pub(super) struct Queue {
    spans: mpsc::Sender<SpanData>,
    discarded: Arc<AtomicU64>,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.spans.try_send(span).is_err() {
            self.discarded.fetch_add(1, Ordering::Relaxed);
        }
    }

    // [`Export`] sends the last spans.
    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// The task that sends spans. When this value is dropped, the task sends what is left and ends.
#[derive(Debug)]
pub struct Export {
    stopping: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Export {
    /// Starts the task. It connects to the collector when there are spans to send.
    pub(super) fn start(
        address: &str,
        resource: &Resource,
    ) -> Result<(Queue, Export), ExporterBuildError> {
        let endpoint = endpoint(address);
        let mut exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint.clone())
            .with_retry_policy(RetryPolicy::recommended().with_max_retries(ATTEMPTS_MAX - 1))
            .build()?;
        exporter.set_resource(resource);
        let limit = variable("OTEL_BSP_MAX_QUEUE_SIZE").unwrap_or(QUEUE_SPANS);
        let (queue, spans) = mpsc::channel(limit);
        let discarded = Arc::new(AtomicU64::new(0));
        let batch_spans = variable("OTEL_BSP_MAX_EXPORT_BATCH_SIZE").unwrap_or(BATCH_SPANS);
        let sender = Sender {
            address: endpoint,
            exporter,
            spans,
            discarded: Arc::clone(&discarded),
            batch_spans: batch_spans.min(limit),
            batch_interval: milliseconds("OTEL_BSP_SCHEDULE_DELAY").unwrap_or(BATCH_INTERVAL),
            send_max: milliseconds("OTEL_BSP_EXPORT_TIMEOUT").unwrap_or(SEND_MAX),
            is_failing: false,
        };
        let (stopping, stopped) = watch::channel(false);
        let task = tokio::spawn(sender.run(stopped));
        Ok((Queue { spans: queue, discarded }, Export { stopping, task }))
    }

    /// Sends what is left, for at most two seconds.
    pub async fn finish(self) {
        self.stopping.send_replace(true);
        // An error means that the task panicked, so it has ended too.
        let _ = self.task.await;
    }
}

/// Converts a gRPC target to the form that tonic takes. etcd never uses TLS for the collector.
fn endpoint(target: &str) -> String {
    let (scheme, rest) = target.split_once(':').unwrap_or_default();
    let path = rest.strip_prefix("//").unwrap_or(rest);
    let address = match scheme.to_ascii_lowercase().as_str() {
        "unix" => return format!("unix://{path}"),
        "unix-abstract" => return format!("unix://\0{path}"),
        // The name server that may follow `//` is ignored.
        "dns" | "passthrough" => rest.rsplit('/').next().unwrap_or_default(),
        "ipv4" | "ipv6" => rest.trim_start_matches('/').split(',').next().unwrap_or_default(),
        _ => target,
    };
    let url = address.split_once("://");
    let (scheme, address) = url.unwrap_or(("http", address));
    // A user and a password have no effect, and must not be logged.
    let address = address.rsplit('@').next().unwrap_or_default();
    let has_port = address.contains(':') && !address.ends_with(']');
    match address {
        _ if address.parse::<Ipv6Addr>().is_ok() => format!("{scheme}://[{address}]:{GRPC_PORT}"),
        _ if address.starts_with(':') => format!("{scheme}://localhost{address}"),
        _ if has_port || url.is_some() || address.is_empty() => format!("{scheme}://{address}"),
        _ => format!("{scheme}://{address}:{GRPC_PORT}"),
    }
}

/// A positive number in the environment.
fn variable(name: &str) -> Option<usize> {
    std::env::var(name).ok()?.trim().parse().ok().filter(|number| *number > 0)
}

fn milliseconds(name: &str) -> Option<Duration> {
    variable(name).map(|number| Duration::from_millis(number as u64))
}

struct Sender {
    address: String,
    exporter: SpanExporter,
    spans: mpsc::Receiver<SpanData>,
    discarded: Arc<AtomicU64>,
    batch_spans: usize,
    batch_interval: Duration,
    send_max: Duration,
    /// Whether the last batch was lost. Only the first one is logged.
    is_failing: bool,
}

impl Sender {
    async fn run(mut self, stopping: watch::Receiver<bool>) {
        let mut stopped = stopping.clone();
        let flushed = async move {
            raised(&mut stopped).await;
            sleep(FLUSH_MAX).await;
        };
        tokio::select! {
            () = self.send_all(stopping) => {}
            () = flushed => tracing::warn!(
                "the collector did not take the last spans before this server stopped"
            ),
        }
    }

    /// Sends batches until the server stops and nothing is left.
    async fn send_all(&mut self, mut stopping: watch::Receiver<bool>) {
        loop {
            let is_closed = self.spans.is_closed();
            let batch = self.next_batch(&mut stopping).await;
            if !batch.is_empty() {
                self.send(batch).await;
            } else if is_closed {
                return;
            }
        }
    }

    /// Waits until a batch is full, or for the interval. A stop closes the queue, and the rest then
    /// follows without delay.
    async fn next_batch(&mut self, stopping: &mut watch::Receiver<bool>) -> Vec<SpanData> {
        let Sender { spans, batch_spans, batch_interval, .. } = self;
        let mut batch = Vec::new();
        let is_closed = spans.is_closed();
        let full = async {
            while batch.len() < *batch_spans {
                let room = *batch_spans - batch.len();
                if spans.recv_many(&mut batch, room).await == 0 {
                    return;
                }
            }
        };
        let is_stopping = tokio::select! {
            _ = timeout(*batch_interval, full) => false,
            () = raised(stopping), if !is_closed => true,
        };
        if is_stopping {
            spans.close();
        }
        batch
    }

    async fn send(&mut self, batch: Vec<SpanData>) {
        let spans = batch.len();
        let sent = timeout(self.send_max, self.exporter.export(batch)).await;
        let error = match sent {
            Ok(Ok(())) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some(format!("no answer for {:?}", self.send_max)),
        };
        match &error {
            Some(error) if !self.is_failing => tracing::warn!(
                address = self.address,
                spans,
                error,
                "cannot send spans to the collector, so they are lost: check the collector and \
                 --distributed-tracing-address"
            ),
            None if self.is_failing => {
                tracing::info!(address = self.address, "the collector takes spans again");
            }
            _ => {}
        }
        self.is_failing = error.is_some();
        if self.is_failing {
            return;
        }
        let discarded = self.discarded.swap(0, Ordering::Relaxed);
        if discarded > 0 {
            tracing::warn!(
                discarded,
                "discarded spans, because there were more than the collector took: lower \
                 --distributed-tracing-sampling-rate"
            );
        }
    }
}

/// Waits for the stop. A dropped sender means stop, too.
async fn raised(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_collector_can_be_any_grpc_target() {
        for (target, expected) in [
            ("otel:4317", "http://otel:4317"),
            (":4317", "http://localhost:4317"),
            ("otel", "http://otel:443"),
            ("[::1]:4317", "http://[::1]:4317"),
            ("[::1]", "http://[::1]:443"),
            ("::1", "http://[::1]:443"),
            ("dns:otel:4317", "http://otel:4317"),
            ("dns:///otel:4317", "http://otel:4317"),
            ("dns://10.0.0.53/otel:4317", "http://otel:4317"),
            ("passthrough:///otel:4317", "http://otel:4317"),
            ("ipv4:10.0.0.1:4317,10.0.0.2:4317", "http://10.0.0.1:4317"),
            ("http://user:secret@otel:4317", "http://otel:4317"),
            ("unix:otel.sock", "unix://otel.sock"),
            ("unix:///run/otel.sock", "unix:///run/otel.sock"),
            ("unix-abstract:otel", "unix://\0otel"),
        ] {
            assert_eq!(endpoint(target), expected);
        }
    }
}
