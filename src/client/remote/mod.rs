//! Calls to a kvorum or etcd in another process. The commands, the discovery service, test clusters and saved
//! states all use this client. [`Remote`] calls one server, and [`Endpoints`] chooses among several.

mod encoded;
mod endpoint;
mod endpoints;
mod paging;
mod unusable;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use self::encoded::Encoded;
pub use self::endpoint::{Endpoint, endpoint_url, has_tls};
pub use self::endpoints::{Call, Endpoints, Failed, Policy, RETRY_PAUSE};
pub(crate) use self::paging::decode;
pub use self::paging::{Page, Paging, resume};
pub use self::unusable::Unusable;
use crate::error::Error;
use crate::pb::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};

/// Requests of a stream that wait for the connection.
const STREAM_REQUESTS_MAX: usize = 16;
/// How often a request is sent again because users or roles have changed, as in Go's client.
const OLD_REVISION_RETRIES_MAX: usize = 100;

/// The method that reads keys.
pub const RANGE: &str = "/etcdserverpb.KV/Range";
/// The method that watches keys.
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The method that renews leases.
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// The method that saves a snapshot file.
pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

/// Who a client is for the server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Credentials {
    /// Nobody, or the user in its certificate.
    #[default]
    None,
    /// A user and a password.
    Password(String, String),
    /// A token that cannot be renewed.
    Token(String),
}

/// A connection to one server. Clones share the token, also if they get another channel.
#[derive(Clone)]
pub struct Remote {
    /// The server.
    pub channel: Channel,
    /// Sent with each call.
    pub headers: MetadataMap,
    credentials: Credentials,
    /// `None` until the login. It is empty if the server needs none. A login does not hold the lock, because its
    /// caller may stop polling it.
    token: Arc<Mutex<Option<Arc<str>>>>,
}

/// A [`Remote`] that has logged in. It sends each request once.
#[derive(Clone)]
pub struct Session<'a> {
    remote: &'a Remote,
    token: Arc<str>,
    needs_leader: bool,
    response_bytes_max: usize,
}

/// Why one request was sent again so far.
#[derive(Default)]
pub struct Repeats {
    for_token: bool,
    for_revision: usize,
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote").field("channel", &self.channel).finish_non_exhaustive()
    }
}

impl Remote {
    /// Logs in before the first call.
    pub fn new(channel: Channel, credentials: Credentials) -> Remote {
        let (headers, token) = Default::default();
        Remote { channel, headers, credentials, token }
    }

    /// Logs in only after a call was refused. A login needs a leader, and some calls do not.
    pub(crate) fn lazily(self) -> Remote {
        Remote { token: Arc::new(Mutex::new(Some("".into()))), ..self }
    }

    /// Calls a method, such as [`RANGE`]. Use `()` for a response that is not needed. With a password, it
    /// logs in again if the token is refused.
    ///
    /// # Errors
    /// Those of the login and of the call.
    pub async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> Result<A, Status> {
        let response = self.call_encoded(method, request.encode_to_vec().into()).await?;
        A::decode(response).map_err(|error| Status::internal(format!("invalid response: {error}")))
    }

    /// Not generic, because each pair of message types would add its own copy of tonic's client.
    async fn call_encoded(&self, method: &'static str, request: Bytes) -> Result<Bytes, Status> {
        let mut repeats = Repeats::default();
        loop {
            let session = self.log_in().await?;
            match session.call(method, request.clone()).await {
                Err(status) if self.has_password() && session.may_repeat(&status, &mut repeats) => {
                }
                answer => return answer,
            }
        }
    }

    /// Gets a token, unless there is one.
    ///
    /// # Errors
    /// Those of `Authenticate`. A server without authentication is no error, as in etcdctl.
    pub async fn log_in(&self) -> Result<Session<'_>, Status> {
        if let Some(token) = self.token.lock().clone() {
            return Ok(Session { token, ..self.anonymous() });
        }
        let token: Arc<str> = match self.credentials.clone() {
            Credentials::None => "".into(),
            Credentials::Token(token) => token.into(),
            Credentials::Password(name, password) => {
                let login = AuthenticateRequest { name, password }.encode_to_vec().into();
                match self.anonymous().call("/etcdserverpb.Auth/Authenticate", login).await {
                    Ok(answer) => AuthenticateResponse::decode(answer)
                        .map_err(|_| invalid_token())?
                        .token
                        .into(),
                    Err(status) if error_of(&status) == Error::AuthNotEnabled => "".into(),
                    Err(status) => return Err(status),
                }
            }
        };
        *self.token.lock() = Some(Arc::clone(&token));
        Ok(Session { token, ..self.anonymous() })
    }

    /// For calls that need no user.
    pub fn anonymous(&self) -> Session<'_> {
        Session {
            remote: self,
            token: Arc::default(),
            needs_leader: false,
            response_bytes_max: usize::MAX,
        }
    }

    /// Whether it has a password, and no answer to its login.
    pub fn awaits_login(&self) -> bool {
        self.has_password() && self.token.lock().is_none()
    }

    /// Makes the next call log in again. Do this before a stream: the server accepts it with an expired token,
    /// and fails later.
    pub fn log_out(&self) {
        *self.token.lock() = None;
    }

    /// Whether this error means that users or roles have changed, and that another attempt can succeed. It can
    /// also be the reason why a watch was cancelled.
    pub fn is_revision_old(&self, error: &str) -> bool {
        error_in(error) == Some(Error::AuthOldRevision)
            && !matches!(self.credentials, Credentials::Token(_))
    }

    fn has_password(&self) -> bool {
        matches!(self.credentials, Credentials::Password(..))
    }
}

