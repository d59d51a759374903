//! Members that lose their data directories and start again with the flags of their first start, and
//! members that leave with `--force-new-cluster`.

use std::fs;
use std::process::Command;

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, LONG_TIMEOUTS, STEADY, get};
use test_support::server;
use test_support::wait::until;

use crate::joining::{grown_to, grown_with};
use crate::peer_urls::introduced;

const FORCE: &str = "--force-new-cluster";
const SECOND: &str = "created a second cluster";
const LEFTOVER: &str = "a member of an earlier cluster at this address still runs";
const FORCED: &str = "because another member was started with --force-new-cluster";
const MISMATCH: &str = "data directory mismatch";

async fn has(cluster: &Cluster, at: usize, key: &str) -> bool {
    cluster[at].kv().range(get(key)).await.unwrap().into_inner().count == 1
}

/// Leaves the first member down with the key `old`. The others create the cluster again.
async fn created_again() -> Cluster {
    let mut cluster =
        Cluster::start(&["--snapshot-count=10", "--snapshot-catchup-entries=5"]).await;
    introduced(&cluster).await;
    cluster[0].put("old", "v").await.unwrap();
    cluster.equal().await;
    // A member can apply an entry before it has it on disk, so a kill could take the key from the first member.
    cluster[0].terminate();
    (1..3).for_each(|at| cluster[at].kill());
    for at in [1, 2] {
        fs::remove_dir_all(cluster[at].data_dir()).unwrap();
        cluster[at].spawn();
    }
    [1, 2].into_iter().for_each(|at| cluster[at].wait_until_healthy());
    for number in 0..50 {
        cluster[1].put(&format!("new/{number}"), "v").await.unwrap();
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_member_does_not_elect_one_that_is_behind() {
    let mut cluster = Cluster::start(&[]).await;
    introduced(&cluster).await;
    cluster[0].put("early", "v").await.unwrap();
    cluster.equal().await;
    cluster[2].terminate();
    cluster.leader().await;
    cluster[0].put("late", "v").await.unwrap();
    (0..2).for_each(|at| cluster[at].kill());
    fs::remove_dir_all(cluster[1].data_dir()).unwrap();
    cluster[1].forget_log();
    cluster[1].spawn();
    cluster[1].wait_for_log("starting a member");
    cluster[2].spawn();
    for _ in 0..2 {
        assert_eq!(cluster[1].ended().code(), Some(1));
        assert!(cluster[1].log().contains("has already been bootstrapped"), "{}", cluster[1].log());
        cluster[1].forget_log();
        cluster[1].spawn();
    }
    cluster[0].serve();
    cluster[2].wait_until_healthy();
    assert!(has(&cluster, 2, "late").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_was_created_again_and_a_survivor_both_keep_their_data() {
    let mut cluster = created_again().await;
    cluster[0].spawn();
    (0..3).for_each(|at| cluster[at].wait_for_log(MISMATCH));
    cluster[0].kill();
    cluster[0].spawn_with(&[FORCE]);
    assert_stops(&mut cluster, 0, 1, "has the data of another cluster");
    // As a separate cluster, the survivor removes the others, which must not take that for their own removal.
    cluster[1].forget_log();
    let only_itself = format!("--initial-cluster=m1={}", cluster[0].peer_url());
    cluster[0].spawn_with(&[FORCE, &only_itself]);
    cluster[0].wait_until_healthy();
    cluster[1].restart();
    cluster[1].wait_for_log(MISMATCH);
    cluster[1].put("later", "v").await.unwrap();
    assert!(has(&cluster, 0, "old").await && !has(&cluster, 0, "new/0").await);
    assert!(has(&cluster, 1, "new/0").await && !has(&cluster, 1, "old").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_does_not_repair_its_checkpoint_from_a_cluster_that_was_created_again() {
    let mut cluster = created_again().await;
    let directory = cluster[0].data_dir().join("member");
    let current = fs::read_to_string(directory.join("CURRENT")).unwrap();
    fs::remove_dir_all(directory.join(current.lines().next().unwrap())).unwrap();
    cluster[0].spawn();
    cluster[0].wait_for_log(MISMATCH);
    assert!(cluster[0].log().contains("no peer sent a usable snapshot"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_lost_only_the_file_with_the_ids_takes_part_again() {
    let mut cluster = Cluster::start(&[]).await;
    cluster[0].kill();
    fs::remove_file(cluster[0].data_dir().join("member/directory-ids")).unwrap();
    cluster[0].serve();
    cluster[0].put("k", "v").await.unwrap();
    cluster.equal().await;
}

fn assert_stops(cluster: &mut Cluster, at: usize, code: i32, words: &str) {
    assert_eq!(cluster[at].ended().code(), Some(code));
    assert!(cluster[at].log().contains(words), "{}", cluster[at].log());
    cluster[at].forget_log();
}

/// Follows the advice for a member whose data cannot be used.
async fn replace(cluster: &mut Cluster, at: usize, id: u64) {
    let other = (at + 1) % cluster.members.len();
    cluster[at].kill();
    if cluster.members.len() == 2 {
        cluster[other].kill();
        cluster[other].spawn_with(&[FORCE]);
        cluster[other].wait_until_healthy();
    } else {
        cluster.remove(other, id).await;
    }
    cluster.add(other, cluster[at].peer_url(), false).await;
    let (new, initial) = (cluster[at].data_dir().with_extension("new"), cluster.initial());
    cluster[at].move_to(&new);
    cluster[at].spawn_with(&["--initial-cluster-state=existing", "--initial-cluster", &initial]);
    cluster[at].wait_until_healthy();
    assert!(has(cluster, at, "old").await);
}

/// Leaves only the first member of a grown cluster running, with a new directory and the key `new`.
async fn begin_again(cluster: &mut Cluster, flags: &[&str]) {
    cluster.members.iter_mut().for_each(|member| member.kill());
    fs::remove_dir_all(cluster[0].data_dir()).unwrap();
    cluster[0].spawn_with(flags);
    cluster[0].wait_until_healthy();
    cluster[0].put("new", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_member_serves_no_second_cluster_and_is_replaced_as_it_advises() {
    let mut cluster = grown_to(3).await;
    let id = cluster[0].id().await;
    cluster[0].kill();
    fs::remove_dir_all(cluster[0].data_dir()).unwrap();
    cluster[0].spawn();
    assert_stops(&mut cluster, 0, 1, SECOND);
    replace(&mut cluster, 0, id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leftover_member_stops_no_server_even_while_it_believes_that_it_leads() {
    let mut cluster = grown_to(2).await;
    cluster.move_leader(1).await;
    cluster[0].kill();
    fs::remove_dir_all(cluster[0].data_dir()).unwrap();
    for _ in 0..2 {
        cluster[0].forget_log();
        cluster[0].serve();
        cluster[0].wait_for_log(LEFTOVER);
        until("no leader", || async {
            cluster[1].status().await.filter(|status| status.leader == 0)
        })
        .await;
        cluster[0].put("new", "v").await.unwrap();
        assert!(cluster[0].terminate().success());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_cluster_stays_stopped_and_keeps_its_writes_until_it_is_forced() {
    let mut cluster = grown_to(3).await;
    begin_again(&mut cluster, &[]).await;
    cluster[0].restart();
    (1..3).for_each(|at| cluster[at].spawn());
    assert_stops(&mut cluster, 0, 1, SECOND);
    (1..3).for_each(|at| cluster[at].kill());
    for flags in [&[][..], &[FORCE]] {
        cluster[0].spawn_with(flags);
        assert_stops(&mut cluster, 0, 1, SECOND);
    }
    fs::remove_file(cluster[0].data_dir().join("member/second-cluster")).unwrap();
    cluster[0].spawn_with(&[FORCE]);
    cluster[0].wait_until_healthy();
    assert_survives_the_earlier_cluster(&mut cluster);
    assert!(has(&cluster, 0, "new").await);
}

fn assert_survives_the_earlier_cluster(cluster: &mut Cluster) {
    for _ in 0..2 {
        cluster[1].forget_log();
        cluster[2].spawn();
        cluster[1].serve();
        cluster[1].wait_for_log(MISMATCH);
        (1..3).for_each(|at| cluster[at].kill());
        assert!(cluster[0].terminate().success());
        cluster[0].serve();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_member_does_not_stop_a_restored_cluster() {
    let mut cluster = grown_to(3).await;
    let file = cluster.directory.path().join("backup.db");
    let mut save = Command::new(server::kvorum());
    save.args(["snapshot", "save", "--endpoints", &cluster[0].client_url()])
        .args(LONG_TIMEOUTS)
        .arg(&file);
    assert!(save.output().unwrap().status.success());
    begin_again(&mut cluster, &["--initial-snapshot", file.to_str().unwrap()]).await;
    assert_survives_the_earlier_cluster(&mut cluster);
    assert!(has(&cluster, 0, "old").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_without_a_certificate_does_not_stop_a_member_with_authentication() {
    let mut cluster = grown_with(3, &["--bcrypt-cost=4"]).await;
    begin_again(&mut cluster, &[]).await;
    for command in ["user add root:word", "user grant-role root root", "auth enable"] {
        let mut etcdctl = Command::new(server::kvorum());
        etcdctl.args(["etcdctl", "--endpoints", &cluster[0].client_url()]).args(LONG_TIMEOUTS);
        let output = etcdctl.args(command.split(' ')).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
    }
    assert_survives_the_earlier_cluster(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_of_two_members_is_replaced_as_it_advises() {
    let mut cluster = grown_to(2).await;
    let id = cluster[1].id().await;
    cluster[1].kill();
    fs::remove_dir_all(cluster[1].data_dir()).unwrap();
    cluster[1].spawn();
    assert_stops(&mut cluster, 1, 1, FORCE);
    replace(&mut cluster, 1, id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_stops_the_majority_until_the_force_is_undone() {
    let mut cluster = grown_to(3).await;
    let (directory, copy) = (cluster[2].data_dir(), cluster.directory.path().join("copy"));
    cluster[2].terminate();
    assert!(Command::new("cp").arg("-a").args([&directory, &copy]).status().unwrap().success());
    cluster[0].put("late", "v").await.unwrap();
    cluster[2].spawn_with(&[FORCE]);
    (0..2).for_each(|at| assert_stops(&mut cluster, at, 0, FORCED));
    cluster[2].wait_until_healthy();
    cluster[2].restart();
    (0..2).for_each(|at| cluster[at].spawn());
    (0..2).for_each(|at| assert_stops(&mut cluster, at, 0, FORCED));

    cluster[2].kill();
    cluster[2].move_to(&copy);
    // An earlier version wrote these files.
    for name in ["forced-out", "continues-without-1"] {
        fs::write(cluster[0].data_dir().join("member").join(name), "").unwrap();
    }
    cluster.start_all().await;
    assert!(has(&cluster, 2, "late").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_member_also_stops_a_member_that_it_never_knew() {
    let mut cluster = grown_to(3).await;
    cluster[2].terminate();
    let new = cluster.join("m4");
    cluster.add(0, cluster[new].peer_url(), false).await;
    cluster[new].serve();
    cluster[2].spawn_with(&[FORCE]);
    [0, 1, new].into_iter().for_each(|at| assert_stops(&mut cluster, at, 0, FORCED));
    cluster[2].wait_until_healthy();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_good_member_can_be_forced_after_a_stale_one() {
    let mut cluster = grown_to(3).await;
    cluster[2].terminate();
    cluster[0].put("late", "v").await.unwrap();
    cluster[1].kill();
    cluster[2].spawn_with(&[FORCE]);
    assert_stops(&mut cluster, 0, 0, "permanently removed");
    cluster[0].spawn_with(&[FORCE]);
    cluster[0].wait_until_healthy();
    assert!(has(&cluster, 0, "late").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_copy_of_a_write_survives_automatic_restarts() {
    let mut cluster =
        Cluster::start(&["--snapshot-count=30", "--snapshot-catchup-entries=30", STEADY]).await;
    let (directory, copy) = (cluster[1].data_dir(), cluster.directory.path().join("copy"));
    let disarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Deactivate.into(),
        member_id: cluster[0].id().await,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    cluster[1].terminate();
    assert!(Command::new("cp").arg("-a").args([&directory, &copy]).status().unwrap().success());
    cluster[1].serve();
    // Without an election here, the next term of the other two is new to the first member.
    cluster.move_leader(0).await;
    cluster[2].terminate();
    for key in ["only", "a", "b"] {
        cluster[0].put(key, "v").await.unwrap();
    }
    (0..2).for_each(|at| cluster[at].kill());
    cluster[1].move_to(&copy);
    cluster[1].spawn();
    cluster[2].serve();
    for writes in [6, 100] {
        for _ in 0..writes {
            // If the comparison of hashes notices the difference before raft does, it raises the alarm.
            if let Err(status) = cluster[2].put("new", "v").await {
                assert_eq!(status.message(), "etcdserver: corrupt cluster");
                let channel = cluster[2].channel();
                pb::maintenance_client::MaintenanceClient::new(channel)
                    .alarm(disarm)
                    .await
                    .unwrap();
            }
        }
        cluster[0].spawn();
        assert_stops(&mut cluster, 0, 1, "Keep this data directory");
    }
    (1..3).for_each(|at| cluster[at].kill());
    // A forced member elects itself only after an election timeout.
    cluster[0].spawn_with(&[FORCE, "--election-timeout=1000"]);
    cluster[0].wait_until_healthy();
    cluster[0].restart();
    assert!(has(&cluster, 0, "only").await);
}
