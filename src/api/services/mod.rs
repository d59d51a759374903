//! etcd's gRPC services, one in each file.
//!
//! A service passes requests to the engine. Only Lock and Election contain algorithms, because etcd
//! implements them on top of its client.

mod auth;
mod cluster;
mod election;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod usage;
mod watch;

// What the services share.
pub(super) mod caller;
mod concurrency;
mod forward;
mod pieces;
mod unary;
pub(super) mod until_stopped;

use std::convert::Infallible;
use std::sync::Arc;

use tonic::codec::CompressionEncoding;
use tonic::codegen::{BoxFuture, Service as _};
use tonic::server::NamedService;

use super::intercept::{Dispatch, RequestBody, Response};
use crate::engine::Engine;
use crate::pb::etcdserverpb::auth_server::AuthServer;
use crate::pb::etcdserverpb::cluster_server::ClusterServer;
use crate::pb::etcdserverpb::kv_server::KvServer;
use crate::pb::etcdserverpb::lease_server::LeaseServer;
use crate::pb::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::pb::etcdserverpb::watch_server::WatchServer;
use crate::pb::health::health_server::HealthServer;
use crate::pb::kvorumpb::usage_server::UsageServer;
use crate::pb::v3electionpb::election_server::ElectionServer;
use crate::pb::v3lockpb::lock_server::LockServer;

/// Declares [`Services`] from a list, so that construction, names and dispatch always cover the
/// same services.
macro_rules! services {
    ($($field:ident: $server:ident<$service:ty> = $make:expr;)+) => {
        pub(super) struct Services {
            $($field: $server<$service>,)+
            direct_kv: Arc<kv::Kv>,
        }

        impl Services {
            pub(super) fn new(engine: &Engine, max_message_bytes: usize) -> Services {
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
                request: http::Request<RequestBody>,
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
    usage: UsageServer<usage::Usage> = |engine| usage::Usage { engine };
    health: HealthServer<health::Health> = |engine| health::Health { stopping: engine.stopping() };
}
