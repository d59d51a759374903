//! Connects to peer URLs.
//!
//! ```text
//! http://host:port ── TCP ──────────┐
//! https://host:port ─ TCP ── TLS ───┼── HTTP/2 with pings ──▶ a tonic channel
//! unix://path ─────── socket file ──┘
//! ```
//!
//! This is the client side of [`listener`](super::listener). `peer` uses it and does not
//! know how connections are made. Broken connections are detected by [`CONNECT_TIMEOUT`] while
//! connecting, and later by pings and by the kernel's timeout for unacknowledged data.

use std::error::Error as _;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::uri::{Authority, Scheme};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvorum_member::invariant::Must as _;
use kvorum_member::os::{dns, localhost, task};
use kvorum_member::peer::{BadUrl, Connector};
#[cfg(target_os = "linux")]
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tonic::transport::{Channel, Endpoint, Uri};
use tower::util::BoxCloneSyncService;
use url::{Host, Url};

use super::counted::ReceivedBytes;
use super::http2::windows::CONNECTION_WINDOW_BYTES;
use super::keepalive::{self, LATE_PING_FACTOR};
use super::listener::{Io, unix_path};
use super::shared_task::SharedTask;
use crate::tls::client::ClientTls;

/// Time limit for setting up a connection: name resolution, TCP and TLS.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two pings on a connection to a peer, also if it is idle.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The ping interval for gRPC clients such as `kvorum snapshot save`. Servers close connections
/// that ping more often than `--grpc-keepalive-min-time` (5 s). etcd's clients use the same value.
pub const CLIENT_PING_INTERVAL: Duration = Duration::from_secs(10);
/// Time to wait for the response to a ping before the connection is closed.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// h2 counts each late response to a dropped call as an error of the server, and by default closes the connection
/// after 1,024 of them, with all other calls. So there is no limit: each such reset needs a call of this client.
pub(super) const CLIENT_ERROR_RESETS_MAX: Option<usize> = None;

/// An [`Http1Client`] does not reuse a connection after this time, because the server could be closing it.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Limit of the answer to [`get`].
const BODY_BYTES_MAX: usize = 16 << 20;

/// The host name of a Unix socket, in requests and in the certificate of its server.
const LOCALHOST: &str = "localhost";

/// A connection that is being set up.
pub(crate) type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn Io>>> + Send>>;

/// Takes the URL of a peer and a new connection to it, and returns the connection to use. A test can
/// thus break, delay or hold connections between members.
pub type Wire = Arc<dyn Fn(&str, Connecting) -> Connecting + Send + Sync>;

impl ReceivedBytes {
    /// Connections that pass through the result add to this count.
    pub(crate) fn wire(&self) -> Wire {
        let received = self.clone();
        Arc::new(move |_, connecting| {
            let received = received.clone();
            Box::pin(async move { Ok(Box::new(received.of(connecting.await?)) as Box<dyn Io>) })
        })
    }
}

/// The target of a peer URL.
#[derive(Clone)]
struct Target {
    place: Place,
    /// The host name that the certificate must contain.
    host: String,
    /// What requests name in `:authority` or `Host`. A proxy can choose its backend by it.
    authority: Authority,
    tls: Option<ClientTls>,
}

