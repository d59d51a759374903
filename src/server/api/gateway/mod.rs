//! The JSON gateway: gRPC calls over HTTP with JSON.
//!
//! ```text
//! POST /v3/kv/put {"key":"Zm9v"} ─▶ PutRequest ─▶ /etcdserverpb.KV/Put, in this process
//!      {"header":{"revision":"2"}} ◀─ PutResponse ◀─┘
//! ```
//!
//! The gateway has no code for specific messages. A table maps paths to methods, and the
//! descriptors of `proto/` define the JSON format of the messages. The call then uses the same
//! router as every gRPC call, so the same limits, metrics and authentication apply.
//!
//! The JSON format is the same as in etcd's gateway: field names as in the `.proto` files, 64-bit
//! numbers as strings, bytes as base64, enums by name, and no fields with default values. Unknown
//! fields are ignored, and so is everything after the first object of a body. Streaming calls
//! return one object per line, `{"result":…}`, and finally `{"error":…}` if the call fails. A
//! streaming call accepts any number of consecutive objects and processes them as they arrive.
//!
//! Limits: an object in a request can have twice `max_message_bytes`, because
//! JSON is longer. A large response of a unary call is converted and sent in parts.
//!
//! Not supported: URL parameters.

mod certificates;
mod convert;
mod integer;
mod stop;
mod stream;
#[cfg(test)]
mod tests;
mod text;
mod unique;
mod websocket;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future as _;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_TYPE, TE, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version};
use http_body_util::BodyExt as _;
use kvorum_member::invariant::Must as _;
use kvorum_member::os::task;
use kvorum_member::pb::rpc;
use prost::Message as _;
use prost_reflect::{
    DescriptorError, DescriptorPool, DeserializeOptions, DynamicMessage, Kind, MessageDescriptor,
};
use serde::de::DeserializeSeed as _;
use tonic::{Code, Status};
use tower::Service as _;

use super::http::clean_path::redirect;
use super::http::is_websocket;
use super::intercept::grpc_timeout;
use crate::transport::half_closed::{Answering, Endless};
use crate::transport::listener::Connection;
pub(crate) use certificates::without_certificates;
pub(crate) use stop::until_stopped;
use stream::{JsonObjects, Replies, Requests};
use unique::Unique;

/// Larger requests are converted from JSON on a blocking thread, so that they do not delay
/// other requests.
const OFFLOAD_BYTES: usize = 256 * 1024;

/// How long the rest of a refused request is waited for.
const REFUSED_REST_MAX: Duration = Duration::from_secs(1);

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
const GRPC_TIMEOUT: &str = "grpc-timeout";
const METADATA_PREFIX: &str = "grpc-metadata-";

