//! The HTTP API of a test cluster.
//!
//! ```text
//! GET  /                          what the command writes when the cluster is ready
//! GET  /members                   the members
//! GET  /leader                    waits for a leader that a majority follows
//! POST /kill-leader               an action: its words, separated by slashes, spaces or dashes
//! POST /delay-disk/m1/200ms       answers when it has taken effect, with the members
//! ```
//!
//! Answers are JSON. One that is not 200 has an `error`. Browsers tell which site a request comes from, so
//! that a web page cannot cause faults.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use kvorum::testing::{Action, Cluster, Error, Target};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::members;

/// The hosts that this API answers to. A web page can give any other name the address 127.0.0.1.
const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

/// What requests need.
struct Context {
    cluster: Arc<Cluster>,
    control: String,
}

/// Routes all requests. `control` is the URL of this API.
pub(super) fn router(cluster: Arc<Cluster>, control: String) -> Router {
    Router::new().fallback(answer).with_state(Arc::new(Context { cluster, control }))
}

/// The addresses of a cluster and its members.
pub(super) fn overview(cluster: &Cluster, control: &str) -> Value {
    json!({
        "endpoints": cluster.endpoints(),
        "control": control,
        "pid": std::process::id(),
        "members": members(cluster),
    })
}

async fn answer(
    State(context): State<Arc<Context>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let path = percent_decode_str(uri.path()).decode_utf8_lossy().into_owned();
    // If the client disconnects, the action still takes effect as a whole.
    let done = tokio::spawn(async move {
        match check_site(&uri, &headers) {
            Ok(()) => respond(&context, &method, &path).await,
            Err(reason) => failure(StatusCode::FORBIDDEN, &reason),
        }
    });
    let (status, body) = done.await.unwrap_or_else(|panic| {
        let text = format!("the action failed: {panic}; please report this bug");
        (StatusCode::INTERNAL_SERVER_ERROR, json!({ "error": text }))
    });
    (status, [(CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// Refuses what a web page of another site sends.
fn check_site(uri: &Uri, headers: &HeaderMap) -> Result<(), String> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let hosts = headers.get_all(HOST).iter().map(text);
    let mut hosts = hosts.chain(uri.authority().map(Authority::to_string));
    if let Some(host) = hosts.find(|host| !is_local(host)) {
        return Err(format!(
            "the request is for the host {host:?}; use the URL in \"control\", whose host is 127.0.0.1"
        ));
    }
    let site = |origin: &str| origin.split_once("://").is_some_and(|(_, site)| is_local(site));
    match headers.get_all(ORIGIN).iter().map(text).find(|origin| !site(origin)) {
        None => Ok(()),
        Some(origin) => Err(format!(
            "the request comes from a web page of {origin:?}; only pages of 127.0.0.1 and localhost can \
             use this API"
        )),
    }
}

/// Whether a host, with or without a port, is one of [`HOSTS`].
fn is_local(authority: &str) -> bool {
    let authority = authority.parse::<Authority>();
    authority.is_ok_and(|parsed| HOSTS.iter().any(|host| parsed.host().eq_ignore_ascii_case(host)))
}

async fn respond(context: &Context, method: &Method, path: &str) -> (StatusCode, Value) {
    let cluster = &context.cluster;
    let mut is_for_one = false;
    let done = match (method, path.trim_matches('/')) {
        (&Method::GET, "") => return (StatusCode::OK, overview(cluster, &context.control)),
        (&Method::GET, "members") => Ok(()),
        (&Method::GET, "leader") => match cluster.leader().await {
            Ok(leader) => {
                let leader = members(cluster).get(leader).cloned().unwrap_or_default();
                return (StatusCode::OK, leader);
            }
            Err(error) => Err(error),
        },
        (_, path @ ("members" | "leader")) => {
            let text = format!("there is no {method} /{path}; use GET /{path}");
            return failure(StatusCode::METHOD_NOT_ALLOWED, &text);
        }
        (&Method::POST, path) => match path.parse::<Action>() {
            Ok(action) => {
                is_for_one = has_all_for_one(&action);
                cluster.apply(&action).await
            }
            Err(error) => return failure(StatusCode::BAD_REQUEST, &error),
        },
        (_, path) if is_action(path) => {
            let text = format!("there is no {method} /{path}; use POST /{path}");
            return failure(StatusCode::METHOD_NOT_ALLOWED, &text);
        }
        (_, path) => {
            let text = format!(
                "there is no {method} /{path}; use GET /members, GET /leader, or POST for an action such as \
                 POST /kill-leader"
            );
            return failure(StatusCode::NOT_FOUND, &text);
        }
    };
    match done {
        Ok(()) => (StatusCode::OK, json!({ "members": members(cluster) })),
        Err(error @ Error::NoMember { .. }) => failure(StatusCode::NOT_FOUND, &error),
        Err(error @ Error::Nobody(_)) if is_for_one => failure(StatusCode::BAD_REQUEST, &error),
        Err(error) => failure(StatusCode::CONFLICT, &error),
    }
}

/// Whether a path begins with the name of an action.
fn is_action(path: &str) -> bool {
    let written = path.to_lowercase().replace(['/', ' '], "-");
    Action::syntax().any(|syntax| {
        let name = syntax.split(' ').next().unwrap_or_default();
        written.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    })
}

/// Whether the words of an action are wrong, because it is for one member and not for all.
fn has_all_for_one(action: &Action) -> bool {
    let is_all = |target: &Target| *target == Target::All;
    match action {
        Action::Cut { from, to } => is_all(from) || is_all(to),
        Action::MoveLeader(member) | Action::RemoveMember(member) => is_all(member),
        Action::Partition(groups) => groups.iter().flatten().any(is_all),
        _ => false,
    }
}

fn failure(status: StatusCode, error: &impl ToString) -> (StatusCode, Value) {
    (status, json!({ "error": error.to_string() }))
}
