//! Sends requests to one of several servers.
//!
//! The methods of commands that only need an answer block: [`Client::call`]. Others run their own
//! future with [`Client::block_on`]. Watches, renewals and locks are those of the library: [`Client::servers`].

mod attempt;

use std::cell::{Cell, OnceCell, RefCell};
use std::io::{self, Write as _};
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum::Error;
use kvorum::pb::etcdserverpb::AuthenticateRequest;
use kvorum_member::pb::rpc::{self, Rpc};
use kvorum_server::api::LOGIN_KEY;
use kvorum_server::client::remote::{
    Call, Credentials, Effect, Endpoints, Need, Unusable, error_in,
};
use kvorum_server::client::servers::{self, Servers, WatchEnd};
use kvorum_server::server::discovery::srv::client_urls;
use kvorum_server::transport::connector;
use prost::Message;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status, Streaming};

use self::attempt::tell_waiting;
use super::connection::{self, Connection, Settings};
use crate::program::failure::{EXIT_BAD_CONNECTION, Failure, bad_arguments};

/// The size limit for requests, as in etcdctl.
const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// etcd's client repeats these writes if the connection breaks, so scripts expect that of etcdctl. The library does
/// not: a second grant leaves a lease behind, and a second revocation fails.
const REPEATED_WRITES: [&str; 2] = [rpc::LEASE_GRANT.path, rpc::LEASE_REVOKE.path];

thread_local! {
    /// All clients share it, so that they can run in one [`Client::block_on`].
    static RUNTIME: RefCell<Weak<Runtime>> = const { RefCell::new(Weak::new()) };
}

/// A connection to the servers of `--endpoints`.
pub(crate) struct Client {
    runtime: Rc<Runtime>,
    pub(crate) settings: Settings,
    endpoints: Arc<Endpoints>,
    /// Created when it is first needed, because a command may change `settings` before.
    servers: OnceCell<Servers>,
    /// The index of the endpoint that answered last.
    answered: Cell<usize>,
    /// Whether [`Settings::first_wait`] is over.
    has_waited: Cell<bool>,
    request_bytes_max: usize,
    response_bytes_max: usize,
}

impl Client {
    pub(crate) fn new(flags: &Connection) -> Result<Client, Failure> {
        Client::in_runtime(flags, Builder::new_current_thread())
    }