#[derive(Clone)]
enum Place {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

/// Settings for outgoing connections.
#[derive(Debug, Clone, Copy)]
pub struct Dial {
    /// The local address for outgoing connections; `None` lets the system choose.
    pub from: Option<IpAddr>,
    /// Time limit for setting up a connection.
    pub timeout: Duration,
    /// Time between two pings.
    pub ping_interval: Duration,
    /// Time to wait for the response to a ping before the connection is closed.
    pub ping_timeout: Duration,
    /// Whether a connection without calls gets pings too. etcd closes that of a client then.
    pub pings_while_idle: bool,
    /// Whether any progress of the connection counts like the response to a ping. It needs `pings_while_idle`.
    pub watches_progress: bool,
}

impl Default for Dial {
    fn default() -> Dial {
        Dial {
            from: None,
            timeout: CONNECT_TIMEOUT,
            ping_interval: PING_INTERVAL,
            ping_timeout: PING_TIMEOUT,
            pings_while_idle: true,
            watches_progress: false,
        }
    }
}

/// Returns a connector with the default settings of a member.
#[cfg(test)]
pub(crate) fn connector(tls: Option<ClientTls>) -> Connector {
    connector_with(Dial { watches_progress: true, ..Dial::default() }, tls)
}

/// Returns a function that creates channels to peer URLs. `https` and `unixs` need `tls`. Create
/// channels within a tokio runtime, which runs their tasks.
pub fn connector_with(dial: Dial, tls: Option<ClientTls>) -> Connector {
    Arc::new(move |url| channel_to(url, dial, None, || tls.clone()))
}

/// Like [`connector_with`], but `tls` is called only when the first URL needs it. Use it if no flag
/// configures TLS. Connections pass through `wire`, if there is one.
pub(crate) fn lazy_connector(
    dial: Dial,
    wire: Option<Wire>,
    tls: impl Fn() -> Option<ClientTls> + Send + Sync + 'static,
) -> Connector {
    let made = OnceLock::new();
    Arc::new(move |url| channel_to(url, dial, wire.clone(), || made.get_or_init(&tls).clone()))
}

/// Whether this is the error of a request that still waited in a channel's queue when its connection was closed.
pub(crate) fn is_dequeued(error: &(dyn std::error::Error + 'static)) -> bool {
    error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
}

/// Sends a request in HTTP/1.1, on a connection of its own.
///
/// # Errors
/// There is no answer.
pub async fn send_http1(
    url: &str,
    dial: Dial,
    tls: Option<ClientTls>,
    mut request: axum::extract::Request,
) -> io::Result<axum::response::Response> {
    let target = target(url, || tls.map(ClientTls::for_http1)).map_err(io::Error::other)?;
    let stream = TokioIo::new(target.connect(dial).await?);
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    task::spawn(connection);
    *request.version_mut() = http::Version::HTTP_11;
    // A request in HTTP/2 has no such header.
    let host = HeaderValue::from_str(target.authority.as_str()).map_err(io::Error::other)?;
    request.headers_mut().entry(http::header::HOST).or_insert(host);
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    Ok(response.map(axum::body::Body::new))
}

/// Sends requests in HTTP/1.1 to one server, and reuses the connections whose responses have been read.
pub struct Http1Client {
    origin: Uri,
    pool: legacy::Client<Http1Connector, axum::body::Body>,
}

impl Http1Client {
    /// # Errors
    /// The URL is invalid.
    pub fn new(url: &str, dial: Dial, tls: ClientTls) -> io::Result<Http1Client> {
        let target = target(url, || Some(tls.for_http1())).map_err(io::Error::other)?;
        let origin = target.origin();
        let connect = tower::service_fn(move |_: Uri| {
            let target = target.clone();
            async move { target.connect(dial).await.map(TokioIo::new) }
        });
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_idle_timeout(IDLE_MAX);
        Ok(Http1Client { origin, pool: builder.build(Http1Connector::new(connect)) })
    }

    /// The URI of the request is a path, with its query.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn send(
        &self,
        mut request: axum::extract::Request,
    ) -> io::Result<axum::response::Response> {
        let mut uri = self.origin.clone().into_parts();
        uri.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = Uri::from_parts(uri).map_err(io::Error::other)?;
        match self.pool.request(request).await {
            Ok(response) => Ok(response.map(axum::body::Body::new)),
            // The error itself only names the step that has failed.
            Err(error) => Err(io::Error::other(error.source().unwrap_or(&error).to_string())),
        }
    }
}

type Http1Connector = BoxCloneSyncService<Uri, TokioIo<Box<dyn Io>>, io::Error>;

impl Connection for Box<dyn Io> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// The status and the body of the answer to a `GET`, for the commands of the program.
///
/// # Errors
/// There is no answer, or it has more than 16 MiB.
pub fn get<'a>(
    url: &'a str,
    tls: Option<ClientTls>,
    path: &'a str,
) -> BoxFuture<'a, io::Result<(u16, Bytes)>> {
    Box::pin(async move {
        let request = http::Request::get(path).body(axum::body::Body::empty());
        let request = request.map_err(io::Error::other)?;
        let response = send_http1(url, Dial::default(), tls, request).await?;
        if response.status() == http::StatusCode::MISDIRECTED_REQUEST {
            return Err(io::Error::other("the server's --host-whitelist lacks this host"));
        }
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), BODY_BYTES_MAX).await;
        Ok((status, body.map_err(io::Error::other)?))
    })
}

