//! Normalizes paths of HTTP requests like Go's `net/http`.
//!
//! | request | response |
//! |---|---|
//! | `/he%61lth` | the response of `/health` |
//! | `//health`, `/x/../health` | 307 to `/health` |
//!
//! Clients create such paths if they append a path to a base URL that ends with `/`.

use std::convert::Infallible;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::header::{CONTENT_TYPE, LOCATION};
use http::uri::PathAndQuery;
use http::{Method, StatusCode, Uri};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use tower::Service as _;

/// Wraps `http`, so that it gets only normalized paths.
pub(super) fn cleaned(http: Router) -> Router {
    Router::new().fallback_service(tower::service_fn(move |request| answer(http.clone(), request)))
}

async fn answer(mut http: Router, mut request: Request) -> Result<Response, Infallible> {
    let path = request.uri().path();
    let clean = clean(path);
    if clean != path {
        return Ok(redirect(request.method(), request.uri(), &clean));
    }
    if path.contains('%')
        && let Some(uri) = decoded(request.uri())
    {
        *request.uri_mut() = uri;
    }
    // A router is always ready.
    http.call(request).await
}

/// Removes empty segments, `.` and `..` from a path.
fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let mut clean = format!("/{}", segments.join("/"));
    if path.ends_with('/') && clean != "/" {
        clean.push('/');
    }
    clean
}

/// Redirects a request to another path with the same query parameters.
pub(in crate::api) fn redirect(method: &Method, uri: &Uri, path: &str) -> Response {
    // Go treats the path as not yet encoded.
    let mut location = path.replace('%', "%25");
    if let Some(query) = uri.query() {
        location = format!("{location}?{query}");
    }
    // A header has only ASCII.
    let location = utf8_percent_encode(&location, CONTROLS).to_string();
    let html = [(CONTENT_TYPE, "text/html; charset=utf-8")];
    let link = match *method {
        Method::GET => {
            let url = location.replace('&', "&amp;").replace('\'', "&#39;").replace('"', "&#34;");
            (html, format!("<a href=\"{url}\">Temporary Redirect</a>.\n\n")).into_response()
        }
        Method::HEAD => (html, Body::empty()).into_response(),
        _ => Body::empty().into_response(),
    };
    (StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)], link).into_response()
}

/// Decodes `%xx` in the path. Returns `None` if the result would not be a valid path.
fn decoded(uri: &Uri) -> Option<Uri> {
    let mut parts = uri.path().split('%');
    let mut path = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        path.push(char::from(u8::from_str_radix(code, 16).ok().filter(u8::is_ascii_graphic)?));
        path.push_str(rest);
    }
    if path.contains(['?', '#', '%']) {
        return None;
    }
    if let Some(query) = uri.query() {
        path = format!("{path}?{query}");
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(path).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use axum::routing::any;
    use http_body_util::BodyExt as _;

    use super::*;

    async fn ask(method: Method, path: &str) -> (u16, String, String) {
        let inner = Router::new()
            .route("/health", any(|uri: Uri| async move { format!("healthy {uri}") }))
            .fallback(|uri: Uri| async move { (StatusCode::NOT_FOUND, uri.to_string()) });
        let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
        let response = cleaned(inner).call(request).await.unwrap();
        let header = |name| {
            let value = response.headers().get(name);
            value.map_or(String::new(), |value| value.to_str().unwrap().to_owned())
        };
        let (status, location) = (response.status().as_u16(), header(LOCATION));
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, location, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn a_redirect_escapes_what_a_header_or_a_link_cannot_have() {
        let (status, location, body) = ask(Method::GET, "//ü\"").await;
        assert_eq!((status, location.as_str()), (307, "/%C3%BC\""));
        assert!(body.starts_with("<a href=\"/%C3%BC&#34;\">"), "{body}");
    }

    #[tokio::test]
    async fn unclean_paths_are_sent_to_the_clean_one() {
        // The same as etcd's responses.
        for (path, location) in [
            ("//health", "/health"),
            ("/v3//kv/range", "/v3/kv/range"),
            ("/v3/../v3/kv/range", "/v3/kv/range"),
            ("/v3/./kv/range", "/v3/kv/range"),
            ("/nothing/../x/", "/x/"),
            ("//health?a=b&c=%2f", "/health?a=b&c=%2f"),
            ("//he%61lth", "/he%2561lth"),
            ("/..", "/"),
            ("/.", "/"),
        ] {
            let (status, found, body) = ask(Method::GET, path).await;
            assert_eq!((status, found.as_str()), (307, location), "{path}");
            let link = location.replace('&', "&amp;");
            assert_eq!(body, format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n"));
            for method in [Method::POST, Method::HEAD] {
                assert_eq!(ask(method, path).await, (307, location.to_owned(), String::new()));
            }
        }
    }

    #[tokio::test]
    async fn others_are_answered() {
        for (path, status, seen) in [
            ("/health", 200, "healthy /health"),
            ("/health?a=%61", 200, "healthy /health?a=%61"),
            ("/he%61lth?x", 200, "healthy /health?x"),
            ("/health/", 404, "/health/"),
            ("/", 404, "/"),
            ("/%2e%2e/health", 404, "/../health"),
            ("/a%3Fb%zz%", 404, "/a%3Fb%zz%"),
        ] {
            let answer = ask(Method::GET, path).await;
            assert_eq!(answer, (status, String::new(), seen.to_owned()), "{path}");
        }
    }
}