    /// A client whose watches and connections go on while the command blocks, for example on a full pipe.
    pub(crate) fn with_own_thread(flags: &Connection) -> Result<Client, Failure> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1);
        Client::in_runtime(flags, builder)
    }

    /// Only the first client of a command uses its `builder`.
    fn in_runtime(flags: &Connection, mut builder: Builder) -> Result<Client, Failure> {
        let no_connection = |message: String| Failure::with_code(message, EXIT_BAD_CONNECTION);
        let runtime = match RUNTIME.with_borrow(Weak::upgrade) {
            Some(runtime) => runtime,
            None => {
                connection::check_variables(flags)?;
                let new = builder.enable_all().build().map_err(|error| {
                    no_connection(format!("cannot start the async runtime: {error}"))
                })?;
                let new = Rc::new(new);
                RUNTIME.set(Rc::downgrade(&new));
                new
            }
        };
        let mut settings = Settings::from(flags)?;
        if let Some(domain) = flags.domain() {
            settings.endpoints =
                runtime.block_on(discover(&domain, flags)).map_err(Failure::new)?;
        }
        let bytes = |given: i64| usize::try_from(given).ok().filter(|bytes| *bytes > 0);
        let request_bytes_max = bytes(flags.max_request_bytes).unwrap_or(REQUEST_BYTES_MAX);
        let response_bytes_max = bytes(flags.max_recv_bytes).unwrap_or(usize::MAX);
        Client::with(runtime, settings, MetadataMap::new(), request_bytes_max, response_bytes_max)
    }

    fn with(
        runtime: Rc<Runtime>,
        settings: Settings,
        headers: MetadataMap,
        request_bytes_max: usize,
        response_bytes_max: usize,
    ) -> Result<Client, Failure> {
        let within = runtime.enter();
        let urls = settings.endpoints.iter().map(|endpoint| settings.url(endpoint));
        let links = urls.map(|url| settings.link(&url).map(|link| (url, link)));
        let links = links.collect::<Result<_, _>>().map_err(bad_arguments)?;
        let endpoints = Endpoints::new(links, settings.credentials.clone(), headers).map(Arc::new);
        drop(within);
        let missing = "at least one endpoint is required: set --endpoints";
        Ok(Client {
            runtime,
            settings,
            endpoints: endpoints.ok_or_else(|| Failure::with_code(missing, EXIT_BAD_CONNECTION))?,
            servers: OnceCell::new(),
            answered: Cell::new(0),
            has_waited: Cell::new(false),
            request_bytes_max,
            response_bytes_max,
        })
    }

    /// Returns a client for one endpoint, with the same settings.
    pub(crate) fn only(&self, endpoint: &str) -> Result<Client, Failure> {
        self.only_as(endpoint, self.settings.credentials.clone(), MetadataMap::new())
    }

    fn only_as(
        &self,
        endpoint: &str,
        credentials: Credentials,
        headers: MetadataMap,
    ) -> Result<Client, Failure> {
        let mut settings = self.settings.clone();
        (settings.endpoints, settings.credentials) = (vec![endpoint.to_owned()], credentials);
        Client::with(
            Rc::clone(&self.runtime),
            settings,
            headers,
            self.request_bytes_max,
            self.response_bytes_max,
        )
    }

    /// A client of the current endpoint that sends this login with its request. Only `Snapshot` accepts that.
    pub(crate) fn with_login_in_request(
        &self,
        login: &AuthenticateRequest,
    ) -> Result<Client, Failure> {
        let mut headers = MetadataMap::new();
        headers.insert_bin(LOGIN_KEY, MetadataValue::from_bytes(&login.encode_to_vec()));
        self.only_as(self.url(), Credentials::None, headers)
    }

    /// The URL of the endpoint that is in use.
    pub(crate) fn url(&self) -> &str {
        &self.endpoints.current().url
    }

    /// The watches and renewals of this client. They wait for a server without a time limit.
    pub(crate) fn servers(&self) -> &Servers {
        self.servers.get_or_init(|| {
            let _within = self.runtime.enter();
            let settings = servers::Settings {
                timeout: Duration::MAX,
                stream_need: self.settings.need(),
                response_bytes_max: self.response_bytes_max,
                // The original reports such an error too.
                resumes_after_any_error: false,
                tell: Some(tell_waiting),
            };
            Servers::new(Arc::clone(&self.endpoints), settings)
        })
    }

    /// Why a watch has ended without a response of a server.
    pub(crate) fn watch_failure(&self, end: WatchEnd) -> Failure {
        match end {
            WatchEnd::Unopened(failed) => self.explain(failed),
            WatchEnd::Broken(status) => failure("the server", &status),
            WatchEnd::Error(error) => Failure::new(error),
        }
    }

    /// Runs a future of a command. With `dyn`, futures with the same output share tokio's code.
    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(pin!(future) as Pin<&mut dyn Future<Output = T>>)
    }

    /// Sends a request to a method, and waits for the response.
    pub(crate) fn call<Q, A>(&self, method: Rpc<Q, A>, request: Q) -> Result<A, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.block_on(self.send(method, request))
    }

    /// [`Client::call`] within [`Client::block_on`].
    pub(crate) async fn send<Q, A>(&self, method: Rpc<Q, A>, request: Q) -> Result<A, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let is_repeatable = Effect::of_method(method.path).is_repeatable()
            || REPEATED_WRITES.contains(&method.path);
        decode(
            self.send_encoded(
                method.path,
                is_repeatable,
                request.encode_to_vec().into(),
                usize::MAX,
            )
            .await?,
        )
    }

    /// Not generic, because each pair of message types would add its own copy of the attempts to the
    /// program. A response with more than `bytes_max` is [`Error::ResponseTooLarge`].
    pub(crate) async fn send_encoded(
        &self,
        method: &'static str,
        is_repeatable: bool,
        request: Bytes,
        bytes_max: usize,
    ) -> Result<Bytes, Failure> {
        if request.len() > self.request_bytes_max {
            return Err(Failure::new(format!(
                "rpc error: code = ResourceExhausted desc = trying to send message larger than max \
                 ({} vs. {}): split the request, or raise --max-request-bytes of etcdctl",
                request.len(),
                self.request_bytes_max
            )));
        }
        let bytes_max = bytes_max.min(self.response_bytes_max);
        let call: Call<'_, _> = &|session| session.within(bytes_max).call(method, request.clone());
        self.attempt(is_repeatable, self.settings.command_timeout, call).await
    }

    /// Sends a request and returns the stream of responses. Run it within [`Client::block_on`].
    pub(crate) async fn download<Q, A>(
        &self,
        method: Rpc<Q, A>,
        request: Q,
    ) -> Result<Streaming<A>, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.endpoints.current().remote.log_out();
        let bytes_max = self.response_bytes_max;
        let download: Call<'_, _> = &|session| {
            let request = request.clone();
            Box::pin(async move { session.within(bytes_max).download(method, request).await })
        };
        self.attempt(true, self.settings.command_timeout, download).await
    }

    /// Returns when the stream that was opened last should move to another endpoint.
    pub(crate) fn replaced(&self) -> impl Future<Output = ()> {
        Arc::clone(&self.endpoints).replaced(self.answered.get(), self.settings.need())
    }

    /// Whether the endpoint passes a health check that needs a leader.
    pub(crate) async fn has_leader(&self) -> bool {
        let check = self.endpoints.current().check(Need::Leader);
        timeout(self.settings.dial.timeout, check).await.unwrap_or(false)
    }

    /// Whether the current endpoint says that it has no leader. A slow endpoint and a learner do not.
    pub(crate) async fn lacks_leader(&self) -> bool {
        self.endpoints.current().lacks_leader().await
    }

    /// The status and the text of an HTTP route of the first endpoint.
    pub(crate) async fn get(&self, path: &str) -> Result<(u16, String), Failure> {
        let url = &self.endpoints.get(0).url;
        let answer = connector::get(url, self.settings.tls_for(url).map_err(Failure::new)?, path);
        let answer = timeout(self.settings.command_timeout, answer).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let failed =
            |error| Failure::new(format!("cannot get {url}{path}: {error}; check --endpoints"));
        answer
            .map(|(status, body)| (status, String::from_utf8_lossy(&body).into_owned()))
            .map_err(failed)
    }
}

