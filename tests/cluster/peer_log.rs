//! The log has etcd's texts and fields for the events about peers that scripts wait for.

use kvorum::pb::etcdserverpb as pb;
use serde_json::Value;
use test_common::cluster::{Ask as _, Cluster, QUICK_RECONFIG};
use test_support::member::TestServer;
use test_support::server;
use test_support::wait::until;

/// Waits for a line with this message and this value in a field.
async fn logged(member: &TestServer, message: &str, field: &str, value: &str) {
    let is_it = |line: Value| line["msg"] == message && line[field] == value;
    until(message, || async {
        member.log().lines().flat_map(serde_json::from_str).any(is_it).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_and_changes_of_members_are_logged_as_in_etcd() {
    let mut cluster = Cluster::start(&[QUICK_RECONFIG]).await;
    let gone = cluster.follower().await;
    let (stays, id) = ((gone + 1) % 3, cluster[gone].id().await);
    let hex = format!("{id:x}");
    let established = "established TCP streaming connection with remote peer";
    logged(&cluster[stays], established, "remote-peer-id", &hex).await;
    logged(&cluster[stays], "peer became active", "peer-id", &hex).await;

    cluster[gone].kill();
    let lost = "lost TCP streaming connection with remote peer";
    logged(&cluster[stays], lost, "remote-peer-id", &hex).await;
    let inactive = "peer became inactive (message send to peer failed)";
    logged(&cluster[stays], inactive, "peer-id", &hex).await;

    // The new member has the address of another one.
    let url = cluster[stays].peer_url().replace("127.0.0.1", "localhost");
    let added = format!("{:x}", cluster.add(stays, url, true).await.member.unwrap().id);
    logged(&cluster[stays], "added member", "added-peer-id", &added).await;
    let mismatch = "ignored streaming request; ID mismatch";
    logged(&cluster[stays], mismatch, "remote-peer-id-header", &added).await;

    let mut members = cluster[stays].members();
    let peer_ur_ls = vec![cluster[gone].peer_url().replace("127.0.0.1", "localhost")];
    members.member_update(pb::MemberUpdateRequest { id, peer_ur_ls }).await.unwrap();
    logged(&cluster[stays], "updated member", "updated-remote-peer-id", &hex).await;
    members.member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
    logged(&cluster[stays], "removed member", "removed-remote-peer-id", &hex).await;

    // Only this member can tell it.
    cluster[(gone + 2) % 3].kill();
    cluster[gone].spawn();
    let rejected = "rejected stream from remote peer because it was removed";
    logged(&cluster[stays], rejected, "remote-peer-id-from", &hex).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_log_a_cluster_id_mismatch_as_in_etcd() {
    let mut cluster = Cluster::new(&server::kvorum(), 3, &[], false);
    cluster[2].flags.push("--initial-cluster-token=another".to_owned());
    cluster.members.iter_mut().for_each(TestServer::spawn);
    let ignored = "request sent was ignored by remote peer due to cluster ID mismatch";
    logged(&cluster[2], ignored, "error", "cluster ID mismatch").await;
    let own = format!("{:x}", cluster[0].id().await);
    logged(&cluster[0], "request cluster ID mismatch", "local-member-id", &own).await;
}
