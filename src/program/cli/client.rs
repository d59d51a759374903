//! Sends requests to one of several servers.
//!
//! A request goes to the endpoint that answered last. If that cannot be reached, it goes to the next
//! one, until `--command-timeout` ends. A request that may have changed something is sent only once,
//! except for those in [`REPEATABLE`], as in Go's client.
//! So if there are several endpoints, one must first answer a health check: a member that hangs still
//! accepts connections.
//!
//! The methods of commands that only need an answer block: [`Client::call`]. Others run their own
//! future with [`Client::block_on`].

use std::cell::{Cell, RefCell};
use std::io::{self, Write as _};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use kvorum::Error;
use kvorum::server::client_urls;
use prost::Message;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::arguments::Arguments;
use super::connection::{Credentials, Settings, is_unsent, transport_error};
use super::encoded::Encoded;
use crate::program::failure::{EXIT_BAD_CONNECTION, Failure, bad_arguments};

/// Pause after no endpoint could be reached.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Time for the answer to a health check. It grows by this much after each round of all endpoints.
const CHECK_PATIENCE: Duration = Duration::from_millis(500);
/// Requests of a stream that wait for the connection.
const STREAM_REQUESTS_MAX: usize = 16;
/// The size limit for requests, as in etcdctl.
const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Methods that may be called twice. They are repeated if the connection breaks.
const REPEATABLE: &[&str] = &[
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Auth/AuthStatus",
    "/etcdserverpb.Auth/UserGet",
    "/etcdserverpb.Auth/UserList",
    "/etcdserverpb.Auth/RoleGet",
    "/etcdserverpb.Auth/RoleList",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3electionpb.Election/Observe",
];

/// The requests and the responses of a stream.
pub(crate) type Stream<Q, A> = (mpsc::Sender<Q>, Streaming<A>);

type Sender = Grpc<InterceptedService<Channel, Token>>;

/// Adds the authentication token to requests.
#[derive(Clone, Default)]
struct Token(Option<MetadataValue<Ascii>>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = self.0.clone() {
            request.metadata_mut().insert("token", token);
        }
        Ok(request)
    }
}

/// A connection to the servers of `--endpoints`.
pub(crate) struct Client {
    runtime: Rc<Runtime>,
    pub(crate) settings: Settings,
    /// The endpoints as URLs, with their channels.
    endpoints: Vec<(String, Channel)>,
    /// The endpoint that answered last.
    at: Cell<usize>,
    /// The token, after the login.
    token: RefCell<Option<Token>>,
    request_bytes_max: usize,
    response_bytes_max: usize,
}

impl Client {
    pub(crate) fn new(arguments: &Arguments) -> Result<Client, Failure> {
        let no_connection = |message: String| Failure { message, exit_code: EXIT_BAD_CONNECTION };
        let mut settings = Settings::from(arguments)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime
            .map_err(|error| no_connection(format!("cannot start the async runtime: {error}")))?;
        if !arguments.get("discovery-srv").is_empty() {
            let found = runtime.block_on(discover(arguments)).map_err(Failure::new)?;
            if !found.is_empty() {
                settings.endpoints = found;
            }
        }
        if settings.endpoints.is_empty() {
            return Err(no_connection("at least one endpoint is required: set --endpoints".into()));
        }
        let bytes = |name: &str, default: usize| -> Result<usize, Failure> {
            let bytes = usize::try_from(arguments.int(name)?).unwrap_or_default();
            Ok(if bytes == 0 { default } else { bytes })
        };
        let (request_bytes_max, response_bytes_max) =
            (bytes("max-request-bytes", REQUEST_BYTES_MAX)?, bytes("max-recv-bytes", usize::MAX)?);
        Client::with(Rc::new(runtime), settings, request_bytes_max, response_bytes_max)
    }

    fn with(
        runtime: Rc<Runtime>,
        settings: Settings,
        request_bytes_max: usize,
        response_bytes_max: usize,
    ) -> Result<Client, Failure> {
        let within = runtime.enter();
        let endpoints = settings.endpoints.iter().map(|endpoint| {
            let url = settings.url(endpoint);
            let channel = settings.channel(&url);
            let channel = channel.map_err(bad_arguments)?;
            Ok((url, channel))
        });
        let endpoints = endpoints.collect::<Result<Vec<_>, Failure>>()?;
        drop(within);
        let (at, token) = (Cell::new(0), RefCell::default());
        Ok(Client {
            runtime,
            settings,
            endpoints,
            at,
            token,
            request_bytes_max,
            response_bytes_max,
        })
    }

