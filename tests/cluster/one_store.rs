//! Servers that list each other serve one store, whatever their directories hold. The search beside the decision tries
//! all orders of starts. These tests show that real servers give that decision the right inputs, and follow it.

use std::fs;
use std::process::Command;

use test_common::cluster::{Ask as _, Cluster, LONG_TIMEOUTS};
use test_support::member::{TestServer, initial_cluster};
use test_support::server;
use test_support::wait::until;

const FORCE: &str = "--force-new-cluster";
const OTHER_CLUSTER: &str = "has the data of another cluster";

/// Three servers that list each other, and are not started yet.
fn three() -> Cluster {
    Cluster::new(&server::kvorum(), 3, &[], false)
}

fn only_itself(node: &TestServer) -> String {
    format!("--initial-cluster={}", initial_cluster([node]))
}

/// Starts a server as a cluster of one, and writes a key.
async fn serve_alone(node: &mut TestServer) {
    node.spawn_with(&[&only_itself(node)]);
    node.wait_until_healthy();
    node.put("key", "v").await.unwrap();
}

async fn assert_has(node: &mut TestServer, key: &str) {
    node.wait_until_healthy();
    assert!(node.read(key).await.unwrap().is_some(), "{} lacks {key}", node.name);
}

#[track_caller]
fn assert_fails(node: &mut TestServer, words: &str) {
    assert_eq!(node.ended().code(), Some(1), "{}", node.log());
    assert!(node.log().contains(words), "{}", node.log());
    node.forget_log();
}

/// Adds the server `at` to the cluster of the first one, and starts it with an empty directory.
async fn add(cluster: &mut Cluster, at: usize) {
    cluster.add(0, cluster[at].peer_url(), false).await;
    let members = format!("--initial-cluster={}", initial_cluster(&cluster.members[..=at]));
    let empty = cluster[at].data_dir().with_extension("added");
    cluster[at].move_to(&empty);
    cluster[at].spawn_with(&[&members, "--initial-cluster-state=existing"]);
    cluster[at].wait_until_healthy();
}

