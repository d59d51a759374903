//! The answers of a stream after a compaction has ended one of its watchers: progress requests, the
//! IDs that are in use, and the cancellation of a watcher that has already ended.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, PutRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, watch_request::RequestUnion,
};
use prost::Message as _;
use serde_json::Value;
use test_common::cluster::Ask as _;
use test_common::grpc::Wire;
use test_common::judge;
use test_support::server;

use crate::differential::lockstep::{Side, WAIT_TIMEOUT};
use crate::differential::watches::shown_response;

const METHOD: &str = "etcdserverpb.Watch/Watch";
/// How long a server is listened to that is not to say anything: etcd looks at watchers that are
/// behind every 100 ms.
const SILENCE: Duration = Duration::from_millis(400);

fn create(watch_id: i64, start_revision: i64) -> RequestUnion {
    let key = Bytes::from_static(b"a");
    let request =
        WatchCreateRequest { key, watch_id, start_revision, prev_kv: true, ..Default::default() };
    RequestUnion::CreateRequest(request)
}

fn cancel(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(WatchCancelRequest { watch_id })
}

fn progress() -> RequestUnion {
    RequestUnion::ProgressRequest(WatchProgressRequest {})
}

/// What is asked, and how many answers that has; after none the server is given time to be wrong.
fn requests() -> Vec<(RequestUnion, usize)> {
    vec![
        (create(0, 0), 1),
        (progress(), 1),
        // Compacted: created and cancelled.
        (create(2, 3), 2),
        (progress(), 0),
        // The id is taken, as long as the client has not cancelled the watcher too.
        (create(2, 0), 1),
        (create(0, 0), 1),
        (create(0, 0), 1),
        (create(2, 3), 1),
        (cancel(2), 1),
        (progress(), 1),
        (cancel(2), 0),
        (create(2, 0), 1),
        (create(0, 2), 2),
        (cancel(4), 1),
        (progress(), 1),
        // At the compact revision, with what is left of its history.
        (create(0, 4), 2),
        (progress(), 1),
    ]
}

/// Everything the stream answers, request by request.
async fn answers(program: &Path) -> Vec<(String, Vec<Value>)> {
    let wire = Wire::new();
    let side = Side::start(&wire, program, &[]).await;
    let mut kv = KvClient::new(side.server.channel());
    for value in 1..=5 {
        let put = PutRequest { key: "a".into(), value: vec![value].into(), ..Default::default() };
        kv.put(put).await.expect("a put");
    }
    let compaction = CompactionRequest { revision: 4, physical: true };
    kv.compact(compaction).await.expect("a compaction");

    let mut stream = side.client.open(METHOD);
    let mut answers = Vec::new();
    for (request, count) in requests() {
        let asked = format!("{request:?}");
        let request = WatchRequest { request_union: Some(request) }.encode_to_vec();
        stream.requests.send(request.into()).await.expect("the stream takes requests");
        let mut answered = Vec::new();
        let time_limit = |answered: usize| if answered < count { WAIT_TIMEOUT } else { SILENCE };
        while answered.len() <= count {
            let quiet = time_limit(answered.len());
            if answered.len() == count && count > 0 {
                break;
            }
            let answer = tokio::time::timeout(quiet, stream.responses.recv()).await;
            let Ok(answer) = answer else { break };
            let answer = answer.expect("the stream goes on").expect("the stream goes on");
            answered.push(shown_response(&wire, &side.identity, &answer));
        }
        answers.push((asked, answered));
    }
    answers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_watcher_that_compaction_ended_stays_until_the_client_cancels_it() {
    let judges = judge::find();
    let kvorum = server::kvorum();
    let (etcd, kvorum) = tokio::join!(answers(&judges.etcd), answers(&kvorum));
    for ((etcd, kvorum), (_, count)) in etcd.iter().zip(&kvorum).zip(requests()) {
        assert_eq!(etcd, kvorum, "left: etcd, right: kvorum");
        assert_eq!(etcd.1.len(), count, "etcd answers {}: {:?}", etcd.0, etcd.1);
    }
}