/// Path, service and method of each call, in the order of the `.proto` files. Lease calls also have
/// an older path.
const ROUTES: [(&str, &str); 51] = [
    ("/v3/kv/range", rpc::RANGE.path),
    ("/v3/kv/put", rpc::PUT.path),
    ("/v3/kv/deleterange", rpc::DELETE_RANGE.path),
    ("/v3/kv/txn", rpc::TXN.path),
    ("/v3/kv/compaction", rpc::COMPACT.path),
    ("/v3/watch", rpc::WATCH.path),
    ("/v3/lease/grant", rpc::LEASE_GRANT.path),
    ("/v3/lease/revoke", rpc::LEASE_REVOKE.path),
    ("/v3/kv/lease/revoke", rpc::LEASE_REVOKE.path),
    ("/v3/lease/keepalive", rpc::LEASE_KEEP_ALIVE.path),
    ("/v3/lease/timetolive", rpc::LEASE_TIME_TO_LIVE.path),
    ("/v3/kv/lease/timetolive", rpc::LEASE_TIME_TO_LIVE.path),
    ("/v3/lease/leases", rpc::LEASE_LEASES.path),
    ("/v3/kv/lease/leases", rpc::LEASE_LEASES.path),
    ("/v3/cluster/member/add", rpc::MEMBER_ADD.path),
    ("/v3/cluster/member/remove", rpc::MEMBER_REMOVE.path),
    ("/v3/cluster/member/update", rpc::MEMBER_UPDATE.path),
    ("/v3/cluster/member/list", rpc::MEMBER_LIST.path),
    ("/v3/cluster/member/promote", rpc::MEMBER_PROMOTE.path),
    ("/v3/maintenance/alarm", rpc::ALARM.path),
    ("/v3/maintenance/status", rpc::STATUS.path),
    ("/v3/maintenance/defragment", rpc::DEFRAGMENT.path),
    ("/v3/maintenance/hash", rpc::HASH.path),
    ("/v3/maintenance/hashkv", rpc::HASH_KV.path),
    ("/v3/maintenance/snapshot", rpc::SNAPSHOT.path),
    ("/v3/maintenance/transfer-leadership", rpc::MOVE_LEADER.path),
    ("/v3/maintenance/downgrade", rpc::DOWNGRADE.path),
    ("/v3/auth/enable", rpc::AUTH_ENABLE.path),
    ("/v3/auth/disable", rpc::AUTH_DISABLE.path),
    ("/v3/auth/status", rpc::AUTH_STATUS.path),
    ("/v3/auth/authenticate", rpc::AUTHENTICATE.path),
    ("/v3/auth/user/add", rpc::USER_ADD.path),
    ("/v3/auth/user/get", rpc::USER_GET.path),
    ("/v3/auth/user/list", rpc::USER_LIST.path),
    ("/v3/auth/user/delete", rpc::USER_DELETE.path),
    ("/v3/auth/user/changepw", rpc::USER_CHANGE_PASSWORD.path),
    ("/v3/auth/user/grant", rpc::USER_GRANT_ROLE.path),
    ("/v3/auth/user/revoke", rpc::USER_REVOKE_ROLE.path),
    ("/v3/auth/role/add", rpc::ROLE_ADD.path),
    ("/v3/auth/role/get", rpc::ROLE_GET.path),
    ("/v3/auth/role/list", rpc::ROLE_LIST.path),
    ("/v3/auth/role/delete", rpc::ROLE_DELETE.path),
    ("/v3/auth/role/grant", rpc::ROLE_GRANT_PERMISSION.path),
    ("/v3/auth/role/revoke", rpc::ROLE_REVOKE_PERMISSION.path),
    ("/v3/election/campaign", rpc::CAMPAIGN.path),
    ("/v3/election/proclaim", rpc::PROCLAIM.path),
    ("/v3/election/leader", rpc::LEADER.path),
    ("/v3/election/observe", rpc::OBSERVE.path),
    ("/v3/election/resign", rpc::RESIGN.path),
    ("/v3/lock/lock", rpc::LOCK.path),
    ("/v3/lock/unlock", rpc::UNLOCK.path),
];

/// The routes of the gateway, `/v3/…` and the older `/v3beta/…`, which call `grpc`. Merge them into
/// the router of the client port. `max_message_bytes` limits a gRPC request: `--max-request-bytes`
/// plus gRPC's overhead.
///
/// # Errors
///
/// None. The descriptors that are built into the program are decoded at the first request.
pub fn router(grpc: Router, max_message_bytes: usize) -> Result<Router, DescriptorError> {
    let max_object_bytes = max_message_bytes.saturating_mul(2);
    let gateway =
        Arc::new(Gateway { grpc, routes: LazyLock::new(calls_by_path), max_object_bytes });
    let router = Router::new()
        .route(
            "/v3",
            any(|method: Method, uri: Uri| async move { redirect(&method, &uri, "/v3/") }),
        )
        .route("/v3/", any(serve))
        .route("/v3/{*path}", any(serve))
        .route("/v3beta/", any(serve))
        .route("/v3beta/{*path}", any(serve));
    Ok(router.with_state(gateway))
}

