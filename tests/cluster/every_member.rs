//! Every request through every member, and what the answers say about the member that sent them.

use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::request_op::Request as Op;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::mvccpb::Event;
use kvorum::pb::v3lockpb::lock_client::LockClient;
use kvorum::pb::v3lockpb::{LockRequest, UnlockRequest};
use prost::Message as _;
use test_common::cluster::{Ask, equal, get, put, steady_three, three, three_with};
use test_support::wait::{soon, until};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

/// A watch of everything that begins with `prefix`, at one member.
pub(crate) struct Watch {
    /// Dropped, it ends the stream.
    _requests: tokio::sync::mpsc::Sender<pb::WatchRequest>,
    stream: Streaming<pb::WatchResponse>,
    /// Events of an answer that were not asked for yet.
    queue: std::collections::VecDeque<(i64, String, String)>,
}

impl Watch {
    pub(crate) async fn open(member: &impl Ask, prefix: &str, start_revision: i64) -> Watch {
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().unwrap() += 1;
        let create = pb::WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: end.into(),
            start_revision,
            ..pb::WatchCreateRequest::default()
        };
        let union = pb::watch_request::RequestUnion::CreateRequest(create);
        let (requests, receiver) = tokio::sync::mpsc::channel(8);
        requests.send(pb::WatchRequest { request_union: Some(union) }).await.unwrap();
        let mut client = WatchClient::new(member.channel());
        let stream = soon("a watch", client.watch(ReceiverStream::new(receiver))).await;
        let mut stream = stream.unwrap().into_inner();
        let created = soon("the watch to be there", stream.next()).await.unwrap().unwrap();
        assert!(created.created && !created.canceled, "{created:?}");
        Watch { _requests: requests, stream, queue: std::collections::VecDeque::new() }
    }

    /// The next event: revision, key, value.
    pub(crate) async fn next(&mut self) -> (i64, String, String) {
        while self.queue.is_empty() {
            let answer = soon("an event", self.stream.next()).await.unwrap().unwrap();
            assert!(!answer.canceled, "{answer:?}");
            let text = |bytes: &bytes::Bytes| String::from_utf8(bytes.to_vec()).unwrap();
            for event in &answer.events {
                let kv = Event::decode(event.clone()).unwrap().kv.unwrap();
                self.queue.push_back((kv.mod_revision, text(&kv.key), text(&kv.value)));
            }
        }
        self.queue.pop_front().unwrap()
    }
}

