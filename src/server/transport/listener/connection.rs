//! Serves one connection: the TLS handshake, the detection of the protocol, and HTTP.
//!
//! - The client's first bytes select the protocol, not ALPN.
//! - An error ends one connection and affects no other.
//! - On a shutdown or a [drain](super::drain), a connection finishes its active requests and accepts no others.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Response;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::field;

use super::super::counted::ReceivedBytes;
use super::super::gather::Gather;
use super::super::half_closed::{Answering, HalfClosed};
use super::super::keepalive::{self, LATE_PING_FACTOR};
use super::calls::Executor;
use super::drain::Drain;
use super::rejections::Rejections;
use super::routes::{LaterRoutes, Routes, replaced};
use super::sniffed::Sniffed;
use super::socket::{Addresses, Io, Security};
use super::{Connection, NextProtocol, ServeOptions};
use crate::tls::{self, Outcome, Refusal};
use crate::transport::http2::frames::Frames;
use crate::transport::http2::pings::Pings;
use crate::transport::http2::windows::connection_window_bytes;

/// The first byte of a TLS connection: the type of a handshake record.
const TLS_HANDSHAKE: u8 = 0x16;
/// The response to an HTTP request on a TLS port. The text is the same as in Go.
const PLAINTEXT_REFUSAL: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
/// Limits for reading the rest of a refused request. If a socket is closed with unread data, the
/// client may not receive the response.
const REFUSAL_LINGER: Duration = Duration::from_secs(1);
const REFUSAL_LINGER_BYTES: u64 = 64 * 1024;
/// Limit for the addresses, and for the DNS names, of a rejected certificate in the log.
const LOGGED_NAMES_MAX: usize = 32;

/// Limit of streams per connection that were reset before they were accepted. Above it, the
/// connection is closed. Clients that cancel many calls at once would exceed the library's default
/// of 20.
/// etcd has no limit without TLS; with TLS it allows 10,000 unread control frames
/// (`maxQueuedControlFrames`).
const MAX_PENDING_RESET_STREAMS: usize = 10_000;
/// Limit of streams that the server has reset because of errors of the client, over the whole life of
/// a connection. Above it, the connection is closed, so that a client cannot cause such work forever.
/// Correct clients cause some too, for example with calls beyond `--max-concurrent-streams`, and their
/// connections can last for months. So the library's default of 1024 is too low.
pub(crate) const MAX_ERROR_RESETS: usize = 100_000;
/// Size limit for the headers of a call, in bytes as HTTP/2 counts them. It is the same as in
/// grpc-go. The library's default is 16 KiB.
/// With TLS, etcd uses Go's `net/http`, whose limit is 1 MiB.
pub(crate) const HEADER_LIST_BYTES_MAX: u32 = 16 << 20;
/// Size limit for the request line and the headers in HTTP/1.1, in bytes. It is the same as in Go's
/// `net/http`.
const HTTP1_HEAD_BYTES_MAX: usize = (1 << 20) + 4096;
/// Limit of the number of headers in HTTP/1.1. Go has no such limit. Here every request reserves 64
/// bytes of memory for each possible header.
const HTTP1_HEADERS_MAX: usize = 4096;
/// Bytes of a response that are buffered per stream before its producer must wait. Lists can have
/// tens of megabytes, and a larger buffer causes fewer wake-ups.
const SEND_BUFFER_BYTES: usize = 1024 * 1024;

/// State that all connections of a listener share.
pub(super) struct ListenerState {
    routes: Routes,
    /// See [`run_until_replaced`](super::run_until_replaced).
    later: Option<LaterRoutes>,
    pub(super) options: ServeOptions,
    stopped: watch::Receiver<bool>,
    kept_out: Mutex<Rejections>,
}

impl ListenerState {
    pub(super) fn new(
        routes: Routes,
        later: Option<LaterRoutes>,
        options: ServeOptions,
        stopped: watch::Receiver<bool>,
    ) -> ListenerState {
        ListenerState { routes, later, options, stopped, kept_out: Mutex::default() }
    }