/// The method for each path.
fn calls_by_path() -> BTreeMap<&'static str, Arc<Call>> {
    let pool = DescriptorPool::decode(kvorum_member::pb::DESCRIPTORS)
        .must("the built-in descriptors are valid");
    let mut routes = BTreeMap::new();
    for (path, grpc_path) in ROUTES {
        let (service, name) =
            grpc_path.trim_start_matches('/').split_once('/').must("a path has a service");
        let service = pool.get_service_by_name(service);
        let method =
            service.and_then(|service| service.methods().find(|method| method.name() == name));
        let method = method.must("the constants and the descriptors have the same methods");
        let call = Call {
            path: grpc_path.to_owned(),
            input: method.input(),
            output: method.output(),
            client_streaming: method.is_client_streaming(),
            server_streaming: method.is_server_streaming(),
            is_endless: [rpc::WATCH.path, rpc::OBSERVE.path].contains(&grpc_path),
            is_list: [rpc::RANGE.path, rpc::LEASE_TIME_TO_LIVE.path, rpc::LEASE_LEASES.path]
                .contains(&grpc_path),
        };
        routes.insert(path, Arc::new(call));
    }
    routes
}

struct Gateway {
    grpc: Router,
    /// The descriptors take over a MiB, and most servers get no JSON request.
    routes: LazyLock<BTreeMap<&'static str, Arc<Call>>>,
    max_object_bytes: usize,
}

/// A gRPC method.
#[derive(Debug)]
struct Call {
    path: String,
    input: MessageDescriptor,
    output: MessageDescriptor,
    client_streaming: bool,
    server_streaming: bool,
    /// Whether its responses go on until the client leaves.
    is_endless: bool,
    /// Whether it changes nothing and can have a large response, so that it may be refused for lack of memory.
    is_list: bool,
}

async fn serve(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    if is_websocket(&request) {
        return websocket::accept(gateway, request);
    }
    let Some(call) = gateway.call_at(request.uri().path()) else {
        read_rest(request).await;
        return failure(&Status::not_found("Not Found"));
    };
    if request.method() != Method::POST {
        read_rest(request).await;
        return failure(&Status::unimplemented("Method Not Allowed"));
    }
    gateway.answer(&call, request).await
}

/// Reads the rest of a request that is refused: some clients read the response only after they have
/// sent the whole request. A stream may have no end.
async fn read_rest(request: Request) {
    let rest = JsonObjects::new(request.into_body(), 0).discard();
    let _ = tokio::time::timeout(REFUSED_REST_MAX, rest).await;
}

impl Gateway {
    fn call_at(&self, path: &str) -> Option<Arc<Call>> {
        let current = path.strip_prefix("/v3beta/").map(|rest| format!("/v3/{rest}"));
        self.routes.get(current.as_deref().unwrap_or(path)).cloned()
    }

    async fn answer(&self, call: &Arc<Call>, request: Request) -> Response {
        let result = if call.server_streaming {
            self.stream(call, request).await
        } else {
            self.unary(call, request).await
        };
        result.unwrap_or_else(|status| failure(&status))
    }

    async fn unary(&self, call: &Arc<Call>, request: Request) -> Result<Response, Status> {
        let deadline = timeout_of(request.headers())?;
        let request = self.request(call, request).await?;
        let exchange = async {
            let reply = self.call(request).await?;
            let headers = metadata(reply.headers());
            let mut replies = Replies::new(reply.into_body(), Arc::clone(call), None);
            let first = replies.next().await?;
            let body = match first {
                Some(part) if replies.is_within_message() => {
                    replies.put_back(part);
                    Body::new(replies)
                }
                Some(json) if replies.next().await?.is_none() => json.into(),
                _ => return Err(broken("the reply is not one gRPC message")),
            };
            let mut response = json_response(StatusCode::OK, body);
            response.headers_mut().extend(headers);
            Ok(response)
        };
        within(deadline, exchange).await
    }

