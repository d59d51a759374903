//! Calls from other members, as they arrive on the peer port, and the commands in them.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt as _;
use kvorum::Error;
use kvorum::pb::etcdserverpb::*;
use kvorum_member::log::LogId;
use kvorum_member::metrics::Metrics;
use kvorum_member::pb::kvorumpb::snapshot_chunk::Part;
use kvorum_member::pb::kvorumpb::*;
use kvorum_member::peer::identity::{Identity, Secret};
use kvorum_member::peer::pull::ImageChunks;
use kvorum_member::peer::snapshot::{Arrived, Incoming};
use kvorum_member::peer::{PEER_MESSAGE_BYTES_MAX, PeerCall, Receiver, Refusals, SnapshotReplies};
use kvorum_member::state::Effects;
use kvorum_member::storage::Table;
use kvorum_member::storage::snapshot_stream::SnapshotWriter;
use kvorum_server::api::http::Versions;
use kvorum_server::server::peer_port::peer_router;
use prost::Message;
use test_support::damage;
use tokio::sync::watch;
use tonic::{Status, Streaming};
use tower::ServiceExt as _;

use super::{BYTES_MAX, run, run_within, sample};

const OWN: Identity = Identity { cluster_id: 0xc1, member_id: 0xa1 };

/// A member that decodes what it gets, and answers with defaults.
struct Port {
    incoming: Incoming,
}

#[tonic::async_trait]
impl Receiver for Port {
    fn identity(&self) -> Identity {
        OWN
    }

    fn is_removed(&self, _: u64) -> bool {
        false
    }

    async fn lacks_member(&self, _: u64) -> bool {
        false
    }

    fn keep_reverse(&self, _: &PeerCall, _: kvorum_member::peer::reverse::Reverse) {}

    fn secret(&self) -> Secret {
        Secret::random()
    }

    async fn admit(&self, _: &PeerCall) -> Result<(), Status> {
        Ok(())
    }

    fn is_admitted(&self, _: &PeerCall) -> bool {
        true
    }

    fn messages(&self, _: u64, _: Vec<Bytes>) {}

    fn propose(&self, proposals: Vec<Proposal>, refusals: &Refusals) {
        for Proposal { sequence, .. } in proposals {
            let _ = refusals.send(Refusal { sequence, reason: 0 });
        }
    }

    fn snapshot(&self, _: u64, chunks: Streaming<SnapshotChunk>) -> SnapshotReplies {
        Box::pin(self.incoming.receive(chunks))
    }

    async fn pull_image(&self, _: &PeerCall, at_least: u64) -> Result<ImageChunks, Status> {
        let chunk = SnapshotChunk { part: Some(Part::End(at_least)) };
        Ok(Box::pin(tokio_stream::once(Ok(chunk))))
    }

    async fn lease_keep_alive(
        &self,
        _: &PeerCall,
        _: i64,
        _: Duration,
    ) -> Result<LeaseKeepAliveResponse, Error> {
        Ok(LeaseKeepAliveResponse::default())
    }

    async fn lease_time_to_live(
        &self,
        _: &PeerCall,
        _: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        Ok(LeaseTimeToLiveResponse::default())
    }

    async fn member_promote(&self, _: &PeerCall, _: u64) -> Result<MemberPromoteResponse, Error> {
        Ok(MemberPromoteResponse::default())
    }

    async fn hash_kv(&self, _: HashKvRequest) -> Result<HashKvResponse, Error> {
        Ok(HashKvResponse::default())
    }

    fn rolling_hashes(&self, _: RollingHashesRequest) -> RollingHashesResponse {
        RollingHashesResponse::default()
    }

    async fn members(&self, _: bool) -> Result<MembersResponse, Error> {
        Ok(MembersResponse::default())
    }

    async fn downgrade_enabled(&self) -> Result<bool, Error> {
        Ok(false)
    }
}

fn port(metrics: &Arc<Metrics>) -> Router {
    let installed = |arrived: Arrived| arrived.done.send(()).unwrap_or_default();
    let incoming = Incoming::open(None, Arc::new(|_| true), Arc::new(installed)).unwrap();
    let versions = || Versions { server: "3.7.0".to_owned(), cluster: None, storage: None };
    let stopping = watch::channel(false).1;
    peer_router(Arc::new(Port { incoming }), Arc::clone(metrics), versions, stopping)
}

