//! The routes of the peer, metrics and client listeners.

use std::sync::Arc;

use kvorum_member::engine::Engine;
use kvorum_member::invariant::Must as _;
use tokio::sync::watch;

use super::peer_service::PeerService;
use super::{StartError, hooks, peer_port};
use crate::api;
use crate::api::http::{self, AccessControl, HealthSource};
use crate::config::{Config, Url};
use crate::transport::listener;
use crate::transport::spin::Spin;

/// Lets requests wait until the member is ready.
pub(super) fn when_ready(router: axum::Router, is_ready: watch::Receiver<bool>) -> axum::Router {
    router.layer(axum::middleware::map_request(move |request: axum::extract::Request| {
        let mut is_ready = is_ready.clone();
        async move {
            let ready = is_ready.wait_for(|is_ready| *is_ready).await;
            ready.map(|_| request).map_err(|_| axum::http::StatusCode::SERVICE_UNAVAILABLE)
        }
    }))
}

/// The routes of the peer listeners.
pub(super) fn peer_router(
    engine: &Engine,
    peer_service: Arc<PeerService>,
    stopping: watch::Receiver<bool>,
) -> axum::Router {
    let versions = {
        let engine = engine.clone();
        move || HealthSource::versions(&engine)
    };
    let metrics = Arc::clone(engine.metrics());
    peer_port::peer_router(peer_service, metrics, versions, stopping)
}

/// The routes of the `--listen-metrics-urls` listeners.
pub(super) fn monitoring_router(engine: &Engine) -> axum::Router {
    let (source, metrics) = (Arc::new(engine.clone()), Arc::clone(engine.metrics()));
    http::metrics_router(source, metrics, engine.request_timeout())
}

/// The gRPC services alone.
pub(super) fn grpc_services(engine: &Engine) -> listener::Grpc {
    let routes = api::grpc_routes(engine.clone(), Arc::clone(engine.metrics()));
    routes.grpc.must("these routes have the services")
}

/// The routes of the client listeners.
pub(super) struct Routers {
    /// gRPC and HTTP on one port.
    pub(super) all: axum::Router,
    pub(super) grpc: listener::Routes,
    pub(super) http: axum::Router,
}

impl Routers {
    pub(super) fn new(
        engine: &Engine,
        config: &Config,
        layer: Option<hooks::Wrap>,
    ) -> Result<Routers, StartError> {
        let metrics = engine.metrics();
        let source = Arc::new(engine.clone());
        let timeout = engine.request_timeout();
        let advertised = config.advertise_client_urls.iter().filter_map(Url::host);
        let access = AccessControl {
            cors: config.cors.iter().cloned().collect(),
            own_hosts: advertised.map(str::to_owned).collect(),
            host_whitelist: config.host_whitelist.iter().cloned().collect(),
        };
        let mut routes = api::grpc_routes(engine.clone(), Arc::clone(metrics));
        if let Some((layer, services)) = layer.zip(routes.grpc.clone()) {
            let draining = routes.draining;
            routes = listener::Routes { draining, ..listener::Routes::of_grpc(layer(services)) };
        }
        routes.spin = spin(engine, config);
        let grpc = routes.router;
        let http = http::client_router(source, Arc::clone(metrics), timeout);
        #[cfg(feature = "gateway")]
        let http = match config.enable_grpc_gateway {
            true => http.merge(json_gateway(engine, config, grpc.clone())?),
            false => http,
        };
        Ok(Routers {
            all: http::one_port(grpc.clone(), http.clone(), access.clone()),
            grpc: listener::Routes { router: http::grpc_only(grpc), ..routes },
            http: http::guarded(http, access),
        })
    }
}

/// Lets the connections spin for writes, if these go to a disk without fsync. A write in memory needs no other
/// thread, and one with fsync takes too long.
fn spin(engine: &Engine, config: &Config) -> Option<Arc<Spin>> {
    // While the only worker spins, no other request is read. So writes would never overlap, and form no batches.
    let has_other_worker = tokio::runtime::Handle::current().metrics().num_workers() > 1;
    if config.in_memory || !config.unsafe_no_fsync || !has_other_worker {
        return None;
    }
    let engine = engine.clone();
    Some(Arc::new(Spin::new(Box::new(move || engine.has_small_local_write()))))
}

/// The routes of the JSON gateway, which calls `grpc`.
#[cfg(feature = "gateway")]
fn json_gateway(
    engine: &Engine,
    config: &Config,
    grpc: axum::Router,
) -> Result<axum::Router, StartError> {
    use crate::api::gateway::{router, until_stopped, without_certificates};

    let max_message_bytes = api::max_message_bytes(engine.limits());
    let gateway = router(until_stopped(grpc, engine.stopping()), max_message_bytes)?;
    if !config.client_cert_auth {
        return Ok(gateway);
    }
    let engine = engine.clone();
    Ok(without_certificates(gateway, move || engine.auth_status().enabled))
}
