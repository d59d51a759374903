//! `Client::update`, and the calls that describe the cluster.

use futures_util::future::try_join_all;
use kvorum::client::KeyValue;
use kvorum::testing::Cluster;
use kvorum::{Client, Config, Error, Server};

use crate::testing::steady;

fn number(kv: Option<&KeyValue>) -> i64 {
    kv.map_or(0, |kv| std::str::from_utf8(&kv.value).unwrap().parse().unwrap())
}

async fn increment(client: &Client) -> Result<KeyValue, Error> {
    client.update("count", |old| (number(old) + 1).to_string()).await
}

#[tokio::test]
async fn concurrent_updates_lose_no_change() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let clients = [server.client(), Client::connect(server.client_urls()).await.unwrap()];
    let written = try_join_all(clients.iter().cycle().take(40).map(increment)).await.unwrap();
    let mut numbers: Vec<i64> = written.iter().map(|kv| number(Some(kv))).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=40));
    for kv in written {
        assert_eq!(clients[0].get("count").revision(kv.mod_revision).await.unwrap(), Some(kv));
    }
}

#[tokio::test]
async fn an_update_keeps_the_lease_and_can_be_refused() {
    let (_server, client) = super::single().await;
    let lease = client.lease_grant(60).await.unwrap();
    client.put("count", "5").lease(lease.id()).await.unwrap();
    let written = increment(&client).await.unwrap();
    assert_eq!((number(Some(&written)), written.lease), (6, lease.id()));
    let refuse = |_: Option<&KeyValue>| Err::<String, Box<dyn std::error::Error>>("no".into());
    assert_eq!(client.try_update("count", refuse).await.unwrap_err().to_string(), "no");
    assert_eq!(client.get("count").await.unwrap(), Some(written));
}

#[tokio::test]
async fn an_update_is_not_repeated_after_an_ambiguous_error() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    let client = Client::connect(cluster.endpoints()).await.unwrap();
    cluster.apply(&"lose-response".parse().unwrap()).await.unwrap();
    assert!(increment(&client).await.unwrap_err().is_ambiguous());
    assert_eq!(number(client.get("count").await.unwrap().as_ref()), 1);
}

#[tokio::test]
async fn members_and_status_are_the_same_for_each_kind_of_client() {
    let cluster = steady(3).await;
    let leader = cluster.leader().await.unwrap();
    let put = cluster.client(0).put("key", "").await.unwrap();
    let remote = Client::connect(&cluster.endpoints()[0]).await.unwrap();
    let members = remote.members().await.unwrap();
    let id_of =
        |at: usize| members.iter().find(|one| one.name == format!("m{}", at + 1)).unwrap().id;
    assert!(
        members.len() == 3 && members.iter().all(|one| one.peer_urls.len() == 1),
        "{members:?}"
    );
    for client in [cluster.client(0), cluster.connect(0), remote] {
        assert_eq!(client.members().await.unwrap(), members);
        let status = client.status().await.unwrap();
        assert_eq!((status.member_id, status.leader), (id_of(0), Some(id_of(leader))));
        assert_eq!((status.revision, status.errors), (put.revision, Vec::new()));
    }
}
