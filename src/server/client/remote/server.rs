//! One server in another process: the login, and calls of its methods.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue};
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use kvorum_member::pb::rpc::{self, Rpc};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::errors::{error_in, error_of};
use super::link::Link;
use super::single_flight::SingleFlight;
use super::wire::Outgoing;

/// The header that marks a health check.
pub const HEALTH_CHECK_KEY: &str = "kvorum-health-check";
/// Requests of a stream that wait for the connection.
const STREAM_REQUESTS_MAX: usize = 16;
/// How often a request is sent again because users or roles have changed, as in Go's client.
const OLD_REVISION_RETRIES_MAX: usize = 100;

static HAS_LEADER_KEY: HeaderName = HeaderName::from_static("hasleader");
static TOKEN_KEY: HeaderName = HeaderName::from_static("token");

/// Who a client is for the server.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Credentials {
    /// Nobody, or the user in its certificate.
    #[default]
    None,
    /// A user and a password.
    Password(String, String),
    /// A token that cannot be renewed.
    Token(String),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Credentials::None => f.write_str("None"),
            Credentials::Password(user, _) => write!(f, "Password({user:?}, (hidden))"),
            Credentials::Token(_) => f.write_str("Token((hidden))"),
        }
    }
}

/// The result of a login. It is empty if the server needs none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Token(Option<HeaderValue>);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}

/// A connection to one server. Clones share the token.
#[derive(Clone)]
pub struct Remote {
    pub(super) link: Link,
    /// Sent with each call.
    headers: HeaderMap,
    credentials: Credentials,
    /// `None` until the login.
    token: Arc<Mutex<Option<Token>>>,
    /// Each login costs the server a password hash, so all requests that wait share one.
    login: Arc<SingleFlight<Result<Token, Status>>>,
}

/// A [`Remote`] that has logged in. It sends each request once.
#[derive(Debug, Clone)]
pub struct Session<'a> {
    remote: &'a Remote,
    token: Token,
    needs_leader: bool,
    response_bytes_max: usize,
}

/// Why one request was sent again so far.
#[derive(Debug, Default)]
pub struct Repeats {
    for_token: bool,
    for_revision: usize,
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Remote").field("link", &self.link).finish_non_exhaustive()
    }
}

impl Token {
    fn parse(text: &str) -> Result<Token, Status> {
        if text.is_empty() {
            return Ok(Token::default());
        }
        Ok(Token(Some(text.parse().map_err(|_| invalid_token())?)))
    }
}

impl Remote {
    /// Logs in before the first call.
    pub fn new(channel: Channel, credentials: Credentials) -> Remote {
        Remote::with_link(Link::over(channel), credentials, MetadataMap::new())
    }

    pub(super) fn with_link(link: Link, credentials: Credentials, headers: MetadataMap) -> Remote {
        let headers = headers.into_headers();
        Remote { link, headers, credentials, token: Arc::default(), login: Arc::default() }
    }

    /// Sends this header with each call.
    pub fn with_header(mut self, name: &'static str, value: &'static str) -> Remote {
        self.headers.insert(name, HeaderValue::from_static(value));
        self
    }

    /// Another server of the same cluster. It shares the token, but does not wait for a login at this server,
    /// which may hang.
    pub(super) fn sibling(&self, link: Link) -> Remote {
        Remote { link, login: Arc::default(), ..self.clone() }
    }

    /// The same for the client's own requests. A test cluster must not take them for requests of the program.
    pub(in crate::client) fn for_health_checks(&self) -> Remote {
        self.clone().with_header(HEALTH_CHECK_KEY, "1")
    }

    /// Logs in only after a call was refused. A login needs a leader, and some calls do not.
    pub fn lazily(self) -> Remote {
        Remote { token: Arc::new(Mutex::new(Some(Token::default()))), ..self }
    }

    /// Calls a method. With a password, it logs in again if the token is refused.
    ///
    /// # Errors
    /// Those of the login and of the call.
    pub async fn call<Q: Message, A: Message + Default>(
        &self,
        method: Rpc<Q, A>,
        request: Q,
    ) -> Result<A, Status> {
        let response = self.call_encoded(method.path, request.encode_to_vec().into()).await?;
        A::decode(response).map_err(|error| Status::internal(format!("invalid response: {error}")))
    }

