//! The Election service: leader election with a queue of keys (see [`super::concurrency`]).
//!
//! The leader is the candidate with the oldest key under `<name>/`. The value of this key is the
//! value that the leader proclaims. `Campaign` waits until the caller's key is the oldest.
//! `Observe` returns the values of the current leader and of later leaders.
//!
//! As in etcd, a campaign without a lease gets a lease of 60 seconds that is not renewed.

use kvorum_member::engine::Engine;
use kvorum_member::error::status::lock_status;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::{ResponseHeader, WatchCreateRequest};
use kvorum_member::pb::mvccpb;
use kvorum_member::pb::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Method, answer};
use super::concurrency::{
    CallLease, Failure, Queue, Watcher, acquire, first_kv, put_if, release, revision,
};
use super::pieces::{self, InPieces, Piece, Pieces, encode};

/// Number of values that are buffered for a slow observer.
const OBSERVED_VALUES: usize = 16;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Campaign" => |call| answer(campaign(call)),
        "Proclaim" => |call| answer(proclaim(call)),
        "Leader" => |call| answer(leader(call)),
        "Resign" => |call| answer(resign(call)),
        "Observe" => |call| answer(observe(call)),
        _ => return None,
    })
}

async fn campaign(call: Call) -> Result<Body, Status> {
    call.disconnect().ends_call();
    let (engine, CampaignRequest { name, lease, value }) = call.request().await?;
    let acquired = match acquire(engine, Queue::new(&name), lease, Some(value)).await {
        Ok(acquired) => acquired,
        // Clients of elections know this text for a key that is gone.
        Err(Failure::SessionExpired) => return Err(Failure::NotLeader.into()),
        Err(failure) => return Err(failure.into()),
    };
    let leader =
        LeaderKey { name, key: acquired.key, rev: acquired.create_revision, lease: acquired.lease };
    encode(&CampaignResponse { header: acquired.header, leader: Some(leader) })
}

async fn proclaim(call: Call) -> Result<Body, Status> {
    let (engine, request) = call.request().await?;
    encode(&say(&engine, request).await?)
}

async fn leader(call: Call) -> Result<Body, Status> {
    let (engine, LeaderRequest { name }) = call.request().await?;
    let response = engine.range(Queue::new(&name).oldest()).await.map_err(lock_status)?;
    let kv = first_kv(&response)?.ok_or(Failure::NoLeader)?;
    encode(&LeaderResponse { header: response.header, kv: Some(kv) })
}

async fn resign(call: Call) -> Result<Body, Status> {
    let disconnect = call.disconnect();
    let (engine, ResignRequest { leader }) = call.request().await?;
    let leader = leader.ok_or(Failure::MissingLeaderKey)?;
    let header = release(engine, leader.key, Some(leader.rev), disconnect).await?;
    encode(&ResignResponse { header })
}

async fn say(engine: &Engine, request: ProclaimRequest) -> Result<ProclaimResponse, Failure> {
    let leader = request.leader.ok_or(Failure::MissingLeaderKey)?;
    // The comparison with 0 would hold for a missing key. etcd then creates the key of a client that has not campaigned.
    if leader.rev == 0 {
        return Err(Failure::NotLeader);
    }
    let lease = CallLease::open(engine, leader.lease).await?;
    let failure = match engine.txn(put_if(&leader.key, leader.rev, request.value, lease.id())).await
    {
        Ok(response) if response.succeeded => {
            return Ok(ProclaimResponse { header: response.header });
        }
        Ok(_) => Failure::NotLeader,
        Err(error) => error.into(),
    };
    lease.revoke_if_granted(engine).await;
    Err(failure)
}

async fn observe(call: Call) -> Result<Body, Status> {
    let (engine, LeaderRequest { name }) = call.request().await?;
    let (values, stream) = mpsc::channel(OBSERVED_VALUES);
    let queue = Queue::new(&name);
    task::spawn(async move {
        tokio::select! {
            () = values.closed() => {}
            failure = send_values(&engine, &queue, &values) => {
                // An error means that the client has disconnected.
                if let Err(failure) = failure {
                    let _ = values.send(Err(failure.into())).await;
                }
            }
        }
    });
    Ok(pieces::stream(ReceiverStream::new(stream)))
}

impl InPieces for LeaderResponse {
    /// All observers share the value.
    fn pieces(mut self) -> Pieces {
        let kv = self.kv.take();
        let mut pieces = vec![Piece::Fields(self.encode_to_vec())];
        if let Some(mut kv) = kv {
            pieces.push(Piece::Begin(2, kv.encoded_len()));
            let value = std::mem::take(&mut kv.value);
            let lease =
                mvccpb::KeyValue { lease: std::mem::take(&mut kv.lease), ..Default::default() };
            pieces.push(Piece::Fields(kv.encode_to_vec()));
            if !value.is_empty() {
                pieces.push(Piece::Record(5, value));
            }
            pieces.push(Piece::Fields(lease.encode_to_vec()));
        }
        Box::new(pieces.into_iter())
    }
}

/// The channel to which [`send_values`] sends values.
type Values = mpsc::Sender<Result<LeaderResponse, Status>>;

/// Sends the values of the current leader and of later leaders until the client disconnects.
async fn send_values(engine: &Engine, queue: &Queue, values: &Values) -> Result<(), Failure> {
    loop {
        let response = engine.range(queue.oldest()).await?;
        let (header, kv) = match first_kv(&response)? {
            Some(kv) => (response.header, kv),
            None => match first_put(engine, queue, revision(&response)).await? {
                Some(first) => first,
                None => continue,
            },
        };
        let key = kv.key.clone();
        let start = header.as_ref().map_or(0, |header| header.revision) + 1;
        if values.send(Ok(LeaderResponse { header, kv: Some(kv) })).await.is_err() {
            return Ok(());
        }
        let create =
            WatchCreateRequest { key, start_revision: start, ..WatchCreateRequest::default() };
        let mut watch = Watcher::open(engine, create).await?;
        // This loop ends when the leader's key is deleted or when the watch must be restarted.
        'leader: while let Some(response) = watch.next().await? {
            for event in response.events {
                let event = mvccpb::Event::decode(event)?;
                if event.r#type() == mvccpb::event::EventType::Delete {
                    break 'leader;
                }
                let kv = event.kv.unwrap_or_default();
                let value =
                    LeaderResponse { header: header_of(&kv, response.header), kv: Some(kv) };
                if values.send(Ok(value)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

/// Waits for the first key of a queue. Returns `None` if the start revision is compacted.
async fn first_put(
    engine: &Engine,
    queue: &Queue,
    start_revision: i64,
) -> Result<Option<(Option<ResponseHeader>, mvccpb::KeyValue)>, Failure> {
    let mut watch = Watcher::open(engine, queue.puts(start_revision)).await?;
    while let Some(response) = watch.next().await? {
        let Some(event) = response.events.into_iter().next() else { continue };
        let kv = mvccpb::Event::decode(event)?.kv.unwrap_or_default();
        return Ok(Some((header_of(&kv, response.header), kv)));
    }
    Ok(None)
}

/// The header for one event of a watch response, which can contain later ones.
fn header_of(kv: &mvccpb::KeyValue, response: Option<ResponseHeader>) -> Option<ResponseHeader> {
    response.map(|header| ResponseHeader { revision: kv.mod_revision, ..header })
}
