//! What each route gets of a request, and how it answers.

use std::sync::{Arc, Weak};

use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use kvorum::testing::{Cluster, Error};
use serde_json::{Value, json};

use super::told::Told;

/// What requests need.
pub(super) struct Context {
    /// Open connections must not keep a cluster that has ended.
    pub(super) cluster: Weak<Cluster>,
    pub(super) control: String,
    pub(super) told: Arc<Told>,
    /// Whether the probes of a schedule write keys.
    pub(super) writes_keys: bool,
}

/// The URI before its path was decoded and trimmed. The key at the end of an action may end with a slash.
#[derive(Clone)]
pub(super) struct SentUri(pub(super) Uri);

/// A request to a cluster that still runs.
pub(super) struct Call {
    pub(super) cluster: Arc<Cluster>,
    pub(super) context: Arc<Context>,
    pub(super) path: String,
    pub(super) query: String,
    pub(super) body: Bytes,
}

impl FromRequest<Arc<Context>> for Call {
    type Rejection = Failure;

    async fn from_request(request: Request, context: &Arc<Context>) -> Result<Call, Failure> {
        let uri = request.extensions().get().map_or(request.uri(), |SentUri(uri)| uri).clone();
        let body = Bytes::from_request(request, context).await;
        let body = body.map_err(|refused| Failure(refused.status(), refused.body_text()))?;
        let cluster = context.cluster.upgrade();
        Ok(Call {
            cluster: cluster
                .ok_or_else(|| Failure::new(StatusCode::CONFLICT, "the cluster has stopped"))?,
            context: Arc::clone(context),
            path: uri.path().to_owned(),
            query: uri.query().unwrap_or_default().to_owned(),
            body,
        })
    }
}

impl Call {
    /// The query, or else a form in the body, as `curl -d` sends it.
    pub(super) fn options(&self) -> String {
        if self.query.is_empty() && self.body.contains(&b'=') {
            return String::from_utf8_lossy(&self.body).into_owned();
        }
        self.query.clone()
    }

    /// The names and values of [`Call::options`].
    pub(super) fn parameters(&self) -> Vec<(String, String)> {
        url::form_urlencoded::parse(self.options().as_bytes()).into_owned().collect()
    }

    pub(super) fn parameter(&self, name: &str) -> Option<String> {
        self.parameters().into_iter().find(|(given, _)| given == name).map(|(_, value)| value)
    }
}

/// An answer in JSON, on one line.
pub(super) struct Json(pub(super) Value);

impl IntoResponse for Json {
    fn into_response(self) -> Response {
        ([(CONTENT_TYPE, "application/json")], format!("{}\n", self.0)).into_response()
    }
}

/// An answer with the field `error`.
pub(super) struct Failure(StatusCode, String);

impl Failure {
    pub(super) fn new(status: StatusCode, error: impl ToString) -> Failure {
        Failure(status, error.to_string())
    }

    pub(super) fn bad_request(error: impl ToString) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match error {
            Error::NoMember { .. } | Error::NoClient { .. } | Error::NoLease(_) => {
                StatusCode::NOT_FOUND
            }
            Error::Invalid(_) => StatusCode::BAD_REQUEST,
            _ => StatusCode::CONFLICT,
        };
        Failure::new(status, error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1 }))).into_response()
    }
}