    async fn stream(&self, call: &Arc<Call>, request: Request) -> Result<Response, Status> {
        let deadline =
            timeout_of(request.headers())?.map(|timeout| Box::pin(tokio::time::sleep(timeout)));
        let request = self.request(call, request).await?;
        let reply = match self.call(request).await {
            Ok(reply) => reply,
            Err(status) => return Ok(stream_failure(&status)),
        };
        let headers = metadata(reply.headers());
        let mut replies = Replies::new(reply.into_body(), Arc::clone(call), deadline);
        // Wait for the first line, because it determines the HTTP status: if the call fails before
        // it, the response is an HTTP error.
        match replies.next().await {
            Ok(None) => Ok(StatusCode::OK.into_response()),
            Err(status) => Ok(stream_failure(&status)),
            Ok(Some(first)) => {
                replies.put_back(first);
                let mut response = json_response(StatusCode::OK, Body::new(replies));
                response.headers_mut().extend(headers);
                if call.is_endless {
                    response.extensions_mut().insert(Endless);
                }
                Ok(response)
            }
        }
    }

    /// Converts an HTTP request to a gRPC request.
    async fn request(&self, call: &Call, request: Request) -> Result<Request, Status> {
        let (parts, body) = request.into_parts();
        let objects = JsonObjects::new(body, self.max_object_bytes);
        let body = if call.client_streaming {
            Body::new(Requests::new(objects, call.input.clone()))
        } else {
            Body::from(frame(&first_message(objects, &call.input).await?))
        };
        let mut request = Request::new(body);
        *request.version_mut() = Version::HTTP_2;
        *request.method_mut() = Method::POST;
        *request.uri_mut() = call.path.parse().map_err(broken)?;
        *request.headers_mut() = forwarded(&parts.headers);
        if let Some(connection) = parts.extensions.get::<Arc<Connection>>() {
            // The certificate identifies the HTTP client. The gateway authenticates
            // users only by token.
            let connection = Connection { peer_common_name: None, ..Connection::clone(connection) };
            request.extensions_mut().insert(Arc::new(connection));
        }
        if let Some(answering) = parts.extensions.get::<Answering>() {
            request.extensions_mut().insert(answering.clone());
        }
        Ok(request)
    }

    /// Makes the call. If the headers of the response contain an error, returns it.
    async fn call(&self, request: Request) -> Result<Response, Status> {
        let Ok(reply) = self.grpc.clone().call(request).await;
        ended(reply.headers())?;
        if reply.status() != StatusCode::OK {
            return Err(Status::unknown(format!("unexpected HTTP status {}", reply.status())));
        }
        Ok(reply)
    }
}

/// Converts the first object of a body to a message. An empty body is a message without fields.
async fn first_message(
    mut objects: JsonObjects,
    input: &MessageDescriptor,
) -> Result<Bytes, Status> {
    let Some(object) = std::future::poll_fn(|cx| objects.poll_object(cx)).await else {
        return Ok(Bytes::new());
    };
    let message = match object {
        Ok(object) if object.len() > OFFLOAD_BYTES => {
            let input = input.clone();
            let decoding = task::spawn_blocking(move || to_proto(&input, &object));
            decoding.await.unwrap_or_else(|error| Err(broken(error)))
        }
        object => object.and_then(|object| to_proto(input, &object)),
    };
    // Read and ignore the rest of the body, also after an error: some clients read the response
    // only after they have sent the whole request.
    objects.discard().await;
    message
}

