//! `Config::join` and `Server::leave`.

use std::path::Path;

use kvorum::pb::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, Member, MemberAddRequest,
    MemberListRequest,
};
use kvorum::{Config, Error, Server};
use test_support::ports::free_port;
use test_support::wait::soon;

pub(super) fn node(directory: &Path, name: &str) -> Config {
    let own = format!("{name}=http://127.0.0.1:{}", free_port());
    Config { bcrypt_cost: 4, ..Config::member(name, directory.join(name), &own).unwrap() }
}

async fn start(config: Config) -> Result<Server, String> {
    soon("the start", Server::start(config)).await.map_err(|error| error.to_string())
}

async fn members(server: &Server) -> Vec<Member> {
    server.engine().member_list(MemberListRequest { linearizable: true }).await.unwrap().members
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_grows_to_three_at_once_and_shrinks_again() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let alone = start(Config::on_disk(path.join("a"))).await.unwrap();
    alone.client().put("order", "paid").await.unwrap();
    alone.shutdown().await.unwrap();
    let a = start(node(path, "a")).await.unwrap();
    assert_eq!(format!("{}/", members(&a).await[0].peer_ur_ls[0]), a.peer_urls()[0].as_str());

    let joining = |directory: &Path, name| node(directory, name).join(&a.peer_urls()[0]).unwrap();
    let (b, c, twin) = tokio::join!(
        start(joining(path, "b")),
        start(joining(path, "c")),
        start(joining(&path.join("twin"), "a"))
    );
    let (b, c) = (b.unwrap(), c.unwrap());
    assert!(twin.err().unwrap().contains("may still run"));
    assert_eq!(Vec::from_iter(members(&c).await.iter().map(|one| one.is_learner)), [false; 3]);

    c.shutdown().await.unwrap();
    let c = start(joining(path, "c")).await.unwrap();
    assert!(
        members(&c)
            .await
            .iter()
            .any(|one| c.peer_urls()[0].as_str() == format!("{}/", one.peer_ur_ls[0]))
    );

    for server in [a, b] {
        soon("the removal", server.leave()).await.unwrap();
        assert_eq!(server.client().put("order", "lost").await, Err(Error::Stopped));
        let status = server.status();
        assert!(status.is_stopped && !status.is_ready && status.leader_id.is_none(), "{status:?}");
        server.shutdown().await.unwrap();
    }
    assert_eq!(c.leave().await, Err(Error::NotEnoughStartedMembers));
    assert_eq!(c.client().get("order").await.unwrap().unwrap().value, "paid");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_is_a_failure_unless_the_server_has_asked_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let a = start(node(path, "a")).await.unwrap();
    let joining = |name| node(path, name).join(a.peer_urls()[0].as_str()).unwrap();

    let b = std::sync::Arc::new(start(joining("b")).await.unwrap());
    tokio::select! {
        biased;
        failure = b.wait_for_failure() => panic!("{failure}"),
        left = soon("the removal", b.leave()) => left.unwrap(),
    }
    let (first, second) = tokio::join!(tokio::spawn(b.shutdown()), b.shutdown());
    assert!(first.unwrap().is_ok() && second.is_ok());

    let c = start(joining("c")).await.unwrap();
    let id = c.client().status().await.unwrap().member_id;
    // The connection to a new member counts as healthy only after some seconds.
    let remove = async {
        while a.client().remove_member(id).await == Err(Error::UnhealthyCluster) {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    soon("the removal", remove).await;
    assert!(soon("the failure", c.wait_for_failure()).await.is_removal());
    assert!(c.shutdown().await.unwrap_err().is_removal());
    assert_eq!(a.client().members().await.unwrap().len(), 1);
    assert_eq!(a.client().remove_member(id).await, Err(Error::MemberNotFound));
}

#[tokio::test]
async fn a_directory_is_free_after_a_shutdown_although_the_server_is_still_there() {
    let directory = tempfile::tempdir().unwrap();
    let config = node(directory.path(), "a");
    let first = start(config.clone()).await.unwrap();
    drop(first.shutdown());
    first.client().put("order", "paid").await.unwrap();
    assert!(futures_util::FutureExt::now_or_never(first.shutdown()).is_none(), "it has only begun");
    first.shutdown().await.unwrap();
    let second = start(config).await.unwrap();
    assert_eq!(second.client().get("order").await.unwrap().unwrap().value, "paid");
    assert_eq!(first.client().put("order", "lost").await, Err(Error::Stopped));
}

#[tokio::test]
async fn only_root_joins_a_cluster_with_authentication() {
    let directory = tempfile::tempdir().unwrap();
    let a = start(node(directory.path(), "a")).await.unwrap();
    for name in ["root", "plain"] {
        let user = AuthUserAddRequest {
            name: name.into(),
            password: "secret".into(),
            ..Default::default()
        };
        a.engine().user_add(user).await.unwrap();
    }
    a.engine()
        .user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
        .await
        .unwrap();
    a.engine().auth_enable(AuthEnableRequest {}).await.unwrap();
    let b = node(directory.path(), "b").join(&a.peer_urls()[0]).unwrap();
    for user in ["", "root:wrong", "plain:secret"] {
        let error = start(Config { join_user: user.into(), ..b.clone() }).await.err().unwrap();
        assert!(error.contains("join_user") && members(&a).await.len() == 1, "{user}: {error}");
    }
    let b = start(Config { join_user: "root:secret".into(), ..b }).await.unwrap();
    assert!(!b.engine().is_learner());
}

#[tokio::test]
async fn a_join_never_creates_a_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let a = node(directory.path(), "a");
    assert!(a.clone().join(" ").is_err());
    let own = a.initial_advertise_peer_urls[0].to_string();
    assert!(start(a.join(own).unwrap()).await.err().unwrap().contains("this member's own"));
    assert!(!directory.path().join("a/member").exists());

    let (a, b) = (start(node(directory.path(), "a")).await.unwrap(), node(directory.path(), "b"));
    start(b.clone()).await.unwrap().shutdown().await.unwrap();
    assert!(
        start(b.join(&a.peer_urls()[0]).unwrap()).await.err().unwrap().contains("another cluster")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_node_with_the_same_cluster_id_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let first = node(directory.path(), "a");
    let a = start(first.clone()).await.unwrap();
    let b = start(node(directory.path(), "b").join(&a.peer_urls()[0]).unwrap()).await.unwrap();
    let backup = directory.path().join("backup.db");
    a.client().save_snapshot(&backup).await.unwrap();
    a.shutdown().await.unwrap();

    let data_dir = directory.path().join("restored");
    let restored = Config { data_dir, initial_snapshot: Some(backup), ..first };
    start(restored.clone()).await.unwrap().shutdown().await.unwrap();
    let restored = Config { initial_snapshot: None, ..restored };
    let error = start(restored.join(&b.peer_urls()[0]).unwrap()).await.err().unwrap();
    assert!(error.contains("another cluster"), "{error}");
}

#[tokio::test]
async fn the_peer_port_is_no_way_around_client_certificates() {
    let (directory, cluster) = (
        tempfile::tempdir().unwrap(),
        kvorum::testing::Cluster::builder().members(1).tls().start().await.unwrap(),
    );
    let trusted_ca_file = Some(cluster.certificates().unwrap().ca.clone());
    let a = start(Config { trusted_ca_file, ..node(directory.path(), "a") }).await.unwrap();
    let b = node(directory.path(), "b").join(&a.peer_urls()[0]).unwrap();
    assert!(start(b).await.err().unwrap().contains("demands certificates"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_that_is_silent_behind_tls_is_not_removed_and_blocks_nobody() {
    let (directory, paused) =
        (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let a = start(Config { peer_auto_tls: true, ..node(directory.path(), "a") }).await.unwrap();
    let peer_ur_ls = vec![format!("https://{}", paused.local_addr().unwrap())];
    a.engine().member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await.unwrap();
    let b = start(node(directory.path(), "b").join(&a.peer_urls()[0]).unwrap()).await.unwrap();
    assert_eq!(members(&b).await.len(), 3);
}
