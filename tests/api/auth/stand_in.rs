//! A member with other members that the test plays.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::extract::Request as HttpRequest;
use axum::routing::post;
use kvorum::pb::etcdserverpb::{MemberAddRequest, MemberAddResponse};
use kvorum_member::pb::kvorumpb::{MembersRequest, MembersResponse};
use kvorum_member::version::ProtocolVersion;
use kvorum_server::transport::listener::{self, Listener, ServeOptions, SocketOptions};
use test_common::cluster::{Ask as _, Cluster};
use test_support::ports::free_port;
use test_support::server;
use test_support::wait::until;
use tokio::task::JoinHandle;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Response, Status};

use crate::auth::rig::Caller;
use crate::auth::users::CHEAP;

/// The only voter of a cluster.
pub(crate) struct Voter {
    pub(crate) cluster: Cluster,
    pub(crate) anyone: Caller,
    pub(crate) cluster_id: u64,
    pub(crate) id: u64,
}

impl Voter {
    pub(crate) async fn start(is_encrypted: bool) -> Voter {
        let flags = [CHEAP, "--max-learners=9"];
        let mut cluster = Cluster::new(&server::kvorum(), 1, &flags, is_encrypted);
        cluster.start_all().await;
        let header = cluster[0].status().await.unwrap().header.unwrap();
        let anyone = Caller::new(cluster[0].channel());
        Voter { cluster, anyone, cluster_id: header.cluster_id, id: header.member_id }
    }

    /// Adds a learner that does not run yet.
    pub(crate) async fn add(&self) -> StandIn {
        let url = format!("http://127.0.0.1:{}", free_port());
        let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: true };
        let added = self.anyone.call::<MemberAddResponse>("Cluster/MemberAdd", request).await;
        let id = added.unwrap().member.unwrap().id;
        StandIn { id, cluster_id: self.cluster_id, url, task: None }
    }

    /// A connection to its peer port, with a peer certificate if it needs one.
    pub(crate) fn peer_port(&self) -> Channel {
        let mut endpoint = Endpoint::from_shared(self.cluster[0].peer_url()).unwrap();
        if self.cluster[0].plain_port.is_some() {
            let read = |name| std::fs::read(self.cluster.directory.path().join(name)).unwrap();
            let tls = ClientTlsConfig::new()
                .ca_certificate(Certificate::from_pem(read("ca.pem")))
                .identity(Identity::from_pem(read("peer.pem"), read("peer.key")));
            endpoint = endpoint.tls_config(tls).unwrap();
        }
        endpoint.connect_lazy()
    }

    /// A request of the member `from`, without a proof.
    pub(crate) fn named<T>(&self, from: u64, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let ids =
            [("kvorum-cluster", self.cluster_id), ("kvorum-from", from), ("kvorum-to", self.id)];
        for (key, id) in ids {
            request.metadata_mut().insert(key, id.into());
        }
        request.metadata_mut().insert("kvorum-level", ProtocolVersion::OWN.0.into());
        request
    }
}

/// The calls that an earlier kvorum has got.
#[derive(Default)]
pub(crate) struct Calls {
    pub(crate) members: AtomicUsize,
    pub(crate) others: AtomicUsize,
}

/// A member that the test plays.
pub(crate) struct StandIn {
    pub(crate) id: u64,
    cluster_id: u64,
    url: String,
    task: Option<JoinHandle<()>>,
}

impl StandIn {
    /// Answers at its peer URL.
    pub(crate) async fn serve(&mut self, router: Router) {
        self.stop().await;
        // A process that another test starts has a copy of the old socket until it runs its program.
        let bind = || Listener::bind(&self.url.parse().unwrap(), None, &SocketOptions::default());
        let listener = until("the port to be free", || ready(bind().ok())).await;
        let (options, never) = (ServeOptions::default(), std::future::pending());
        self.task = Some(listener::serve(listener, router, options, never));
    }

    /// Answers as a build from before the first release, which names no protocol version.
    pub(crate) async fn serve_earlier(&mut self) -> Arc<Calls> {
        let server_version = "3.7.5".to_owned();
        let cluster_id = self.cluster_id;
        let answer = MembersResponse { cluster_id, server_version, ..Default::default() };
        let members = tower::service_fn(move |_: Request<MembersRequest>| {
            ready(Ok::<_, Status>(Response::new(answer.clone())))
        });
        let calls = Arc::new(Calls::default());
        let counted = Arc::clone(&calls);
        let members = move |request: HttpRequest| async move {
            counted.members.fetch_add(1, Ordering::Relaxed);
            tonic::server::Grpc::new(tonic_prost::ProstCodec::default())
                .unary(members, request)
                .await
        };
        let counted = Arc::clone(&calls);
        let others = move || async move {
            counted.others.fetch_add(1, Ordering::Relaxed);
            Status::unimplemented("").into_http::<axum::body::Body>()
        };
        self.serve(Router::new().route("/kvorumpb.Peer/Members", post(members)).fallback(others))
            .await;
        calls
    }

    pub(crate) async fn stop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            task.await.unwrap_err();
        }
    }
}
