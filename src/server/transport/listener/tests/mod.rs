mod authority_tests;

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::routing::{any, get};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kvorum_member::os::task;
use test_support::log::{SHUTDOWN_TIMED_OUT, TestLog};
use test_support::ports::free_port;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use url::Url;

use super::connection::raised;
use super::*;
use crate::tls::tests::TestCa;
use crate::tls::{RELOAD_CHECK_INTERVAL, Tls, TlsSettings, common_name};

/// Longer than any operation in these tests takes on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A listener that runs until this value is dropped or stopped.
struct Server {
    url: Url,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl Server {
    fn start(url: &str, tls: Option<Tls>, options: ServeOptions) -> Server {
        Server::serving(router(), url, tls, options)
    }

    fn serving(router: Router, url: &str, tls: Option<Tls>, options: ServeOptions) -> Server {
        let url = Url::parse(url).unwrap();
        let listener = Listener::bind(&url, tls, &SocketOptions::default()).unwrap();
        let url = listener.local_url().clone();
        let (stop, stopped) = oneshot::channel();
        let task = serve(listener, router, options, async {
            let _ = stopped.await;
        });
        Server { url, stop: Some(stop), task }
    }

    async fn tcp(&self) -> TcpStream {
        TcpStream::connect((Ipv4Addr::LOCALHOST, self.url.port().unwrap())).await.unwrap()
    }

    fn stop(&mut self) {
        let _ = self.stop.take().unwrap().send(());
    }
}

/// `/who` returns the connection, `/slow` never responds, and all other paths return the HTTP
/// version.
fn router() -> Router {
    Router::new()
        .route(
            "/who",
            get(|request: Request| async move {
                let connection = request.extensions().get::<Arc<Connection>>().unwrap();
                format!("{} {:?}", connection.tls, connection.peer_common_name)
            }),
        )
        .route("/slow", get(std::future::pending::<()>))
        .fallback(any(|request: Request| async move { format!("{:?}", request.version()) }))
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

fn request(path: &str) -> http::Request<Empty<Bytes>> {
    http::Request::get(format!("http://localhost{path}"))
        .header("host", "localhost")
        .body(Empty::new())
        .unwrap()
}

async fn body(response: http::Response<Incoming>) -> String {
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(bytes.to_vec()).unwrap()
}

async fn get_h1(io: impl Io, path: &str) -> hyper::Result<String> {
    let (mut client, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
    task::spawn(connection);
    Ok(body(client.send_request(request(path)).await?).await)
}

type H2Client = hyper::client::conn::http2::SendRequest<Empty<Bytes>>;

async fn connect_h2(io: impl Io) -> hyper::Result<H2Client> {
    let (client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(io)).await?;
    task::spawn(connection);
    Ok(client)
}

async fn get_h2(io: impl Io, path: &str) -> hyper::Result<String> {
    let mut client = connect_h2(io).await?;
    Ok(body(client.send_request(request(path)).await?).await)
}

/// A TLS client that trusts `ca` and uses the certificate `name`, if set.
fn tls_client(ca: &TestCa, name: Option<&str>, alpn: &[&[u8]]) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let mut config = match name {
        None => builder.with_no_client_auth(),
        Some(name) => {
            let chain = CertificateDer::from_pem_file(ca.path(&format!("{name}.pem"))).unwrap();
            let key = PrivateKeyDer::from_pem_file(ca.path(&format!("{name}.key"))).unwrap();
            builder.with_client_auth_cert(vec![chain], key).unwrap()
        }
    };
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
    TlsConnector::from(Arc::new(config))
}

type Secured = tokio_rustls::client::TlsStream<TcpStream>;

async fn secure(server: &Server, client: &TlsConnector) -> io::Result<Secured> {
    let name = ServerName::try_from("localhost").unwrap();
    client.connect(name, server.tcp().await).await
}

/// A gRPC client would see the date as metadata, which etcd does not send.
#[tokio::test]
async fn only_grpc_responses_have_no_date() {
    let server = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    let mut client = connect_h2(server.tcp().await).await.unwrap();
    for (kind, has_date) in [("application/json", true), ("application/grpc", false)] {
        let mut request = request("/");
        request.headers_mut().insert("content-type", kind.parse().unwrap());
        let response = client.send_request(request).await.unwrap();
        assert_eq!(response.headers().contains_key("date"), has_date, "{kind}");
    }
}

#[tokio::test]
async fn one_plain_port_speaks_both_versions_of_http() {
    let server = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    assert_eq!(get_h1(server.tcp().await, "/").await.unwrap(), "HTTP/1.1");
    assert_eq!(get_h2(server.tcp().await, "/").await.unwrap(), "HTTP/2.0");
    assert_eq!(get_h1(server.tcp().await, "/who").await.unwrap(), "false None");
}

#[tokio::test]
async fn the_protocol_is_told_however_the_bytes_are_cut() {
    let server = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    // "PUT" has the same first letter as the HTTP/2 preface.
    let request = b"PUT / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    for cut in [1, 2, 3, 20] {
        let mut stream = server.tcp().await;
        stream.set_nodelay(true).unwrap();
        stream.write_all(&request[..cut]).await.unwrap();
        tokio::task::yield_now().await;
        stream.write_all(&request[cut..]).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("HTTP/1.1"), "cut at {cut}: {answer}");
    }
}

