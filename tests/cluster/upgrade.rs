//! Three members of the last release are upgraded one at a time, while clients with a login write.
//!
//! They were restored first, so their revision has jumped as it did in that release.
//!
//! `KVORUM_UPGRADE_FROM` names the earlier program; `just upgrade` sets it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::auth_client::AuthClient;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::*;
use kvorum::pb::mvccpb::KeyValue;
use parking_lot::Mutex;
use prost::Message as _;
use test_common::cluster::{Ask as _, Cluster, get, put};
use test_support::member::TestServer;
use test_support::server;
use test_support::wait::{POLL, until};
use tokio::task::JoinSet;
use tonic::{Request, Status};

/// Writes that each running member must acknowledge after each step. They exceed the log, so a member
/// that was down gets a snapshot.
const WRITES: usize = 60;
const FLAGS: &[&str] = &[
    "--bcrypt-cost=4",
    "--snapshot-count=50",
    "--snapshot-catchup-entries=10",
    "--strict-reconfig-check=false",
];

/// The keys that each member has acknowledged.
type Written = Arc<Mutex<[Vec<String>; 3]>>;

fn with<T>(token: Option<&str>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

async fn add_user(member: &TestServer, token: Option<&str>, name: &str) -> Result<(), Status> {
    let (name, password) = (name.to_owned(), "secret".to_owned());
    let request = with(token, AuthUserAddRequest { name, password, ..Default::default() });
    AuthClient::new(member.channel()).user_add(request).await.map(drop)
}

async fn login(member: &TestServer, name: &str) -> String {
    let request = AuthenticateRequest { name: name.to_owned(), password: "secret".to_owned() };
    AuthClient::new(member.channel()).authenticate(request).await.unwrap().into_inner().token
}

/// Returns root's token.
async fn enable_auth(member: &TestServer) -> Result<String, Status> {
    add_user(member, None, "root").await?;
    let (mut auth, root) = (AuthClient::new(member.channel()), || "root".to_owned());
    auth.role_add(AuthRoleAddRequest { name: root() }).await?;
    auth.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() }).await?;
    auth.auth_enable(AuthEnableRequest {}).await?;
    Ok(login(member, "root").await)
}

/// Restores all members from a snapshot, with their own program.
async fn restore(cluster: &mut Cluster) {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    let client = kvorum::Client::connect(cluster[0].client_url().as_str()).await.unwrap();
    client.save_snapshot(&backup).await.unwrap();
    for member in &mut cluster.members {
        member.kill();
        std::fs::remove_dir_all(member.data_dir()).unwrap();
        member.flags.push(format!("--initial-snapshot={}", backup.display()));
    }
    cluster.start_all().await;
}

/// Checks that these members serve writes and leases, changes of users and logins.
async fn serve(cluster: &Cluster, running: &[usize], written: &Written, token: Option<&str>) {
    for &at in running {
        let before = written.lock()[at].len();
        until("writes", || async { (written.lock()[at].len() >= before + WRITES).then_some(()) })
            .await;
        let renewal = with(token, tokio_stream::once(LeaseKeepAliveRequest { id: 7 }));
        let mut renewed =
            cluster[at].leases().lease_keep_alive(renewal).await.unwrap().into_inner();
        assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 3600);
        let name = format!("user-{at}-{before}");
        add_user(&cluster[at], token, &name).await.unwrap();
        login(&cluster[at], &name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the last release: just upgrade"]
async fn three_members_are_upgraded_under_load() {
    let earlier =
        PathBuf::from(std::env::var_os("KVORUM_UPGRADE_FROM").expect("run `just upgrade`"));
    let mut cluster = Cluster::of(&earlier, FLAGS).await;
    restore(&mut cluster).await;
    cluster[0].leases().lease_grant(LeaseGrantRequest { id: 7, ttl: 3600 }).await.unwrap();
    let token = Some(enable_auth(&cluster[0]).await.unwrap());
    let (written, mut load) = (Written::default(), JoinSet::new());
    for at in 0..3 {
        let (mut kv, token) = (KvClient::new(cluster[at].channel()), token.clone());
        let written = Arc::clone(&written);
        load.spawn(async move {
            for number in 0_u64.. {
                let key = format!("load/{at}/{number}");
                if kv.put(with(token.as_deref(), put(&key, "v"))).await.is_ok() {
                    written.lock()[at].push(key);
                }
                tokio::time::sleep(POLL).await;
            }
        });
    }
    for at in 0..3 {
        assert!(cluster[at].terminate().success());
        serve(&cluster, &[(at + 1) % 3, (at + 2) % 3], &written, token.as_deref()).await;
        cluster[at].program = server::kvorum();
        cluster[at].serve();
        serve(&cluster, &[0, 1, 2], &written, token.as_deref()).await;
    }
    load.shutdown().await;

    // A member of the earlier release joins.
    let token = token.as_deref();
    let late = cluster.join("late");
    let add = MemberAddRequest { peer_ur_ls: vec![cluster[late].peer_url()], is_learner: false };
    cluster[0].members().member_add(with(token, add)).await.unwrap();
    cluster[late].spawn();
    cluster[late].wait_until_healthy();

    // The members compare their states every second.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let acknowledged = written.lock().concat();
    for member in &cluster.members {
        let all = RangeRequest { range_end: "load0".into(), ..get("load/") };
        let kvs = member.kv().range(with(token, all)).await.unwrap().into_inner().kvs;
        let keys: BTreeSet<Bytes> =
            kvs.into_iter().map(|kv| KeyValue::decode(kv).unwrap().key).collect();
        let lost = acknowledged.iter().find(|key| !keys.contains(key.as_bytes()));
        assert_eq!(lost, None, "on {}", member.name);
        let alarms = member.maintenance().alarm(with(token, AlarmRequest::default())).await;
        assert_eq!(alarms.unwrap().into_inner().alarms, []);
    }
}
