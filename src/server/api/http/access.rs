//! Decides which web pages can use the HTTP API.
//!
//! A browser sends a page's `POST` and WebSocket to any server, and adds the header `Origin`. Such a request is refused
//! unless `--cors` lists its origin, or it comes from the server's own origin. Requests without that header come from
//! other clients, or are a `GET`, which reads no key and changes nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use http::header::{HOST, HeaderName, HeaderValue, ORIGIN, SEC_WEBSOCKET_KEY};
use http::{Method, StatusCode};
use url::{Origin, Url};

use super::clean_path::cleaned;
use super::error;
use crate::transport::listener::Connection;

/// Restricts HTTP access from browsers: `--cors` and `--host-whitelist`. It does not apply to gRPC.
#[derive(Debug, Clone, Default)]
pub struct AccessControl {
    /// Other origins whose pages can use the server. If the set contains `*`, all can.
    pub cors: BTreeSet<String>,
    /// The host names of the advertised URLs.
    pub own_hosts: BTreeSet<String>,
    /// Host names that are accepted in requests without TLS. If the set is empty or contains `*`,
    /// all are. Requests to other names get status 421, as a protection against DNS rebinding.
    pub host_whitelist: BTreeSet<String>,
}

impl AccessControl {
    /// The value of `Access-Control-Allow-Origin` if the origin is allowed.
    fn allow_origin(&self, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
        if self.cors.contains("*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = origin?;
        let page = parse_origin(origin.to_str().ok()?)?;
        let mut listed = self.cors.iter().filter_map(|listed| parse_origin(listed));
        listed.any(|listed| listed == page).then(|| origin.clone())
    }

    fn allows_host(&self, host: &str) -> bool {
        let allowed = &self.host_whitelist;
        allowed.is_empty() || allowed.contains("*") || allowed.contains(host)
    }

    /// Whether `origin` is this server. Some WebSocket libraries send that origin.
    fn is_own_origin(&self, origin: &HeaderValue, request: &Request) -> bool {
        let Some(page) = origin.to_str().ok().and_then(parse_origin) else { return false };
        let Origin::Tuple(scheme, ..) = &page else { return false };
        let is_https = scheme == "https";
        // No page can set this header. It also holds if a proxy has replaced `Host`.
        if is_https && has_header(request, "sec-fetch-site", "same-origin") {
            return true;
        }
        if parse_origin(&format!("{scheme}://{}", authority(request))).as_ref() != Some(&page) {
            return false;
        }
        // With DNS rebinding, a foreign page gives its own name this server's address. TLS would reject that name.
        let host = hostname(request);
        is_tls(request)
            || is_https && was_sent_with_tls(request)
            || host == "localhost"
            || host.parse::<IpAddr>().is_ok()
            || self.own_hosts.contains(host)
            || self.host_whitelist.contains(host)
    }
}

/// The scheme, host and port of a URL. Capitals, a default port and a path make no difference.
fn parse_origin(url: &str) -> Option<Origin> {
    Url::parse(url).ok().map(|url| url.origin())
}

/// Whether the request of an https page has come through a proxy that ends TLS. The origin alone does not show that,
/// because such a page can submit a form to an http URL. But it cannot add a header, or open a WebSocket without TLS.
fn was_sent_with_tls(request: &Request) -> bool {
    has_header(request, "x-forwarded-proto", "https")
        || request.headers().contains_key(SEC_WEBSOCKET_KEY)
}

fn has_header(request: &Request, name: &str, value: &str) -> bool {
    request.headers().get(name).is_some_and(|found| found == value)
}

/// `router` for a port that no web page may use.
pub(crate) fn without_web_pages(router: Router) -> Router {
    router.layer(middleware::map_request(|request: Request| async move {
        if request.headers().contains_key(ORIGIN) {
            return Err((StatusCode::FORBIDDEN, "web pages cannot use this port\n"));
        }
        Ok(request)
    }))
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
    if !is_tls(&request) {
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
    let page = request.headers().get(ORIGIN);
    let origin = access.allow_origin(page);
    if origin.is_none()
        && let Some(page) = page
        && !access.is_own_origin(page, &request)
    {
        let text = format!("requests from the origin {page:?} are not allowed: add it to --cors");
        return error(StatusCode::FORBIDDEN, &text);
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
#[cfg(feature = "gateway")]
pub(in crate::api) fn is_websocket(request: &Request) -> bool {
    use http::Version;
    use http::header::{CONNECTION, UPGRADE};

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

fn is_tls(request: &Request) -> bool {
    request.extensions().get::<Arc<Connection>>().is_some_and(|connection| connection.tls)
}

/// The host and port to which a request is addressed.
fn authority(request: &Request) -> &str {
    match request.uri().authority() {
        Some(authority) => authority.as_str(),
        None => request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default(),
    }
}

/// The host to which a request is addressed, without the port.
fn hostname(request: &Request) -> &str {
    let host = authority(request);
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
