//! `Client::connect` behind etcd's gRPC proxy, which chooses the IDs of watches and lists the members itself.

use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::future::try_join_all;
use kvorum::Client;
use kvorum::testing::Cluster;
use test_common::cluster::address;
use test_common::judge;
use test_support::ports::free_port;
use test_support::process::Process;
use test_support::wait::{WAIT_TIMEOUT, soon, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn watches_leave_a_proxy_whose_member_hangs() {
    let cluster = Cluster::builder().kvorum_errors().start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let behind_proxy = (leader + 1) % 3;
    let proxy = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(judge::find().etcd);
    command.args(["grpc-proxy", "start", "--endpoints", &address(&cluster, behind_proxy)]);
    command.args(["--listen-addr", &proxy, "--advertise-client-url", &proxy]);
    command.current_dir(cluster.scratch_directory().unwrap()).stderr(Stdio::null());
    let _process = Process::of(&mut command).unwrap();
    let connect = || Client::connect(&proxy).timeout(Duration::from_secs(2));
    until("the proxy", || async { connect().await.ok()?.get("key").await.ok() }).await;

    let client =
        Client::connect([proxy, address(&cluster, leader)]).timeout(WAIT_TIMEOUT).await.unwrap();
    let keys = ["a", "b", "c"];
    let watches = keys.map(|key| client.watch(key).start_revision(1).into_future());
    let mut watchers = try_join_all(watches).await.unwrap();
    for is_paused in [false, true] {
        if is_paused {
            cluster.pause(behind_proxy).await.unwrap();
        }
        for (key, watcher) in keys.into_iter().zip(&mut watchers) {
            let put = cluster.client(leader).put(key, "").await.unwrap();
            assert_eq!(soon("the event", watcher.recv()).await.unwrap().revision, put.revision);
        }
    }
}
