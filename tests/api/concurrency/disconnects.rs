//! JSON clients that close their connection, or only its sending side.

use kvorum::Config;
use serde_json::json;
use test_common::json_call::JsonCall;

use super::{done, lock, queue, unlock};
use crate::rig::{soon, start, start_with, until};

/// The member waits equally long for each half-closed client. So a client that has closed its connection later leaves
/// first only if the member tells the two apart.
#[tokio::test]
async fn a_client_that_has_closed_leaves_the_queue_and_one_that_still_reads_gets_its_turn() {
    for (path, has_newline) in
        [("lock/lock", false), ("lock/lock", true), ("election/campaign", false)]
    {
        let rig = start().await;
        let address = rig.server.client_urls()[0].authority().to_owned();
        let holder = done(lock(&rig, "jobs", 0)).await.unwrap();
        let mut leaves = JsonCall::enter(&address, path, "jobs", rig.grant(100).await).await;
        if has_newline {
            leaves.send_newline().await;
        }
        queue(&rig, "jobs", 2).await;
        let lease = rig.grant(100).await;
        let mut reads = JsonCall::enter(&address, path, "jobs", lease).await;
        queue(&rig, "jobs", 3).await;

        reads.half_close().await;
        drop(leaves);
        assert!(queue(&rig, "jobs", 2).await.contains(&format!("jobs/{lease:x}")));
        unlock(&rig, &holder.key).await;
        let response = soon("the response", reads.response()).await;
        assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
        assert!(response.contains(r#""key":"#), "{response}");
    }
}

#[tokio::test]
async fn a_put_and_an_unlock_are_applied_although_their_client_reads_no_response() {
    // A port that kvorum chooses cannot tell the user of a connection that is closed already, and refuses it.
    let listen_client_urls = vec!["http://127.0.0.1:0".parse().unwrap()];
    let rig = start_with(Config { listen_client_urls, ..Config::in_memory() }).await;
    let address = rig.server.client_urls()[0].authority().to_owned();
    // The key is "k".
    drop(JsonCall::send(&address, "kv/put", &json!({ "key": "aw==" })).await);
    until("the key", || rig.get("k")).await;
    drop(JsonCall::send(&address, "lock/unlock", &json!({ "key": "aw==" })).await);
    until("the delete", || async { rig.get("k").await.is_none().then_some(()) }).await;
}
