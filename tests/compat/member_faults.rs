//! Causes each fault of members on etcd, and on kvorum with etcd's errors. Clients must meet the same errors and
//! effects.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use kvorum::client::remote::{Credentials, RANGE, Remote};
use kvorum::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest, RangeResponse,
};
use kvorum::testing::{Builder, Cluster};
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use crate::common::judge;
use crate::common::wait::until;

/// Long enough to send requests before the members notice a fault, also on a busy machine.
const TIMING: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=2000"];
/// Longer than twice the members' timeout for a request. In etcd, a read can wait for the one before it.
const PATIENCE: Duration = Duration::from_secs(22);
/// The faults at a time. Each has six members, and more would take the processors from other tests.
const AT_ONCE: usize = 2;
/// On a busy machine, etcd has elections that no fault has caused.
const ATTEMPTS: usize = 3;
const TTL_SECS: i64 = 3600;
/// How much of its TTL a lease has used before the fault.
const USED: Duration = Duration::from_secs(4);

/// The actions, with m1 as the leader, and the indexes of the members that get requests meanwhile.
const FAULTS: &[(&[&str], &[usize])] = &[
    (&["kill m1"], &[0, 1]),
    (&["pause m1"], &[0, 1]),
    (&["isolate m1"], &[0, 1]),
    (&["isolate m2"], &[0, 1]),
    (&["stop m1"], &[0, 1]),
    (&["move-leader m2"], &[0, 1]),
    (&["no-leader 1h"], &[1]),
    (&["kill all", "restart all"], &[1]),
];

/// A result as clients tell it from others. Whether a timeout names the lost leader depends on the time of the
/// election.
async fn result<T>(call: impl Future<Output = Result<T, Status>>) -> String {
    match timeout(PATIENCE, call).await {
        Ok(Ok(_)) => "ok".to_owned(),
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => {
            "no connection".to_owned()
        }
        Ok(Err(status)) => {
            format!("{:?} {}", status.code(), status.message().split(',').next().unwrap())
        }
        Err(_) => "no answer".to_owned(),
    }
}

async fn observe(builder: Builder, (actions, members): (&[&str], &[usize])) -> Vec<String> {
    let cluster = builder.flags(TIMING).root_password("secret").start().await.unwrap();
    if cluster.leader().await.unwrap() != 0 {
        cluster.move_leader(0).await.unwrap();
    }
    let endpoints = cluster.add_client("app").await.unwrap();
    let connect = |member: usize| {
        let channel = Channel::from_shared(endpoints[member].clone()).unwrap().connect_lazy();
        Remote::new(channel, Credentials::Password("root".into(), "secret".into()))
    };
    let get = |key: String| RangeRequest { key: key.into(), ..Default::default() };
    let (first, old) = (connect(0), connect(0));
    let grant = LeaseGrantRequest { ttl: TTL_SECS, id: 0 };
    let grant = async || {
        first.call::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant).await.unwrap().id
    };
    let (renewed, idle, token) = (grant().await, grant().await, old.log_in().await.unwrap());
    let remotes: Vec<_> = members.iter().map(|member| (*member, connect(*member))).collect();
    for (_, remote) in &remotes {
        remote.call::<()>(RANGE, get("a".into())).await.unwrap();
    }
    // After a kill, etcd repeats the logins that no write has followed.
    first
        .call::<()>("/etcdserverpb.KV/Put", PutRequest { key: "a".into(), ..Default::default() })
        .await
        .unwrap();
    sleep(USED).await;

    let faulted = cluster.report().length();
    for action in actions {
        cluster.apply(&action.parse().unwrap()).await.unwrap();
    }
    let during = join_all(remotes.iter().map(async |(member, remote)| {
        // A session does not log in again.
        let session = remote.log_in().await.unwrap();
        let put = PutRequest { key: format!("{member}").into(), ..Default::default() };
        let renew = async {
            let request = vec![LeaseKeepAliveRequest { id: renewed }];
            let (_requests, mut responses) = session
                .open::<_, LeaseKeepAliveResponse>("/etcdserverpb.Lease/LeaseKeepAlive", request)
                .await?;
            responses.message().await
        };
        let (put, get, renew) = tokio::join!(
            result(session.call("/etcdserverpb.KV/Put", put.encode_to_vec().into())),
            result(session.call(RANGE, get("a".into()).encode_to_vec().into())),
            result(renew),
        );
        // Which of both ends a renewal depends on when the member notices the loss of its leader.
        let renew = renew.replace("no leader", "request timed out");
        [("put", put), ("get", get), ("renewal", renew)]
            .map(|(call, how)| format!("{call} at m{}: {how}", member + 1))
    }));
    let mut seen = during.await.concat();

    cluster.quiet().await.unwrap();
    let last = connect(2);
    // A paused leader may read a write before or after it learns of its successor.
    for member in members.iter().filter(|_| actions != ["pause m1"]) {
        // On a busy machine, another election can end this read.
        let read = || async {
            match last.call(RANGE, get(format!("{member}"))).await {
                Err(status) if status.message() == "etcdserver: leader changed" => None,
                found => Some(found.unwrap()),
            }
        };
        let found: RangeResponse = until("a read after the fault", read).await;
        seen.push(format!("the put at m{} was applied: {}", member + 1, found.count == 1));
    }
    // A member that has just been connected again may still learn of its leader.
    let serializable = RangeRequest { serializable: true, ..get("a".into()) }.encode_to_vec();
    seen.push(format!(
        "the old token at m1: {}",
        result(token.call(RANGE, serializable.into())).await
    ));
    let request = LeaseTimeToLiveRequest { id: idle, keys: false };
    let left: LeaseTimeToLiveResponse =
        last.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await.unwrap();
    let leader = cluster.report().leaders().last().unwrap().at;
    let since_leader = (cluster.report().length() - leader).as_secs() as i64;
    let is_new = leader > faulted && left.ttl + since_leader >= TTL_SECS - 1;
    seen.push(format!("the new leader has given the lease its whole TTL: {is_new}"));
    seen
}

/// What clients meet differently, unless an attempt shows no difference.
async fn differences(etcd: &Path, fault: (&[&str], &[usize])) -> Vec<String> {
    let mut found = Vec::new();
    for _ in 0..ATTEMPTS {
        let (etcd, own) = tokio::join!(
            observe(Cluster::builder().program(etcd), fault),
            observe(Cluster::builder().etcd_errors(), fault)
        );
        println!("{:?}: {etcd:#?}", fault.0);
        let pairs = etcd.into_iter().zip(own).filter(|(etcd, own)| etcd != own);
        found = pairs
            .map(|(etcd, own)| format!("{:?}: etcd: {etcd}; kvorum: {own}", fault.0))
            .collect();
        if found.is_empty() {
            break;
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_meet_the_same_faults_of_members_as_on_etcd() {
    let Some(judges) = judge::find("clients_meet_the_same_faults_of_members_as_on_etcd") else {
        return;
    };
    let differences = stream::iter(FAULTS).map(|fault| differences(&judges.etcd, *fault));
    let differences = differences.buffer_unordered(AT_ONCE).concat().await;
    assert!(differences.is_empty(), "{differences:#?}");
}
