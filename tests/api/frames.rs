//! The HTTP/2 frames of gRPC responses, compared with etcd's: which there are, and their fields in order.

use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest, WatchRequest,
};
use kvorum::pb::v3electionpb::LeaderRequest;
use kvorum::pb::v3lockpb::LockRequest;
use kvorum::testing::Cluster;
use prost::Message;
use test_common::judge;
use test_support::member::TestServer;
use test_support::server::kvorum;

use crate::rig::{get_request, put_request, soon};

const GRPC: &[(&str, &str)] = &[("content-type", "application/grpc")];

/// The size of a renewal. kvorum refuses a whole frame if a message in it is too large.
const REQUEST_FRAME_BYTES: usize = 7;

/// How long a call that must send nothing is observed.
const SILENCE: Duration = Duration::from_millis(300);

pub(crate) fn framed(message: &impl Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    [&[0][..], &length, &message.encode_to_vec()].concat()
}

/// Describes each frame of the response in a line, up to `limit` frames.
async fn call(
    url: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
    limit: usize,
) -> Vec<String> {
    let address = url.strip_prefix("http://").unwrap();
    let socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let mut request = http::Request::post(format!("{url}/{path}")).header("te", "trailers");
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let (response, mut requests) = client.send_request(request.body(()).unwrap(), false).unwrap();
    for part in body.chunks(REQUEST_FRAME_BYTES) {
        requests.send_data(Bytes::copy_from_slice(part), false).unwrap();
    }
    requests.send_data(Bytes::new(), true).unwrap();
    let (head, mut body) = response.await.unwrap().into_parts();
    let end = if body.is_end_stream() { ", end" } else { "" };
    let mut frames = vec![format!("HEADERS {} {:?}{end}", head.status.as_u16(), head.headers)];
    while frames.len() < limit {
        let Some(data) = body.data().await else {
            frames.extend(
                body.trailers().await.unwrap().map(|fields| format!("HEADERS {fields:?}, end")),
            );
            break;
        };
        let data = data.unwrap();
        let length = u32::from_be_bytes(data[1..5].try_into().unwrap()) as usize;
        frames.push(format!("DATA, exactly one message: {}", data.len() == 5 + length));
    }
    frames
}

async fn transcript(url: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut record = async |path: &str, headers: &[(&str, &str)], body: Vec<u8>, limit: usize| {
        let frames = soon(path, call(url, path, headers, &body, limit)).await;
        lines.push(format!("{path} {headers:?}: {}", frames.join(" | ")));
    };
    let all = usize::MAX;
    let (get, empty) = (framed(&get_request("k")), framed(&RangeRequest::default()));
    for subtype in ["", "+proto", ";proto", "+"] {
        let headers = [("content-type", &*format!("application/grpc{subtype}"))];
        record("etcdserverpb.KV/Put", &headers, framed(&put_request("k", "v", 0)), all).await;
        record("etcdserverpb.KV/Put", &headers, empty.clone(), all).await;
    }
    let future = framed(&RangeRequest { revision: 100, ..get_request("k") });
    for path in ["etcdserverpb.KV/Range", "etcdserverpb.KV/RangeStream"] {
        record(path, GRPC, get.clone(), all).await;
        record(path, GRPC, future.clone(), all).await;
    }
    for path in
        ["etcdserverpb.KV/Unknown", "unknown/Method", "100%25", "v3electionpb.Election/Resign"]
    {
        record(path, GRPC, empty.clone(), all).await;
    }
    // The error repeats the name.
    let encoding = [GRPC[0], ("grpc-encoding", "a b#%<>?`{}~ü")];
    record("etcdserverpb.KV/Range", &encoding, get, all).await;
    let election = framed(&LeaderRequest { name: "e".into() });
    record("v3electionpb.Election/Leader", GRPC, election.clone(), all).await;
    record("v3lockpb.Lock/Lock", GRPC, framed(&LockRequest { name: "l".into(), lease: 7 }), all)
        .await;
    record("grpc.health.v1.Health/Watch", GRPC, empty, 2).await;

    let renewal = framed(&LeaseKeepAliveRequest { id: 7 });
    let too_large = vec![0, 1, 0, 0, 0];
    for body in
        [Vec::new(), renewal.repeat(3), too_large.clone(), [renewal, too_large.clone()].concat()]
    {
        record("etcdserverpb.Lease/LeaseKeepAlive", GRPC, body, all).await;
    }
    let watch = |start_revision| {
        let create = WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
        framed(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    };
    record("etcdserverpb.Watch/Watch", GRPC, too_large, all).await;
    record("etcdserverpb.Watch/Watch", GRPC, watch(2).repeat(3), 7).await;
    record("etcdserverpb.Watch/Watch", &[GRPC[0], ("user-agent", "grpc-go/1")], watch(2), 3).await;

    for (path, body) in
        [("v3electionpb.Election/Observe", &election[..]), ("etcdserverpb.Watch/Watch", &[])]
    {
        let frames = tokio::time::timeout(SILENCE, call(url, path, GRPC, body, 1)).await;
        lines.push(format!("{path} with nothing to send: {:?}", frames.ok()));
    }
    lines
}

#[tokio::test]
#[ignore = "needs etcd: just test-etcd"]
async fn responses_have_the_frames_and_fields_of_etcd() {
    let judges = judge::find();
    let (etcd, ours) = (TestServer::start(&judges.etcd, &[]), TestServer::start(&kvorum(), &[]));
    let cluster = Cluster::start(1).await.unwrap();
    let expected = transcript(&etcd.client_url()).await;
    for url in [ours.client_url(), cluster.endpoints().remove(0)] {
        let lines = transcript(&url).await;
        let differences: Vec<_> =
            lines.iter().zip(&expected).filter(|(ours, etcd)| ours != etcd).collect();
        assert!(differences.is_empty(), "kvorum, then etcd: {differences:#?}");
    }
}

#[tokio::test]
async fn an_error_that_a_test_cluster_causes_has_the_same_form() {
    let cluster = Cluster::start(1).await.unwrap();
    cluster.apply(&"fail-request leader-changed".parse().unwrap()).await.unwrap();
    let (url, get) = (cluster.endpoints().remove(0), framed(&get_request("k")));
    let frames = soon("a range", call(&url, "etcdserverpb.KV/Range", GRPC, &get, 2)).await;
    let fields = r#""content-type": "application/grpc", "grpc-status": "14", "grpc-message": "etcdserver: leader changed""#;
    assert_eq!(frames, [format!("HEADERS 200 {{{fields}}}, end")]);
}