/// Valid calls: the method, and the encoded messages of the request.
fn calls() -> Vec<(&'static str, Vec<Vec<u8>>)> {
    let proposal = Proposal {
        command: sample::commands()[5].encode_to_vec().into(),
        sequence: 3,
        term: 2,
        traceparent: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".to_owned(),
        checked_at: Some(1),
    };
    let messages = vec![Bytes::from_static(b"\x08\x03\x10\x01"); 3];
    let batch = RaftMessages { messages, probe: 1, proposals: vec![proposal; 2] };
    let mut writer = SnapshotWriter::default();
    (0..9).for_each(|key| writer.put(Table::Lease, &[key], [&[], &[key; 100]]));
    writer.end(b"head", b"the head");
    let data: Vec<Bytes> = std::iter::from_fn(|| writer.take()).collect();
    let bytes: usize = data.iter().map(Bytes::len).sum();
    let begin =
        SnapshotBegin { id: 1, index: 9, term: 2, message: "message".into(), stored_bytes: 1 };
    let mut parts = vec![Part::Begin(begin)];
    parts.extend(data.into_iter().map(Part::Data));
    parts.push(Part::End(bytes as u64));
    let chunk = |part| SnapshotChunk { part: Some(part) }.encode_to_vec();
    vec![
        ("Messages", vec![batch.encode_to_vec(); 2]),
        ("Snapshot", parts.into_iter().map(chunk).collect()),
        ("PullImage", vec![PullImageRequest { at_least: 7 }.encode_to_vec()]),
        ("Confirm", vec![ConfirmRequest { proof: vec![7; 32].into() }.encode_to_vec()]),
        ("HashKV", vec![HashKvRequest { revision: 7 }.encode_to_vec()]),
        ("RollingHashes", vec![RollingHashesRequest { indexes: vec![1, 2, 300] }.encode_to_vec()]),
    ]
}

/// tonic allocates the length that a message claims to have, up to the limit, before it has
/// arrived.
#[test]
fn peer_port() {
    let calls = calls();
    let metrics = Metrics::new().unwrap();
    run_within(PEER_MESSAGE_BYTES_MAX + BYTES_MAX, "peer_port", 500, |rng| {
        let (method, mut messages) = calls[rng.below(calls.len())].clone();
        let damages = rng.below(4);
        if damages > 0 {
            let at = rng.below(messages.len());
            damage::message(&mut messages[at], rng.next());
        }
        let frame =
            |message: &Vec<u8>| [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat();
        let mut body = messages.iter().flat_map(frame).collect();
        if damages < 2 {
            damage::bytes(&mut body, rng.next());
        }
        let request = Request::post(format!("/kvorumpb.Peer/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("kvorum-cluster", OWN.cluster_id)
            .header("kvorum-from", 7)
            .header("kvorum-to", OWN.member_id)
            .body(Body::from(body))
            .unwrap();
        // A runtime for each case, because a failed snapshot leaves a task that waits for the next
        // attempt.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let Ok(response) = port(&metrics).oneshot(request).await;
            assert_eq!(response.status(), 200);
            let _ = response.into_body().collect().await;
        });
    });
}

/// A leader appends what other members propose, and every member applies it. So whatever can be
/// decoded must be safe to apply.
#[test]
fn commands() {
    let whole: Vec<Vec<u8>> = sample::commands().iter().map(Message::encode_to_vec).collect();
    run("commands", 200, |rng| {
        let mut state = sample::new_state();
        for (index, bytes) in (2..).zip(&whole) {
            let mut bytes = bytes.clone();
            if rng.chance(15) {
                damage::message(&mut bytes, rng.next());
            }
            let Ok(mut command) = Command::decode(bytes.as_slice()) else { continue };
            command.identity = command.identity.filter(|_| rng.chance(50));
            let _ =
                state.apply(LogId { index, term: sample::TERM }, command, &mut Effects::default());
        }
        sample::use_state(&mut state);
    });
}
