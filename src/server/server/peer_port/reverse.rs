//! The two ends of the call `Reverse`, which carries a [reverse connection](kvorum_member::peer::reverse).
//!
//! Invariant: no byte passes to or from a caller that the peer port would refuse at that moment.

use std::sync::Arc;

use axum::{Extension, Router};
use bytes::BytesMut;
use futures_util::stream::BoxStream;
use kvorum_member::os::task;
use kvorum_member::pb::kvorumpb::ReverseBytes;
use kvorum_member::peer::reverse::Reverse;
use kvorum_member::peer::{Client, PeerCall};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex, split};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::callers::{Callers, OpenedTo};
use crate::transport::in_process;

/// Maximum size of one message of the call, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;
/// Maximum number of messages that wait in one direction.
const CHUNKS_MAX: usize = 4;

/// The response to the call.
pub(super) type Replies = BoxStream<'static, Result<ReverseBytes, Status>>;

/// Makes the call to `peer`, and serves `router` over it until either side ends it.
pub(super) async fn offer(peer: u64, mut client: Client, router: Router) -> Result<(), Status> {
    let (outgoing, queued) = mpsc::channel(CHUNKS_MAX);
    let incoming = client.reverse(ReceiverStream::new(queued)).await?.into_inner();
    let (served, carried) = duplex(CHUNK_BYTES);
    tokio::select! {
        () = in_process::serve(served, router.layer(Extension(OpenedTo(peer)))) => Ok(()),
        ended = carry(carried, incoming, outgoing, None) => ended,
    }
}

/// Answers the call of an admitted member.
pub(super) fn accept(
    callers: &Arc<Callers>,
    call: &PeerCall,
    incoming: Streaming<ReverseBytes>,
) -> Result<(Reverse, Replies), Status> {
    // Anybody is admitted in the name of a member whose version has no proofs. That version never calls here.
    if call.claims.proof.is_none() && call.certificate.is_none() {
        let text = "kvorum: this call needs the peer token or the certificate of a member";
        return Err(callers.denied(call, Status::permission_denied(text)));
    }
    let (outgoing, queued) = mpsc::channel(CHUNKS_MAX);
    let (connected, carried) = duplex(CHUNK_BYTES);
    let (callers, call) = (Arc::clone(callers), call.clone());
    let carrier = task::spawn(async move {
        if let Err(error) = carry(carried, incoming, outgoing, Some((&callers, &call))).await {
            tracing::debug!(%error, "a reverse connection has ended");
        }
    });
    let reverse = Reverse::new(in_process::channel_over(connected), carrier);
    Ok((reverse, Box::pin(ReceiverStream::new(queued).map(Ok))))
}

/// Copies bytes between `pipe` and the call, until one of them ends or the `caller` is refused.
async fn carry(
    pipe: DuplexStream,
    mut incoming: Streaming<ReverseBytes>,
    outgoing: mpsc::Sender<ReverseBytes>,
    caller: Option<(&Callers, &PeerCall)>,
) -> Result<(), Status> {
    let check = || async {
        let Some((callers, call)) = caller else { return Ok(()) };
        callers.check_again(call).await
    };
    let (mut reader, mut writer) = split(pipe);
    let receive = async {
        while let Some(ReverseBytes { data }) = incoming.message().await? {
            check().await?;
            writer.write_all(&data).await?;
        }
        Ok(())
    };
    let send = async {
        while let Ok(room) = outgoing.reserve().await {
            let mut data = BytesMut::with_capacity(CHUNK_BYTES);
            if reader.read_buf(&mut data).await? == 0 {
                break;
            }
            check().await?;
            room.send(ReverseBytes { data: data.freeze() });
        }
        Ok(())
    };
    tokio::select! {
        ended = receive => ended,
        ended = send => ended,
        () = outgoing.closed() => Ok(()),
    }
}