#[tokio::test]
async fn a_unix_socket_is_served_and_its_file_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.sock");
    let url = format!("unix://{}", path.display());
    // A socket file of an earlier run.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    assert!(path.exists());

    let mut server = Server::start(&url, None, ServeOptions::default());
    let stream = UnixStream::connect(&path).await.unwrap();
    assert_eq!(get_h1(stream, "/").await.unwrap(), "HTTP/1.1");
    server.stop();
    timeout(WAIT_TIMEOUT, &mut server.task).await.unwrap().unwrap();
    assert!(!path.exists(), "the socket's file is left");
}

#[tokio::test]
async fn a_file_that_is_no_socket_is_not_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("precious");
    fs::write(&path, "data").unwrap();
    let url = Url::parse(&format!("unix://{}", path.display())).unwrap();
    let error = Listener::bind(&url, None, &SocketOptions::default()).unwrap_err();
    assert!(error.to_string().contains("is not a socket"), "{error}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "data");
}

#[test]
fn the_path_of_a_unix_url_may_be_relative() {
    for (url, path) in [
        ("unix:///run/a.sock", "/run/a.sock"),
        ("unix://a.sock", "a.sock"),
        ("unix://dir/a.sock", "dir/a.sock"),
        ("unix://localhost:2379", "localhost:2379"),
        ("unix:///run/my%20data/100%/%zz/a.sock", "/run/my data/100%/%zz/a.sock"),
        ("unix:///run/my data/Dönér.sock", "/run/my data/Dönér.sock"),
        ("unix://Dir/D%C3%B6n%c3%a9r.sock", "Dir/Dönér.sock"),
    ] {
        assert_eq!(unix_path(&Url::parse(url).unwrap()), Some(PathBuf::from(path)), "{url}");
    }
    assert_eq!(unix_path(&Url::parse("unix://").unwrap()), None);
}

#[tokio::test]
async fn what_cannot_be_bound_says_why() {
    let bind = |url: &str| {
        Listener::bind(&Url::parse(url).unwrap(), None, &SocketOptions::default())
            .expect_err("this cannot be bound")
            .to_string()
    };
    assert!(bind("https://127.0.0.1:0").contains("--cert-file"));
    assert!(bind("ftp://127.0.0.1:0").contains("scheme"));
    let taken = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    let text = bind(taken.url.as_str());
    assert!(text.contains(taken.url.as_str()) && text.contains("in use"), "{text}");
}

#[tokio::test]
async fn a_port_can_be_shared_when_asked_for() {
    let options = SocketOptions { reuse_port: true, ..SocketOptions::default() };
    let any = Url::parse("http://127.0.0.1:0").unwrap();
    let first = Listener::bind(&any, None, &options).unwrap();
    Listener::bind(first.local_url(), None, &options).expect("reuse-port on both");
    Listener::bind(first.local_url(), None, &SocketOptions::default()).unwrap_err();
}

