//! Decides which origins and host names a browser can use.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use http::header::{CONNECTION, HOST, HeaderName, HeaderValue, ORIGIN, UPGRADE};
use http::{Method, StatusCode, Version};

use super::clean_path::cleaned;
use super::error;
use crate::transport::listener::Connection;

/// Restricts HTTP access from browsers: `--cors` and `--host-whitelist`. It does not apply to gRPC.
#[derive(Debug, Clone, Default)]
pub struct AccessControl {
    /// Origins that can read responses and open WebSockets. If the set is empty or contains `*`, all
    /// origins can.
    pub cors: BTreeSet<String>,
    /// Whether pages of other origins can send no request at all. Otherwise their requests are carried out, as in
    /// etcd, and the browser only hides the response.
    pub refuses_other_origins: bool,
    /// Host names that are accepted in requests without TLS. If the set is empty or contains `*`,
    /// all are. Requests to other names get status 421, as a protection against DNS rebinding.
    pub host_whitelist: BTreeSet<String>,
}

impl AccessControl {
    /// The value of `Access-Control-Allow-Origin` if the origin is allowed.
    fn allow_origin(&self, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
        if allows_all(&self.cors) {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = origin?;
        self.cors.contains(origin.to_str().ok()?).then(|| origin.clone())
    }

    fn allows_host(&self, host: &str) -> bool {
        allows_all(&self.host_whitelist) || self.host_whitelist.contains(host)
    }
}

fn allows_all(names: &BTreeSet<String>) -> bool {
    names.is_empty() || names.contains("*")
}

/// `http` protected by `access`, for a port without gRPC (`--listen-client-http-urls`).
pub fn guarded(http: Router, access: AccessControl) -> Router {
    cleaned(http).layer(middleware::from_fn_with_state(Arc::new(access), control))
}

async fn control(
    State(access): State<Arc<AccessControl>>,
    request: Request,
    next: Next,
) -> Response {
    let secure =
        request.extensions().get::<Arc<Connection>>().is_some_and(|connection| connection.tls);
    if !secure {
        let host = hostname(&request);
        if !access.allows_host(host) {
            tracing::warn!(
                host,
                "rejected HTTP request because its host is not in --host-whitelist: add the host, \
                 or use TLS"
            );
            return error(StatusCode::MISDIRECTED_REQUEST, &misdirected(host));
        }
    }
    let origin = access.allow_origin(request.headers().get(ORIGIN));
    if origin.is_none() && is_websocket(&request) && is_foreign(&request) {
        let text = "WebSockets are not allowed from this origin: add it to --cors";
        return error(StatusCode::FORBIDDEN, text);
    }
    if origin.is_none() && access.refuses_other_origins && is_foreign(&request) {
        let text = "requests of web pages from this origin are not allowed: add it to --cors";
        return error(StatusCode::FORBIDDEN, text);
    }
    let mut response = if request.method() == Method::OPTIONS {
        StatusCode::OK.into_response()
    } else {
        next.run(request).await
    };
    if let Some(origin) = origin {
        let headers = response.headers_mut();
        headers.append(
            HeaderName::from_static("access-control-allow-methods"),
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        );
        headers.append(HeaderName::from_static("access-control-allow-origin"), origin);
        headers.append(
            HeaderName::from_static("access-control-allow-headers"),
            HeaderValue::from_static("accept, content-type, authorization"),
        );
    }
    response
}

/// Whether a request asks for a WebSocket.
pub(in crate::api) fn is_websocket(request: &Request) -> bool {
    let names = |header: HeaderName, word: &str| {
        let lines = request.headers().get_all(header).iter();
        let mut words =
            lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
        words.any(|other| other.trim().eq_ignore_ascii_case(word))
    };
    request.version() == Version::HTTP_11
        && names(CONNECTION, "upgrade")
        && names(UPGRADE, "websocket")
}

/// Whether a request comes from a page of another origin. Browsers keep such a page from reading
/// responses, but not from using a WebSocket.
fn is_foreign(request: &Request) -> bool {
    let text = |name: HeaderName| {
        request.headers().get(name).and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let site = text(ORIGIN).and_then(|origin| origin.split_once("://")).map(|(_, site)| site);
    request.headers().contains_key(ORIGIN) && (site.is_none() || site != text(HOST))
}

/// The host to which a request is addressed, without the port.
fn hostname(request: &Request) -> &str {
    let host = match request.uri().authority() {
        Some(authority) => authority.as_str(),
        None => request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default(),
    };
    match host.rsplit_once(':') {
        Some((name, _)) if !name.contains(':') => name,
        // An IPv6 address with a port is in brackets.
        Some((name, _)) => match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
            Some(address) => address,
            None => host,
        },
        None => host,
    }
}

/// The body of a 421 response, which explains the cause to a user with a browser.
fn misdirected(host: &str) -> String {
    format!(
        "\nThe request arrived, but the name in its Host header is not one of this server's.\n\n\
         Either enable TLS, where any name will do, or name it:\n  --host-whitelist {host:?}\n\n\
         This protects against DNS rebinding (CVE-2018-5702).\n"
    )
}
