//! Requests and watches of the administrator to the API server.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT, WARNING};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use kvorum_server::tls::client::ClientTls;
use kvorum_server::tls::{Side, TlsSettings};
use kvorum_server::transport::connector::{Dial, Http1Client};
use serde_json::Value;
use time::OffsetDateTime;
use tokio::time::{Instant, sleep, timeout_at};

use super::access::Access;
use crate::program::json::{items, text};
use crate::program::terminal::warn;

/// The pause between two requests that ask whether something is ready.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The delay before a watch is restarted.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// A watch is restarted after this time, also without an error.
const WATCH_MAX: Duration = Duration::from_secs(600);
/// An object that was postponed is handled again this much later.
const POSTPONE_PAUSE: Duration = Duration::from_millis(250);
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
    /// The object lacks a required field.
    #[error("{0}")]
    Incomplete(String),
    #[error("{0}")]
    Unavailable(String),
    /// The handler of a watch wants to get the object again.
    #[error("the object waits for another one")]
    Postponed,
}

pub(crate) struct Client {
    pub(super) address: SocketAddr,
    /// See [`Access::server_name`].
    pub(super) server_name: Option<&'static str>,
    token: String,
    http: Http1Client,
}

impl Client {
    pub(super) fn new(access: &Access, token: String, ca: &Path) -> io::Result<Client> {
        let settings = TlsSettings {
            side: Side::Command,
            trusted_ca_file: Some(ca.to_owned()),
            server_name: access.server_name.map(str::to_owned),
            ..TlsSettings::default()
        };
        let client = Client::with_tls(access.address, token, settings)?;
        Ok(Client { server_name: access.server_name, ..client })
    }

    pub(super) fn with_tls(
        address: SocketAddr,
        token: String,
        settings: TlsSettings,
    ) -> io::Result<Client> {
        let tls = ClientTls::load(settings).map_err(io::Error::other)?;
        let dial = Dial { timeout: CONNECT_MAX, ..Dial::default() };
        let http = Http1Client::new(&format!("https://{address}"), dial, tls)?;
        Ok(Client { address, server_name: None, token, http })
    }

