//! The configuration, start and status of a member inside a service.

use std::time::Duration;

use futures_util::FutureExt as _;
use kvorum::config::Url;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::{MemberListRequest, RangeRequest};
use kvorum::server::{Status, StatusChanges};
use kvorum::{Config, Server};
use tempfile::TempDir;
use test_common::frozen_clock::with_frozen_clock;
use test_support::ports::free_port;
use test_support::wait::soon;
use tokio::time::timeout;

fn three(directory: &TempDir) -> [Config; 3] {
    let names = ["a", "b", "c"];
    let members = names.map(|name| format!("{name}=http://127.0.0.1:{}", free_port())).join(",");
    names.map(|name| Config::member(name, directory.path().join(name), &members).unwrap())
}

async fn status(changes: &mut StatusChanges, condition: impl Fn(&Status) -> bool) -> Status {
    loop {
        let status = soon("a change of the status", changes.recv()).await.unwrap();
        if condition(&status) {
            return status;
        }
    }
}

#[tokio::test]
async fn members_start_one_after_the_other_and_report_their_leaders() {
    let directory = tempfile::tempdir().unwrap();
    let [mut a, b, c] = three(&directory);
    a.listen_client_urls = Config::in_memory().listen_client_urls;
    a.advertise_client_urls = a.listen_client_urls.clone();
    let a = soon("the start", Server::start_early(a)).await.unwrap();
    let mut changes = a.status_changes();
    let first = changes.recv().await.unwrap();
    assert!(!first.is_ready && first.leader_id.is_none() && a.ready().now_or_never().is_none());
    // Even a read that needs no leader waits, because users and roles may be out of date.
    let mut kv = KvClient::connect(a.client_urls()[0].to_string()).await.unwrap();
    let range = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
    for mut kv in [kv.clone(), KvClient::new(a.channel())] {
        assert!(timeout(Duration::from_millis(200), kv.range(range.clone())).await.is_err());
    }

    let (b, c) = (Server::start_early(b).await.unwrap(), Server::start_early(c).await.unwrap());
    let mut servers = vec![("a", a), ("b", b), ("c", c)];
    for (_, server) in &servers {
        soon("readiness", server.ready()).await.unwrap();
    }
    soon("a read", kv.range(range.clone())).await.unwrap();
    soon("a read", KvClient::new(servers[0].1.channel()).range(range)).await.unwrap();
    assert!(servers[1].1.client_urls().is_empty());
    let led = status(&mut changes, |status| status.is_ready && status.leader_id.is_some()).await;
    let leader = servers.iter().position(|(name, _)| led.leader_name.as_deref() == Some(name));
    let (_, leader) = servers.remove(leader.unwrap());
    assert_eq!(led.leader_id, Some(leader.engine().member_id()));

    let (mut of_leader, mut of_other) = (leader.status_changes(), servers[0].1.status_changes());
    leader.shutdown().await.unwrap();
    assert_eq!(of_leader.recv().await, None);
    let is_other = |status: &Status| status.leader_id.is_some_and(|id| Some(id) != led.leader_id);
    assert!(status(&mut of_other, is_other).await.term > led.term);
    for (_, server) in servers {
        server.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_member_without_a_majority_can_be_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let [alone, new, _] = three(&directory);
    let server = Server::start_early(alone.clone()).await.unwrap();
    let ready = server.ready();
    soon("the shutdown", server.shutdown()).await.unwrap();
    let error = soon("the error", ready).await.unwrap_err();
    assert_eq!(format!("{error:?}"), "the server was stopped before it was ready");

    for config in [Config::on_disk(alone.data_dir), new.clone()] {
        let error = Server::start_early(config.without_sockets()).await.err().unwrap();
        assert!(error.to_string().contains("listen_peer_urls is empty"), "{error}");
    }
    assert!(!new.data_dir.join("member").exists());
}

/// It would vote again, and could elect a leader that lacks acknowledged writes.
#[tokio::test]
async fn a_member_without_client_urls_that_has_lost_its_data_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let [a, b, _] = three(&directory);
    let (lost, other) = tokio::try_join!(Server::start(a.clone()), Server::start(b)).unwrap();
    // After this read, the other member has applied all that the first one has published.
    let members = other.engine().member_list(MemberListRequest { linearizable: true }).await;
    assert!(members.unwrap().members.iter().all(|member| member.client_ur_ls.is_empty()));
    lost.shutdown().await.unwrap();
    std::fs::remove_dir_all(&a.data_dir).unwrap();
    // The member waits only a second for the answer of the other one.
    let error = with_frozen_clock("the refusal", Server::start_early(a)).await.err().unwrap();
    assert!(error.to_string().contains("has already been bootstrapped"), "{error}");
    other.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_single_member_keeps_its_data_without_a_socket() {
    let directory = tempfile::tempdir().unwrap();
    let (on_disk, for_test) =
        (Config::on_disk(directory.path()), Config::for_test(directory.path()));
    let listen_client_urls = vec!["http://127.0.0.1:0".parse().unwrap()];
    let asked = Config { listen_client_urls, ..on_disk.clone() };
    for (run, config) in
        [for_test.clone().without_sockets(), on_disk, for_test, asked].iter().enumerate()
    {
        let server = Server::start(config.clone()).await.unwrap();
        assert_eq!(server.client_urls().len() + server.peer_urls().len(), [0, 0, 2, 1][run]);
        let list = server.engine().member_list(MemberListRequest { linearizable: true }).await;
        assert_eq!(list.unwrap().members[0].client_ur_ls.len(), server.client_urls().len());
        assert!(server.status().is_ready && server.status().is_leader);
        assert_eq!(server.client().put("key", "value").await.unwrap().revision, run as i64 + 2);
        server.shutdown().await.unwrap();
    }
}

#[test]
fn a_member_listens_on_its_address_or_on_all_if_it_has_a_host_name() {
    for (own, listened) in [
        ("http://10.0.0.1:1", "http://10.0.0.1:1"),
        ("HTTP://localhost:1\r", "http://localhost:1"),
        ("https://a.example.com:1", "https://0.0.0.0:1"),
        ("unix:///run/a:1", "unix:///run/a:1"),
    ] {
        let config = Config::member("a", "data", &format!("b=http://10.0.0.2:1, a={own}")).unwrap();
        assert_eq!(config.listen_peer_urls, [listened.parse::<Url>().unwrap()]);
    }
}

#[tokio::test]
async fn errors_name_the_field_and_are_text_when_main_returns_them() {
    for (members, cause) in [
        ("b=http://10.0.0.2:1", "couldn't find local name \"a\""),
        ("a=10.0.0.1:1", "URL scheme must be"),
        ("a=http://10.0.0.1:0", "port 0"),
        ("a=http://10.0.0.1:1,b=http://10.0.0.1:1", "duplicate url"),
        ("a=http://user:sec,ret@10.0.0.1:1", "must not contain a user"),
    ] {
        let error = format!("{:?}", Config::member("a", "data", members).unwrap_err());
        assert!(error.contains(cause) && error.contains("(Config::initial_cluster)\n"), "{error}");
        assert!(!error.contains("sec") && !error.contains("ret@"), "{error}");
    }
    let config = Config { heartbeat_interval: 500, ..Config::in_memory() };
    let error = format!("{:?}", Server::start(config).await.err().unwrap());
    assert!(error.contains("=1000 (the default of Config::election_timeout)\n"), "{error}");
}