fn kvorum(cluster: &Cluster, arguments: &[&str]) {
    let mut command = Command::new(server::kvorum());
    let output = command.args(arguments).current_dir(cluster.directory.path()).output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

/// Stops all servers of a cluster that has a key. Its snapshot is in `backup.db`.
async fn backed_up() -> Cluster {
    let mut cluster = Cluster::start(&[]).await;
    cluster[0].put("key", "v").await.unwrap();
    let endpoint = cluster[0].client_url();
    kvorum(
        &cluster,
        &[&["snapshot", "save", "backup.db", "--endpoints", &endpoint], &LONG_TIMEOUTS[..]]
            .concat(),
    );
    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster
}

fn restore(cluster: &Cluster, at: usize, flags: &[&str]) {
    fs::remove_dir_all(cluster[at].data_dir()).unwrap();
    kvorum(
        cluster,
        &[&["snapshot", "restore", "backup.db", "--data-dir", &cluster[at].name], flags].concat(),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_server_gets_the_long_list_and_the_others_must_be_added() {
    let mut cluster = three();
    serve_alone(&mut cluster[0]).await;
    cluster[0].restart();
    for at in [1, 2] {
        cluster[at].spawn();
        assert_fails(&mut cluster[at], "already has a cluster, and this server is not a member");
        assert!(!cluster[at].data_dir().join("member").exists());
    }
    for at in [1, 2] {
        add(&mut cluster, at).await;
        assert_has(&mut cluster[at], "key").await;
    }
}

/// The killed server has its key only in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_cluster_stops_when_the_server_with_the_data_returns() {
    let mut cluster = three();
    serve_alone(&mut cluster[0]).await;
    cluster[0].kill();
    (1..3).for_each(|at| cluster[at].spawn());
    (1..3).for_each(|at| cluster[at].wait_until_healthy());
    cluster[0].spawn();
    for _ in 0..2 {
        for at in [1, 2] {
            assert_fails(&mut cluster[at], "no key has been written here");
        }
        assert_has(&mut cluster[0], "key").await;
        (1..3).for_each(|at| cluster[at].spawn());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_whose_keys_are_only_in_its_log_does_not_count_as_empty() {
    let mut cluster = three();
    serve_alone(&mut cluster[0]).await;
    cluster[0].kill();
    (1..3).for_each(|at| cluster[at].spawn());
    (1..3).for_each(|at| cluster[at].wait_until_healthy());
    cluster[1].put("other", "v").await.unwrap();
    assert_has(&mut cluster[2], "other").await;
    (1..3).for_each(|at| cluster[at].kill());
    cluster[0].serve();
    (1..3).for_each(|at| cluster[at].spawn());
    // Both sides have keys, so the cluster of one stops, although it was first.
    assert_fails(&mut cluster[0], OTHER_CLUSTER);
    assert_has(&mut cluster[2], "other").await;
    cluster[0].spawn();
    assert_fails(&mut cluster[0], "To keep this server's data");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restores_without_flags_do_not_serve_as_the_servers_of_a_cluster() {
    let mut cluster = backed_up().await;
    (0..3).for_each(|at| restore(&cluster, at, &[]));
    cluster[0].spawn();
    assert_fails(&mut cluster[0], "was restored as a cluster of one with the default peer URL");
    // With `auto`, each waits for the others, which have the same member ID and cluster ID.
    (0..2).for_each(|at| cluster[at].spawn_with(&["--initial-cluster-state=auto"]));
    until("one to be refused", || async {
        (0..2).find(|at| cluster[*at].log().contains(OTHER_CLUSTER))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_was_restored_alone_serves_until_the_old_members_have_a_quorum() {
    let mut cluster = backed_up().await;
    let own_url = format!("--initial-advertise-peer-urls={}", cluster[0].peer_url());
    restore(&cluster, 0, &["--name=m1", &own_url, &only_itself(&cluster[0])]);
    cluster[0].spawn();
    assert_has(&mut cluster[0], "key").await;
    cluster[1].forget_log();
    cluster[1].spawn();
    cluster[1].wait_for_log("cluster ID mismatch");
    cluster[0].put("later", "v").await.unwrap();
    cluster[2].serve();
    assert_fails(&mut cluster[0], OTHER_CLUSTER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_servers_with_the_old_token_do_not_outvote_a_restored_member() {
    let mut cluster = backed_up().await;
    let members = format!("--initial-cluster={}", cluster.initial());
    for at in 0..3 {
        let name = format!("--name={}", cluster[at].name);
        let own_url = format!("--initial-advertise-peer-urls={}", cluster[at].peer_url());
        restore(&cluster, at, &[&name, &own_url, &members, "--initial-cluster-token=restored"]);
    }
    cluster.start_all().await;
    cluster[0].put("later", "v").await.unwrap();
    cluster.equal().await;
    for at in [1, 2] {
        cluster[at].kill();
        fs::remove_dir_all(cluster[at].data_dir()).unwrap();
        cluster[at].spawn();
        assert_fails(&mut cluster[at], "has already been bootstrapped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_cluster_with_the_ids_of_a_restored_member_does_not_replace_its_data() {
    let mut cluster = backed_up().await;
    let members = format!("--initial-cluster={}", cluster.initial());
    let restore_with_flags = |cluster: &Cluster, at: usize| {
        let own_url = format!("--initial-advertise-peer-urls={}", cluster[at].peer_url());
        restore(cluster, at, &[&format!("--name={}", cluster[at].name), &own_url, &members]);
    };
    restore_with_flags(&cluster, 0);
    for at in [1, 2] {
        fs::remove_dir_all(cluster[at].data_dir()).unwrap();
        cluster[at].spawn();
    }
    (1..3).for_each(|at| cluster[at].wait_until_healthy());
    cluster[0].spawn();
    for at in [1, 2] {
        assert_fails(&mut cluster[at], "was restored from a snapshot, and this one was not");
    }
    for at in [1, 2] {
        restore_with_flags(&cluster, at);
        cluster[at].spawn();
    }
    for at in 0..3 {
        assert_has(&mut cluster[at], "key").await;
    }
}

/// The flags of the forced member name no peer, and it is killed, so it has its peers only in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forgotten_force_flag_is_ignored_while_another_member_runs() {
    let mut cluster = three();
    let flags = [only_itself(&cluster[0]), FORCE.to_owned()];
    cluster[0].flags.extend(flags);
    cluster[0].serve();
    add(&mut cluster, 1).await;
    add(&mut cluster, 2).await;
    cluster[0].kill();
    until("a write", || async { cluster[1].put("acknowledged", "v").await.ok() }).await;
    cluster[2].kill();
    cluster[0].spawn();
    assert_has(&mut cluster[0], "acknowledged").await;
    assert!(cluster[0].log().contains("ignored --force-new-cluster"));

    // A member that has diverged is not started in this way.
    cluster[0].kill();
    let diverged = cluster[0].data_dir().join("member/diverged");
    fs::write(&diverged, "").unwrap();
    cluster[0].spawn();
    assert_fails(&mut cluster[0], "records why this member has stopped");
    fs::remove_file(diverged).unwrap();

    // After a second loss of the quorum, the flag works again.
    cluster[1].kill();
    cluster[0].spawn();
    assert_has(&mut cluster[0], "acknowledged").await;
    assert!(cluster[0].log().contains("m2 does not answer, and may have later writes"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_without_the_force_flag_makes_the_next_one_with_it_count() {
    let mut cluster = three();
    let flags = only_itself(&cluster[0]);
    cluster[0].flags.push(flags);
    cluster[0].spawn_with(&[FORCE]);
    cluster[0].wait_until_healthy();
    cluster[0].restart();
    add(&mut cluster, 1).await;
    cluster[0].kill();
    cluster[0].spawn_with(&[FORCE]);
    cluster[0].wait_until_healthy();
    assert!(cluster[1].ended().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_member_with_a_forgotten_force_flag_is_forced_beside_its_cluster() {
    let mut cluster = three();
    cluster[0].flags.push(FORCE.to_owned());
    serve_alone(&mut cluster[0]).await;
    add(&mut cluster, 1).await;
    cluster[0].terminate();
    let (original, copy) = (cluster[0].data_dir(), cluster[2].data_dir());
    assert!(Command::new("cp").arg("-a").args([original, copy]).status().unwrap().success());
    cluster[0].serve();
    let flags = only_itself(&cluster[2]);
    cluster[2].spawn_with(&[&flags, FORCE]);
    assert_has(&mut cluster[2], "key").await;
    cluster[2].put("only in the copy", "v").await.unwrap();
    assert!(cluster[1].read("only in the copy").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_only_users_stops_an_empty_cluster() {
    let mut cluster = three();
    let flags = only_itself(&cluster[0]);
    cluster[0].spawn_with(&[&flags]);
    cluster[0].wait_until_healthy();
    let endpoint = cluster[0].client_url();
    kvorum(
        &cluster,
        &[&["etcdctl", "--endpoints", &endpoint], &LONG_TIMEOUTS[..], &["role", "add", "app"]]
            .concat(),
    );
    cluster[0].kill();
    (1..3).for_each(|at| cluster[at].spawn());
    (1..3).for_each(|at| cluster[at].wait_until_healthy());
    cluster[0].serve();
    (1..3).for_each(|at| assert_fails(&mut cluster[at], "no key has been written here"));
}

/// The last release can open the directory until the member has started with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_start_keeps_the_format_of_the_directory() {
    let mut cluster = three();
    for at in 0..2 {
        serve_alone(&mut cluster[at]).await;
    }
    cluster[0].terminate();
    let path = cluster[0].data_dir().join("member/CURRENT");
    let raised = fs::read_to_string(&path).unwrap();
    let lines = format!("{}\nformat 2\n", raised.lines().next().unwrap());
    let earlier = format!("{lines}crc32c {:08x}\n", crc32c::crc32c(lines.as_bytes()));
    fs::write(&path, &earlier).unwrap();
    cluster[0].spawn();
    assert_fails(&mut cluster[0], OTHER_CLUSTER);
    assert_eq!(fs::read_to_string(&path).unwrap(), earlier);
    cluster[1].kill();
    cluster[0].serve();
    assert_eq!(fs::read_to_string(&path).unwrap(), raised);
}