    /// Reads the cache of the API server, so that it takes no fault that is meant for the command.
    pub(super) async fn cached(&self, path: &str) -> Result<Value, Error> {
        self.get(&format!("{path}?resourceVersion=0")).await
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, Error> {
        json(self.open(Method::GET, path, &Value::Null).await?).await
    }

    /// `formats` is the header `Accept`.
    pub(super) async fn get_as(&self, path: &str, formats: &str) -> Result<Value, Error> {
        json(self.request(Request::get(path).header(ACCEPT, formats), Body::empty()).await?).await
    }

    pub(super) async fn get_text(&self, path: &str) -> Result<String, Error> {
        let body = self.open(Method::GET, path, &Value::Null).await?;
        let bytes = body.collect().await.map_err(unavailable)?.to_bytes();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Whether a path exists. Its content need not be JSON.
    pub(super) async fn check(&self, path: &str) -> Result<(), Error> {
        self.open(Method::GET, path, &Value::Null).await.map(drop)
    }

    /// The body of a `PATCH` is a JSON merge patch.
    pub(super) async fn send(&self, method: Method, path: &str, body: &Value) -> Result<(), Error> {
        json(self.open(method, path, body).await?).await.map(drop)
    }

    /// Returns the warnings and the body of the answer, whether or not the object could be created.
    pub(super) async fn dry_run(&self, path: &str, object: &Value) -> Result<String, Error> {
        let head =
            Request::post(format!("{path}?dryRun=All")).header(CONTENT_TYPE, "application/json");
        let (head, body) = self.exchange(head, object.to_string().into()).await?.into_parts();
        let body = body.collect().await.map_err(unavailable)?.to_bytes();
        let warnings = head.headers.get_all(WARNING).iter().map(|warning| warning.as_bytes());
        Ok(warnings.chain([&*body]).map(String::from_utf8_lossy).collect())
    }

    /// Passes each object of a resource to `handle`: at first, after each change, and after any error. The second
    /// argument is the time for which it has been [postponed](Error::Postponed).
    pub(super) async fn follow(
        &self,
        path: &str,
        mut handle: impl AsyncFnMut(Value, Duration) -> Result<(), Error>,
    ) -> Infallible {
        let (url, mut has_warned) = (format!("{path}?watch=true&resourceVersion=0"), false);
        let mut postponed = Postponed::new();
        loop {
            if let Ok(events) = self.open(Method::GET, &url, &Value::Null).await {
                // A new watch sends the objects again, except those that were deleted meanwhile.
                let mut earlier = std::mem::take(&mut postponed);
                let mut watch = Watch::new(events);
                while let Some((object, exists)) = watch.next(&postponed).await {
                    let uid = text(&object, "/metadata/uid").to_owned();
                    let known = postponed.remove(&uid).or_else(|| earlier.remove(&uid));
                    let since = known.map_or_else(Instant::now, |(since, _)| since);
                    if !exists {
                        continue;
                    }
                    match handle(object.clone(), since.elapsed()).await {
                        // Another event follows.
                        Ok(()) | Err(Error::Outdated) => {}
                        Err(Error::Postponed) => {
                            if postponed.is_empty() {
                                watch.round = Instant::now() + POSTPONE_PAUSE;
                            }
                            postponed.insert(uid, (since, object));
                        }
                        Err(Error::Refused(reason) | Error::Incomplete(reason)) if !has_warned => {
                            warn(&format!(
                                "the API server refuses kvorum's write to {path}, so kvorum repeats it: {reason}"
                            ));
                            has_warned = true;
                            watch.end_soon();
                        }
                        Err(_) => watch.end_soon(),
                    }
                }
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Calls `notify` whenever the objects with this field selector may have changed. That includes their deletion.
    pub(super) async fn notice_changes(
        &self,
        path: &str,
        fields: &str,
        notify: impl Fn(),
    ) -> Infallible {
        let url = format!("{path}?watch=true&resourceVersion=0&fieldSelector={fields}");
        loop {
            if let Ok(events) = self.open(Method::GET, &url, &Value::Null).await {
                // A new watch does not send the deletions since the last one.
                notify();
                let mut watch = Watch::new(events);
                while watch.next(&Postponed::new()).await.is_some() {
                    notify();
                }
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    async fn open(&self, method: Method, path: &str, body: &Value) -> Result<Body, Error> {
        let media_type = if method == Method::PATCH {
            "application/merge-patch+json"
        } else {
            "application/json"
        };
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let head = Request::builder().method(method).uri(path).header(CONTENT_TYPE, media_type);
        self.request(head, body).await
    }

    async fn exchange(
        &self,
        head: http::request::Builder,
        body: Body,
    ) -> Result<http::Response<Body>, Error> {
        let request = head
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(USER_AGENT, "kvorum")
            .body(body)
            .map_err(|error| Error::Refused(error.to_string()))?;
        self.http.send(request).await.map_err(unavailable)
    }

    async fn request(&self, head: http::request::Builder, body: Body) -> Result<Body, Error> {
        let (head, body) = self.exchange(head, body).await?.into_parts();
        let error = match head.status {
            status if status.is_success() => return Ok(body),
            StatusCode::NOT_FOUND | StatusCode::CONFLICT => return Err(Error::Outdated),
            status if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                Error::Unavailable
            }
            _ => Error::Refused,
        };
        let body = body.collect().await.map_err(unavailable)?.to_bytes();
        // The health checks answer with text.
        let Ok(status) = serde_json::from_slice::<Value>(&body) else {
            let text = String::from_utf8_lossy(&body);
            let failed: Vec<&str> = text.lines().filter(|line| !line.starts_with("[+]")).collect();
            return Err(Error::Unavailable(format!("{}: {}", head.status, failed.join("; "))));
        };
        // An object that only lacks a field of a list item, such as the image of a container, is wrong and no patch.
        let is_missing = |cause: &Value| {
            text(cause, "/reason") == "FieldValueRequired" && !text(cause, "/field").contains('[')
        };
        let is_incomplete = items(&status, "/details/causes").any(is_missing);
        let message = text(&status, "/message").to_owned();
        Err(if is_incomplete { Error::Incomplete(message) } else { error(message) })
    }
}

/// The condition of this type in the status of an object, if it is false.
pub(super) fn failed_condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    items(object, "/status/conditions")
        .find(|one| text(one, "/type") == kind && text(one, "/status") == "False")
}

/// A time in UTC, as Kubernetes writes it.
pub(super) fn timestamp(time: OffsetDateTime) -> String {
    let (hour, minute, second) = time.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date())
}

fn unavailable(error: impl ToString) -> Error {
    Error::Unavailable(error.to_string())
}

async fn json(body: Body) -> Result<Value, Error> {
    serde_json::from_slice(&body.collect().await.map_err(unavailable)?.to_bytes())
        .map_err(unavailable)
}

/// By UID, objects with the time of their first postponement. It has at most the objects that the store has.
type Postponed = BTreeMap<String, (Instant, Value)>;

/// The events of one watch, and between them the postponed objects.
struct Watch {
    events: Body,
    buffer: Vec<u8>,
    end: Instant,
    /// When the next round of the postponed objects begins, and those that are left of this round.
    round: Instant,
    due: Vec<Value>,
}

impl Watch {
    fn new(events: Body) -> Watch {
        let now = Instant::now();
        Watch { events, buffer: Vec::new(), end: now + WATCH_MAX, round: now, due: Vec::new() }
    }

    fn end_soon(&mut self) {
        self.end = self.end.min(Instant::now() + RETRY_BACKOFF);
    }

    /// Returns an object, and whether it still exists.
    async fn next(&mut self, postponed: &Postponed) -> Option<(Value, bool)> {
        loop {
            if let Some(object) = self.due.pop() {
                self.round = Instant::now() + POSTPONE_PAUSE;
                return Some((object, true));
            }
            if let Some(len) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let mut event: Value =
                    serde_json::from_slice(self.buffer.drain(..=len).as_slice()).ok()?;
                let exists = ["ADDED", "MODIFIED"].contains(&text(&event, "/type"));
                return Some((event.get_mut("object")?.take(), exists));
            }
            let until = if postponed.is_empty() { self.end } else { self.round.min(self.end) };
            match timeout_at(until, self.events.frame()).await {
                Ok(frame) => self.buffer.extend(frame?.ok()?.into_data().unwrap_or_default()),
                Err(_) if until == self.end => return None,
                Err(_) => self.due.extend(postponed.values().map(|(_, object)| object.clone())),
            }
        }
    }
}