fn to_proto(input: &MessageDescriptor, json: &[u8]) -> Result<Bytes, Status> {
    let invalid = |error| Status::invalid_argument(format!("proto: {error}"));
    text::check(json)?;
    let rewrite = Cell::new(false);
    let unique = Unique { kind: Kind::Message(input.clone()), rewrite: &rewrite };
    unique.deserialize(&mut serde_json::Deserializer::from_slice(json)).map_err(invalid)?;
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let message = if rewrite.get() {
        let mut json = serde_json::from_slice(json).map_err(invalid)?;
        integer::write_digits(input, &mut json);
        DynamicMessage::deserialize_with_options(input.clone(), json, &options)
    } else {
        let mut json = serde_json::Deserializer::from_slice(json);
        DynamicMessage::deserialize_with_options(input.clone(), &mut json, &options)
    };
    Ok(message.map_err(invalid)?.encode_to_vec().into())
}

/// Adds gRPC's prefix to a message: the flag for "not compressed", and the length.
fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::with_capacity(5 + message.len());
    frame.put_u8(0);
    // Requests are limited to a much smaller size.
    frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    frame.put_slice(message);
    frame.freeze()
}

/// Returns the headers of an HTTP request that are passed to the gRPC call.
fn forwarded(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    metadata.insert(CONTENT_TYPE, GRPC);
    metadata.insert(TE, HeaderValue::from_static("trailers"));
    // A gRPC call allows fewer digits than the gateway.
    if let Ok(Some(limit)) = timeout_of(headers)
        && let Ok(limit) = HeaderValue::try_from(grpc_timeout::format(limit))
    {
        metadata.insert(GRPC_TIMEOUT, limit);
    }
    for (name, value) in headers {
        if name == AUTHORIZATION {
            metadata.append(name, value.clone());
        } else if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX)
            && !is_reserved(name)
            && let Ok(name) = HeaderName::try_from(name)
        {
            metadata.append(name, value.clone());
        }
    }
    metadata
}

/// Header names that belong to the protocol. Users cannot set them.
fn is_reserved(name: &str) -> bool {
    matches!(name, "content-type" | "te" | "host" | "connection" | "content-length")
        || name.starts_with("grpc-")
}

/// Converts the headers of a gRPC response to headers of the HTTP response.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let named = headers.iter().filter_map(|(name, value)| {
        let name = name.as_str();
        if name.starts_with("grpc-") || name == "date" {
            return None;
        }
        let name = HeaderName::try_from(format!("{METADATA_PREFIX}{name}")).ok()?;
        Some((name, value.clone()))
    });
    named.collect()
}

/// Returns the error in headers or trailers, if there is one.
fn ended(headers: &HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(()),
    }
}

fn broken(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Returns the time limit in `Grpc-Timeout`.
fn timeout_of(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(GRPC_TIMEOUT) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default();
    let invalid = || Status::invalid_argument(format!("invalid grpc-timeout: {text}"));
    grpc_timeout::parse(text).map(Some).ok_or_else(invalid)
}

async fn within<T>(
    limit: Option<Duration>,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match limit {
        None => work.await,
        Some(limit) => {
            tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(deadline_exceeded()))
        }
    }
}

fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn json_response(status: StatusCode, body: impl Into<Body>) -> Response {
    (status, [(CONTENT_TYPE, JSON)], body.into()).into_response()
}

/// The response to a failed unary call or an invalid request.
fn failure(status: &Status) -> Response {
    let mut response = json_response(http_status(status.code()), error_object(status));
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::try_from(status.message())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

/// The response to a streaming call that fails before its first message.
fn stream_failure(status: &Status) -> Response {
    json_response(http_status(status.code()), error_line(status))
}

fn error_line(status: &Status) -> String {
    format!("{{\"error\":{}}}\n", error_object(status))
}

fn error_object(status: &Status) -> String {
    let code = status.code() as i32;
    match status.message() {
        "" => format!("{{\"code\":{code}}}"),
        message => format!("{{\"code\":{code},\"message\":{}}}", serde_json::Value::from(message)),
    }
}

/// Maps a gRPC code to an HTTP status.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // This status is not registered. nginx uses it if the client closed the request.
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
