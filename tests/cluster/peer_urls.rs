//! Members that do not listen at the URLs that the others have for them.

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, STEADY};
use test_support::wait::until;

use crate::joining::{WRONG_ADDRESS, grown_to};

async fn update(cluster: &Cluster, at: usize, url: String) {
    let request = pb::MemberUpdateRequest { id: cluster[at].id().await, peer_ur_ls: vec![url] };
    cluster[0].members().member_update(request).await.unwrap();
}

/// Waits until each member has stored the proofs of all others.
pub(crate) async fn introduced(cluster: &Cluster) {
    let size = 36 + 40 * (cluster.members.len() as u64 - 1);
    for member in &cluster.members {
        let file = member.data_dir().join("member/peer-proofs");
        until("the proofs", || async { file.metadata().ok().filter(|file| file.len() == size) })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_urls_move_to_tls_before_the_members_restart_in_turn() {
    let mut cluster = Cluster::start(&["--peer-auto-tls", STEADY]).await;
    introduced(&cluster).await;
    let urls = [0, 1, 2].map(|at| cluster[at].peer_url().replace("http:", "https:"));
    for (at, url) in urls.iter().enumerate() {
        update(&cluster, at, url.clone()).await;
    }
    for member in &cluster.members {
        member.put("updated", "v").await.unwrap();
        assert!(!member.log().contains("peer became inactive"), "{}", member.log());
    }
    for (at, url) in urls.iter().enumerate() {
        cluster[at].terminate();
        cluster[at].spawn_with(&["--listen-peer-urls", url]);
        cluster[at].wait_until_healthy();
        cluster[at].put("restarted", url).await.unwrap();
    }
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_url_is_taken_back_after_restarts_although_both_members_are_needed() {
    let mut cluster = grown_to(2).await;
    introduced(&cluster).await;
    update(&cluster, 1, cluster[1].client_url()).await;
    (0..2).for_each(|at| _ = cluster[at].terminate());
    cluster.start_all().await;
    cluster[0].wait_for_log("cannot connect to peer at its URL");
    update(&cluster, 1, cluster[1].peer_url()).await;
    cluster[0].wait_for_log("connected to peer at its URL");
    cluster[1].put("new", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_nobody_can_connect_to_gets_a_snapshot_and_leads() {
    let mut cluster =
        Cluster::start(&["--snapshot-count=10", "--snapshot-catchup-entries=5"]).await;
    introduced(&cluster).await;
    cluster[2].terminate();
    let mut random = kvorum_member::random::Rng::new(1);
    for key in 0..60 {
        let value: String = (0..5000).map(|_| random.next().to_string()).collect();
        cluster[0].put(&key.to_string(), &value).await.unwrap();
    }
    cluster[2].spawn_with(&[WRONG_ADDRESS]);
    cluster[2].wait_for_log("receiving a snapshot");
    cluster[2].wait_until_healthy();
    cluster.equal().await;
    cluster.move_leader(2).await;
    cluster[1].kill();
    cluster[0].leases().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    let request = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
    let answer = cluster[0].leases().lease_time_to_live(request).await.unwrap();
    assert_eq!(answer.into_inner().granted_ttl, 600);
}
