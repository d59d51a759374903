//! `ETCD_ROOT_PASSWORD` enables authentication before a client is served, and leaves a store alone that has it.

use kvorum::pb::authpb::UserAddOptions;
use kvorum::pb::etcdserverpb::*;
use test_common::cluster::Ask as _;
use test_common::cluster::Cluster;
use test_support::member::TestServer;
use test_support::server;
use test_support::wait::until;

use crate::auth::rig::{Caller, put};
use crate::auth::users::CHEAP;

const PASSWORD: &str = "correct-horse";

fn spawn(member: &mut TestServer, password: &str) {
    let arguments = member.arguments();
    member.run(&arguments, &[("ETCD_ROOT_PASSWORD", password)]);
}

/// Writes without a login until the member answers. Its first answer must be a refusal.
async fn assert_only_root_writes(member: &TestServer, password: &str) {
    let anyone = Caller::new(member.channel());
    until("the refusal", || async {
        let refused = anyone.call::<PutResponse>("KV/Put", put("k")).await.unwrap_err();
        refused.message().contains("user name is empty").then_some(())
    })
    .await;
    anyone.login("root", password).await.done("KV/Put", put("k")).await;
    assert!(!member.log().contains(password));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_start_together_serve_nobody_without_a_login() {
    let mut cluster = Cluster::new(&server::kvorum(), 3, &[CHEAP, "--log-level=debug"], false);
    for member in &mut cluster.members {
        spawn(member, PASSWORD);
    }
    for member in &cluster.members {
        assert_only_root_writes(member, PASSWORD).await;
    }
    cluster[0].kill();
    spawn(&mut cluster[0], "another password");
    assert_only_root_writes(&cluster[0], PASSWORD).await;
}

/// A crash between the steps leaves such a user too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_root_from_before_gets_the_password() {
    for no_password in [false, true] {
        let mut cluster = Cluster::new(&server::kvorum(), 1, &[CHEAP], false);
        cluster.start_all().await;
        let root = AuthUserAddRequest {
            name: "root".to_owned(),
            password: if no_password { String::new() } else { "earlier".to_owned() },
            options: Some(UserAddOptions { no_password }),
            ..Default::default()
        };
        Caller::new(cluster[0].channel()).done("Auth/UserAdd", root).await;
        cluster[0].kill();
        spawn(&mut cluster[0], PASSWORD);
        assert_only_root_writes(&cluster[0], PASSWORD).await;
    }
}

#[test]
fn a_password_that_is_too_long_prevents_the_start() {
    let mut cluster = Cluster::new(&server::kvorum(), 1, &[CHEAP], false);
    spawn(&mut cluster[0], &"x".repeat(73));
    assert!(!cluster[0].ended().success());
    assert!(cluster[0].log().contains("shorten ETCD_ROOT_PASSWORD"));
}