#[tokio::test]
async fn one_tls_port_speaks_both_versions_of_http() {
    let ca = TestCa::new();
    ca.issue("server", "server");
    let tls = Tls::load(ca.settings("server")).unwrap();
    let server = Server::start("https://127.0.0.1:0", Some(tls), ServeOptions::default());

    let both: &[&[u8]] = &[b"h2", b"http/1.1"];
    let stream = secure(&server, &tls_client(&ca, None, both)).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]), "h2 is preferred");
    assert_eq!(get_h2(stream, "/").await.unwrap(), "HTTP/2.0");

    let stream = secure(&server, &tls_client(&ca, None, &[b"http/1.1"])).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    assert_eq!(get_h1(stream, "/").await.unwrap(), "HTTP/1.1");

    let stream = secure(&server, &tls_client(&ca, None, &[])).await.unwrap();
    assert_eq!(get_h1(stream, "/who").await.unwrap(), "true None");
}

#[tokio::test]
async fn a_trusted_ca_demands_a_certificate_it_signed() {
    let (ca, stranger) = (TestCa::new(), TestCa::new());
    ca.issue("server", "server");
    ca.issue("client", "kube-apiserver");
    stranger.issue("client", "kube-apiserver");
    let settings =
        TlsSettings { trusted_ca_file: Some(ca.path("ca.pem")), ..ca.settings("server") };
    let tls = Tls::load(settings).unwrap();
    let server = Server::start("https://127.0.0.1:0", Some(tls), ServeOptions::default());

    let stream = secure(&server, &tls_client(&ca, Some("client"), &[b"h2"])).await.unwrap();
    assert_eq!(get_h2(stream, "/who").await.unwrap(), "true Some(\"kube-apiserver\")");

    // With TLS 1.3 the client detects only on a read that it was refused.
    let stream = secure(&server, &tls_client(&ca, None, &[b"http/1.1"])).await.unwrap();
    get_h1(stream, "/").await.expect_err("no certificate");

    let mut trusting = RootCertStore::empty();
    trusting.add(CertificateDer::from_pem_slice(ca.pem().as_bytes()).unwrap()).unwrap();
    let chain = CertificateDer::from_pem_file(stranger.path("client.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(stranger.path("client.key")).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(trusting)
        .with_client_auth_cert(vec![chain], key)
        .unwrap();
    let stream = secure(&server, &TlsConnector::from(Arc::new(config))).await.unwrap();
    get_h1(stream, "/").await.expect_err("a stranger's certificate");
}

#[tokio::test]
async fn http_on_a_tls_port_is_told_so() {
    let ca = TestCa::new();
    ca.issue("server", "server");
    let tls = Tls::load(ca.settings("server")).unwrap();
    let server = Server::start("https://127.0.0.1:0", Some(tls), ServeOptions::default());
    let mut stream = server.tcp().await;
    stream.write_all(b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert_eq!(
        answer,
        "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n"
    );
}

#[tokio::test]
async fn tls_on_a_plain_port_is_closed() {
    let ca = TestCa::new();
    let server = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    let client = tls_client(&ca, None, &[]);
    timeout(WAIT_TIMEOUT, secure(&server, &client))
        .await
        .unwrap()
        .expect_err("nobody speaks TLS there");
}

/// Returns the server certificate of a new connection.
async fn shown(server: &Server, client: &TlsConnector) -> Option<Vec<u8>> {
    let stream = secure(server, client).await.ok()?;
    Some(stream.get_ref().1.peer_certificates()?.first()?.to_vec())
}

#[tokio::test]
async fn changed_files_are_used_and_broken_ones_are_not() {
    let ca = TestCa::new();
    ca.issue("server", "one");
    ca.issue("client", "client");
    let settings =
        TlsSettings { trusted_ca_file: Some(ca.path("ca.pem")), ..ca.settings("server") };
    let tls = Tls::load(settings).unwrap();
    let server = Server::start("https://127.0.0.1:0", Some(tls.clone()), ServeOptions::default());
    let client = tls_client(&ca, Some("client"), &[b"http/1.1"]);
    let first = shown(&server, &client).await.unwrap();
    let mut old =
        connect_h2(secure(&server, &tls_client(&ca, Some("client"), &[b"h2"])).await.unwrap())
            .await
            .unwrap();

    // The new key is invalid, so the old files stay in use.
    fs::write(ca.path("server.key"), "no key").unwrap();
    tokio::time::sleep(RELOAD_CHECK_INTERVAL).await;
    assert_eq!(shown(&server, &client).await.as_ref(), Some(&first));

    // The files are valid again, with another name.
    ca.issue("server", "two");
    let second = timeout(WAIT_TIMEOUT, async {
        loop {
            match shown(&server, &client).await {
                Some(certificate) if certificate != first => break certificate,
                _ => tokio::time::sleep(RELOAD_CHECK_INTERVAL / 10).await,
            }
        }
    })
    .await
    .expect("the new certificate in time");
    assert_eq!(common_name(&second).as_deref(), Some("two"));
    let response = old.send_request(request("/who")).await.unwrap();
    assert_eq!(body(response).await, "true Some(\"client\")", "what was up stays up");

    // With another CA the client's certificate is no longer valid.
    fs::write(ca.path("ca.pem"), TestCa::new().pem()).unwrap();
    timeout(WAIT_TIMEOUT, async {
        loop {
            let stream = secure(&server, &client).await.unwrap();
            if get_h1(stream, "/").await.is_err() {
                break;
            }
            tokio::time::sleep(RELOAD_CHECK_INTERVAL / 10).await;
        }
    })
    .await
    .expect("the new CA in time");
}

#[tokio::test]
async fn shutdown_lets_requests_finish_and_says_goaway() {
    let (release, released) = watch::channel(false);
    let (entered, mut has_entered) = watch::channel(false);
    let router = Router::new().route(
        "/wait",
        get(move || async move {
            let _ = entered.send(true);
            raised(&mut released.clone()).await;
            "done"
        }),
    );
    // No other test may listen on this port after the server has closed it.
    let port = free_port();
    let options = ServeOptions { drain_timeout: 2 * WAIT_TIMEOUT, ..ServeOptions::default() };
    let mut server = Server::serving(router, &format!("http://127.0.0.1:{port}"), None, options);
    let mut client = connect_h2(server.tcp().await).await.unwrap();
    let waiting = task::spawn(client.send_request(request("/wait")));
    has_entered.wait_for(|entered| *entered).await.unwrap();
    server.stop();
    // After the GOAWAY, the client can send no new requests on this connection and cannot open
    // another one.
    timeout(WAIT_TIMEOUT, async { while client.send_request(request("/")).await.is_ok() {} })
        .await
        .unwrap();
    // A process that another test starts keeps the socket open until it calls exec.
    let refused = async {
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(WAIT_TIMEOUT, refused).await.expect("the port is closed");
    assert!(!server.task.is_finished(), "a request is still under way");

    release.send(true).unwrap();
    let response = timeout(WAIT_TIMEOUT, waiting).await.unwrap().unwrap().unwrap();
    assert_eq!(body(response).await, "done");
    timeout(WAIT_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn shutdown_drops_requests_that_do_not_end() {
    let log = TestLog::capture();
    let options =
        ServeOptions { drain_timeout: Duration::from_millis(50), ..ServeOptions::default() };
    let mut server = Server::start("http://127.0.0.1:0", None, options);
    let mut client = connect_h2(server.tcp().await).await.unwrap();
    client.send_request(request("/")).await.unwrap();
    let stuck = task::spawn(client.send_request(request("/slow")));
    server.stop();
    timeout(WAIT_TIMEOUT, &mut server.task).await.unwrap().unwrap();
    timeout(WAIT_TIMEOUT, stuck).await.unwrap().unwrap().expect_err("dropped");
    // Other tests rely on this text: they assert that a server has not logged it.
    assert!(log.text().contains(SHUTDOWN_TIMED_OUT), "{}", log.text());
}

#[tokio::test]
async fn connections_beyond_the_limit_wait_for_their_turn() {
    let options = ServeOptions { max_connections: 1, ..ServeOptions::default() };
    let server = Server::start("http://127.0.0.1:0", None, options);
    let mut first = connect_h2(server.tcp().await).await.unwrap();
    first.send_request(request("/")).await.unwrap();
    let second = server.tcp().await;
    let waiting = task::spawn(async move { get_h1(second, "/").await });
    // The first connection continues to work.
    for _ in 0..10 {
        first.send_request(request("/")).await.unwrap();
    }
    assert!(!waiting.is_finished(), "more connections than allowed");
    drop(first);
    let answer = timeout(WAIT_TIMEOUT, waiting).await.unwrap().unwrap();
    assert_eq!(answer.unwrap(), "HTTP/1.1");
}

// macOS refuses to shut down a listening socket.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_warning_about_the_limit_does_not_hide_one_about_accepting() {
    use std::net::Shutdown;

    use socket2::SockRef;

    use super::socket::Socket;

    let log = TestLog::capture();
    let logged = async |text: &str| {
        while !log.text().contains(text) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let url = Url::parse("http://127.0.0.1:0").unwrap();
    let listener = Listener::bind(&url, None, &SocketOptions::default()).unwrap();
    let Socket::Tcp(socket) = &listener.socket else { panic!("not a TCP socket") };
    let socket = SockRef::from(&**socket).try_clone().unwrap();
    let url = listener.local_url().clone();
    let options = ServeOptions { max_connections: 1, ..ServeOptions::default() };
    let task = serve(listener, router(), options, std::future::pending());
    let server = Server { url, stop: None, task };

    let only = server.tcp().await;
    timeout(WAIT_TIMEOUT, logged("connection limit reached")).await.unwrap();
    drop(only);
    // Each `accept` fails from here on.
    socket.shutdown(Shutdown::Both).unwrap();
    // On the paused clock, a busy machine cannot use up the time limit. The interval between warnings is real time.
    tokio::time::pause();
    timeout(WARN_INTERVAL / 2, logged("cannot accept connections")).await.unwrap();
    server.task.abort();
}

// etcd GHSA-6vch: a client that never completes its TLS handshake held its connection.
#[tokio::test]
async fn a_client_that_says_nothing_is_closed() {
    let options = ServeOptions {
        header_read_timeout: Duration::from_millis(50),
        handshake_timeout: Duration::from_millis(50),
        ..ServeOptions::default()
    };
    let ca = TestCa::new();
    ca.issue("server", "server");
    let tls = Tls::load(ca.settings("server")).unwrap();
    let plain = Server::start("http://127.0.0.1:0", None, options.clone());
    let secured = Server::start("https://127.0.0.1:0", Some(tls), options);
    for (server, sent) in [
        (&plain, &b""[..]),
        (&plain, b"PRI * HTTP"),
        (&plain, b"GET / HTTP/1.1\r\nhost:"),
        (&secured, b""),
        (&secured, b"\x16\x03"),
    ] {
        let mut stream = server.tcp().await;
        stream.write_all(sent).await.unwrap();
        let mut rest = Vec::new();
        let closed = timeout(WAIT_TIMEOUT, stream.read_to_end(&mut rest)).await;
        closed.expect("the server closes it").unwrap();
    }
}

#[tokio::test]
async fn a_handler_that_panics_takes_one_connection_and_no_more() {
    async fn panicking() {
        panic!("on purpose");
    }
    let router = Router::new().route("/panic", get(panicking)).route("/", get(|| async { "up" }));
    let server = Server::serving(router, "http://127.0.0.1:0", None, ServeOptions::default());
    get_h1(server.tcp().await, "/panic").await.expect_err("the connection ends");
    assert_eq!(get_h1(server.tcp().await, "/").await.unwrap(), "up");
}

#[tokio::test]
async fn many_streams_and_many_resets_do_not_close_a_connection() {
    let server = Server::start("http://127.0.0.1:0", None, ServeOptions::default());
    let mut client = connect_h2(server.tcp().await).await.unwrap();
    // Many more than hyper's limit of 200 streams and h2's limits of 20 and 1024 resets.
    for _ in 0..3 {
        let mut calls: Vec<_> =
            (0..600).map(|_| Box::pin(client.send_request(request("/slow")))).collect();
        for call in &mut calls {
            let nothing = timeout(Duration::ZERO, call).await;
            assert!(nothing.is_err(), "it never answers");
        }
        drop(calls);
        let response = client.send_request(request("/")).await.unwrap();
        assert_eq!(body(response).await, "HTTP/2.0");
    }
}

/// etcd's gRPC server accepts 16 MiB, and its HTTP server 1 MiB.
#[tokio::test]
async fn a_request_that_is_answered_before_its_body_is_not_reset() {
    let server =
        Server::serving(Router::new(), "http://127.0.0.1:0", None, ServeOptions::default());
    let (mut client, mut connection) = h2::client::handshake(server.tcp().await).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    task::spawn(connection);
    let began = std::time::Instant::now();
    let post = http::Request::post("http://localhost/unknown").body(()).unwrap();
    let (response, mut body) = client.send_request(post, false).unwrap();
    assert_eq!(response.await.unwrap().status(), 404);
    // A reset would arrive before the answer to this.
    pings.ping(h2::Ping::opaque()).await.unwrap();
    let sent = body.send_data(Bytes::from("{}"), true);
    assert!(sent.is_ok() || began.elapsed() >= unread::UNREAD_FOR, "{sent:?}");
}

#[tokio::test]
async fn headers_may_be_as_large_as_with_etcd() {
    let router = Router::new().fallback(any(|request: Request| async move {
        let sum: usize = request.headers().values().map(http::HeaderValue::len).sum();
        sum.to_string()
    }));
    let server = Server::serving(router, "http://127.0.0.1:0", None, ServeOptions::default());
    let with = |count: usize, bytes: usize| {
        let mut request = request("/");
        request.headers_mut().clear();
        for at in 0..count {
            let name = http::HeaderName::from_bytes(format!("x-{at}").as_bytes()).unwrap();
            let value = http::HeaderValue::from_bytes(&vec![b'v'; bytes]).unwrap();
            request.headers_mut().insert(name, value);
        }
        request
    };
    let mut client = connect_h2(server.tcp().await).await.unwrap();
    for (count, bytes) in [(1, 20_000), (20_000, 10), (200, 60_000)] {
        let response = client.send_request(with(count, bytes)).await.unwrap();
        assert_eq!(response.status(), http::StatusCode::OK, "{count} of {bytes} bytes");
        assert_eq!(body(response).await, (count * bytes).to_string());
    }
    for (count, bytes) in [(1, 1_000_000), (4000, 200)] {
        let io = TokioIo::new(server.tcp().await);
        let (mut client, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        task::spawn(connection);
        let response = client.send_request(with(count, bytes)).await.unwrap();
        assert_eq!(response.status(), http::StatusCode::OK, "{count} of {bytes} bytes");
        assert_eq!(body(response).await, (count * bytes).to_string());
    }
}

#[tokio::test]
async fn large_replies_arrive_whole() {
    let large = Bytes::from(vec![7; 32 * 1024 * 1024]);
    let reply = large.clone();
    let router = Router::new().route("/", get(move || async move { Body::from(reply) }));
    let server = Server::serving(router, "http://127.0.0.1:0", None, ServeOptions::default());
    let mut client = connect_h2(server.tcp().await).await.unwrap();
    let response = client.send_request(request("/")).await.unwrap();
    let body = timeout(WAIT_TIMEOUT, response.into_body().collect()).await.unwrap().unwrap();
    assert_eq!(body.to_bytes(), large);
}

/// Like `nc -N`.
#[tokio::test]
async fn a_client_that_closes_its_side_is_answered() {
    const LARGE: usize = 8 << 20;
    let router =
        Router::new().route("/large", get(|| async { vec![7; LARGE] })).fallback(|| async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            "late"
        });
    let server = Server::serving(router, "http://127.0.0.1:0", None, ServeOptions::default());
    let ask = async |request: &str| {
        let mut stream = server.tcp().await;
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut answer = Vec::new();
        timeout(WAIT_TIMEOUT, stream.read_to_end(&mut answer)).await.unwrap().unwrap();
        answer
    };
    for version in ["1.0", "1.1"] {
        let answer = ask(&format!("GET / HTTP/{version}\r\nhost: a\r\n\r\n")).await;
        assert!(answer.ends_with(b"late"), "{}", String::from_utf8_lossy(&answer));
        let answer = ask(&format!("GET /large HTTP/{version}\r\nhost: a\r\n\r\n")).await;
        assert!(answer.len() > LARGE, "{}", answer.len());
    }
    let both = "GET / HTTP/1.1\r\nhost: a\r\n\r\nGET / HTTP/1.1\r\nhost: a\r\n\r\n";
    let answer = String::from_utf8(ask(both).await).unwrap();
    assert_eq!(answer.matches("late").count(), 2, "{answer}");
}

#[tokio::test]
async fn all_addresses_are_those_of_both_families() {
    let has_ipv6 = std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    // With port 0, another test could have the same port in the other family.
    for (host, takes_ipv4, takes_ipv6) in [
        ("0.0.0.0", true, has_ipv6),
        ("127.0.0.1", true, false),
        ("[::]", true, true),
        ("[::1]", false, true),
    ] {
        let port = free_port();
        let url = format!("http://{host}:{port}");
        if url.contains('[') && !has_ipv6 {
            eprintln!("skipping {url}: this machine has no IPv6");
            continue;
        }
        let router = Router::new().fallback(|request: Request| async move {
            request.extensions().get::<Arc<Connection>>().unwrap().remote.unwrap().ip().to_string()
        });
        let _server = Server::serving(router, &url, None, ServeOptions::default());
        let addresses: [(std::net::IpAddr, bool); 2] =
            [(Ipv4Addr::LOCALHOST.into(), takes_ipv4), (Ipv6Addr::LOCALHOST.into(), takes_ipv6)];
        for (address, is_served) in addresses {
            match TcpStream::connect((address, port)).await {
                Ok(stream) => {
                    assert!(is_served, "{url} {address}");
                    assert_eq!(get_h1(stream, "/").await.unwrap(), address.to_string(), "{url}");
                }
                Err(error) => assert!(!is_served, "{url} {address}: {error}"),
            }
        }
    }
    let options = SocketOptions { ipv4_only: true, ..SocketOptions::default() };
    let port = free_port();
    let url = Url::parse(&format!("http://0.0.0.0:{port}")).unwrap();
    let _listener = Listener::bind(&url, None, &options).unwrap();
    assert!(TcpStream::connect((Ipv6Addr::LOCALHOST, port)).await.is_err());
    // A port that is in use for IPv6 can still be free for IPv4.
    if has_ipv6 {
        let taken = std::net::TcpListener::bind((Ipv6Addr::LOCALHOST, free_port())).unwrap();
        let url = format!("http://0.0.0.0:{}", taken.local_addr().unwrap().port());
        let server = Server::start(&url, None, ServeOptions::default());
        assert_eq!(get_h1(server.tcp().await, "/").await.unwrap(), "HTTP/1.1");
    }
}

#[tokio::test]
async fn one_socket_serves_clients_with_and_without_tls() {
    let ca = TestCa::new();
    ca.issue("server", "server");
    let tls = Tls::load(ca.settings("server")).unwrap();
    let url = Url::parse("http://127.0.0.1:0").unwrap();
    let mut listener = Listener::bind(&url, None, &SocketOptions::default()).unwrap();
    listener.serve_both(tls);
    let url = listener.local_url().clone();
    let task = serve(listener, router(), ServeOptions::default(), std::future::pending());
    let server = Server { url, stop: None, task };
    assert_eq!(get_h1(server.tcp().await, "/who").await.unwrap(), "false None");
    assert_eq!(get_h2(server.tcp().await, "/").await.unwrap(), "HTTP/2.0");
    let both: &[&[u8]] = &[b"h2", b"http/1.1"];
    let stream = secure(&server, &tls_client(&ca, None, both)).await.unwrap();
    assert_eq!(get_h2(stream, "/who").await.unwrap(), "true None");
    let stream = secure(&server, &tls_client(&ca, None, &[])).await.unwrap();
    assert_eq!(get_h1(stream, "/").await.unwrap(), "HTTP/1.1");
}

/// An HTTP/2 client that can send pings and has called `/slow`.
async fn pinging(io: impl Io) -> (h2::PingPong, JoinHandle<Result<(), h2::Error>>) {
    let (mut client, mut connection) = h2::client::handshake(io).await.unwrap();
    let ping_pong = connection.ping_pong().unwrap();
    let connection = task::spawn(connection);
    let request = http::Request::get("http://localhost/slow").body(()).unwrap();
    let (answer, _) = client.send_request(request, true).unwrap();
    // The connection stays open as long as its client exists.
    task::spawn(async move { drop((answer.await, client)) });
    (ping_pong, connection)
}

#[tokio::test]
async fn a_client_that_pings_too_often_is_told_so() {
    let options = ServeOptions {
        min_ping_interval: Some(Duration::from_secs(3600)),
        ..ServeOptions::default()
    };
    let ca = TestCa::new();
    ca.issue("server", "server");
    let tls = Tls::load(ca.settings("server")).unwrap();
    let server = Server::start("http://127.0.0.1:0", None, options.clone());
    let (mut ping_pong, connection) = pinging(server.tcp().await).await;
    for _ in 0..3 {
        ping_pong.ping(h2::Ping::opaque()).await.unwrap();
    }
    ping_pong.ping(h2::Ping::opaque()).await.expect_err("too many");
    let error = timeout(WAIT_TIMEOUT, connection).await.unwrap().unwrap().unwrap_err();
    assert!(error.is_go_away() && error.is_remote(), "{error:?}");
    assert_eq!(error.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
    assert!(format!("{error:?}").contains("too_many_pings"), "{error:?}");

    // This setting does not apply to TLS, which has its own.
    let server = Server::start("https://127.0.0.1:0", Some(tls), options);
    let stream = secure(&server, &tls_client(&ca, None, &[b"h2"])).await.unwrap();
    let (mut ping_pong, _connection) = pinging(stream).await;
    for _ in 0..100 {
        ping_pong.ping(h2::Ping::opaque()).await.unwrap();
    }
}

/// Go's client measures the bandwidth in this way: it sends a ping for some of the data that it
/// receives.
#[tokio::test]
async fn pings_of_a_client_that_is_sent_data_are_no_trouble() {
    let options = ServeOptions {
        min_ping_interval: Some(Duration::from_secs(3600)),
        ..ServeOptions::default()
    };
    let server = Server::start("http://127.0.0.1:0", None, options);
    let (mut client, mut connection) = h2::client::handshake(server.tcp().await).await.unwrap();
    let mut ping_pong = connection.ping_pong().unwrap();
    task::spawn(connection);
    for _ in 0..100 {
        let request = http::Request::get("http://localhost/").body(()).unwrap();
        let (answer, _) = client.send_request(request, true).unwrap();
        answer.await.unwrap();
        ping_pong.ping(h2::Ping::opaque()).await.unwrap();
        ping_pong.ping(h2::Ping::opaque()).await.unwrap();
    }
}

#[test]
fn the_default_leaves_descriptors_for_the_server_itself() {
    let options = ServeOptions::default();
    let limit = getrlimit(Resource::Nofile).current.unwrap();
    assert!(u64::try_from(options.max_connections).unwrap() < limit);
}
