//! The header of a response has the revision of the state that the response describes, also during a write.
//!
//! Each round revokes a lease with a key, which changes the revision and the answer of each read below in one step.
//! So a read during that write must equal the read before it or the one after it, including its revision.

use futures_util::future::join_all;
use kvorum::pb::etcdserverpb::*;
use kvorum::testing::Cluster;

use crate::auth::rig::{Caller, put, range};

const ROUNDS: i64 = 8;
/// So many leases, and a value of this size, make a list of the leases and a hash take a while.
const LEASES: i64 = 1100;
const VALUE_BYTES: usize = 1 << 20;
/// No lease expires during the test.
const TTL_SECS: i64 = 100_000;
/// The key of the lease that a round revokes.
const KEY: &str = "leased";

#[derive(Debug, Clone, Copy)]
enum Read {
    Range,
    RangeStream,
    Txn,
    LeaseKeepAlive,
    LeaseTimeToLive,
    LeaseLeases,
    Status,
    Hash,
    HashKv,
}

/// The reads that each member must get right.
const READS: [Read; 8] = [
    Read::Range,
    Read::RangeStream,
    Read::Txn,
    Read::LeaseTimeToLive,
    Read::LeaseLeases,
    Read::Status,
    Read::Hash,
    Read::HashKv,
];

/// The revision in a header, and the part of its response that the revocation changes.
#[derive(Debug, PartialEq, Eq)]
struct Answer {
    revision: i64,
    content: String,
}

impl Answer {
    fn new(header: Option<ResponseHeader>, content: impl std::fmt::Debug) -> Answer {
        Answer { revision: header.unwrap().revision, content: format!("{content:?}") }
    }
}

async fn ask(caller: &Caller, read: Read, id: i64) -> Answer {
    match read {
        Read::Range => {
            let response: RangeResponse = caller.call("KV/Range", range(KEY, "")).await.unwrap();
            Answer::new(response.header, response.count)
        }
        Read::RangeStream => {
            let response: RangeStreamResponse =
                caller.call("KV/RangeStream", range(KEY, "")).await.unwrap();
            let response = response.range_response.unwrap();
            Answer::new(response.header, response.count)
        }
        Read::Txn => {
            let is_missing = Compare { key: KEY.into(), ..Default::default() };
            let request = TxnRequest { compare: vec![is_missing], ..Default::default() };
            let response: TxnResponse = caller.call("KV/Txn", request).await.unwrap();
            Answer::new(response.header, response.succeeded)
        }
        Read::LeaseKeepAlive => {
            let response: LeaseKeepAliveResponse =
                caller.call("Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }).await.unwrap();
            Answer::new(response.header, response.ttl)
        }
        Read::LeaseTimeToLive => {
            let request = LeaseTimeToLiveRequest { id, keys: true };
            let response: LeaseTimeToLiveResponse =
                caller.call("Lease/LeaseTimeToLive", request).await.unwrap();
            Answer::new(response.header, response.keys)
        }
        Read::LeaseLeases => {
            let response: LeaseLeasesResponse =
                caller.call("Lease/LeaseLeases", LeaseLeasesRequest {}).await.unwrap();
            Answer::new(response.header, response.leases.len())
        }
        Read::Status => {
            let response: StatusResponse =
                caller.call("Maintenance/Status", StatusRequest {}).await.unwrap();
            Answer::new(response.header, response.db_size_in_use)
        }
        Read::Hash => {
            let response: HashResponse =
                caller.call("Maintenance/Hash", HashRequest {}).await.unwrap();
            Answer::new(response.header, response.hash)
        }
        Read::HashKv => {
            let response: HashKvResponse =
                caller.call("Maintenance/HashKV", HashKvRequest::default()).await.unwrap();
            Answer::new(response.header, (response.hash, response.hash_revision))
        }
    }
}

/// The answers while nothing is written.
async fn quiet_answers(caller: &Caller, reads: &[Read], lease: i64) -> Vec<Answer> {
    // The linearizable read lets the member catch up.
    caller.done("KV/Range", range(KEY, "")).await;
    join_all(reads.iter().map(|read| ask(caller, *read, lease))).await
}

/// Repeats a read until its header has a revision after `revision`.
async fn answers_until_after(
    caller: &Caller,
    read: Read,
    lease: i64,
    revision: i64,
) -> Vec<Answer> {
    let mut answers = Vec::new();
    loop {
        let answer = ask(caller, read, lease).await;
        let is_last = answer.revision > revision;
        answers.push(answer);
        if is_last {
            return answers;
        }
    }
}

/// Revokes a lease while the member of `caller` is read. Returns the answers that fit no revision.
async fn contradictions(caller: &Caller, reads: &[Read], lease: i64) -> Vec<String> {
    caller.done("KV/Put", PutRequest { lease, ..put(KEY) }).await;
    let before = quiet_answers(caller, reads, lease).await;
    let revision = before[0].revision;
    let readers = reads.iter().map(|read| answers_until_after(caller, *read, lease, revision));
    let revoke = caller.done("Lease/LeaseRevoke", LeaseRevokeRequest { id: lease });
    let (during, ()) = tokio::join!(join_all(readers), revoke);
    let after = quiet_answers(caller, reads, lease).await;

    let mut found = Vec::new();
    for (at, read) in reads.iter().enumerate() {
        let (before, after) = (&before[at], &after[at]);
        assert_eq!((before.revision, after.revision), (revision, revision + 1), "{read:?}");
        assert_ne!(before.content, after.content, "{read:?} does not show the write");
        for answer in &during[at] {
            if answer != before && answer != after {
                found.push(format!("{read:?}: {answer:?}, not {before:?} or {after:?}"));
            }
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_describes_its_answer_during_a_write() {
    // With etcd's errors, no remaining TTLs are committed, which would change the hash without a new revision.
    let cluster = Cluster::builder().members(2).etcd_errors().start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let on_leader = Caller::new(cluster.channel(leader));
    let on_follower = Caller::new(cluster.channel(1 - leader));
    let grant = |id| on_leader.done("Lease/LeaseGrant", LeaseGrantRequest { id, ttl: TTL_SECS });
    join_all((1..=LEASES).map(grant)).await;
    let large = PutRequest { value: vec![7; VALUE_BYTES].into(), ..put("large") };
    on_leader.done("KV/Put", large).await;

    // A follower answers a keepalive with its own revision, because renewals must not wait for its state.
    let leader_reads = [&READS[..], &[Read::LeaseKeepAlive]].concat();
    let mut found = Vec::new();
    for round in 1..=ROUNDS {
        found.extend(contradictions(&on_leader, &leader_reads, round).await);
        found.extend(contradictions(&on_follower, &READS, ROUNDS + round).await);
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    cluster.kill_all().await;
}

/// As in etcd, `hash_revision` has the revision that was asked for.
#[tokio::test]
async fn the_header_of_an_old_hash_has_the_current_revision() {
    let rig = crate::rig::start().await;
    let compacted = rig.put("key", "1").await;
    let old = rig.put("key", "2").await;
    let current = rig.put("key", "3").await;
    rig.compact(compacted).await.unwrap();
    for revision in [compacted, old] {
        let response = rig.maintenance().hash_kv(HashKvRequest { revision }).await.unwrap();
        let HashKvResponse { header, hash_revision, .. } = response.into_inner();
        assert_eq!((header.unwrap().revision, hash_revision), (current, revision));
    }
}
