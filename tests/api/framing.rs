//! Requests whose messages are split, compressed, incomplete or invalid.

use std::convert::Infallible;
use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use kvorum::pb::etcdserverpb::LeaseKeepAliveRequest;
use prost::Message as _;
use test_common::cluster::Ask as _;
use test_common::judge;
use test_support::member::TestServer;
use test_support::server::kvorum;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::rig::{get_request, soon};

fn with_prefix(flags: u8, message: &[u8]) -> Vec<u8> {
    [&[flags][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

fn compressed(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(message).unwrap();
    with_prefix(1, &encoder.finish().unwrap())
}

/// Sends the frames. Returns the status, and whether the response had a message.
async fn send(channel: &Channel, path: &str, encoding: &str, frames: &[&[u8]]) -> (Status, bool) {
    let frames = frames.iter().map(|data| Frame::data(Bytes::copy_from_slice(data)));
    let frames: Vec<_> = frames.map(Ok::<_, Infallible>).collect();
    let request = http::Request::post(path)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", encoding)
        .body(Body::new(StreamBody::new(tokio_stream::iter(frames))));
    let response = soon("a response", channel.clone().oneshot(request.unwrap())).await.unwrap();
    if let Some(status) = Status::from_header_map(response.headers()) {
        return (status, false);
    }
    let body = soon("its end", response.into_body().collect()).await.unwrap();
    (Status::from_header_map(body.trailers().unwrap()).unwrap(), !body.to_bytes().is_empty())
}

async fn check(server: &TestServer) {
    let channel = server.channel();
    let keep_alive = LeaseKeepAliveRequest { id: 7 }.encode_to_vec();
    for (path, message) in [
        ("/etcdserverpb.KV/Range", get_request("k").encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseTimeToLive", keep_alive.clone()),
        ("/etcdserverpb.Lease/LeaseKeepAlive", keep_alive),
    ] {
        let (plain, gzip) = (with_prefix(0, &message), compressed(&message));
        let cases: [(&str, &str, &[&[u8]], Code); 7] = [
            ("one frame", "identity", &[&plain], Code::Ok),
            ("bytes", "identity", &plain.chunks(1).collect::<Vec<_>>(), Code::Ok),
            ("compressed", "gzip", &[&gzip], Code::Ok),
            ("not compressed", "gzip", &[&plain], Code::Ok),
            ("compressed without an encoding", "identity", &[&gzip], Code::Internal),
            ("not gzip", "gzip", &[&with_prefix(1, &message)], Code::Internal),
            ("not protobuf", "identity", &[&with_prefix(0, &[0xff])], Code::Internal),
        ];
        for (case, encoding, frames, code) in cases {
            let (status, has_message) = send(&channel, path, encoding, frames).await;
            let expected = (code, code == Code::Ok);
            assert_eq!((status.code(), has_message), expected, "{path}, {case}: {status}");
        }
        // etcd's code for an incomplete message depends on the kind of the method.
        let (status, _) = send(&channel, path, "identity", &[&plain[..plain.len() - 1]]).await;
        assert!(matches!(status.code(), Code::Internal | Code::Unknown), "{path}: {status}");
        let (status, has_message) = send(&channel, path, "identity", &[]).await;
        let is_stream = path.ends_with("KeepAlive");
        assert_eq!(
            (status.code() == Code::Ok, has_message),
            (is_stream, false),
            "{path}: {status}"
        );
        let (status, _) = send(&channel, path, "snappy", &[&plain]).await;
        let text = r#"grpc: Decompressor is not installed for grpc-encoding "snappy""#;
        assert_eq!((status.code(), status.message()), (Code::Unimplemented, text), "{path}");
    }
}

#[tokio::test]
async fn each_form_of_a_message_gets_its_status() {
    check(&TestServer::start(&kvorum(), &[])).await;
}

#[tokio::test]
#[ignore = "needs etcd: just test-etcd"]
async fn etcd_gives_the_same_statuses() {
    let judges = judge::find();
    check(&TestServer::start(&judges.etcd, &[])).await;
}
