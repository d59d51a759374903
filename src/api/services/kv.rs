//! The KV service. It passes requests to the [`Engine`] and returns its responses unchanged. The
//! engine does all checks and sets the headers.

use std::convert::Infallible;
use std::sync::Arc;

use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{BoxFuture, BoxStream};
use tonic::{Request, Response, Status};

use super::caller::acting_for;
use super::forward::forward;
use super::{pieces, unary};
use crate::api::intercept::{self, RequestBody};
use crate::api::status::status;
use crate::engine::Engine;
use crate::error::Error;
use crate::pb::etcdserverpb::kv_server::{Kv as _, KvServer};
use crate::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
    kv_server,
};

pub(super) struct Kv {
    pub(super) engine: Engine,
}

impl Kv {
    /// Answers a call of this service. The frequent methods take a shorter way than `generated`.
    pub(super) fn answer(
        self: Arc<Kv>,
        call: http::Request<RequestBody>,
        generated: KvServer<Kv>,
    ) -> BoxFuture<intercept::Response, Infallible> {
        match call.uri().path() {
            "/etcdserverpb.KV/Put" => {
                unary::answer(call, generated, |put| async move { self.put(put).await })
            }
            "/etcdserverpb.KV/Range" => {
                unary::answer(call, generated, |range| async move { self.range(range).await })
            }
            "/etcdserverpb.KV/Txn" => {
                unary::answer(call, generated, |txn| async move { self.txn(txn).await })
            }
            _ => pieces::call(generated, call),
        }
    }
}

#[tonic::async_trait]
impl kv_server::Kv for Kv {
    forward! {
        put(PutRequest) -> PutResponse;
        compact(CompactionRequest) -> CompactionResponse;
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        engine.delete_range(request.into_inner()).await.map(pieces::respond).map_err(status)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        engine.txn(request.into_inner()).await.map(pieces::respond).map_err(status)
    }

    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        let request = request.into_inner();
        // `intercept` refuses all other calls that learners do not support.
        if self.engine.is_learner() && !request.serializable {
            return Err(status(Error::LearnerUnsupported));
        }
        let is_one_key = request.range_end.is_empty();
        let range = async move {
            engine.list(request, true).await.map(pieces::respond_with_list).map_err(status)
        };
        if is_one_key { range.await } else { Box::pin(unary::apart(range)).await }
    }

    type RangeStreamStream = BoxStream<RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        // The engine's queue is bounded, so a slow client slows the read. If the client
        // disconnects, the read ends.
        let engine = acting_for(&self.engine, &request).await;
        let chunks = engine.list_stream(request.into_inner(), true, pieces::Chunk).await;
        let chunks =
            ReceiverStream::new(chunks.map_err(status)?).map(|chunk| chunk.map_err(status));
        Ok(pieces::attach(Box::pin(tokio_stream::empty()), chunks))
    }
}