impl Session<'_> {
    /// If this is true, a server without a leader refuses calls and ends streams.
    #[must_use]
    pub fn needing_leader(self, needs_leader: bool) -> Self {
        Session { needs_leader, ..self }
    }

    /// A larger response is an error with the code `OutOfRange`.
    #[must_use]
    pub fn within(self, response_bytes_max: usize) -> Self {
        Session { response_bytes_max, ..self }
    }

    /// Sends an encoded request, and returns the encoded response.
    ///
    /// # Errors
    /// The server has refused it, or the connection has failed.
    pub fn call(
        &self,
        method: &'static str,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            let (mut grpc, request) = self.prepare(request).await?;
            Ok(grpc.unary(request, PathAndQuery::from_static(method), Encoded).await?.into_inner())
        })
    }

    /// Sends a request and returns the stream of its responses.
    ///
    /// # Errors
    /// Those of [`Session::call`].
    pub async fn download<Q, A>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<Streaming<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (mut grpc, request) = self.prepare(request).await?;
        let responses = grpc.server_streaming(
            request,
            PathAndQuery::from_static(method),
            ProstCodec::default(),
        );
        Ok(responses.await?.into_inner())
    }

    /// Opens a stream in both directions, which begins with the requests `first`.
    ///
    /// # Errors
    /// Those of [`Session::call`].
    pub async fn open<Q, A>(
        &self,
        method: &'static str,
        first: Vec<Q>,
    ) -> Result<(mpsc::Sender<Q>, Streaming<A>), Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (requests, later) = mpsc::channel(STREAM_REQUESTS_MAX);
        let all =
            tokio_stream::StreamExt::chain(tokio_stream::iter(first), ReceiverStream::new(later));
        let (mut grpc, request) = self.prepare(all).await?;
        let responses =
            grpc.streaming(request, PathAndQuery::from_static(method), ProstCodec::default());
        Ok((requests, responses.await?.into_inner()))
    }

    /// Whether the server has refused a request only because of the token. The next login then gets a new one.
    pub fn may_repeat(&self, status: &Status, repeats: &mut Repeats) -> bool {
        let mut is_first =
            || self.remote.has_password() && !std::mem::replace(&mut repeats.for_token, true);
        let may_repeat = match error_of(status) {
            Error::InvalidAuthToken => is_first(),
            Error::UserEmpty | Error::PermissionDenied => self.token.is_empty() && is_first(),
            _ if self.remote.is_revision_old(status.message()) => {
                repeats.for_revision += 1;
                repeats.for_revision <= OLD_REVISION_RETRIES_MAX
            }
            _ => false,
        };
        if may_repeat {
            // Another request may have got a new one already.
            self.remote.token.lock().take_if(|token| *token == self.token);
        }
        may_repeat
    }

    async fn prepare<T>(&self, message: T) -> Result<(Grpc<Channel>, Request<T>), Status> {
        let mut headers = self.remote.headers.clone();
        if self.needs_leader {
            headers.insert("hasleader", MetadataValue::from_static("true"));
        }
        if !self.token.is_empty() {
            headers.insert("token", self.token.parse().map_err(|_| invalid_token())?);
        }
        let mut grpc = Grpc::new(self.remote.channel.clone())
            .max_decoding_message_size(self.response_bytes_max);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok((grpc, Request::from_parts(headers, Extensions::default(), message)))
    }
}

fn invalid_token() -> Status {
    Status::internal("the authentication token is invalid")
}

/// Whether the connection broke, or the server cannot answer now.
pub fn is_lost(status: &Status) -> bool {
    // A broken connection has a cause in this process. A server only sends a text.
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

/// The known error in a text of a server. etcd puts the code before some: `rpc error: code = … desc = …`.
pub fn error_in(text: &str) -> Option<Error> {
    Error::from_text(text.rsplit_once("desc = ").map_or(text, |(_, text)| text))
}

/// The error that a server in another process has returned.
pub fn error_of(status: &Status) -> Error {
    let other =
        || if is_lost(status) { Error::Stopped } else { Error::Other(status.message().to_owned()) };
    error_in(status.message()).unwrap_or_else(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_recognized_by_their_texts() {
        assert!(Error::all().any(|error| *error == Error::Stopped));
        for error in Error::all() {
            assert_eq!(error_of(&Status::unknown(error.to_string())), *error);
        }
        let wrapped = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
        assert_eq!(error_of(&Status::unknown(wrapped)), Error::UserEmpty);
        let other = error_of(&Status::invalid_argument("etcdserver: new in 3.8"));
        assert_eq!(other, Error::Other("etcdserver: new in 3.8".to_owned()));
        assert_eq!(error_of(&Status::unavailable("")), Error::Stopped);
    }
}
