//! The API of the server: etcd's gRPC services on top of one [`Engine`].
//!
//! ```text
//! http::Request ─> intercept (count, check, limit) ─> kv · watch · lease · cluster ·
//!                                                     maintenance · auth · election ·
//!                                                     lock · health ─> Engine
//! ```
//!
//! A service passes requests to the engine and converts the engine's errors to gRPC statuses with
//! the table in [`status`]. Checks that apply to all calls are in `intercept`. Only Lock and
//! Election contain algorithms, because etcd implements them on top of its client.
//!
//! The services are an [`axum::Router`]. It is served on a listener together with HTTP or, with
//! [`in_process_channel`], without a network.

mod auth;
mod authority;
mod caller;
mod clean_path;
mod cluster;
mod concurrency;
pub mod connector;
mod election;
mod forward;
mod frames;
#[cfg(feature = "gateway")]
pub mod gateway;
mod gather;
mod grpc_timeout;
mod gzip;
mod half_closed;
mod health;
mod hpack;
pub mod http;
mod in_process;
mod intercept;
mod kv;
mod lease;
pub mod listener;
mod lock;
mod maintenance;
pub mod peer;
mod pieces;
mod pings;
mod probe;
pub mod status;
#[cfg(feature = "tls")]
pub mod tls;
#[cfg(not(feature = "tls"))]
#[path = "tls/absent.rs"]
pub mod tls;
mod unary;
mod until_stopped;
mod watch;
mod writes_pass;

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::TryFutureExt as _;
use tonic::codec::CompressionEncoding;
use tonic::codegen::{BoxFuture, Service as _};
use tonic::server::NamedService;

pub use self::in_process::{Restartable, in_process_channel};
use self::intercept::{Dispatch, Intercept, RequestBody, Response, Settings};
use crate::engine::{Engine, Limits};
use crate::metrics::Metrics;
use crate::pb::etcdserverpb::auth_server::AuthServer;
use crate::pb::etcdserverpb::cluster_server::ClusterServer;
use crate::pb::etcdserverpb::kv_server::KvServer;
use crate::pb::etcdserverpb::lease_server::LeaseServer;
use crate::pb::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::pb::etcdserverpb::watch_server::WatchServer;
use crate::pb::health::health_server::HealthServer;
use crate::pb::v3electionpb::election_server::ElectionServer;
use crate::pb::v3lockpb::lock_server::LockServer;

/// Bytes that a gRPC message can have in addition to `--max-request-bytes`. Larger messages are
/// refused before they are read.
const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// Declares [`Services`] from a list, so that construction, names and dispatch always cover the
/// same services.
macro_rules! services {
    ($($field:ident: $server:ident<$service:ty> = $make:expr;)+) => {
        struct Services {
            $($field: $server<$service>,)+
            direct_kv: Arc<kv::Kv>,
        }

        impl Services {
            fn new(engine: &Engine, max_message_bytes: usize) -> Services {
                Services {
                    $($field: {
                        let make: fn(Engine) -> $service = $make;
                        // Whoever forgets to act for the client can do nothing.
                        $server::new(make(engine.for_anyone()))
                            .max_decoding_message_size(max_message_bytes)
                            // Compressed requests are accepted, as in etcd. Responses are not
                            // compressed, which would cost more than it saves.
                            .accept_compressed(CompressionEncoding::Gzip)
                    },)+
                    direct_kv: Arc::new(kv::Kv { engine: engine.for_anyone() }),
                }
            }
        }

        impl Dispatch for Services {
            fn dispatch(
                &self,
                request: ::http::Request<RequestBody>,
            ) -> Option<BoxFuture<Response, Infallible>> {
                let (service, _method) = request.uri().path().strip_prefix('/')?.split_once('/')?;
                if service == KvServer::<kv::Kv>::NAME {
                    return Some(Arc::clone(&self.direct_kv).answer(request, self.kv.clone()));
                }
                if service == WatchServer::<watch::Watch>::NAME {
                    return Some(pieces::call(self.watch.clone(), request));
                }
                match service {
                    // Cloning a server only increments a reference count.
                    $(<$server<$service>>::NAME => Some(self.$field.clone().call(request)),)+
                    _ => None,
                }
            }

            fn has_service(&self, name: &str) -> bool {
                matches!(name, $(<$server<$service>>::NAME)|+)
            }
        }
    };
}

services! {
    kv: KvServer<kv::Kv> = |engine| kv::Kv { engine };
    watch: WatchServer<watch::Watch> = |engine| watch::Watch { engine };
    lease: LeaseServer<lease::Lease> = |engine| lease::Lease { engine };
    cluster: ClusterServer<cluster::Cluster> = |engine| cluster::Cluster { engine };
    maintenance: MaintenanceServer<maintenance::Maintenance> =
        |engine| maintenance::Maintenance { engine };
    auth: AuthServer<auth::Auth> = |engine| auth::Auth { engine };
    election: ElectionServer<election::Election> = |engine| election::Election { engine };
    lock: LockServer<lock::Lock> = |engine| lock::Lock { engine };
    health: HealthServer<health::Health> = |engine| health::Health { stopping: engine.stopping() };
}

/// Size limit of a client's message in bytes.
pub fn max_message_bytes(limits: &Limits) -> usize {
    limits.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES)
}

/// The routes of all gRPC services of `engine`. They also answer unknown services, with a gRPC
/// error.
///
/// Serve them over HTTP/2 only. They answer requests as long as the engine runs. Streams end when the
/// engine stops or their connection closes.
pub fn grpc_routes(engine: Engine, metrics: Arc<Metrics>) -> listener::Routes {
    let limits = engine.limits();
    let max_message_bytes = max_message_bytes(limits);
    let settings = Settings {
        max_message_bytes: u32::try_from(max_message_bytes).unwrap_or(u32::MAX),
        election_timeout: limits.election_timeout,
        slow_unary: limits.warning_unary_request_duration,
        tracer: engine.tracer().cloned(),
        has_leader: {
            let engine = engine.clone();
            Box::new(move || engine.has_leader())
        },
        is_learner: {
            let engine = engine.clone();
            Box::new(move || engine.is_learner())
        },
    };
    let services = Services::new(&engine, max_message_bytes);
    let intercept = Intercept::new(services, settings, metrics);
    let router = axum::Router::new().fallback_service(intercept.clone());
    let grpc: listener::Grpc = Arc::new(move |request| {
        Box::pin(intercept.begin(request).map_ok(|response| response.map(axum::body::Body::new)))
    });
    listener::Routes { router, grpc: Some(grpc) }
}
