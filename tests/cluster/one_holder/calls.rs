//! The ways in which a client asks for a lock.

use kvorum::client::{Guard, Session};
use kvorum::pb::v3electionpb::CampaignRequest;
use kvorum::pb::v3electionpb::election_client::ElectionClient;
use kvorum::pb::v3lockpb::LockRequest;
use kvorum::pb::v3lockpb::lock_client::LockClient;
use kvorum::testing::Cluster;
use test_common::cluster::address;
use test_common::json_call::JsonCall;
use tokio::task::JoinHandle;
use tonic::transport::Endpoint;

/// Locks and elections with one name share a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Lock,
    Campaign,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// Giving up resets the stream.
    Grpc,
    /// Giving up closes the connection.
    GrpcOnOwnConnection,
    Json,
    Library,
}

/// The library's guard if the call has one, or the text of an error.
pub(super) type Outcome = Result<Option<Guard>, String>;

/// Starts a call with the lease of `session`. Aborting the task gives the call up.
pub(super) fn start(
    cluster: &Cluster,
    member: usize,
    (protocol, method): (Protocol, Method),
    name: &str,
    session: &Session,
) -> JoinHandle<Outcome> {
    let name = name.to_owned();
    let lease = session.lease_id();
    match protocol {
        Protocol::Grpc => tokio::spawn(grpc(cluster.channel(member), method, name, lease)),
        Protocol::GrpcOnOwnConnection => {
            let endpoint = Endpoint::from_shared(cluster.endpoints()[member].clone()).unwrap();
            tokio::spawn(grpc(endpoint.connect_lazy(), method, name, lease))
        }
        Protocol::Json => tokio::spawn(json(address(cluster, member), method, name, lease)),
        Protocol::Library => {
            tokio::spawn(library(cluster.client(member), method, name, session.clone()))
        }
    }
}

async fn grpc(
    channel: tonic::transport::Channel,
    method: Method,
    name: String,
    lease: i64,
) -> Outcome {
    let name = name.into();
    let answer = match method {
        Method::Lock => LockClient::new(channel).lock(LockRequest { name, lease }).await.map(drop),
        Method::Campaign => {
            let request = CampaignRequest { name, lease, value: "candidate".into() };
            ElectionClient::new(channel).campaign(request).await.map(drop)
        }
    };
    answer.map(|()| None).map_err(|status| status.message().to_owned())
}

async fn json(address: String, method: Method, name: String, lease: i64) -> Outcome {
    let path = match method {
        Method::Lock => "lock/lock",
        Method::Campaign => "election/campaign",
    };
    let response = JsonCall::enter(&address, path, &name, lease).await.response().await;
    if response.starts_with("HTTP/1.1 200 ") { Ok(None) } else { Err(response) }
}

async fn library(
    client: kvorum::Client,
    method: Method,
    name: String,
    session: Session,
) -> Outcome {
    let guard = match method {
        Method::Lock => client.mutex(name).lock(&session).await,
        Method::Campaign => client.election(name).campaign(&session, "candidate").await,
    };
    guard.map(Some).map_err(|error| error.to_string())
}
