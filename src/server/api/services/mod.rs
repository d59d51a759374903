//! etcd's gRPC services, one in each file.
//!
//! A service passes requests to the engine. Only Lock and Election contain algorithms, because etcd
//! implements them on top of its client.
//!
//! Each service lists its methods. Generated servers would add about 200
//! functions for each method to every build.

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
mod call;
mod concurrency;
mod pieces;
mod unsent;
pub(super) mod until_stopped;

use std::convert::Infallible;
use std::sync::Arc;

use kvorum_member::engine::Engine;
use tonic::codegen::BoxFuture;

use self::call::{Call, Method};
use super::intercept::{Dispatch, RequestBody, Response};

/// The methods of the service with this name.
fn service(name: &str) -> Option<fn(&str) -> Option<Method>> {
    Some(match name {
        "etcdserverpb.KV" => kv::method,
        "etcdserverpb.Watch" => watch::method,
        "etcdserverpb.Lease" => lease::method,
        "etcdserverpb.Cluster" => cluster::method,
        "etcdserverpb.Maintenance" => maintenance::method,
        "etcdserverpb.Auth" => auth::method,
        "v3electionpb.Election" => election::method,
        "v3lockpb.Lock" => lock::method,
        "kvorumpb.Usage" => usage::method,
        "grpc.health.v1.Health" => health::method,
        _ => return None,
    })
}

pub(super) struct Services {
    engine: Arc<Engine>,
}

impl Services {
    pub(super) fn new(engine: &Engine) -> Services {
        Services { engine: Arc::new(engine.for_anonymous_client()) }
    }
}

impl Dispatch for Services {
    fn dispatch(
        &self,
        http: http::Request<RequestBody>,
    ) -> Option<BoxFuture<Response, Infallible>> {
        let (service_name, method_name) = http.uri().path().strip_prefix('/')?.split_once('/')?;
        let method = service(service_name)?(method_name)?;
        Some(method(Call { http, engine: Arc::clone(&self.engine) }))
    }

    fn has_service(&self, name: &str) -> bool {
        service(name).is_some()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    #[test]
    fn each_method_of_the_proto_files_is_served_except_those_of_the_peer_port() {
        let mut unserved = Vec::new();
        for file in FileDescriptorSet::decode(kvorum_member::pb::DESCRIPTORS).unwrap().file {
            for service in &file.service {
                let name = format!("{}.{}", file.package(), service.name());
                let Some(find) = super::service(&name) else {
                    unserved.push(name);
                    continue;
                };
                for method in &service.method {
                    assert!(find(method.name()).is_some(), "{name} lacks {}", method.name());
                }
            }
        }
        assert_eq!(unserved, ["kvorumpb.Peer"]);
    }
}
