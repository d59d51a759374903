//! A call and its response: counts what is sent, and ends the call early if it must.
//!
//! Each call is counted as handled exactly once, with the code that the client received.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame};
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::metrics::GrpcMethod;
use kvorum_member::pb::rpc;
use kvorum_member::runtime::drain::RefusableCall;
use kvorum_member::trace::Span;
use parking_lot::Mutex;
use tonic::codegen::BoxFuture;
use tonic::{Code, Status};
use tracing::Level;

use super::drain::wait_for_first_message;
use super::messages::{Messages, Passed};
use super::proof::Proof;
use super::received::Received;
use super::slow::Cause;
use super::stops::Stops;
use super::{InterceptorState, Response, span};
use crate::transport::listener::{Connection, Redirect};

/// The log shows so much of a key.
const SHOWN_BYTES_MAX: usize = 256;

/// The metrics and the log line of one call.
pub(super) struct Accounting {
    /// The body of the request fills it.
    pub(super) received: Arc<Mutex<Received>>,
    pub(super) proof: Proof,
    pub(super) shared: Arc<InterceptorState>,
    pub(super) method: Arc<GrpcMethod>,
    pub(super) path: Option<http::uri::PathAndQuery>,
    /// `None` for calls in the same process.
    pub(super) connection: Option<Arc<Connection>>,
    pub(super) started: Instant,
    pub(super) sent_bytes: u64,
    pub(super) handled: bool,
    /// `None` unless the call is sampled.
    pub(super) span: Option<Span>,
}

impl Accounting {
    fn sent(&mut self, passed: Passed) {
        self.method.msg_sent.inc_by(passed.messages);
        self.shared.metrics.network_client_grpc_sent_bytes_total.inc_by(passed.bytes);
        self.sent_bytes += passed.bytes;
    }

    /// Counts the call as finished. `message` returns the text of its status.
    fn handled(&mut self, code: Code, message: impl FnOnce() -> String) {
        if std::mem::replace(&mut self.handled, true) {
            return;
        }
        if let Some(span) = self.span.take() {
            span::end(&span, code, message);
        }
        let took = self.started.elapsed();
        self.method.handled(code, took);
        let settings = &self.shared.settings;
        let is_slow = !self.method.streaming && took > settings.slow_unary;
        if is_slow || settings.traffic.is_counting() || tracing::enabled!(Level::DEBUG) {
            self.report(code, took, is_slow);
        }
    }

    /// Logs the call, and counts it for `kvorum top`.
    fn report(&self, code: Code, took: Duration, is_slow: bool) {
        let settings = &self.shared.settings;
        let method = self.path.as_ref().map_or("", |path| path.as_str());
        if method == rpc::MEASURE.path {
            return;
        }
        let client = self.proof.credentials(self.connection.as_deref());
        let (user, received) = ((settings.user_of)(&client), self.received.lock());
        let [key, range_end] = received.range(method);
        // `kvorum top` sends health checks itself.
        if !self.method.streaming && method != rpc::HEALTH_CHECK.path {
            settings.traffic.count(client.remote, &user, key, [received.bytes, self.sent_bytes]);
        }
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let mut cause = None;
        if is_slow {
            cause = Cause::of(self.started, (settings.has_leader)(), (settings.role_changed_at)());
        }
        macro_rules! log {
            ($level:expr, $text:literal) => {
                tracing::event!(
                    $level,
                    remote = client.remote.map(tracing::field::display),
                    user = shown(user.as_bytes()),
                    method,
                    key = shown(key),
                    range_end = shown(range_end),
                    took_ms = millis(took),
                    threshold_ms = is_slow.then(|| millis(settings.slow_unary)),
                    code = ?code,
                    cause = cause.map(Cause::text),
                    request_size_bytes = received.bytes,
                    response_size_bytes = self.sent_bytes,
                    $text
                )
            };
        }
        let is_warning = match cause {
            None => is_slow,
            Some(_) => self.shared.slow_calls.should_warn(),
        };
        if is_warning {
            log!(Level::WARN, "request took too long");
        } else {
            log!(Level::DEBUG, "request stats");
        }
    }
}

/// A key or a name in printable ASCII, so that it cannot break the line or control a terminal.
fn shown(bytes: &[u8]) -> Option<String> {
    let (start, rest) = bytes.split_at(bytes.len().min(SHOWN_BYTES_MAX));
    let dots = if rest.is_empty() { "" } else { "..." };
    (!bytes.is_empty()).then(|| format!("{}{dots}", start.escape_ascii()))
}

