//! HTTP/2 connections without a socket: to a server in the same process, or inside another connection.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use kvorum_member::os::faults::{Gate, Gated};
use kvorum_member::os::task;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tonic::transport::{Channel, Endpoint, Uri};

use super::http2::windows::CONNECTION_WINDOW_BYTES;
use super::listener;

/// Buffer size of an in-process connection in each direction, in bytes.
const IN_PROCESS_BUFFER_BYTES: usize = 256 * 1024;

/// Limit of cancelled streams per connection that the server has not processed yet. With the
/// default of 20, the server closes the connection of a client that cancels many watches at once.
const PENDING_RESETS: usize = 10_000;

/// A channel to the services of [`grpc_routes`](crate::api::grpc_routes) without a network, for any etcd
/// client that uses tonic in the same process.
///
/// It connects with the first call and must be used inside a tokio runtime. The connection uses
/// HTTP/2, so calls behave as over TCP. It closes when the last clone of the channel is dropped.
pub(crate) fn in_process_channel(router: axum::Router) -> Channel {
    let connector = tower::service_fn(move |_: Uri| {
        std::future::ready(Ok::<_, Infallible>(TokioIo::new(connect(&router))))
    });
    endpoint().connect_with_connector_lazy(connector)
}

// This name is never resolved, because the connectors ignore it.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://in-process.kvorum.invalid")
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_local_error_reset_streams(super::connector::CLIENT_ERROR_RESETS_MAX)
}

/// Returns the client's end of a new connection.
fn connect(router: &axum::Router) -> DuplexStream {
    let (client, server) = tokio::io::duplex(IN_PROCESS_BUFFER_BYTES);
    task::spawn(serve(server, router.clone()));
    client
}

/// A channel that has only this connection. After its end, all calls fail.
pub(crate) fn channel_over(connection: DuplexStream) -> Channel {
    let mut unused = Some(TokioIo::new(connection));
    let connector = tower::service_fn(move |_: Uri| {
        std::future::ready(unused.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset)))
    });
    endpoint().connect_with_connector_lazy(connector)
}

/// Serves one connection until the client disconnects.
pub(crate) async fn serve(server: DuplexStream, router: axum::Router) {
    let service = TowerToHyperService::new(router);
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .auto_date_header(false)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(None)
        .max_pending_accept_reset_streams(PENDING_RESETS)
        .max_local_error_reset_streams(Some(listener::MAX_ERROR_RESETS))
        .max_header_list_size(listener::HEADER_LIST_BYTES_MAX)
        .serve_connection(TokioIo::new(server), service);
    // An error is not relevant to the server.
    let _ = connection.await;
}

/// A member that can stop and start again while clients have channels to it.
#[derive(Clone, Default)]
pub struct Restartable {
    current: Arc<Mutex<Option<(axum::Router, Gate)>>>,
}

impl Restartable {
    /// Connects channels to this server from now on, until the gate is closed.
    pub(crate) fn serve(&self, router: axum::Router, gate: Gate) {
        *self.current.lock() = Some((router, gate));
    }

    /// Refuses connections until [`Restartable::serve`] is called.
    pub fn refuse(&self) {
        *self.current.lock() = None;
    }

    /// A channel that connects to the current server, and again after it has ended.
    pub fn channel(&self) -> Channel {
        let current = Arc::clone(&self.current);
        let connector = tower::service_fn(move |_: Uri| {
            let connected = match &*current.lock() {
                Some((router, gate)) => Ok(TokioIo::new(Gated::new(connect(router), gate))),
                None => Err(io::Error::new(
                    io::ErrorKind::ConnectionRefused,
                    "the member is down; restart it",
                )),
            };
            std::future::ready(connected)
        });
        endpoint().connect_with_connector_lazy(connector)
    }
}