pub(crate) fn decode<A: Message + Default>(response: Bytes) -> Result<A, Failure> {
    A::decode(response).map_err(|error| {
        Failure::new(format!(
            "invalid response: {error}; check that --endpoints names an etcd server"
        ))
    })
}

/// Why a request to this server has failed.
pub(crate) fn failure(url: &str, status: &Status) -> Failure {
    // tonic refuses a response with this code. The server's errors that have it are known.
    let too_large = (status.code() == Code::OutOfRange)
        .then(|| Error::ResponseTooLarge { sizes: status.message().to_owned(), is_applied: false });
    Failure {
        error: error_in(status.message()).or(too_large),
        ..Failure::new(Unusable::of(url, status))
    }
}

/// Finds the endpoints of `--discovery-srv`. Without records, the original uses `--endpoints` or its default,
/// and so can change another cluster.
async fn discover(domain: &str, flags: &Connection) -> Result<Vec<String>, String> {
    if domain.is_empty() {
        return Err("--discovery-srv is empty: give a domain, or use --endpoints".to_owned());
    }
    let mut urls =
        client_urls(domain, flags.discovery_srv_name.as_deref().unwrap_or_default()).await?;
    if !flags.insecure_discovery {
        urls.retain(|url| {
            let is_secure = !url.starts_with("http://");
            if !is_secure {
                let _ = writeln!(io::stderr(), "ignoring discovered insecure endpoint {url:?}");
            }
            is_secure
        });
    }
    if urls.is_empty() {
        return Err(format!(
            "found no endpoints for {domain:?}: check its SRV records _etcd-client-ssl._tcp and \
             _etcd-client._tcp, and --discovery-srv-name"
        ));
    }
    Ok(urls)
}
