//! A collector that keeps the spans it is sent, and shows them as text.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::span::{Event, SpanKind};
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, Span as Sent};
use tokio::net::TcpListener;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// The scope of the spans that etcd does not have.
const OWN_SCOPE: &str = "kvorum";

type Attributes = BTreeMap<String, String>;

/// See the module documentation.
pub(crate) struct Collector {
    /// `host:port`.
    pub(crate) address: String,
    received: Arc<Mutex<Vec<ResourceSpans>>>,
}

struct Receiver(Arc<Mutex<Vec<ResourceSpans>>>);

#[tonic::async_trait]
impl TraceService for Receiver {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().unwrap().extend(request.into_inner().resource_spans);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Starts it in this runtime.
    pub(crate) async fn start() -> Collector {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let received = Arc::<Mutex<Vec<ResourceSpans>>>::default();
        let service = TraceServiceServer::new(Receiver(Arc::clone(&received)));
        let server = tonic::transport::Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        Collector { address, received }
    }

    /// Everything so far.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let received = self.received.lock().unwrap();
        let mut spans = Vec::new();
        for of in received.iter() {
            let resource = of.resource.as_ref().map(|resource| attributes(&resource.attributes));
            let resource = resource.unwrap_or_default();
            for in_scope in &of.scope_spans {
                let scope = in_scope.scope.clone().unwrap_or_default();
                let scope = format!("{} {}", scope.name, scope.version).trim().to_owned();
                let sent = in_scope.spans.iter();
                spans.extend(sent.map(|span| Span::new(span, &resource, &scope)));
            }
        }
        spans
    }
}

/// A span that arrived.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    /// The attributes of the server.
    pub(crate) resource: Attributes,
    pub(crate) trace: String,
    pub(crate) id: String,
    pub(crate) parent: String,
    pub(crate) name: String,
    pub(crate) began: u64,
    pub(crate) ended: u64,
    /// Everything that does not depend on the time, a port or chance.
    pub(crate) text: String,
    scope: String,
}

impl Span {
    fn new(span: &Sent, resource: &Attributes, scope: &str) -> Span {
        let kind = SpanKind::try_from(span.kind).unwrap();
        let mut attributes = attributes(&span.attributes);
        if let Some(port) = attributes.get_mut("server.port") {
            port.retain(|character| !character.is_ascii_digit());
        }
        let status = span.status.clone().unwrap_or_default();
        let mut text = format!("{} {kind:?} {attributes:?} of {scope}", span.name);
        for event in &span.events {
            text += &format!(" + {}", shown(event));
        }
        if status.code != 0 {
            text += &format!(" = {:?} {:?}", status.code(), status.message);
        }
        Span {
            resource: resource.clone(),
            trace: hex(&span.trace_id),
            id: hex(&span.span_id),
            parent: hex(&span.parent_span_id),
            name: span.name.clone(),
            began: span.start_time_unix_nano,
            ended: span.end_time_unix_nano,
            scope: scope.to_owned(),
            text,
        }
    }

    /// Whether etcd has no such span.
    pub(crate) fn is_own(&self) -> bool {
        self.scope == OWN_SCOPE
    }
}

/// The spans below `parent` as text: each on a line, followed by its children.
pub(crate) fn tree(spans: &[Span], parent: &str) -> String {
    let children = spans.iter().filter(|span| span.parent == parent);
    let mut texts: Vec<String> = children
        .map(|span| {
            let below = tree(spans, &span.id);
            let below = below.lines().map(|line| format!("    {line}\n")).collect::<String>();
            format!("{}\n{below}", span.text)
        })
        .collect();
    texts.sort_unstable();
    texts.concat()
}

fn shown(event: &Event) -> String {
    format!("{} {:?}", event.name, attributes(&event.attributes))
}

fn attributes(attributes: &[KeyValue]) -> Attributes {
    let shown = |value: &Option<AnyValue>| match value.as_ref().and_then(|any| any.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => format!("the number {number}"),
        Some(Value::BoolValue(is_true)) => format!("the boolean {is_true}"),
        other => panic!("an attribute of an unexpected type: {other:?}"),
    };
    attributes.iter().map(|pair| (pair.key.clone(), shown(&pair.value))).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
