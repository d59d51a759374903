//! Serves the named clients of a member that is a process. The process has no
//! [layer](crate::faults::layer), so a listener in this process stands in front of it.
//!
//! ```text
//! gRPC ─────────────┬─▶ layer ─▶ channel ─┬─▶ process
//! JSON ─▶ gateway ──┘                     │
//! other HTTP ─────────────────────────────┘
//! ```
//!
//! So JSON is answered by kvorum's gateway and not by that of the process, and the process does not get the user name of
//! a client certificate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::{FutureExt as _, StreamExt as _};
use http::StatusCode;
use http_body_util::{BodyStream, StreamBody};
use kvorum_member::error::Error as StoreError;
use kvorum_member::os::faults::Gate;
use kvorum_server::api::http::{AccessControl, guarded};
use kvorum_server::config::{Config, Url};
use kvorum_server::server::client_tls_settings;
use kvorum_server::tls::client::ClientTls;
use kvorum_server::tls::{Tls, TlsError, TlsSettings};
use kvorum_server::transport::connector::{self, Dial, connector_with, send_http1};
use kvorum_server::transport::listener::{
    self, Grpc, Listener, Routes, ServeOptions, SocketOptions,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use crate::faults::layer::{Layer, failure};

/// etcd closes connections that ping without a call, and a pause must not break them.
const PING_INTERVAL: Duration = Duration::from_secs(3600);

/// After the connection to a member broke, its process has this time to end.
const END_MAX: Duration = Duration::from_secs(1);

/// How this process reaches the client port of a member.
#[derive(Clone)]
pub(super) struct Remote {
    url: String,
    tls: Option<ClientTls>,
}

impl Remote {
    /// The member's own certificate identifies this process, as it does etcd's gateway.
    pub(super) fn new(url: &Url, config: &Config) -> Result<Remote, TlsError> {
        let (cert_file, key_file) = (config.cert_file.clone(), config.key_file.clone());
        let settings = TlsSettings { cert_file, key_file, skip_verify: true, ..Default::default() };
        let tls = url.scheme().is_tls().then(|| ClientTls::load(settings)).transpose()?;
        Ok(Remote { url: url.as_str().to_owned(), tls })
    }

    /// A channel with a connection of its own.
    pub(super) fn channel(&self) -> io::Result<Channel> {
        let dial = Dial { ping_interval: PING_INTERVAL, ..Dial::default() };
        connector_with(dial, self.tls.clone())(&self.url).map_err(io::Error::other)
    }

    /// The JSON that the member answers at this path.
    pub(super) async fn get(&self, path: &str) -> Option<serde_json::Value> {
        let (_, body) = connector::get(&self.url, self.tls.clone(), path).await.ok()?;
        serde_json::from_slice(&body).ok()
    }

    async fn forward(&self, request: Request) -> Response {
        let answer = send_http1(&self.url, Default::default(), self.tls.clone(), request).await;
        answer.unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, error.to_string()).into_response())
    }
}

/// See the module documentation.
pub(super) struct Front {
    pub(super) url: Url,
    tls: Option<Tls>,
    routes: Routes,
    /// That of the current run.
    gate: Arc<Mutex<Gate>>,
}

impl Front {
    pub(super) fn new(
        url: Url,
        config: &Config,
        remote: Remote,
        layer: &Arc<Layer>,
        member: usize,
    ) -> io::Result<Front> {
        let tls = url.scheme().is_tls().then(|| Tls::load(client_tls_settings(config)));
        let tls = tls.transpose().map_err(io::Error::other)?;
        let channel = remote.channel()?;
        let gate = Arc::<Mutex<Gate>>::default();
        let current = Arc::clone(&gate);
        let grpc: Grpc = Arc::new(move |request| {
            let sent = channel.clone().oneshot(request.map(tonic::body::Body::new));
            let gate = current.lock().clone();
            Box::pin(async move {
                let status = match sent.await {
                    Ok(response) => return Ok(response.map(|body| ending_with(gate, body))),
                    Err(error) => Status::from_error(Box::new(error)),
                };
                // The channel ends a call at its deadline.
                let is_late = status.code() == tonic::Code::Cancelled;
                if !is_late {
                    let _ = tokio::time::timeout(END_MAX, gate.closed()).await;
                }
                let error =
                    if is_late { StoreError::DeadlineExceeded } else { StoreError::Stopped };
                Ok(failure(kvorum_member::error::status::status(error)))
            })
        });
        let Routes { router, grpc, draining, spin } = Routes::of_grpc(layer.wrap(grpc, member, 0));
        // The process refuses what is too large.
        #[cfg(feature = "gateway")]
        let router = kvorum_server::api::gateway::router(
            router,
            config.max_request_bytes as usize + (1 << 20),
        )
        .map_err(io::Error::other)?;
        let router = router.fallback(move |request| async move { remote.forward(request).await });
        let cors = config.cors.iter().cloned().collect();
        let router = guarded(router, AccessControl { cors, ..AccessControl::default() });
        Ok(Front { url, tls, routes: Routes { router, grpc, draining, spin }, gate })
    }

    /// Serves until the returned future is dropped. Connections pass the gate. When the member is stopping, it closes
    /// its port and sends GOAWAY, and calls in progress go on, as in etcd.
    pub(super) fn listen(
        &self,
        gate: Gate,
        mut is_stopping: watch::Receiver<bool>,
    ) -> io::Result<impl Future<Output = ()> + Send + use<>> {
        *self.gate.lock() = gate.clone();
        let url = self.url.as_str().parse().map_err(io::Error::other)?;
        let options = SocketOptions { reuse_port: true, ipv4_only: false, same_user_only: true };
        let listener = Listener::bind(&url, self.tls.clone(), &options)?;
        let options = ServeOptions {
            gate: Some(gate),
            drain_timeout: PING_INTERVAL,
            ..ServeOptions::default()
        };
        let stopping = async move { drop(is_stopping.wait_for(|is_stopping| *is_stopping).await) };
        let served = listener::run(listener, self.routes.clone(), options, stopping);
        Ok(served.then(|()| std::future::pending()))
    }
}

/// The body of a response. If it breaks because the process ends, the client's connection breaks first.
fn ending_with(gate: Gate, body: tonic::body::Body) -> Body {
    let parts = BodyStream::new(body).then(move |part| {
        let gate = part.is_err().then(|| gate.clone());
        async move {
            if let Some(gate) = gate {
                let _ = tokio::time::timeout(END_MAX, gate.closed()).await;
            }
            part
        }
    });
    Body::new(StreamBody::new(parts))
}