fn channel_to(
    url: &str,
    dial: Dial,
    wire: Option<Wire>,
    tls: impl FnOnce() -> Option<ClientTls>,
) -> Result<Channel, BadUrl> {
    let target = target(url, tls)
        .map_err(|reason| BadUrl { url: url.to_owned(), reason: reason.to_owned() })?;
    Ok(channel(target, dial, wire.map(|wire| (wire, url.to_owned()))))
}

/// `tls` is called only if the URL needs it.
fn target(url: &str, tls: impl FnOnce() -> Option<ClientTls>) -> Result<Target, &'static str> {
    let url = Url::parse(url).map_err(|_| "it is not a URL")?;
    let secure = match url.scheme() {
        "http" | "unix" => false,
        "https" | "unixs" => true,
        _ => return Err("the scheme must be http, https, unix or unixs"),
    };
    let tls = if secure { Some(tls().ok_or("there are no valid settings for TLS")?) } else { None };
    if url.scheme().starts_with("unix") {
        let path = unix_path(&url).ok_or("the socket path is missing")?;
        let authority = Authority::from_static(LOCALHOST);
        return Ok(Target { place: Place::Unix(path), host: LOCALHOST.to_owned(), authority, tls });
    }
    let host = url.host().ok_or("the host is missing")?;
    let port = url.port_or_known_default().ok_or("the port is missing")?;
    // As in etcd's client, it has the port even if that is the default one.
    let authority = format!("{host}:{port}").parse().map_err(|_| "the host is invalid")?;
    // An IPv6 address without brackets, as name resolution and certificates need it.
    let host = match host {
        Host::Ipv6(address) => address.to_string(),
        host => host.to_string(),
    };
    Ok(Target { place: Place::Tcp { host: host.clone(), port }, host, authority, tls })
}

/// `wire` comes with the URL of the target.
fn channel(target: Target, dial: Dial, wire: Option<(Wire, String)>) -> Channel {
    let origin = target.origin();
    let connect = tower::service_fn(move |_: Uri| {
        let target = target.clone();
        let wire = wire.clone();
        async move {
            let connected = match wire {
                None => target.connect(dial).await,
                Some((wire, url)) => {
                    wire(&url, Box::pin(async move { target.connect(dial).await })).await
                }
            };
            let mut stream = connected?;
            if dial.watches_progress {
                stream =
                    Box::new(keepalive::watched(stream, dial.ping_interval, dial.ping_timeout));
            }
            io::Result::Ok(TokioIo::new(stream))
        }
    });
    let factor = if dial.watches_progress { LATE_PING_FACTOR } else { 1 };
    // Only the connector gets this URL, and ignores it. With `https` here, tonic would add a TLS layer of its own.
    Endpoint::from_static("http://unused.invalid")
        .origin(origin)
        .executor(SharedTask::spawn())
        .connect_timeout(dial.timeout)
        .http2_keep_alive_interval(dial.ping_interval)
        .keep_alive_timeout(dial.ping_timeout * factor)
        .keep_alive_while_idle(dial.pings_while_idle)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_local_error_reset_streams(CLIENT_ERROR_RESETS_MAX)
        .connect_with_connector_lazy(connect)
}

impl Target {
    /// The scheme and the authority of its requests.
    fn origin(&self) -> Uri {
        let scheme = if self.tls.is_some() { Scheme::HTTPS } else { Scheme::HTTP };
        let origin = Uri::builder().scheme(scheme).authority(self.authority.clone());
        origin.path_and_query("/").build().ok().must("the parts of the origin are valid")
    }

