//! Requests and watches of the administrator to the API server.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, USER_AGENT};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use kvorum::tls::client::ClientTls;
use kvorum::tls::{Side, TlsSettings};
use kvorum::transport::connector::{Dial, send_http1};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout_at};

use super::super::json::text;
use super::super::warn;

/// After an error, a watch begins again so much later. Otherwise it does so after the second time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const WATCH_MAX: Duration = Duration::from_secs(600);
/// An API server on a busy machine can take long to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// The object is gone, or has changed, or exists already.
    #[error("the object has changed")]
    Outdated,
    /// A repetition would get the same answer.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
}

pub(super) struct Client {
    address: SocketAddr,
    token: String,
    tls: ClientTls,
}

impl Client {
    pub(super) fn new(address: SocketAddr, token: String, ca: &Path) -> io::Result<Client> {
        let settings = TlsSettings {
            side: Side::Command,
            trusted_ca_file: Some(ca.to_owned()),
            ..TlsSettings::default()
        };
        let tls = ClientTls::load(settings).map_err(io::Error::other)?;
        Ok(Client { address, token, tls })
    }

    /// Reads the cache of the API server, so that it takes no fault that is meant for the command.
    pub(super) async fn cached(&self, path: &str) -> Result<Value, Error> {
        self.get(&format!("{path}?resourceVersion=0")).await
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, Error> {
        json(self.open(Method::GET, path, &Value::Null).await?).await
    }

    /// The body of a `PATCH` is a JSON merge patch.
    pub(super) async fn send(&self, method: Method, path: &str, body: &Value) -> Result<(), Error> {
        json(self.open(method, path, body).await?).await.map(drop)
    }

    /// Passes each object of a resource to `handle`: at first, after each change, and after any error.
    pub(super) async fn follow(
        &self,
        path: &str,
        mut handle: impl AsyncFnMut(Value) -> Result<(), Error>,
    ) -> Infallible {
        let (watch, mut has_warned) = (format!("{path}?watch=true&resourceVersion=0"), false);
        loop {
            if let Ok(mut events) = self.open(Method::GET, &watch, &Value::Null).await {
                let (mut end, mut buffer) = (Instant::now() + WATCH_MAX, Vec::new());
                while let Ok(Some(Ok(frame))) = timeout_at(end, events.frame()).await {
                    buffer.extend(frame.into_data().unwrap_or_default());
                    while let Some(len) = buffer.iter().position(|byte| *byte == b'\n') {
                        let object = changed(&Vec::from_iter(buffer.drain(..=len)));
                        let Some(object) = object else { continue };
                        match handle(object).await {
                            // Another event follows.
                            Ok(()) | Err(Error::Outdated) => continue,
                            Err(Error::Refused(reason)) if !has_warned => {
                                warn(&format!(
                                    "the API server refuses kvorum's write to {path}, so kvorum repeats it: {reason}"
                                ));
                                has_warned = true;
                            }
                            Err(_) => {}
                        }
                        end = end.min(Instant::now() + RETRY_PAUSE);
                    }
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn open(&self, method: Method, path: &str, body: &Value) -> Result<Body, Error> {
        let media_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let request = Request::builder().method(method).uri(path);
        let request = request
            .header(HOST, self.address.to_string())
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(USER_AGENT, "kvorum")
            .header(CONTENT_TYPE, media_type)
            .body(body)
            .map_err(|error| Error::Refused(error.to_string()))?;
        let (url, dial) =
            (format!("https://{}", self.address), Dial { timeout: CONNECT_MAX, ..Dial::default() });
        let response = send_http1(&url, dial, Some(self.tls.clone()), request).await;
        let (head, body) = response.map_err(unavailable)?.into_parts();
        let error = match head.status {
            status if status.is_success() => return Ok(body),
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => return Err(Error::Outdated),
            status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Error::Unavailable
            }
            _ => Error::Refused,
        };
        Err(error(text(&json(body).await?, "/message").to_owned()))
    }
}

fn unavailable(error: impl ToString) -> Error {
    Error::Unavailable(error.to_string())
}

async fn json(body: Body) -> Result<Value, Error> {
    serde_json::from_slice(&body.collect().await.map_err(unavailable)?.to_bytes())
        .map_err(unavailable)
}

/// The object of an event of a watch, if it was added or changed.
fn changed(line: &[u8]) -> Option<Value> {
    let mut event: Value = serde_json::from_slice(line).ok()?;
    let exists = ["ADDED", "MODIFIED"].contains(&text(&event, "/type"));
    event.get_mut("object").filter(|_| exists).map(Value::take)
}
