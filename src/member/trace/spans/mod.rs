//! Begins and ends spans with the OpenTelemetry SDK.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::time::SystemTime;

use http::{HeaderMap, HeaderValue};
pub use opentelemetry::KeyValue;
use opentelemetry::propagation::{Extractor, TextMapPropagator as _};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, Status, TraceContextExt as _, Tracer as _,
    TracerProvider as _,
};
use opentelemetry::{Context, InstrumentationScope};
use opentelemetry_otlp::ExporterBuildError;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::{EnvResourceDetector, ResourceDetector as _};
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use percent_encoding::percent_decode_str;

use super::Settings;
use super::export::Export;

/// The header with the caller's trace, in the format of the W3C.
const TRACEPARENT: &str = "traceparent";
/// etcd's scope for the spans of calls, which otelgrpc records: the version is that of etcd 3.7.
const CALL_SCOPE: (&str, &str) =
    ("go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc", "0.68.0");
/// etcd's scope for all its other spans.
const ETCD_SCOPE: &str = "go.etcd.io/etcd";
/// The scope of spans that etcd does not have.
const STAGE_SCOPE: &str = "kvorum";
/// Maximum length of a key in an attribute, in bytes. A key can be as large as a request, and
/// thousands of spans can wait for the collector.
const ATTRIBUTE_BYTES_MAX: usize = 4096;
/// Requests per million that mean all requests.
const MILLION: f64 = 1e6;

/// Begins the spans of one server. Clones belong to the same server.
#[derive(Debug, Clone)]
pub struct Tracer(Arc<Scopes>);

#[derive(Debug)]
struct Scopes {
    calls: SdkTracer,
    etcd: SdkTracer,
    stages: SdkTracer,
    /// Whether a request can be sampled although its caller does not ask for it.
    samples: bool,
}

/// A handle to a span of a sampled request. It does not keep the span from ending.
#[derive(Debug, Clone)]
pub struct Trace(Arc<Place>);

#[derive(Debug)]
struct Place {
    context: Context,
    tracer: Tracer,
}

/// An operation in progress. It ends when this value is dropped.
#[derive(Debug)]
pub struct Span(Trace);

impl Tracer {
    /// Creates the tracer of a server, and the task that sends its spans. Does not wait for the
    /// collector. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn start(settings: &Settings) -> Result<(Tracer, Export), ExporterBuildError> {
        let instance = Some(&settings.instance_id).filter(|id| !id.is_empty());
        // Go decodes the values of OTEL_RESOURCE_ATTRIBUTES, as the specification demands.
        let given = EnvResourceDetector::new().detect();
        let given = given.iter().map(|(key, value)| {
            let value = percent_decode_str(&value.as_str()).decode_utf8_lossy().into_owned();
            KeyValue::new(key.clone(), value)
        });
        let resource = Resource::builder_empty()
            .with_attributes(given)
            .with_service_name(settings.service_name.clone())
            .with_attributes(instance.map(|id| KeyValue::new("service.instance.id", id.clone())))
            .build();
        let (queue, export) = Export::start(&settings.address, &resource)?;
        let share = settings.samples_per_million as f64 / MILLION;
        let provider = SdkTracerProvider::builder()
            .with_span_processor(queue)
            .with_resource(resource)
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(share))))
            .build();
        let (name, version) = CALL_SCOPE;
        let calls = InstrumentationScope::builder(name).with_version(version).build();
        let scopes = Scopes {
            calls: provider.tracer_with_scope(calls),
            etcd: provider.tracer(ETCD_SCOPE),
            stages: provider.tracer(STAGE_SCOPE),
            samples: settings.samples_per_million > 0,
        };
        Ok((Tracer(Arc::new(scopes)), export))
    }

    /// Begins the span of a call, with the caller's trace as its parent. Returns `None` if the call is
    /// not sampled: the caller decides that, or else the sampling rate.
    ///
    /// `describe` returns the name and the attributes. It is called only for a sampled call.
    pub fn call(
        &self,
        headers: &HeaderMap,
        describe: impl FnOnce() -> (String, Vec<KeyValue>),
    ) -> Option<Span> {
        let parent = match headers.get(TRACEPARENT) {
            Some(caller) if is_unsampled(caller.as_bytes()) => return None,
            Some(_) => TraceContextPropagator::new()
                .extract_with_context(&Context::new(), &Headers(headers)),
            None if self.0.samples => Context::new(),
            None => return None,
        };
        let describe = || {
            let (name, attributes) = describe();
            (name.into(), attributes)
        };
        self.sampled(&self.0.calls, SpanKind::Server, &parent, describe)
    }

    /// Begins a span with one of etcd's names for a request that did not arrive in a call. Returns
    /// `None` if the sampling rate excludes it.
    pub(crate) fn root(
        &self,
        name: &'static str,
        attributes: impl FnOnce() -> Vec<KeyValue>,
    ) -> Option<Span> {
        if !self.0.samples {
            return None;
        }
        let describe = || (name.into(), attributes());
        self.sampled(&self.0.etcd, SpanKind::Internal, &Context::new(), describe)
    }

    /// The trace that another member continues here: the result of [`Trace::traceparent`] there.
    pub fn continued(&self, traceparent: &str) -> Option<Trace> {
        let mut headers = HeaderMap::new();
        headers.insert(TRACEPARENT, HeaderValue::try_from(traceparent).ok()?);
        let context =
            TraceContextPropagator::new().extract_with_context(&Context::new(), &Headers(&headers));
        let is_sampled = context.span().span_context().is_sampled();
        is_sampled.then(|| Trace(Arc::new(Place { context, tracer: self.clone() })))
    }

    /// Begins a span if it is sampled. The name and the attributes need memory, so they are added
    /// after the decision.
    fn sampled(
        &self,
        scope: &SdkTracer,
        kind: SpanKind,
        parent: &Context,
        describe: impl FnOnce() -> (Cow<'static, str>, Vec<KeyValue>),
    ) -> Option<Span> {
        let mut span = scope.build_with_context(SpanBuilder::from_name("").with_kind(kind), parent);
        if !span.is_recording() {
            return None;
        }
        let (name, attributes) = describe();
        span.update_name(name);
        span.set_attributes(attributes);
        Some(self.begun(span))
    }

    fn begun(&self, span: opentelemetry_sdk::trace::Span) -> Span {
        let context = Context::new().with_span(span);
        Span(Trace(Arc::new(Place { context, tracer: self.clone() })))
    }
}

