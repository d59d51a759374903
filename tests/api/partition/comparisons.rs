//! A transaction that only compares, on a partitioned member of etcd or of a test cluster with etcd's errors.

use kvorum::client::Compare as Condition;
use kvorum::pb::etcdserverpb::{Compare, TxnRequest, TxnResponse};
use kvorum::testing::{Builder, Cluster};
use test_common::judge;

use crate::auth::rig::Caller;

#[tokio::test(flavor = "multi_thread")]
async fn with_etcds_errors_only_the_library_compares_linearizably() {
    only_the_library_compares_linearizably(Cluster::builder().etcd_errors()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn on_etcd_only_the_library_compares_linearizably() {
    only_the_library_compares_linearizably(Cluster::builder().program(&judge::find().etcd)).await;
}

/// A program with another client gets the member's own answer, which can be stale.
async fn only_the_library_compares_linearizably(builder: Builder) {
    let cluster = builder.members(3).start().await.unwrap();
    let follower = (cluster.leader().await.unwrap() + 1) % 3;
    let on_follower = Caller::new(cluster.channel(follower));
    let clients = [cluster.client(follower), cluster.connect(follower)];
    for client in &clients {
        // The caller sees nothing of the read that the library adds, whichever branch runs.
        for (version, succeeded) in [(0, true), (1, false)] {
            let done = client.txn().when(Condition::version("key").equal(version)).await.unwrap();
            assert_eq!((done.succeeded, done.responses), (succeeded, vec![]));
        }
    }

    cluster.isolate(follower).await.unwrap();
    let is_missing = Compare { key: "key".into(), ..Default::default() };
    let request = TxnRequest { compare: vec![is_missing], ..Default::default() };
    let local: TxnResponse = on_follower.call("KV/Txn", request).await.unwrap();
    assert!(local.succeeded);

    let calls = clients.iter().map(|client| {
        let txn = client.txn().when(Condition::version("key").equal(0));
        txn.into_future()
    });
    for answer in futures_util::future::join_all(calls).await {
        assert!(answer.unwrap_err().is_temporary());
    }
    cluster.kill_all().await;
}