    async fn connect(&self, dial: Dial) -> io::Result<Box<dyn Io>> {
        let stream: Box<dyn Io> = match &self.place {
            Place::Tcp { host, port } => Box::new(connect_tcp(dial, host, *port).await?),
            Place::Unix(path) => Box::new(UnixStream::connect(path).await?),
        };
        match &self.tls {
            None => Ok(stream),
            Some(tls) => Ok(Box::new(tls.connect(&self.host, stream).await?)),
        }
    }
}

async fn connect_tcp(dial: Dial, host: &str, port: u16) -> io::Result<TcpStream> {
    let address = localhost::address(host).map(|address| address.to_string());
    let host = address.as_deref().unwrap_or(host);
    let stream = match dial.from {
        None => TcpStream::connect(dns::addresses(host, port).await?.as_slice()).await?,
        Some(from) => connect_from(from, host, port).await?,
    };
    stream.set_nodelay(true)?;
    // The kernel must not give up a connection that the pings would still keep.
    #[cfg(target_os = "linux")]
    SockRef::from(&stream).set_tcp_user_timeout(Some(dial.ping_interval + dial.ping_timeout))?;
    Ok(stream)
}

/// Connects from the local address `from` to the first reachable address of a host.
async fn connect_from(from: IpAddr, host: &str, port: u16) -> io::Result<TcpStream> {
    let mut failed = io::Error::new(
        io::ErrorKind::AddrNotAvailable,
        format!("{host} has no address of the same IP version as the local address {from}"),
    );
    for to in dns::addresses(host, port).await? {
        let socket = match (from, to) {
            (IpAddr::V4(_), SocketAddr::V4(_)) => TcpSocket::new_v4()?,
            (IpAddr::V6(_), SocketAddr::V6(_)) => TcpSocket::new_v6()?,
            _ => continue,
        };
        socket.bind(SocketAddr::new(from, 0))?;
        match socket.connect(to).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    // macOS has no loopback address for IPv4 other than 127.0.0.1.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn peers_are_reached_from_the_address_that_is_given() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let from = IpAddr::from([127, 0, 0, 5]);
        let stream = connect_from(from, "127.0.0.1", port).await.unwrap();
        assert_eq!(stream.local_addr().unwrap().ip(), from);
        let error = connect_from(from, "::1", port).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrNotAvailable);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_waits_as_long_as_the_pings() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = Dial {
            ping_interval: CLIENT_PING_INTERVAL,
            ping_timeout: Duration::from_secs(6),
            ..Dial::default()
        };
        for (dial, secs) in [(Dial::default(), 4), (client, 16)] {
            let stream = connect_tcp(dial, "127.0.0.1", port).await.unwrap();
            let timeout = SockRef::from(&stream).tcp_user_timeout().unwrap();
            assert_eq!(timeout, Some(Duration::from_secs(secs)));
        }
    }

    #[test]
    fn requests_name_the_host_and_port_of_the_url() {
        for (url, origin) in [
            ("http://Etcd_1.example:2379/path", "http://etcd_1.example:2379/"),
            ("http://user:secret@10.0.0.1:80", "http://10.0.0.1:80/"),
            ("http://[::1]:2379", "http://[::1]:2379/"),
            ("unix:///run/client.sock", "http://localhost/"),
        ] {
            assert_eq!(target(url, || None).unwrap().origin().to_string(), origin);
        }
        assert_eq!(target("http://{host}:2379", || None).err(), Some("the host is invalid"));
    }

    #[test]
    fn urls_lead_to_sockets() {
        let place = |url: &str| match target(url, || None).map(|target| target.place) {
            Ok(Place::Tcp { host, port }) => format!("{host} {port}"),
            Ok(Place::Unix(path)) => path.display().to_string(),
            Err(reason) => reason.to_owned(),
        };
        assert_eq!(place("http://10.0.0.1:2380"), "10.0.0.1 2380");
        assert_eq!(place("http://[::1]:2380"), "::1 2380");
        assert_eq!(place("http://member.example:80"), "member.example 80");
        assert_eq!(place("unix:///run/peer.sock"), "/run/peer.sock");
        assert!(place("https://10.0.0.1:2380").contains("settings for TLS"));
        assert!(place("ftp://10.0.0.1:2380").contains("scheme"));
        assert!(place("10.0.0.1").contains("not a URL"));
    }
}
