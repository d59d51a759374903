//! The peer port of a node that has yet to decide how it starts, or waits to be added.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::routing::{MethodRouter, any};
use bytes::Bytes;
use kvorum_member::pb::kvorumpb::{ConfirmRequest, ConfirmResponse, MembersRequest};
use kvorum_member::pb::rpc;
use kvorum_member::peer::identity::CallerClaims;
use kvorum_member::peer::refusal;
use kvorum_member::startup::decision::Answer;
use parking_lot::Mutex;
use prost::Message;
use tonic::server::Grpc;
use tonic::{Request, Response, Status};

const PROOF_BYTES: usize = 16;

/// What such a node answers.
pub(in crate::server) struct StartingNode {
    /// Random bytes that the node sends with its request to join. A member asks for them at the node's peer URLs, and
    /// so learns whether these lead to the node.
    pub(super) proof: Bytes,
    /// The answer to `Members`.
    answer: Arc<Mutex<Answer>>,
}

impl StartingNode {
    pub(in crate::server) fn new() -> Result<StartingNode, getrandom::Error> {
        let mut proof = vec![0; PROOF_BYTES];
        getrandom::fill(&mut proof)?;
        Ok(StartingNode { proof: proof.into(), answer: Arc::default() })
    }

    pub(in crate::server) fn set_answer(&self, answer: Answer) {
        *self.answer.lock() = answer;
    }

    pub(in crate::server) fn router(&self) -> Router {
        let proof = self.proof.clone();
        let confirm = move |request: Request<ConfirmRequest>| {
            Ok(Response::new(ConfirmResponse { is_own: request.get_ref().proof == proof }))
        };
        let answer = Arc::clone(&self.answer);
        let members = move |request: Request<MembersRequest>| {
            let answer = answer.lock();
            // A member opens its link to a peer with this call. It must not take this node for that peer.
            if CallerClaims::read(request.metadata()).is_some() {
                return Err(not_running(&answer));
            }
            // The list in a checkpoint can be too old for a node that joins or repairs.
            if !answer.is_empty() && !request.get_ref().accepts_starting {
                return Err(not_running(&answer));
            }
            let mut response = Response::new(answer.cluster.clone());
            answer.directories.write(response.metadata_mut());
            Ok(response)
        };
        let answer = Arc::clone(&self.answer);
        let refuse = move |request: HttpRequest| {
            let answer = answer.lock();
            // The voters make this call to find out whether the earlier member at this URL still runs. This code
            // tells `Peers::may_run` that it does not.
            let is_probe = request.uri().path() == rpc::PEER_ROLLING_HASHES.path;
            let status = if is_probe && answer.is_empty() {
                Status::failed_precondition("kvorum: this node is not that member")
            } else {
                not_running(&answer)
            };
            std::future::ready(status.into_http::<Body>())
        };
        Router::new()
            .route(rpc::PEER_CONFIRM.path, unary(confirm))
            .route(rpc::PEER_MEMBERS.path, unary(members))
            .fallback(refuse)
    }
}

fn not_running(answer: &Answer) -> Status {
    if answer.is_empty() {
        refusal::starting("kvorum: this node has no data yet")
    } else {
        refusal::starting("kvorum: this member is starting")
    }
}

/// The route of a gRPC method that answers at once.
fn unary<Q, A>(
    answer: impl Fn(Request<Q>) -> Result<Response<A>, Status> + Clone + Send + Sync + 'static,
) -> MethodRouter
where
    Q: Message + Default + 'static,
    A: Message + 'static,
{
    let method = tower::service_fn(move |request| std::future::ready(answer(request)));
    any(move |request: HttpRequest| async move {
        Grpc::new(tonic_prost::ProstCodec::<A, Q>::default()).unary(method, request).await
    })
}