    /// Serves a connection until it closes. Errors affect only this client.
    pub(super) async fn connection(
        &self,
        stream: Box<dyn Io>,
        addresses: Addresses,
        security: Security,
    ) {
        let mut stopped = self.stopped.clone();
        let is_peer =
            matches!(&security, Security::Tls(tls) | Security::Both(tls) if tls.is_for_peers());
        let mut handshake = None;
        let opened = tokio::select! {
            // There are no active requests yet, so a shutdown need not wait.
            () = raised(&mut stopped) => return,
            opened = self.open(stream, addresses, security, &mut handshake) => opened,
        };
        let remote = addresses.remote;
        match (opened, handshake) {
            (Ok(None), _) => {}
            (Ok(Some((stream, http2, connection))), _) => {
                let routes = tokio::select! {
                    biased;
                    routes = self.routes(http2) => routes,
                    () = raised(&mut stopped) => None,
                };
                if let Some(routes) = routes {
                    self.requests(stream, http2, connection, routes).await;
                }
            }
            (Err(error), Some(handshake)) if is_kept_out(&error) => {
                self.log_rejection(is_peer, remote, &handshake, &error);
            }
            (Err(error), _) => {
                tracing::debug!(remote = remote.map(field::display), %error, "rejected connection")
            }
        }
    }

    /// The routes of a new connection; `None` if it has waited for them in vain.
    async fn routes(&self, http2: bool) -> Option<Routes> {
        let Some(later) = &self.later else { return Some(self.routes.clone()) };
        if !http2 && later.borrow().is_none() {
            return Some(self.routes.clone());
        }
        // Nothing reads from the connection meanwhile, so its client may be gone.
        timeout(self.options.header_read_timeout, replaced(later.clone())).await.ok()?
    }

    /// Warns about a failed handshake with etcd's message and fields, which scripts look for.
    fn log_rejection(
        &self,
        is_peer: bool,
        remote: Option<SocketAddr>,
        handshake: &Outcome,
        error: &io::Error,
    ) {
        let refusal = error.get_ref().and_then(|error| error.downcast_ref::<Refusal>());
        let subject = refusal.map(|refusal| refusal.subject.as_str());
        let reason = format!("{}: {error}", subject.unwrap_or_default());
        let Some(omitted) = self.kept_out.lock().count(&reason, Instant::now()) else { return };
        let ip_addresses = refusal.map(|refusal| {
            refusal.ip_addresses.iter().take(LOGGED_NAMES_MAX).map(ToString::to_string).collect()
        });
        let dns_names =
            refusal.map(|refusal| refusal.dns_names.iter().take(LOGGED_NAMES_MAX).collect());
        let endpoint = if is_peer { "peer" } else { "client" };
        tracing::warn!(
            subject,
            "remote-addr" = remote.map(field::display),
            "server-name" = handshake.server_name.get().map_or("", String::as_str),
            "ip-addresses" = ip_addresses.map(field::debug::<Vec<String>>),
            "dns-names" = dns_names.map(field::debug::<Vec<&String>>),
            omitted = (omitted > 0).then_some(omitted),
            %error,
            fix = "check the certificates and CA files of both sides",
            "rejected connection on {endpoint} endpoint"
        );
    }

