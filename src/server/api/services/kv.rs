//! The KV service. It passes requests to the engine and returns its responses unchanged. The
//! engine does all checks and sets the headers.

use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::pb::etcdserverpb::RangeRequest;
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Method, answer, forward};
use super::pieces;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Put" => forward!(put),
        "Compact" => forward!(compact),
        "Range" => |call| answer(range(call)),
        "Txn" => |call| answer(txn(call)),
        "DeleteRange" => |call| answer(delete_range(call)),
        "RangeStream" => |call| answer(range_stream(call)),
        _ => return None,
    })
}

async fn delete_range(call: Call) -> Result<Body, Status> {
    let (engine, request) = call.request().await?;
    pieces::respond(engine.delete_range(request).await.map_err(status)?)
}

async fn txn(call: Call) -> Result<Body, Status> {
    let (engine, request) = call.request().await?;
    pieces::respond(engine.txn(request).await.map_err(status)?)
}

async fn range(call: Call) -> Result<Body, Status> {
    let (engine, request) = call.request::<RangeRequest>().await?;
    // `intercept` refuses all other calls that learners do not support.
    if engine.is_learner() && !request.serializable {
        return Err(status(Error::LearnerUnsupported));
    }
    let is_one_key = request.range_end.is_empty();
    let range =
        async move { pieces::respond_with_list(engine.list(request, true).await.map_err(status)?) };
    if is_one_key { range.await } else { Box::pin(apart(range)).await }
}

async fn range_stream(call: Call) -> Result<Body, Status> {
    // The engine's queue is bounded, so a slow client slows the read. If the client
    // disconnects, the read ends.
    let (engine, request) = call.request().await?;
    let chunks = engine.list_stream(request, true, pieces::Chunk::counted).await.map_err(status)?;
    Ok(pieces::stream(ReceiverStream::new(chunks).map(|chunk| chunk.map_err(status))))
}

/// Runs long work in its own task, so that it does not delay the other calls of the connection. Dropping
/// the future cancels it.
async fn apart<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let mut task = JoinSet::new();
    task.spawn(work);
    match task.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) if error.is_panic() => {
            Err(Status::internal(format!("{error}; please report this bug")))
        }
        _ => Err(status(Error::Stopped)),
    }
}