    /// Not generic, because each pair of message types would add its own copy to the program.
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
        if let Some(session) = self.logged_in() {
            return Ok(session);
        }
        let token = self.login.join(|| Box::pin(self.clone().get_token())).await?;
        Ok(self.with_token(token))
    }

    async fn get_token(self) -> Result<Token, Status> {
        let token = match self.credentials.clone() {
            Credentials::None => Token::default(),
            Credentials::Token(token) => Token::parse(&token)?,
            Credentials::Password(name, password) => self.authenticate(name, password).await?,
        };
        *self.token.lock() = Some(token.clone());
        Ok(token)
    }

    async fn authenticate(&self, name: String, password: String) -> Result<Token, Status> {
        let login = AuthenticateRequest { name, password }.encode_to_vec().into();
        match self.anonymous().call(rpc::AUTHENTICATE.path, login).await {
            Ok(answer) => {
                let answer = AuthenticateResponse::decode(answer).map_err(|_| invalid_token())?;
                Token::parse(&answer.token)
            }
            Err(status) if error_of(&status) == Error::AuthNotEnabled => Ok(Token::default()),
            Err(status) => Err(status),
        }
    }

    /// `None` until the login.
    pub(super) fn logged_in(&self) -> Option<Session<'_>> {
        let token = self.token.lock().clone()?;
        Some(self.with_token(token))
    }

    /// Does not ask the server for a token. Before the login, the session is anonymous.
    pub(in crate::client) fn with_current_token(&self) -> Session<'_> {
        match &self.credentials {
            // The user's request reports an invalid token.
            Credentials::Token(token) => self.with_token(Token::parse(token).unwrap_or_default()),
            Credentials::None | Credentials::Password(..) => {
                self.logged_in().unwrap_or_else(|| self.anonymous())
            }
        }
    }

    /// For calls that need no user.
    pub fn anonymous(&self) -> Session<'_> {
        self.with_token(Token::default())
    }

    /// The session that had this [token](Session::token).
    pub fn with_token(&self, token: Token) -> Session<'_> {
        Session { remote: self, token, needs_leader: false, response_bytes_max: usize::MAX }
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

    /// Whether this error means that users or roles have changed, and that another attempt can succeed.
    fn is_revision_old(&self, error: &str) -> bool {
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

    /// The token that its calls send.
    pub fn token(&self) -> Token {
        self.token.clone()
    }

    /// Sends an encoded request, and returns the encoded response.
    ///
    /// # Errors
    /// The server has refused it, or the connection has failed.
    pub fn call(
        &self,
        method: &'static str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        Box::pin(self.prepare(method).unary(request))
    }

    /// Sends a request and returns the stream of its responses.
    ///
    /// # Errors
    /// Those of [`Session::call`].
    pub async fn download<Q, A>(
        &self,
        method: Rpc<Q, A>,
        request: Q,
    ) -> Result<Streaming<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.prepare(method.path).streaming(tokio_stream::once(request)).await
    }

    /// Opens a stream in both directions, which begins with the requests `first`.
    ///
    /// # Errors
    /// Those of [`Session::call`].
    pub async fn open<Q, A>(
        &self,
        method: Rpc<Q, A>,
        first: Vec<Q>,
    ) -> Result<(mpsc::Sender<Q>, Streaming<A>), Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (requests, later) = mpsc::channel(STREAM_REQUESTS_MAX);
        let all = tokio_stream::iter(first).chain(ReceiverStream::new(later));
        Ok((requests, self.prepare(method.path).streaming(all).await?))
    }

    /// Whether the server has refused a request only because of the token. The next login then gets a new one.
    pub fn may_repeat(&self, status: &Status, repeats: &mut Repeats) -> bool {
        let needs_login = match error_of(status) {
            Error::InvalidAuthToken => true,
            // Authentication may have been enabled since the last login.
            Error::UserEmpty | Error::PermissionDenied => self.token == Token::default(),
            _ => false,
        };
        if needs_login && self.remote.has_password() && !repeats.for_token {
            repeats.for_token = true;
        } else if self.remote.is_revision_old(status.message())
            && repeats.for_revision < OLD_REVISION_RETRIES_MAX
        {
            repeats.for_revision += 1;
        } else {
            return false;
        }
        // Another request may have got a new one already.
        self.remote.token.lock().take_if(|token| *token == self.token);
        true
    }

    fn prepare(&self, method: &'static str) -> Outgoing {
        let mut headers = self.remote.headers.clone();
        if self.needs_leader {
            headers.insert(&HAS_LEADER_KEY, HeaderValue::from_static("true"));
        }
        if let Token(Some(token)) = &self.token {
            headers.insert(&TOKEN_KEY, token.clone());
        }
        let channel = self.remote.link.channel_for(method);
        Outgoing { channel, method, headers, response_bytes_max: self.response_bytes_max }
    }
}

fn invalid_token() -> Status {
    Status::internal("the authentication token is invalid")
}