/// Renews a lease once.
pub(crate) async fn keep_alive(member: &impl Ask, id: i64) -> pb::LeaseKeepAliveResponse {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut answers = member.leases().lease_keep_alive(request).await.unwrap().into_inner();
    soon("a keepalive", answers.next()).await.unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_takes_every_request_and_answers_in_its_own_name() {
    let (cluster, members) = steady_three().await;
    cluster.leader().await.unwrap();
    let mut revision = members[0].status().await.unwrap().header.unwrap().revision;
    let mut clusters = std::collections::BTreeSet::new();
    for at in 0..3 {
        let id = members[at].id().await;
        let mut check = |header: Option<pb::ResponseHeader>, expected: i64| {
            let header = header.expect("a header");
            assert_eq!((header.member_id, header.revision), (id, expected));
            assert!(header.raft_term > 0);
            clusters.insert(header.cluster_id);
        };
        let mut kv = members[at].kv();
        // Each sees at once what it has written itself.
        let key = format!("k{at}");
        revision += 1;
        check(kv.put(put(&key, "1")).await.unwrap().into_inner().header, revision);
        let read = kv.range(get(&key)).await.unwrap().into_inner();
        assert_eq!(read.count, 1);
        check(read.header, revision);
        let txn = pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(Op::RequestPut(put(&key, "2"))) }],
            ..pb::TxnRequest::default()
        };
        revision += 1;
        let answer = kv.txn(txn).await.unwrap().into_inner();
        assert!(answer.succeeded);
        check(answer.header, revision);
        let delete = pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
        revision += 1;
        let answer = kv.delete_range(delete).await.unwrap().into_inner();
        assert_eq!(answer.deleted, 1);
        check(answer.header, revision);
        let compaction = pb::CompactionRequest { revision: revision - 1, physical: true };
        check(kv.compact(compaction).await.unwrap().into_inner().header, revision);
        let again = kv.compact(compaction).await.expect_err("it is compacted");
        assert_eq!(again.message(), "etcdserver: mvcc: required revision has been compacted");
        assert_eq!(again.code(), Code::OutOfRange);
        // The others have it, too.
        for other in &members {
            let old = pb::RangeRequest { revision: revision - 2, ..get(&key) };
            let refused = other.kv().range(old).await.expect_err("it is compacted");
            assert_eq!(refused.code(), Code::OutOfRange);
        }

        let mut leases = members[at].leases();
        let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await;
        let granted = granted.unwrap().into_inner();
        check(granted.header, revision);
        let lease = granted.id;
        revision += 1;
        let leased = pb::PutRequest { lease, ..put("leased", "v") };
        check(kv.put(leased).await.unwrap().into_inner().header, revision);
        for other in &members {
            let mut leases = other.leases();
            let id = other.id().await;
            let began = Instant::now();
            let kept = keep_alive(other, lease).await;
            assert_eq!((kept.id, kept.ttl), (lease, 600));
            assert_eq!(kept.header.unwrap().member_id, id);
            let ask = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
            let left = until("the lease to be known", || async {
                let mut leases = other.leases();
                let left = leases.lease_time_to_live(ask).await.unwrap().into_inner();
                (left.keys.len() == 1).then_some(left)
            })
            .await;
            let ttl_min = 599 - began.elapsed().as_secs() as i64;
            assert!((ttl_min..=600).contains(&left.ttl) && left.granted_ttl == 600, "{left:?}");
            assert_eq!(left.header.unwrap().member_id, id);
            // A member lists the leases that it has applied, so it must catch up first.
            other.read("leased").await.unwrap();
            let all = leases.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap().into_inner();
            assert_eq!(all.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [lease]);
        }
        revision += 1;
        let revoked = leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await;
        check(revoked.unwrap().into_inner().header, revision);
        for other in &members {
            assert_eq!(other.read("leased").await.unwrap(), None);
        }
        let gone = leases.lease_revoke(pb::LeaseRevokeRequest { id: lease }).await;
        let gone = gone.expect_err("it is revoked");
        assert_eq!(
            (gone.code(), gone.message()),
            (Code::NotFound, "etcdserver: requested lease not found")
        );
        // A keepalive of a lease that is gone says so by a TTL of 0, wherever it is asked.
        for other in &members {
            assert_eq!(keep_alive(other, lease).await.ttl, 0);
        }
    }
    assert_eq!(clusters.len(), 1);
    equal(&members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_s_watches_see_all_writes_in_order() {
    const WRITES: usize = 50;
    let (_cluster, members) = steady_three().await;
    let mut watches = Vec::new();
    for member in &members {
        watches.push(Watch::open(member, "w/", 0).await);
    }
    let mut expected = Vec::new();
    for write in 0..WRITES {
        let (key, value) = (format!("w/{write}"), format!("by {}", write % 3));
        let revision = members[write % 3].put(&key, &value).await.unwrap();
        expected.push((revision, key, value));
    }
    for watch in &mut watches {
        for expected in &expected {
            assert_eq!(watch.next().await, *expected);
        }
    }
    // And from the past, at another member.
    let first = expected[0].0;
    for member in &members {
        let mut watch = Watch::open(member, "w/", first).await;
        for expected in &expected {
            assert_eq!(watch.next().await, *expected);
        }
    }
}

/// A read at any member sees what was acknowledged by any other before it began.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_see_what_other_members_have_acknowledged() {
    let (_cluster, members) = steady_three().await;
    let clients: Vec<_> = members.iter().map(Ask::kv).collect();
    for round in 0..60 {
        let value = round.to_string();
        let mut writer = clients[round % 3].clone();
        soon("a put", writer.put(put("k", &value))).await.unwrap();
        for reader in &clients {
            let answer = soon("a get", { reader.clone() }.range(get("k"))).await.unwrap();
            let kv = answer.into_inner().kvs.remove(0);
            let kv = kvorum::pb::mvccpb::KeyValue::decode(kv).unwrap();
            assert_eq!(kv.value, value);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_one_lock_whichever_member_is_asked() {
    let (_cluster, members) = steady_three().await;
    let mut held = Vec::new();
    let mut waiting = Vec::new();
    for at in 0..3 {
        let mut leases = members[at].leases();
        let granted = leases.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 });
        let lease = granted.await.unwrap().into_inner().id;
        let mut locks = LockClient::new(members[at].channel());
        let lock = LockRequest { name: "lock".into(), lease };
        if at == 0 {
            held.push(soon("the lock", locks.lock(lock)).await.unwrap().into_inner().key);
            continue;
        }
        waiting.push(tokio::spawn(async move { locks.lock(lock).await.unwrap().into_inner().key }));
        // It is in the queue before the next one comes.
        until("who waits for the lock", || async {
            let all = pb::RangeRequest { range_end: "lock0".into(), ..get("lock/") };
            let answer = members[2].kv().range(all).await.unwrap();
            (answer.into_inner().count == at as i64 + 1).then_some(())
        })
        .await;
    }
    for (at, waits) in waiting.into_iter().enumerate() {
        assert!(!waits.is_finished());
        // At a member that neither holds nor waits for it.
        let mut locks = LockClient::new(members[2 - at].channel());
        let key = held.pop().unwrap();
        soon("the unlock", locks.unlock(UnlockRequest { key })).await.unwrap();
        held.push(soon("the next to have it", waits).await.unwrap());
    }
}

/// A lease lives as long as keepalives come through any member, and ends in time after. The test advances the clock of
/// the leases, so that a busy machine cannot make a keepalive late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keepalives_through_any_member_keep_a_lease() {
    const TTL_SECS: i64 = 3000;
    /// A little less than the TTL.
    const ALMOST_TTL: Duration = Duration::from_secs(2900);
    /// With this much more, the TTL has passed.
    const REST: Duration = Duration::from_secs(200);
    let cluster = kvorum::testing::Cluster::builder().kvorum_errors().start().await.unwrap();
    let follower = cluster.channel((cluster.leader().await.unwrap() + 1) % 3);
    follower.leases().lease_grant(pb::LeaseGrantRequest { ttl: TTL_SECS, id: 7 }).await.unwrap();
    follower.kv().put(pb::PutRequest { lease: 7, ..put("leased", "v") }).await.unwrap();
    cluster.advance_clock(ALMOST_TTL).await.unwrap();
    for at in 0..3 {
        assert_eq!(keep_alive(&cluster.channel(at), 7).await.ttl, TTL_SECS);
        cluster.advance_clock(ALMOST_TTL).await.unwrap();
        assert!(follower.read("leased").await.unwrap().is_some(), "too early");
    }
    cluster.advance_clock(REST).await.unwrap();
    assert_eq!(follower.read("leased").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_ends_by_the_real_clock_after_a_kill_of_the_leader_and_not_early() {
    const TTL_SECS: i64 = 2;
    let (cluster, members) = three().await;
    let leader = cluster.leader().await.unwrap();
    let follower = &members[(leader + 1) % 3];
    let began = Instant::now();
    follower.leases().lease_grant(pb::LeaseGrantRequest { ttl: TTL_SECS, id: 7 }).await.unwrap();
    cluster.kill(leader).await.unwrap();
    until("the lease to end", || async {
        let all = follower.leases().lease_leases(pb::LeaseLeasesRequest {}).await.unwrap();
        all.into_inner().leases.is_empty().then_some(())
    })
    .await;
    assert!(began.elapsed().as_secs() as i64 >= TTL_SECS, "too early: {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_that_has_no_space_for_a_write_raises_its_own_alarm() {
    let (cluster, members) = three_with(|config| config.quota_backend_bytes = 100_000).await;
    cluster.leader().await.unwrap();
    let value = "v".repeat(60_000);
    members[0].put("a", &value).await.unwrap();
    equal(&members).await;
    let mut expected = Vec::new();
    for member in &members {
        let refused = member.put("b", &value).await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
        expected.push((member.id().await, pb::AlarmType::Nospace as i32));
        let all = pb::AlarmRequest::default();
        let alarms = member.maintenance().alarm(all).await.unwrap().into_inner().alarms;
        let mut alarms: Vec<_> =
            alarms.iter().map(|found| (found.member_id, found.alarm)).collect();
        alarms.sort_unstable();
        expected.sort_unstable();
        assert_eq!(alarms, expected);
    }
}
