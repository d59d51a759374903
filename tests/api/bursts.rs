//! Many small messages that their receiver does not read yet. They slow their stream, and leave the connection alone.

use bytes::Bytes;
use h2::client::SendRequest;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    LeaseKeepAliveRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use prost::Message;
use test_common::cluster::{address, steady_three};

use crate::frames::framed;
use crate::rig::soon;

/// The window of a client's stream. A stream that fills it with renewals takes 4 MiB of the server's memory.
const WINDOW_BYTES: usize = 256 << 10;

async fn connect(address: &str, send_buffer_bytes: usize) -> SendRequest<Bytes> {
    let socket = tokio::net::TcpStream::connect(address).await.unwrap();
    // A window of 0 lets the server send no message, so it soon stops reading requests too.
    let mut builder = h2::client::Builder::new();
    builder.max_send_buffer_size(send_buffer_bytes);
    let (client, connection) = builder.initial_window_size(0).handshake(socket).await.unwrap();
    tokio::spawn(connection);
    client
}

fn request(method: &str) -> http::Request<()> {
    let request = http::Request::post(format!("http://store/etcdserverpb.{method}"));
    request.header("content-type", "application/grpc").body(()).unwrap()
}

/// Fills the stream's window, with each message in a frame of its own, as Go's client does. Then checks that the
/// connection serves another call.
async fn burst(address: &str, method: &str, first: impl Message, repeated: impl Message) {
    let mut client = connect(address, 1).await;
    let (_response, mut stream) = client.send_request(request(method), false).unwrap();
    let (first, repeated) = (Bytes::from(framed(&first)), Bytes::from(framed(&repeated)));
    let count = (WINDOW_BYTES - first.len() - 1) / repeated.len();
    for message in std::iter::once(first).chain(std::iter::repeat_n(repeated, count)) {
        stream.send_data(message, false).unwrap();
    }
    // A stream has capacity again when its frames have left the client's buffer.
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        let granted = soon("the burst", std::future::poll_fn(|cx| stream.poll_capacity(cx))).await;
        granted.expect("the stream is open").expect("the connection is open");
    }
    let (response, _) = client.send_request(request("KV/Unknown"), true).unwrap();
    let response = soon("another call", response).await.expect("the connection is open");
    assert_eq!(response.headers()["grpc-status"], "12");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_can_send_no_more_than_that_window() {
    let rig = crate::rig::start().await;
    let mut client = connect(rig.server.client_urls()[0].authority(), 64 * WINDOW_BYTES).await;
    // The server's settings arrive before this response.
    let (response, _) = client.send_request(request("KV/Unknown"), true).unwrap();
    soon("a call", response).await.unwrap();
    let (_response, mut stream) =
        client.send_request(request("Lease/LeaseKeepAlive"), false).unwrap();
    stream.reserve_capacity(64 * WINDOW_BYTES);
    while stream.capacity() < WINDOW_BYTES {
        soon("the window", std::future::poll_fn(|cx| stream.poll_capacity(cx)))
            .await
            .unwrap()
            .unwrap();
    }
    assert_eq!(stream.capacity(), WINDOW_BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewals_that_wait_for_a_leader_that_hangs_do_not_close_the_connection() {
    let (cluster, _) = steady_three().await;
    let leader = cluster.leader().await.unwrap();
    cluster.pause(leader).await.unwrap();
    let renewal = LeaseKeepAliveRequest { id: 7 };
    burst(&address(&cluster, (leader + 1) % 3), "Lease/LeaseKeepAlive", renewal, renewal).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_requests_of_a_client_that_does_not_read_do_not_close_the_connection() {
    let rig = crate::rig::start().await;
    let url = &rig.server.client_urls()[0];
    let create = RequestUnion::CreateRequest(WatchCreateRequest::default());
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    let [create, progress] =
        [create, progress].map(|request| WatchRequest { request_union: Some(request) });
    burst(url.authority(), "Watch/Watch", create, progress).await;
}
