//! The Lock and Election services. Each intended difference is shown on both servers.

use std::path::Path;

use kvorum::pb::etcdserverpb::{DeleteRangeRequest, LeaseGrantRequest};
use kvorum::pb::v3electionpb::election_client::ElectionClient;
use kvorum::pb::v3electionpb::{CampaignRequest, CampaignResponse, LeaderKey, ProclaimRequest};
use kvorum::pb::v3lockpb::LockRequest;
use kvorum::pb::v3lockpb::lock_client::LockClient;
use test_common::accepted::{
    Accepted, CAMPAIGN_HEADER, LOCK_WITH_SHARED_LEASE, LOCK_WITHOUT_KEY, PROCLAIM_WITHOUT_KEY,
};
use test_common::cluster::Ask;
use test_common::judge;
use test_support::member::TestServer;
use test_support::server;
use test_support::wait::{soon, until};
use tokio::task::JoinHandle;

const NAME: &str = "q";
const LEASES: [i64; 3] = [1, 2, 3];

/// The text of an error.
type Answer<T> = Result<T, String>;

/// What a server has answered to the requests of [`answers`].
#[derive(Debug, PartialEq, Eq)]
struct Answers {
    /// The revisions in the headers of a lock that is free, and of the same call again.
    first_lock: i64,
    second_lock: i64,
    /// The revision in the header of a campaign that has waited, minus the one that has created its key.
    waited_revisions: i64,
    campaign_without_key: Answer<()>,
    proclaim_without_key: Answer<()>,
}

fn key(lease: i64) -> String {
    format!("{NAME}/{lease:x}")
}

async fn lock(server: &TestServer, lease: i64) -> i64 {
    let request = LockRequest { name: NAME.into(), lease };
    let held = LockClient::new(server.channel()).lock(request).await.unwrap().into_inner();
    assert_eq!(held.key, key(lease));
    held.header.unwrap().revision
}

/// Returns when the candidate is in the queue.
async fn campaign(server: &TestServer, lease: i64) -> JoinHandle<Answer<CampaignResponse>> {
    let mut elections = ElectionClient::new(server.channel());
    let call = tokio::spawn(async move {
        let request = CampaignRequest { name: NAME.into(), lease, value: "v".into() };
        let answer = elections.campaign(request).await;
        answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    });
    until("the candidate's key", || async { server.read(&key(lease)).await.unwrap() }).await;
    call
}

async fn delete(server: &TestServer, lease: i64) {
    let request = DeleteRangeRequest { key: key(lease).into(), ..DeleteRangeRequest::default() };
    server.kv().delete_range(request).await.unwrap();
}

async fn answers(program: &Path) -> Answers {
    let server = TestServer::start(program, &[]);
    for id in LEASES {
        server.leases().lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.unwrap();
    }
    let [first, second, third] = LEASES;
    let first_lock = lock(&server, first).await;
    let second_lock = lock(&server, first).await;

    let waiting = campaign(&server, second).await;
    delete(&server, first).await;
    let elected = soon("the election", waiting).await.unwrap().unwrap();
    let waited_revisions = elected.header.unwrap().revision - elected.leader.unwrap().rev;

    let waiting = campaign(&server, third).await;
    delete(&server, third).await;
    delete(&server, second).await;
    let campaign_without_key = soon("the campaign", waiting).await.unwrap().map(drop);

    let leader = LeaderKey { name: NAME.into(), key: key(first).into(), rev: 0, lease: first };
    let request = ProclaimRequest { leader: Some(leader), value: "v".into() };
    let proclaimed = ElectionClient::new(server.channel()).proclaim(request).await;
    let proclaim_without_key = proclaimed.map(drop).map_err(|status| status.message().to_owned());
    Answers {
        first_lock,
        second_lock,
        waited_revisions,
        campaign_without_key,
        proclaim_without_key,
    }
}

#[track_caller]
fn differs<T: std::fmt::Debug + PartialEq>(difference: &Accepted, seen: [T; 2], expected: [T; 2]) {
    assert_eq!(seen, expected, "{}, on etcd and on kvorum", difference.name);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn locks_and_elections_differ_only_as_intended() {
    let etcd = answers(&judge::find().etcd).await;
    let kvorum = answers(&server::kvorum()).await;
    assert_eq!(etcd.first_lock, kvorum.first_lock);
    differs(&LOCK_WITH_SHARED_LEASE, [etcd.second_lock, kvorum.second_lock], [2, 3]);
    differs(&CAMPAIGN_HEADER, [etcd.waited_revisions, kvorum.waited_revisions], [0, 1]);
    let refused = [Ok(()), Err("election: not leader".to_owned())];
    let campaigns = [etcd.campaign_without_key, kvorum.campaign_without_key];
    differs(&LOCK_WITHOUT_KEY, campaigns, refused.clone());
    differs(
        &PROCLAIM_WITHOUT_KEY,
        [etcd.proclaim_without_key, kvorum.proclaim_without_key],
        refused,
    );
}
