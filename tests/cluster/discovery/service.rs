//! `--discovery-token`: the members are at a discovery service, which is an etcd or a kvorum.

use std::path::Path;

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::auth_client::AuthClient;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use tempfile::TempDir;
use test_common::ca::Ca;
use test_common::cluster::Ask as _;
use test_common::judge;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::process::strings;
use test_support::server::kvorum;

use crate::discovery::{identity, members, start};

/// Writes the size of the cluster `token`.
async fn set_size(service: &TestServer, token: &str, size: &str) {
    let key = format!("/_etcd/registry/{token}/_config/size").into();
    let put = pb::PutRequest { key, value: size.to_owned().into(), ..Default::default() };
    KvClient::new(service.channel()).put(put).await.unwrap();
}

/// The flags for the cluster `t` at these services.
fn flags(services: &[&str]) -> [String; 2] {
    [format!("--discovery-endpoints={}", services.join(",")), "--discovery-token=t".to_owned()]
}

judge::also_with_etcd!(async members_find_each_other_at_etcd_and_at_kvorum);
async fn members_find_each_other_at_etcd_and_at_kvorum(judges: Option<judge::Judges>) {
    let directory = TempDir::new().unwrap();
    let ports = [0; 3].map(|_| free_port());
    let own = kvorum();
    let etcd = judges.map(|judges| judges.etcd);
    let mut pairs: Vec<(&Path, &Path)> = vec![(&own, &own)];
    if let Some(etcd) = &etcd {
        pairs.extend([(etcd.as_path(), own.as_path()), (own.as_path(), etcd.as_path())]);
    }
    let mut found = Vec::new();
    for (index, (service, program)) in pairs.into_iter().enumerate() {
        let service = TestServer::start(service, &[]);
        set_size(&service, "t", "3").await;
        // One of the endpoints does not answer.
        let nobody = format!("127.0.0.1:{}", free_port());
        let flags = flags(&[&nobody, &service.client_url()]);
        let flags = [flags[0].as_str(), &flags[1]];
        let data = directory.path().join(index.to_string());
        let mut members = members(program, &data, &ports, &flags);
        found.push(start(&mut members).await);

        let mut fourth =
            crate::discovery::members(program, &data.join("late"), &[free_port()], &flags)
                .remove(0);
        fourth.name = "n4".to_owned();
        fourth.spawn();
        assert_eq!(fourth.ended().code(), Some(1));
        let log = fourth.log();
        assert!(
            log.contains("failed to join discovery cluster (discovery: cluster is full)"),
            "{log}"
        );
        if program == own {
            assert!(!fourth.data_dir().exists(), "a failed first start leaves no data");
            // A restart does not need the service.
            drop(service);
            members[0].restart();
            assert!(members[0].log().contains("ignored the --discovery-* flags"));
        }
    }
    assert!(found.iter().all(|identity| *identity == found[0]), "{found:#x?}");
    let names: Vec<&str> = found[0].members.iter().map(|(_, name, _)| name.as_str()).collect();
    assert_eq!(names.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_leaves_a_service_without_a_leader() {
    let directory = TempDir::new().unwrap();
    let ports = [0; 2].map(|_| free_port());
    let [first, second] = ports.map(|port| format!("http://127.0.0.1:{port}"));
    let cluster = format!("--initial-cluster=n1={first},n2={second}");
    let mut cut_off = members(&kvorum(), &directory.path().join("service"), &ports, &[&cluster]);
    start(&mut cut_off).await;
    // It stands for the members of the service that still have a leader.
    let others = TestServer::start(&kvorum(), &[]);
    set_size(&cut_off[0], "t", "2").await;
    set_size(&others, "t", "2").await;

    let mut members = members(&kvorum(), directory.path(), &[0; 2].map(|_| free_port()), &[]);
    members[0].flags = flags(&[&cut_off[0].client_url(), &others.client_url()]).to_vec();
    members[1].flags = flags(&[&others.client_url()]).to_vec();
    members[0].spawn();
    members[0].wait_for_log("waiting for peers from discovery service");
    cut_off[1].kill();
    members[0].wait_for_log("etcdserver: no leader");
    members[1].spawn();
    members.iter_mut().for_each(TestServer::wait_until_healthy);
    assert_eq!(identity(&members[0]).await.expect("it is healthy").members.len(), 2);
}

/// Runs a member until it ends, and returns its log.
fn refusal(flags: &[&str]) -> String {
    let directory = TempDir::new().unwrap();
    let mut member = members(&kvorum(), directory.path(), &[free_port()], flags).remove(0);
    member.spawn();
    assert_eq!(member.ended().code(), Some(1));
    assert!(!member.data_dir().exists(), "a failed first start leaves no data");
    member.log()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_says_what_the_operator_must_change() {
    let service = TestServer::start(&kvorum(), &[]);
    let flags = flags(&[&service.client_url()]);
    let flags = [flags[0].as_str(), &flags[1]];
    let log = refusal(&flags);
    assert!(log.contains("discovery: size key not found"), "{log}");
    assert!(log.contains("etcdctl put /_etcd/registry/<discovery-token>/_config/size 3"), "{log}");
    set_size(&service, "t", "many").await;
    assert!(refusal(&flags).contains("discovery: size key is bad"));

    // Two members that advertise the same URL.
    set_size(&service, "t", "2").await;
    let directory = TempDir::new().unwrap();
    let port = free_port();
    let mut first = members(&kvorum(), directory.path(), &[port], &flags).remove(0);
    first.spawn();
    first.wait_for_log("waiting for peers from discovery service");
    let other = directory.path().join("other");
    let mut second = members(&kvorum(), &other, &[port], &flags).remove(0);
    second.name = "other".to_owned();
    second.spawn();
    assert_eq!(first.ended().code(), Some(1));
    assert!(first.log().contains("another member has registered other="), "{}", first.log());
}

/// A service with TLS and users: `root`, and `guest` without permissions.
async fn guarded(directory: &Path) -> TestServer {
    let ca = Ca::new("ca");
    let write = |name: &str, text: &str| std::fs::write(directory.join(name), text).unwrap();
    write("ca.pem", &ca.pem);
    for name in ["server", "client"] {
        let (certificate, key) = ca.issue(name);
        write(&format!("{name}.pem"), &certificate);
        write(&format!("{name}.key"), &key);
    }
    let flags = ["--cert-file=server.pem", "--key-file=server.key", "--trusted-ca-file=ca.pem"];
    let mut service = TestServer::new(&kvorum(), directory, "service", &flags);
    service.flags.extend(strings(&["--bcrypt-cost=4", "--peer-auto-tls"]));
    service.plain_port = Some(free_port());
    service.serve();
    set_size(&service, "t", "1").await;
    enable_auth(&service).await;
    service
}

async fn enable_auth(service: &TestServer) {
    let mut auth = AuthClient::new(service.channel());
    let text = |text: &str| text.to_owned();
    for name in ["root", "guest"] {
        let (name, password) = (text(name), text("secret"));
        let user = pb::AuthUserAddRequest { name, password, ..Default::default() };
        auth.user_add(user).await.unwrap();
    }
    auth.role_add(pb::AuthRoleAddRequest { name: text("root") }).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: text("root"), role: text("root") };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_may_need_certificates_and_a_password() {
    let directory = TempDir::new().unwrap();
    let service = guarded(directory.path()).await;
    let file =
        |flag: &str, name: &str| format!("--{flag}={}", directory.path().join(name).display());
    let mut all = flags(&[&format!("127.0.0.1:{}", service.client_port)]).to_vec();
    all.push(file("discovery-cacert", "ca.pem"));
    all.push(file("discovery-cert", "client.pem"));
    all.push(file("discovery-key", "client.key"));
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let with = |user: &'static str| [&all[..], &[user]].concat();

    let log = refusal(&all);
    assert!(log.contains("user name is empty): check --discovery-user"), "{log}");
    let log = refusal(&with("--discovery-user=root:wrong"));
    assert!(log.contains("invalid user ID or password): check --discovery-user"), "{log}");
    let log = refusal(&with("--discovery-user=guest:secret"));
    assert!(log.contains("permission denied): give the user of --discovery-user"), "{log}");
    assert!(!log.contains("secret"), "{log}");

    let flags = with("--discovery-user=root:secret");
    let mut member = members(&kvorum(), directory.path(), &[free_port()], &flags).remove(0);
    member.serve();
    assert_eq!(identity(&member).await.expect("it is healthy").members.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_member_logs_in_again_after_a_change_of_roles() {
    let directory = TempDir::new().unwrap();
    let key = directory.path().join("key");
    std::fs::write(&key, "secret").unwrap();
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.display());
    let service = TestServer::start(&kvorum(), &["--bcrypt-cost=4", &tokens]);
    set_size(&service, "t", "2").await;
    enable_auth(&service).await;
    let flags = flags(&[&service.client_url()]);
    let flags = [flags[0].as_str(), &flags[1], "--discovery-user=root:secret"];
    let mut members = members(&kvorum(), directory.path(), &[0; 2].map(|_| free_port()), &flags);
    members[0].spawn();
    members[0].wait_for_log("waiting for peers from discovery service");

    let mut auth = AuthClient::new(service.channel());
    let login = pb::AuthenticateRequest { name: "root".to_owned(), password: "secret".to_owned() };
    let token = auth.authenticate(login).await.unwrap().into_inner().token;
    let mut add = tonic::Request::new(pb::AuthRoleAddRequest { name: "later".to_owned() });
    add.metadata_mut().insert("token", token.parse().unwrap());
    auth.role_add(add).await.unwrap();

    members[1].spawn();
    members.iter_mut().for_each(TestServer::wait_until_healthy);
}