    /// Does the TLS handshake, if required, and detects the protocol from the client's first bytes,
    /// not from ALPN. Returns `None` if the client disconnected or was refused. Sets `began` if there is
    /// a handshake.
    async fn open(
        &self,
        stream: Box<dyn Io>,
        addresses: Addresses,
        security: Security,
        began: &mut Option<Arc<Outcome>>,
    ) -> io::Result<Option<(Box<dyn Io>, bool, Connection)>> {
        let Addresses { remote, local } = addresses;
        let mut stream = Sniffed::new(stream);
        let header_read_timeout = self.options.header_read_timeout;
        let tls = match security {
            Security::Plain => None,
            Security::Tls(tls) => Some(tls),
            Security::Both(tls) => {
                timeout(header_read_timeout, stream.sniff()).await??;
                matches!(stream.seen(), [TLS_HANDSHAKE, ..]).then_some(tls)
            }
        };
        let Some(tls) = tls else {
            let http2 = timeout(header_read_timeout, stream.is_http2()).await??;
            let plain = !matches!(stream.seen(), [] | [TLS_HANDSHAKE, ..]);
            let connection =
                Connection { remote, local, tls: false, peer_common_name: None, is_member: false };
            let stream: Box<dyn Io> = Box::new(stream);
            return Ok(plain.then_some((stream, http2, connection)));
        };
        let (config, outcome) = tls.handshake().await;
        *began = Some(Arc::clone(&outcome));
        let handshake = async {
            if stream.seen().is_empty() {
                stream.sniff().await?;
            }
            match stream.seen() {
                [TLS_HANDSHAKE, ..] => {}
                // An HTTP method, so the client sent an HTTP request without TLS.
                [b'A'..=b'Z', ..] => return refuse_plaintext(stream).await.map(|()| None),
                _ => return Ok(None),
            }
            match tls::accept(config, stream).await {
                Ok(stream) => Ok(Some(stream)),
                Err((error, stream)) => {
                    if is_kept_out(&error) {
                        linger(stream).await;
                    }
                    Err(outcome.refusal().map_or(error, kept_out))
                }
            }
        };
        let Some(stream) = timeout(self.options.handshake_timeout, handshake).await?? else {
            return Ok(None);
        };
        if let Some(remote) = remote
            && let Err(refusal) = tls.check_address(remote.ip(), &outcome).await
        {
            linger(stream).await;
            return Err(kept_out(refusal));
        }
        let peer_common_name = outcome.common_name();
        let is_member = tls.is_member(&outcome).await;
        let connection = Connection { remote, local, tls: true, peer_common_name, is_member };
        let mut stream = Sniffed::new(stream);
        let http2 = timeout(header_read_timeout, stream.is_http2()).await??;
        let any = !stream.seen().is_empty();
        let stream: Box<dyn Io> = Box::new(stream);
        Ok(any.then_some((stream, http2, connection)))
    }

    async fn requests(
        &self,
        stream: Box<dyn Io>,
        http2: bool,
        connection: Connection,
        routes: Routes,
    ) {
        let executor = Executor::new(routes.spin.clone());
        let builder = builder(&self.options, executor.clone());
        let min_ping_interval = if connection.tls {
            self.options.min_ping_interval_tls
        } else {
            self.options.min_ping_interval
        };
        let pings = min_ping_interval.map(|interval| Pings::new(interval, connection.remote));
        let connection = Arc::new(connection);
        let draining = routes.draining.clone();
        let ServeOptions { watches_progress, keepalive_interval, keepalive_timeout, .. } =
            self.options;
        let received = (http2 && watches_progress).then(ReceivedBytes::default);
        let stream: Box<dyn Io> = match &received {
            Some(received) => {
                let counted = received.of(stream);
                Box::new(keepalive::watched(counted, keepalive_interval, keepalive_timeout))
            }
            None => stream,
        };
        // Handlers find the connection in the extensions of their request.
        let answer = move |mut request: http::Request<Incoming>| {
            request.extensions_mut().insert(Arc::clone(&connection));
            if let Some(received) = &received {
                request.extensions_mut().insert(received.clone());
            }
            routes.call(request)
        };
        if http2 {
            let stream = Gather::for_http2(Frames::new(stream, pings));
            let announced = executor.clone();
            let (drain, must_close) = Drain::admit(draining).await;
            let service = service_fn(move |request: http::Request<Incoming>| {
                announced.announce(request.uri().path());
                let drain = drain.clone();
                answer(request).map(move |Ok(response)| drain.redirect(response))
            });
            executor.run(pin!(self.serve(builder.http2_only(), stream, service, must_close))).await;
        } else {
            let answering = Answering::default();
            let stream = Gather::new(HalfClosed::new(stream, answering.clone()));
            let next = NextProtocol::default();
            let offered = next.clone();
            let service = service_fn(move |mut request: http::Request<Incoming>| {
                request.extensions_mut().insert(offered.clone());
                request.extensions_mut().insert(answering.clone());
                let (begun, answer) = (answering.begin(), answer(request));
                async move {
                    let response = answer.await;
                    response.map(|response| begun.answer(response))
                }
            });
            self.serve(builder.http1_only(), stream, service, pending()).await;
            next.run().await;
        }
    }