    /// Returns a client for one endpoint, with the same settings. Both can run in one
    /// [`Client::block_on`].
    pub(crate) fn only(&self, endpoint: &str) -> Result<Client, Failure> {
        let mut settings = self.settings.clone();
        settings.endpoints = vec![endpoint.to_owned()];
        let runtime = Rc::clone(&self.runtime);
        Client::with(runtime, settings, self.request_bytes_max, self.response_bytes_max)
    }

    /// Runs a future of a command.
    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Sends a request to a method, such as `/etcdserverpb.KV/Put`, and waits for the response.
    pub(crate) fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        decode(self.block_on(self.send_encoded(method, request.encode_to_vec().into()))?)
    }

    /// [`Client::call`] within [`Client::block_on`].
    pub(crate) async fn send<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        decode(self.send_encoded(method, request.encode_to_vec().into()).await?)
    }

    /// Not generic, because each pair of message types would add its own copy of tonic's client to the
    /// program.
    async fn send_encoded(&self, method: &'static str, request: Bytes) -> Result<Bytes, Failure> {
        // tonic would only reset the stream, which looks like a lost connection.
        if request.len() > self.request_bytes_max {
            return Err(Failure::new(format!(
                "rpc error: code = ResourceExhausted desc = trying to send message larger than max \
                 ({} vs. {}): split the request, or raise --max-request-bytes of etcdctl",
                request.len(),
                self.request_bytes_max
            )));
        }
        let limit = Some(self.settings.command_timeout);
        self.attempt(method, limit, async |sender: &mut Sender| {
            let path = PathAndQuery::from_static(method);
            let request = Request::new(request.clone());
            let answer = sender.unary(request, path, Encoded).await?;
            Ok(answer.into_inner())
        })
        .await
    }

    /// Sends a request and returns the stream of responses. Run it within [`Client::block_on`].
    pub(crate) async fn download<Q, A>(
        &self,
        method: &'static str,
        request: Q,
    ) -> Result<Streaming<A>, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        // An expired token would end the stream, after the call has succeeded.
        self.token.replace(None);
        let limit = Some(self.settings.command_timeout);
        self.attempt(method, limit, async |sender: &mut Sender| {
            let path = PathAndQuery::from_static(method);
            let request = Request::new(request.clone());
            let codec = ProstCodec::<Q, A>::default();
            Ok(sender.server_streaming(request, path, codec).await?.into_inner())
        })
        .await
    }

    /// Opens a stream in both directions, which begins with the requests `first`. It ends if the
    /// cluster loses its leader. Without a server this waits, and reports that once. Run it within
    /// [`Client::block_on`].
    pub(crate) async fn open<Q, A>(
        &self,
        method: &'static str,
        first: &[Q],
    ) -> Result<Stream<Q, A>, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        // The server cancels a watch whose token has expired, and the call itself succeeds.
        self.token.replace(None);
        self.attempt(method, None, async |sender: &mut Sender| {
            let (requests, waiting) = mpsc::channel(STREAM_REQUESTS_MAX.max(first.len()));
            for request in first {
                // The channel has room for them, and its other end is here.
                let _ = requests.try_send(request.clone());
            }
            let mut request = Request::new(ReceiverStream::new(waiting));
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
            let path = PathAndQuery::from_static(method);
            let answer = sender.streaming(request, path, ProstCodec::<Q, A>::default()).await?;
            Ok((requests, answer.into_inner()))
        })
        .await
    }

    /// Sends a request to one endpoint after the other until one answers. `limit` is the timeout.
    async fn attempt<A>(
        &self,
        method: &str,
        limit: Option<Duration>,
        send: impl AsyncFn(&mut Sender) -> Result<A, Status>,
    ) -> Result<A, Failure> {
        let problem = RefCell::new(None);
        let has_password = matches!(self.settings.credentials, Some(Credentials::Password { .. }));
        let attempts = async {
            let (mut is_login_renewed, mut is_told) = (false, false);
            let count = self.endpoints.len();
            for (tried, at) in (self.at.get()..).enumerate() {
                let at = at % count;
                let Some((url, channel)) = self.endpoints.get(at) else { continue };
                if count > 1 && self.hangs(channel, tried / count).await {
                    problem.replace(Some(format!("{url} does not answer; check that it runs")));
                    continue;
                }
                let is_repeatable = |status: &Status| {
                    is_unsent(status)
                        || (is_lost(status) && REPEATABLE.contains(&method))
                        || (count > 1 && status.message() == Error::LearnerUnsupported.to_string())
                };
                let token = match self.login(channel).await {
                    Ok(token) => Ok(token),
                    Err(status) if is_repeatable(&status) => Err(status),
                    Err(status) => {
                        let message = message(url, &status);
                        return Err(Failure { message, exit_code: EXIT_BAD_CONNECTION });
                    }
                };
                let sent = match token {
                    Ok(token) => {
                        // The server may get the request, even if another one was not reached before.
                        problem.replace(None);
                        self.send_once(channel, token, &send).await
                    }
                    Err(status) => Err(status),
                };
                let status = match sent {
                    Ok(answer) => {
                        self.at.set(at);
                        return Ok(answer);
                    }
                    Err(status) => status,
                };
                let is_login_old =
                    ["etcdserver: invalid auth token", "etcdserver: revision of auth store is old"]
                        .contains(&status.message());
                if is_login_old && has_password && !is_login_renewed {
                    is_login_renewed = true;
                    self.token.replace(None);
                } else if !is_repeatable(&status) {
                    let is_broken = transport_error(url, &status).is_some();
                    return Err(Failure::new(match is_broken {
                        true => format!(
                            "lost the connection to {url} before the response: the request may have \
                             been executed"
                        ),
                        false => message(url, &status),
                    }));
                } else {
                    let text = message(url, &status);
                    if limit.is_none() && !is_told {
                        is_told = true;
                        let _ = writeln!(io::stderr(), "{text}; waiting for a server");
                    }
                    problem.replace(Some(text));
                    if at + 1 == count {
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
            }
            Err(Failure::new("no endpoint answered"))
        };
        let Some(limit) = limit.filter(|limit| !limit.is_zero()) else { return attempts.await };
        tokio::time::timeout(limit, attempts).await.unwrap_or_else(|_| {
            let problem = problem.borrow().as_ref().map(|text| format!(": {text}"));
            let message = format!("context deadline exceeded{}", problem.unwrap_or_default());
            // The original logs in while it connects.
            Err(match has_password && self.token.borrow().is_none() {
                true => Failure { message, exit_code: EXIT_BAD_CONNECTION },
                false => Failure::new(message),
            })
        })
    }

    /// Whether a health check gets neither an answer nor an error, after so many `rounds` of all
    /// endpoints.
    async fn hangs(&self, channel: &Channel, rounds: usize) -> bool {
        let check = async |sender: &mut Sender| {
            let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
            sender.unary(Request::new(Bytes::new()), path, Encoded).await
        };
        let patience = CHECK_PATIENCE.saturating_mul(u32::try_from(rounds + 1).unwrap_or(u32::MAX));
        let checked = self.send_once(channel, Token::default(), &check);
        tokio::time::timeout(patience, checked).await.is_err()
    }

    async fn send_once<A>(
        &self,
        channel: &Channel,
        token: Token,
        send: &impl AsyncFn(&mut Sender) -> Result<A, Status>,
    ) -> Result<A, Status> {
        let service = InterceptedService::new(channel.clone(), token);
        let mut sender = Grpc::new(service)
            .max_encoding_message_size(self.request_bytes_max)
            .max_decoding_message_size(self.response_bytes_max);
        sender.ready().await.map_err(|error| Status::from_error(error.into()))?;
        send(&mut sender).await
    }

    /// Returns the token for requests. The first call gets it from the server.
    async fn login(&self, channel: &Channel) -> Result<Token, Status> {
        let known = self.token.borrow().clone();
        if let Some(token) = known {
            return Ok(token);
        }
        let token = Token(self.settings.token(channel.clone()).await?);
        self.token.replace(Some(token.clone()));
        Ok(token)
    }
}

/// Whether the connection broke, or the server cannot answer now.
pub(crate) fn is_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

pub(crate) fn decode<A: Message + Default>(response: Bytes) -> Result<A, Failure> {
    A::decode(response).map_err(|error| {
        Failure::new(format!(
            "invalid response: {error}; check that --endpoints names an etcd server"
        ))
    })
}

/// Returns the text of an error, as Go's client shows it.
pub(crate) fn message(url: &str, status: &Status) -> String {
    let text = status.message();
    match transport_error(url, status) {
        Some(error) => error,
        None if text.starts_with("etcdserver: ") => text.to_owned(),
        None => {
            let code = match status.code() {
                Code::Cancelled => "Canceled".to_owned(),
                code => format!("{code:?}"),
            };
            format!("rpc error: code = {code} desc = {text}")
        }
    }
}

/// Finds the endpoints of `--discovery-srv`.
async fn discover(arguments: &Arguments) -> Result<Vec<String>, String> {
    let domain = arguments.get("discovery-srv");
    let mut urls = client_urls(domain, arguments.get("discovery-srv-name")).await?;
    if !arguments.is_set("insecure-discovery") {
        urls.retain(|url| {
            let is_secure = !url.starts_with("http://");
            if !is_secure {
                let _ = writeln!(io::stderr(), "ignoring discovered insecure endpoint {url:?}");
            }
            is_secure
        });
    }
    Ok(urls)
}
