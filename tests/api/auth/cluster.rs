//! Tokens on the three members of a cluster: on followers, on a member that is behind, after the death
//! of the leader, and after restarts.

use std::path::PathBuf;

use kvorum::pb::etcdserverpb::RangeRequest;
use test_common::cluster::{Ask as _, Cluster, get, put};
use test_common::judge;
use test_support::http;
use test_support::member::TestServer;
use test_support::wait::until;
use tonic::{Code, Status};

use crate::auth::users::{CHEAP, etcdctl, login, set_up, with};

/// Tokens that are issued in turn by each member.
const TOKENS: usize = 30;
/// Writes after which the leader's log no longer has the first one.
const WRITES: usize = 200;

/// A cluster with authentication, and etcdctl.
async fn start(flags: &[&str]) -> (Cluster, PathBuf) {
    let program = judge::find().etcdctl;
    let cluster = Cluster::start(&[&[CHEAP][..], flags].concat()).await;
    set_up(&program, &cluster[0]);
    (cluster, program)
}

async fn write(member: &TestServer, token: &str) -> Result<(), Status> {
    member.kv().put(with(token, put("app/k", "v"))).await.map(drop)
}

async fn read(member: &TestServer, token: &str, serializable: bool) -> Result<(), Status> {
    let request = RangeRequest { serializable, ..get("app/k") };
    member.kv().range(with(token, request)).await.map(drop)
}

/// Waits until the member writes for a client with this token. It never refuses the token.
async fn serves(member: &TestServer, token: &str) {
    until("a write with a token", || async {
        let refused = match write(member, token).await {
            Ok(()) => return Some(()),
            Err(refused) => refused,
        };
        let is_absent = [Code::Unavailable, Code::Unknown, Code::DeadlineExceeded];
        assert!(is_absent.contains(&refused.code()), "{refused:?}");
        None
    })
    .await;
}

/// The index of the leader. Its metrics tell it to everyone.
async fn leader(cluster: &mut Cluster) -> usize {
    let count = cluster.members.len();
    let running: Vec<usize> = (0..count).filter(|at| cluster[*at].is_running()).collect();
    until("a leader", || async {
        let leads = |at: &usize| {
            let metrics = http::get(&cluster[*at].client_address(), "/metrics");
            metrics.is_ok_and(|answer| answer.text().contains("\netcd_server_is_leader 1\n"))
        };
        running.iter().copied().find(leads)
    })
    .await
}

/// Also while the leader dies, and after all members were started again.
async fn tokens_are_valid_everywhere(flags: &[&str]) {
    let (mut cluster, program) = start(flags).await;
    for number in 0..TOKENS {
        let token = login(&cluster[number % 3], "app").await.unwrap();
        for other in [1, 2] {
            let member = &cluster[(number + other) % 3];
            read(member, &token, true).await.unwrap();
            write(member, &token).await.unwrap();
            read(member, &token, false).await.unwrap();
        }
    }
    let leading = leader(&mut cluster).await;
    let token = login(&cluster[leading], "app").await.unwrap();
    cluster[leading].kill();
    for other in [1, 2] {
        serves(&cluster[(leading + other) % 3], &token).await;
    }
    cluster[leading].serve();
    serves(&cluster[leading], &token).await;
    for member in &mut cluster.members {
        member.kill();
    }
    for member in &mut cluster.members {
        member.spawn();
    }
    for member in &mut cluster.members {
        member.wait_until_healthy();
        serves(member, &token).await;
    }
    // As soon as a permission is revoked, no member allows what it was for.
    etcdctl(&program, &cluster[0], "--user=root:secret user revoke-role app app").unwrap();
    for member in &cluster.members {
        for refused in [write(member, &token).await, read(member, &token, false).await] {
            let code = refused.unwrap_err().code();
            assert!([Code::PermissionDenied, Code::InvalidArgument].contains(&code), "{code}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_simple_token_is_valid_at_once_on_every_member() {
    tokens_are_valid_everywhere(&[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_signed_token_is_valid_at_once_on_every_member() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("key");
    std::fs::write(&key, "of all members").unwrap();
    let option = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    tokens_are_valid_everywhere(&[&option]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_member_that_is_behind_accepts_a_new_users_token() {
    let short_log = ["--snapshot-count=50", "--snapshot-catchup-entries=5"];
    let (mut cluster, program) = start(&short_log).await;
    let behind = (leader(&mut cluster).await + 1) % 3;
    let other = (behind + 1) % 3;
    let add = async |cluster: &Cluster, name: &str| {
        for line in [&format!("user add {name}:secret"), &format!("user grant-role {name} app")] {
            etcdctl(&program, &cluster[other], &format!("--user=root:secret {line}")).unwrap();
        }
        login(&cluster[other], name).await.unwrap()
    };
    // It stands still while the user is added, and is asked before it can know the user.
    cluster[behind].freeze();
    let token = add(&cluster, "first").await;
    let (read, ()) = tokio::join!(read(&cluster[behind], &token, true), async {
        cluster[behind].signal(rustix::process::Signal::CONT);
    });
    read.unwrap();

    // It gets the user with a snapshot.
    cluster[behind].kill();
    let token = add(&cluster, "second").await;
    for _ in 0..WRITES {
        write(&cluster[other], &token).await.unwrap();
    }
    let token = login(&cluster[other], "second").await.unwrap();
    cluster[behind].spawn();
    serves(&cluster[behind], &token).await;
}