impl Drop for Accounting {
    /// A call that is dropped before it finished was cancelled by its client.
    fn drop(&mut self) {
        self.handled(Code::Cancelled, String::new);
    }
}

/// A call until its response begins.
pub(in crate::api) struct Call {
    pub(super) answer: BoxFuture<Response, Infallible>,
    pub(super) stops: Stops,
    /// `None` unless a drain can refuse the call.
    pub(super) refusable: Option<Arc<RefusableCall>>,
    pub(super) accounting: Option<Accounting>,
}

impl Call {
    pub(super) fn refused(status: &Status, accounting: Option<Accounting>) -> Call {
        let answer = Box::pin(std::future::ready(Ok(status.clone().into_http())));
        Call { answer, stops: Stops::default(), refusable: None, accounting }
    }

    /// A call that a draining member does not begin. Without HTTP/2, its client gets `no leader`.
    pub(super) fn redirected(
        redirect: Redirect,
        body: axum::body::Body,
        accounting: Accounting,
    ) -> Call {
        let answer = Box::pin(async move {
            wait_for_first_message(body).await;
            let mut response: Response = status(Error::NoLeader).into_http();
            response.extensions_mut().insert(redirect);
            Ok(response)
        });
        Call { answer, stops: Stops::default(), refusable: None, accounting: Some(accounting) }
    }
}

impl Future for Call {
    type Output = Result<http::Response<ResponseBody>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let call = &mut *self;
        let mut response = match call.answer.as_mut().poll(cx) {
            Poll::Ready(Ok(response)) => response,
            Poll::Ready(Err(never)) => match never {},
            Poll::Pending => ready!(call.stops.poll(cx)).into_http(),
        };
        // A response without a body has its status in the headers.
        let code = response.headers().get(Status::GRPC_STATUS).map(code);
        // A call that has succeeded despite a refused wait keeps its response.
        let has_failed = code.is_some();
        if has_failed && call.refusable.as_ref().is_some_and(|call| call.is_refused()) {
            response.extensions_mut().insert(Redirect::ThisCall);
        }
        let mut accounting = call.accounting.take();
        if let (Some(accounting), Some(code)) = (&mut accounting, code) {
            accounting.handled(code, || message(response.headers()));
            return Poll::Ready(Ok(response.map(|body| ResponseBody { body, running: None })));
        }
        let running = accounting.map(|accounting| {
            // The response of a unary call is complete, so there is nothing left to stop.
            let stops = if accounting.method.streaming {
                std::mem::take(&mut call.stops)
            } else {
                Stops::default()
            };
            Running { accounting, stops, messages: Messages::default() }
        });
        Poll::Ready(Ok(response.map(|body| ResponseBody { body, running })))
    }
}

fn code(value: &http::HeaderValue) -> Code {
    Code::from_bytes(value.as_bytes())
}

/// The text of the status in headers or trailers.
fn message(headers: &HeaderMap) -> String {
    Status::from_header_map(headers).map_or_else(String::new, |status| status.message().to_owned())
}

/// The body of a response.
pub(in crate::api) struct ResponseBody {
    body: tonic::body::Body,
    /// `None` once the status is known.
    running: Option<Running>,
}

struct Running {
    accounting: Accounting,
    stops: Stops,
    messages: Messages,
}

impl ResponseBody {
    fn end(&mut self, code: Code, message: impl FnOnce() -> String) {
        if let Some(mut running) = self.running.take() {
            running.accounting.handled(code, message);
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        // After a part of a message, a client reports a broken stream instead of the status.
        if let Some(running) = &mut this.running
            && running.messages.is_between()
            && let Poll::Ready(status) = running.stops.poll(cx)
        {
            // Dropping the service's stream notifies the service.
            this.body = tonic::body::Body::empty();
            this.end(status.code(), || status.message().to_owned());
            let mut trailers = HeaderMap::new();
            return Poll::Ready(Some(
                status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)),
            ));
        }
        let frame = ready!(Pin::new(&mut this.body).poll_frame(cx));
        match &frame {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    if let Some(running) = &mut this.running
                        && let Ok(passed) = running.messages.pass(data, u32::MAX)
                    {
                        running.accounting.sent(passed);
                    }
                } else if let Some(trailers) = frame.trailers_ref() {
                    let code = trailers.get(Status::GRPC_STATUS).map_or(Code::Unknown, code);
                    this.end(code, || message(trailers));
                    // Nothing follows the trailers, so the service's stream can end.
                    this.body = tonic::body::Body::empty();
                }
            }
            Some(Err(status)) => this.end(status.code(), || status.message().to_owned()),
            None => this.end(Code::Unknown, String::new),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.running.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