impl Trace {
    /// Begins a child with one of etcd's names.
    pub(crate) fn child(&self, name: &'static str, attributes: Vec<KeyValue>) -> Span {
        self.child_since(name, attributes, SystemTime::now())
    }

    /// Like [`Trace::child`], for an operation that began earlier.
    pub fn child_since(
        &self,
        name: &'static str,
        attributes: Vec<KeyValue>,
        began: SystemTime,
    ) -> Span {
        let builder =
            SpanBuilder::from_name(name).with_attributes(attributes).with_start_time(began);
        self.begin(&self.0.tracer.0.etcd, builder)
    }

    /// Begins a child that etcd does not have: a stage of a write.
    pub fn stage(&self, name: &'static str) -> Span {
        self.begin(&self.0.tracer.0.stages, SpanBuilder::from_name(name))
    }

    /// Like [`Trace::stage`], for a stage that began earlier.
    pub(crate) fn stage_since(&self, name: &'static str, began: SystemTime) -> Span {
        let builder = SpanBuilder::from_name(name).with_start_time(began);
        self.begin(&self.0.tracer.0.stages, builder)
    }

    fn begin(&self, scope: &SdkTracer, builder: SpanBuilder) -> Span {
        let tracer = &self.0.tracer;
        tracer.begun(scope.build_with_context(builder, &self.0.context))
    }

    /// Adds an event to the span.
    pub(crate) fn event(&self, name: &'static str) {
        self.0.context.span().add_event(name, Vec::new());
    }

    /// Adds an event for an error, with the attributes that it has in etcd. The type is that of
    /// almost all errors there.
    pub(crate) fn exception(&self, error: &impl Display) {
        let attributes = vec![
            KeyValue::new("exception.type", "*errors.errorString"),
            KeyValue::new("exception.message", error.to_string()),
        ];
        self.0.context.span().add_event("exception", attributes);
    }

    /// Adds an attribute to the span.
    pub fn attribute(&self, attribute: KeyValue) {
        self.0.context.span().set_attribute(attribute);
    }

    /// Marks the span as failed.
    pub fn fail(&self, reason: impl Into<Cow<'static, str>>) {
        self.0.context.span().set_status(Status::error(reason));
    }

    /// The span as the parent of spans on another member. See [`Tracer::continued`].
    pub(crate) fn traceparent(&self) -> String {
        let span = self.0.context.span();
        let context = span.span_context();
        format!("00-{}-{}-01", context.trace_id(), context.span_id())
    }
}

impl Deref for Span {
    type Target = Trace;

    fn deref(&self) -> &Trace {
        &self.0
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.0.0.context.span().end();
    }
}

/// An attribute with a key or another byte string of a client. An attribute must be text.
pub fn text(name: &'static str, bytes: &[u8]) -> KeyValue {
    let shown = bytes.get(..ATTRIBUTE_BYTES_MAX).unwrap_or(bytes);
    KeyValue::new(name, String::from_utf8_lossy(shown).into_owned())
}

/// Whether a valid `traceparent` says that the caller does not sample the request. A caller that traces
/// sends this with most requests, and the propagator would need memory for it.
fn is_unsampled(traceparent: &[u8]) -> bool {
    let mut parts = traceparent.split(|byte| *byte == b'-');
    let mut field = |length: usize| {
        let is_hex = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        parts.next().filter(|field| field.len() == length && field.iter().all(is_hex))
    };
    let fields = (field(2), field(32), field(16), field(2));
    let (Some(b"00"), Some(trace), Some(span), Some([_, flags])) = fields else { return false };
    let is_id = |id: &[u8]| id.iter().any(|byte| *byte != b'0');
    is_id(trace) && is_id(span) && b"02468ace".contains(flags) && parts.next().is_none()
}

/// The headers of a request, for the propagator.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}
