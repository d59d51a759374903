//! Joins that fail and are repeated, and members that miss a join.

use std::fs;

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, QUICK_RECONFIG};
use test_common::scrape::Scrape;
use test_support::ports::free_port;
use test_support::process::Process;
use test_support::server;
use test_support::wait::until;

/// The member reaches its peers, and they do not reach it.
pub(crate) const WRONG_ADDRESS: &str = "--listen-peer-urls=http://127.0.0.1:0";

/// A cluster with the key `old` that has grown from one member, as with kubeadm.
pub(crate) async fn grown_to(size: usize) -> Cluster {
    grown_with(size, &[]).await
}

/// As [`grown_to`], with further flags for all members.
pub(crate) async fn grown_with(size: usize, flags: &[&str]) -> Cluster {
    let flags = [&[QUICK_RECONFIG], flags].concat();
    let mut cluster = Cluster::new(&server::kvorum(), 1, &flags, false);
    cluster.start_all().await;
    cluster[0].put("old", "v").await.unwrap();
    for _ in 1..size {
        let new = add(&mut cluster, false).await;
        cluster[new].serve();
    }
    cluster
}

async fn add(cluster: &mut Cluster, is_learner: bool) -> usize {
    let new = cluster.join(&format!("m{}", cluster.members.len() + 1));
    cluster.add(0, cluster[new].peer_url(), is_learner).await;
    new
}

async fn joins_with_an_empty_directory(cluster: &mut Cluster, at: usize) {
    cluster[at].kill();
    fs::remove_dir_all(cluster[at].data_dir()).unwrap();
    cluster[at].serve();
    assert!(cluster[at].read("old").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_joins_again_after_a_start_with_a_wrong_address() {
    let mut cluster = grown_to(2).await;
    let new = add(&mut cluster, false).await;
    cluster[new].spawn_with(&[WRONG_ADDRESS]);
    cluster[new].wait_for_log("peer became active");
    joins_with_an_empty_directory(&mut cluster, new).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_member_with_a_wrong_address_takes_part_over_its_own_connections() {
    let mut cluster = Cluster::new(&server::kvorum(), 3, &[], false);
    cluster[0].spawn();
    cluster[1].serve();
    cluster[1].put("old", "v").await.unwrap();
    cluster[2].spawn_with(&[WRONG_ADDRESS]);
    cluster[2].wait_until_healthy();
    assert!(cluster[2].read("old").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_snapshot_has_not_arrived_is_not_started_and_joins_again() {
    for is_learner in [false, true] {
        let mut cluster = grown_to(1).await;
        for key in 0..3 {
            let mut random = kvorum_member::random::Rng::new(key);
            let value: String = (0..50_000).map(|_| random.next().to_string()).collect();
            cluster[0].put(&key.to_string(), &value).await.unwrap();
        }
        let new = add(&mut cluster, is_learner).await;
        // After this restart, the first member needs the vote of a second voter.
        cluster[0].terminate();
        let arguments = cluster[0].arguments();
        cluster[0].run(&arguments, &[("KVORUM_SNAPSHOT_SEND_BYTES_PER_SEC", "1000")]);
        cluster[new].spawn();
        cluster[new].wait_for_log("receiving a snapshot");
        if is_learner {
            cluster[0].put("meanwhile", "v").await.unwrap();
            let list = cluster[0].members().member_list(pb::MemberListRequest::default()).await;
            let members = list.unwrap().into_inner().members;
            assert!(members.iter().all(|member| member.name.is_empty() == member.is_learner));
        }
        cluster[new].kill();
        cluster[0].kill();
        cluster[0].spawn();
        fs::remove_dir_all(cluster[new].data_dir()).unwrap();
        cluster[new].spawn();
        cluster[new].wait_for_log("ready to serve client requests");
        cluster[0].put("new", "v").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_catches_up_with_a_leader_that_has_joined_while_it_was_down() {
    let mut cluster = grown_to(3).await;
    cluster[2].terminate();
    let new = add(&mut cluster, false).await;
    cluster[new].serve();
    cluster.move_leader(new).await;
    cluster[new].put("new", "v").await.unwrap();
    cluster[2].serve();
    assert!(cluster[2].read("new").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_join_beside_a_dead_member_names_that_member() {
    let mut cluster = Cluster::start(&[]).await;
    let dead = cluster.follower().await;
    cluster[dead].kill();
    let own = format!("http://127.0.0.1:{}", free_port());
    let flags = [
        "--name=new".to_owned(),
        format!("--join={}", cluster[(dead + 1) % 3].peer_url()),
        format!("--listen-peer-urls={own}"),
        format!("--initial-advertise-peer-urls={own}"),
        "--listen-client-urls=http://127.0.0.1:0".to_owned(),
        "--advertise-client-urls=http://127.0.0.1:0".to_owned(),
    ];
    // The members count a peer as active for a moment after its end.
    let request = pb::MemberAddRequest { peer_ur_ls: vec![own], is_learner: true };
    until("the loss of the member", || async {
        let scrape = Scrape::of(&cluster[(dead + 1) % 3].client_address());
        (scrape.sum("etcd_network_active_peers") < 2.0).then_some(())
    })
    .await;
    cluster[(dead + 1) % 3].members().member_add(request).await.unwrap_err();
    let directory = tempfile::tempdir().unwrap();
    let node = Process::start(&server::kvorum(), directory.path(), &flags);
    node.wait_for_log(&format!("no answer from the member {} with the ID", cluster[dead].name));
    assert!(node.log().contains("etcdctl member remove"), "{}", node.log());
}