    /// Accepts requests until the listener stops or `must_close` completes, and then finishes the active ones.
    async fn serve<S, R>(
        &self,
        builder: auto::Builder<Executor>,
        stream: S,
        service: R,
        must_close: impl Future<Output = ()>,
    ) where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        R: Service<http::Request<Incoming>, Response = Response>,
        R: Send + 'static,
        R::Error: std::error::Error + Send + Sync + 'static,
        R::Future: Send + 'static,
    {
        let mut serving =
            pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let mut stopped = self.stopped.clone();
        let closing = async {
            tokio::select! {
                () = raised(&mut stopped) => {}
                () = must_close => {}
            }
        };
        // Each poll of `closing` takes a lock that connections share. The set polls it only after a change.
        let mut stop = FuturesUnordered::from_iter([closing]);
        let ended = tokio::select! {
            // The GOAWAY must precede the refusal of a call, so that the retry does not use this connection.
            biased;
            _ = stop.next() => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
            ended = serving.as_mut() => ended,
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "connection ended");
        }
    }
}

fn builder(options: &ServeOptions, executor: Executor) -> auto::Builder<Executor> {
    let mut builder = auto::Builder::new(executor).title_case_headers(true);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_read_timeout)
        .max_buf_size(HTTP1_HEAD_BYTES_MAX)
        .max_headers(HTTP1_HEADERS_MAX);
    let interval = options.keepalive_interval;
    let factor = if options.watches_progress { LATE_PING_FACTOR } else { 1 };
    builder
        .http2()
        // `Routes` adds the date, except to gRPC responses. These have none in etcd.
        .auto_date_header(false)
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.max_concurrent_streams)
        .max_frame_size(options.frame_bytes_max)
        .max_pending_accept_reset_streams(MAX_PENDING_RESET_STREAMS)
        .max_local_error_reset_streams(Some(MAX_ERROR_RESETS))
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .initial_stream_window_size(options.stream_window_bytes)
        .initial_connection_window_size(connection_window_bytes(options.stream_window_bytes))
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval((!interval.is_zero()).then_some(interval))
        .keep_alive_timeout(options.keepalive_timeout * factor);
    builder
}

fn kept_out(refusal: Refusal) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, refusal)
}

/// Whether a TLS handshake failed because one side rejected the other's certificate or cipher
/// suites. Other errors mean that the client disconnected or does not use TLS.
fn is_kept_out(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData)
}

/// Waits until the listener stops.
pub(super) async fn raised(stopped: &mut watch::Receiver<bool>) {
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

async fn refuse_plaintext(mut stream: Sniffed<Box<dyn Io>>) -> io::Result<()> {
    stream.write_all(PLAINTEXT_REFUSAL).await?;
    linger(stream).await;
    Ok(())
}

/// Closes a connection so that the client receives what was sent last: the reason why it is refused.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // The connection is closed in any case.
    let _ = stream.shutdown().await;
    let (mut rest, mut sink) = (stream.take(REFUSAL_LINGER_BYTES), tokio::io::sink());
    let _ = timeout(REFUSAL_LINGER, tokio::io::copy(&mut rest, &mut sink)).await;
}
