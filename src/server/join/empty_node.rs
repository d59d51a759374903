//! The peer port of a node that has no data yet.

use axum::Router;
use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use prost::Message;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};

use crate::pb::kvorumpb::{ConfirmRequest, ConfirmResponse, MembersRequest, MembersResponse};
use crate::peer::identity::Named;

const PROOF_BYTES: usize = 16;

/// What such a node answers.
pub(in crate::server) struct EmptyNode {
    /// Random bytes that the node sends with its request to join. A member asks for them at the node's peer URLs, and
    /// so learns whether these lead to the node.
    pub(super) proof: Bytes,
    /// The answer to `Members`, if the node would create the cluster together with others.
    members: Option<MembersResponse>,
}

impl EmptyNode {
    pub(in crate::server) fn new(
        members: Option<MembersResponse>,
    ) -> Result<EmptyNode, getrandom::Error> {
        let mut proof = vec![0; PROOF_BYTES];
        getrandom::fill(&mut proof)?;
        Ok(EmptyNode { proof: proof.into(), members })
    }

    pub(in crate::server) fn router(&self) -> Router {
        let proof = self.proof.clone();
        let confirm = move |request: Request<ConfirmRequest>| {
            Ok(ConfirmResponse { is_own: request.get_ref().proof == proof })
        };
        let answer = self.members.clone();
        let members = move |request: Request<MembersRequest>| {
            // A member opens its link to a peer with this call. It must not take this node for that peer.
            let is_of_member = Named::read(request.metadata()).is_some();
            answer.clone().filter(|_| !is_of_member).ok_or_else(no_data)
        };
        // The voters make this call to find out whether the earlier member at this URL still runs. This code
        // tells `Peers::may_run` that it does not.
        let no_member = || async {
            Status::failed_precondition("kvorum: this node is not that member").into_http::<Body>()
        };
        Router::new()
            .route("/kvorumpb.Peer/Confirm", unary(confirm))
            .route("/kvorumpb.Peer/Members", unary(members))
            .route("/kvorumpb.Peer/RollingHashes", any(no_member))
            .fallback(|| async { no_data().into_http::<Body>() })
    }
}

fn no_data() -> Status {
    Status::unavailable("kvorum: this node has no data yet")
}

/// The route of a gRPC method that answers at once.
fn unary<Q, A>(
    answer: impl Fn(Request<Q>) -> Result<A, Status> + Clone + Send + Sync + 'static,
) -> MethodRouter
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    let method =
        tower::service_fn(move |request| std::future::ready(answer(request).map(Response::new)));
    any(move |request: HttpRequest| async move {
        Grpc::new(tonic_prost::ProstCodec::<A, Q>::default()).unary(method, request).await
    })
}
