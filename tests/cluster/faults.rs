//! Members that are killed, paused or isolated, and what clients notice.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::health::HealthCheckRequest;
use kvorum::pb::health::health_check_response::ServingStatus;
use kvorum::pb::health::health_client::HealthClient;
use test_common::cluster::{
    Ask as _, Cluster, STEADY_ELECTION_MS, address, equal, get, put, steady_three, three, three_of,
    three_with,
};
use test_common::judge;
use test_support::server;
use test_support::server::get_page;
use test_support::wait::{WAIT_TIMEOUT, soon, until};
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::every_member::{Watch, keep_alive};

/// The members other than `at`.
fn others(at: usize) -> [usize; 2] {
    [(at + 1) % 3, (at + 2) % 3]
}

/// etcd loses a write that it forwards before its streams are connected, which can be after it knows the leader.
async fn until_connected(members: &[Channel]) {
    for member in members {
        until("a linearizable read", || async { member.read("k").await.ok() }).await;
    }
}

// etcd #12680: a new leader drops the question and the read hangs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_acknowledged_outlives_the_leader() {
    let (cluster, members) = three().await;
    for round in 0..3 {
        let leader = cluster.leader().await.unwrap();
        let [survivor, other] = others(leader);
        let mut watch = Watch::open(&members[survivor], "k", 0).await;
        // Writes go on through a survivor while the leader dies.
        let mut kv = members[survivor].kv();
        let (killed, is_killed) = tokio::sync::watch::channel(false);
        let writing = tokio::spawn(async move {
            let mut revisions = Vec::new();
            let mut writes_after_the_kill = 0;
            while writes_after_the_kill < 20 {
                if *is_killed.borrow() {
                    writes_after_the_kill += 1;
                }
                let request = put(&format!("k{round}"), &revisions.len().to_string());
                // The member waits for the next leader and asks it; nobody need try again.
                let answer = soon("a put", kv.put(request)).await;
                revisions.push(answer.unwrap().into_inner().header.unwrap().revision);
            }
            revisions
        });
        for write in 0..20 {
            assert_eq!(watch.next().await.2, write.to_string());
        }
        cluster.kill(leader).await.unwrap();
        killed.send_replace(true);
        let revisions = writing.await.unwrap();
        assert!(revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
        for (write, expected) in revisions.iter().enumerate().skip(20) {
            let (revision, _, value) = watch.next().await;
            assert_eq!((revision, value), (*expected, write.to_string()));
        }
        // Each was carried out once.
        let kv = members[other].read(&format!("k{round}")).await.unwrap().unwrap();
        assert_eq!(
            (kv.version, kv.mod_revision),
            (revisions.len() as i64, *revisions.last().unwrap())
        );
        cluster.restart(leader).await.unwrap();
        equal(&members).await;
    }
}

/// The test advances the clock of the leases, so that a busy machine cannot make a keepalive late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_outlives_the_leader_and_ends_in_time() {
    const TTL_SECS: i64 = 3000;
    /// A little less than the TTL.
    const ALMOST_TTL: Duration = Duration::from_secs(2900);
    /// With this much more, the TTL has passed.
    const REST: Duration = Duration::from_secs(200);
    let cluster = kvorum::testing::Cluster::builder().kvorum_errors().start().await.unwrap();
    let members = [0, 1, 2].map(|member| cluster.channel(member));
    let leader = cluster.leader().await.unwrap();
    let [one, two] = others(leader);
    let mut revision = 0;
    for id in [1, 2] {
        let lease = pb::LeaseGrantRequest { ttl: TTL_SECS, id };
        members[leader].leases().lease_grant(lease).await.unwrap();
        let leased = pb::PutRequest { lease: id, ..put(&format!("lease{id}"), "v") };
        let answer = members[leader].kv().put(leased).await.unwrap().into_inner();
        revision = answer.header.unwrap().revision;
    }
    let mut watch = Watch::open(&members[one], "lease", revision + 1).await;
    cluster.kill(leader).await.unwrap();
    let exists = async |key: &str| members[one].read(key).await.unwrap().is_some();
    cluster.advance_clock(ALMOST_TTL).await.unwrap();
    assert!(exists("lease1").await && exists("lease2").await, "too early");
    // One is kept through both of the others, the other is not.
    for at in [one, two] {
        assert_eq!(keep_alive(&members[at], 1).await.ttl, TTL_SECS);
        cluster.advance_clock(REST).await.unwrap();
        assert!(!exists("lease2").await, "too late");
        cluster.advance_clock(ALMOST_TTL - REST).await.unwrap();
        assert!(exists("lease1").await, "too early");
    }
    cluster.advance_clock(REST).await.unwrap();
    assert!(!exists("lease1").await, "too late");
    assert_eq!(watch.next().await.1, "lease2");
    assert_eq!(watch.next().await.1, "lease1");
}

/// What a member answers that sees no majority.
async fn alone(program: &std::path::Path) -> Vec<String> {
    let (cluster, channels) = three_of(program, |_| {}).await;
    until_connected(&channels).await;
    // etcd decides its versions some time after its first election.
    for member in 0..3 {
        until("the version of the cluster", || async {
            let (_, versions) = get_page(address(&cluster, member), "/version").await?;
            let versions: serde_json::Value = serde_json::from_str(&versions).unwrap();
            let minor = |name: &str| versions[name].as_str()?.split('.').nth(1);
            let own = minor("etcdserver");
            (minor("etcdcluster") == own && minor("storage") == own).then_some(())
        })
        .await;
    }
    channels[0].put("k", "v").await.unwrap();
    equal(&channels).await;
    let leader = cluster.leader().await.unwrap();
    let [one, two] = others(leader);
    let survivor = &channels[one];
    let lease = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    survivor.leases().lease_grant(lease).await.unwrap();
    let mut lines = Vec::new();
    let say = |lines: &mut Vec<String>, what: &str, result: Result<String, Status>| {
        lines.push(match result {
            Ok(text) => format!("{what}: {text}"),
            Err(status) => format!("{what}: {:?} {}", status.code(), status.message()),
        });
    };
    // Two streams: one needs a leader, the other does not.
    let open = |needs_leader: bool| {
        let channel = survivor.clone();
        async move {
            let union = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: "k".into(),
                ..pb::WatchCreateRequest::default()
            });
            let (requests, receiver) = tokio::sync::mpsc::channel(8);
            requests.send(pb::WatchRequest { request_union: Some(union) }).await.unwrap();
            let mut request = Request::new(ReceiverStream::new(receiver));
            if needs_leader {
                request.metadata_mut().insert("hasleader", "true".parse().unwrap());
            }
            let mut client = WatchClient::new(channel);
            let mut stream = client.watch(request).await?.into_inner();
            let created = soon("a watch", stream.next()).await.unwrap()?;
            assert!(created.created);
            Ok::<_, Status>((requests, stream))
        }
    };
    let (_first, mut needs) = open(true).await.unwrap();
    let (_second, mut stays) = open(false).await.unwrap();

    cluster.kill(leader).await.unwrap();
    cluster.kill(two).await.unwrap();
    let began = Instant::now();
    until("the survivor to have no leader", || async {
        survivor.status().await.filter(|status| status.leader == 0)
    })
    .await;
    let lost = Instant::now();
    let ended = soon("the stream to end", needs.next()).await.unwrap();
    let ended = ended.map(|answer| format!("{answer:?}"));
    say(&mut lines, "the stream that needs a leader", ended);
    // Three looks, one election timeout apart, the first of which may be at once.
    assert!(lost.elapsed() > Duration::from_millis(1500), "{:?}", lost.elapsed());
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());

    let mut kv = survivor.kv();
    let serializable = pb::RangeRequest { serializable: true, ..get("k") };
    let read = kv.range(serializable).await.map(|answer| answer.into_inner().count.to_string());
    say(&mut lines, "serializable", read);
    let demanding = |mut request: Request<pb::RangeRequest>| {
        request.metadata_mut().insert("hasleader", "true".parse().unwrap());
        request
    };
    let read = kv.range(demanding(Request::new(get("k")))).await.map(|_| String::new());
    say(&mut lines, "get that needs a leader", read);
    let status = survivor.status().await.map(|status| status.errors);
    say(&mut lines, "status", Ok(format!("{status:?}")));
    let mut clients = (kv.clone(), kv.clone(), kv.clone(), survivor.leases(), survivor.leases());
    let mut members = survivor.members();
    let mut maintenance = survivor.maintenance();
    let keepalive = async {
        let mut leases = survivor.leases();
        let asked = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 7 }]);
        let mut stream = leases.lease_keep_alive(asked).await?.into_inner();
        let kept = soon("an answer to the keepalive", stream.next()).await;
        kept.unwrap_or_else(|| Err(Status::ok("the stream ended"))).map(|kept| kept.ttl.to_string())
    };
    let probes = async {
        let mut answers = Vec::new();
        for path in ["/health", "/health?serializable=true", "/livez", "/readyz", "/version"] {
            let (status, body) = get_page(address(&cluster, one), path).await.unwrap_or_default();
            // Etcd lists its checks in no order.
            let mut lines: Vec<&str> = body.lines().collect();
            lines.sort_unstable();
            answers.push(format!("{path}: {status} {lines:?}"));
        }
        answers
    };
    let probes = probes.await;
    let (put, read, revoke, grant, left, listed, promoted, moved, kept, compacted) = tokio::join!(
        clients.0.put(put("k", "w")),
        clients.1.range(get("k")),
        clients.3.lease_revoke(pb::LeaseRevokeRequest { id: 7 }),
        async { survivor.leases().lease_grant(pb::LeaseGrantRequest { ttl: 5, id: 0 }).await },
        clients.4.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: false }),
        members.member_list(pb::MemberListRequest { linearizable: true }),
        async {
            let id = pb::MemberPromoteRequest { id: 1 };
            survivor.members().member_promote(id).await
        },
        maintenance.move_leader(pb::MoveLeaderRequest { target_id: 1 }),
        keepalive,
        clients.2.compact(pb::CompactionRequest { revision: 1, physical: false }),
    );
    say(&mut lines, "put", put.map(|answer| format!("{answer:?}")));
    say(&mut lines, "get", read.map(|answer| format!("{answer:?}")));
    say(&mut lines, "revoke", revoke.map(|answer| format!("{answer:?}")));
    say(&mut lines, "grant", grant.map(|answer| format!("{answer:?}")));
    say(&mut lines, "time to live", left.map(|answer| format!("{answer:?}")));
    say(&mut lines, "member list", listed.map(|answer| format!("{answer:?}")));
    say(&mut lines, "promote", promoted.map(|answer| format!("{answer:?}")));
    say(&mut lines, "move leader", moved.map(|answer| format!("{answer:?}")));
    say(&mut lines, "keepalive", kept);
    say(&mut lines, "compact", compacted.map(|answer| format!("{answer:?}")));
    lines.extend(probes);
    let listed = members.member_list(pb::MemberListRequest { linearizable: false }).await;
    say(&mut lines, "list", listed.map(|list| list.into_inner().members.len().to_string()));
    // The stream that does not need a leader is still there, and goes on when there is one.
    let quiet = tokio::time::timeout(Duration::from_millis(100), stays.next()).await;
    assert!(quiet.is_err(), "{quiet:?}");
    cluster.restart(two).await.unwrap();
    until_connected(&channels[two..=two]).await;
    channels[two].put("k", "again").await.unwrap();
    loop {
        let answer = soon("the event", stays.next()).await.unwrap().unwrap();
        if !answer.events.is_empty() {
            break;
        }
    }
    lines
}

// etcd #11639: MemberList was not linearizable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_member_without_a_majority_answers_as_etcd() {
    let judges = judge::find();
    let program = server::kvorum();
    let (etcd, kvorum) = tokio::join!(alone(&judges.etcd), alone(&program));
    // In etcd's /readyz, the timeout of the check races with that of its read.
    let usual = |lines: Vec<String>| -> Vec<String> {
        let texts = ("failed: context deadline exceeded", "failed: etcdserver: request timed out");
        lines.iter().map(|line| line.replace(texts.0, texts.1)).collect()
    };
    assert_eq!(usual(etcd), kvorum);
}

/// Other calls with a token of a later entry wait for a leader until they time out, after two election timeouts and
/// five seconds. Here that is longer than the test waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_health_check_with_a_token_does_not_wait_for_a_leader() {
    let (cluster, members) =
        three_with(|config| config.election_timeout = WAIT_TIMEOUT.as_millis() as u64 / 2).await;
    for other in others(0) {
        cluster.kill(other).await.unwrap();
    }
    let request = || {
        let mut request = Request::new(HealthCheckRequest::default());
        request.metadata_mut().insert("token", "abcdefghijklmnop.1000000".parse().unwrap());
        request
    };
    let mut health = HealthClient::new(members[0].clone());
    let checked = soon("the check", health.check(request())).await.unwrap().into_inner();
    let mut watch = soon("the watch", health.watch(request())).await.unwrap().into_inner();
    let watched = soon("the status", watch.next()).await.unwrap();
    assert_eq!([checked.status(), watched.unwrap().status()], [ServingStatus::Serving; 2]);
}

/// What a follower says of a write that was on its way when all others stood still.
async fn in_flight(program: &std::path::Path) -> String {
    let (cluster, members) = three_of(program, |_| {}).await;
    until_connected(&members).await;
    members[0].put("k", "v").await.unwrap();
    let [follower, _] = others(cluster.leader().await.unwrap());
    // Its connection is there before.
    let mut client = members[follower].kv();
    client.put(put("k", "v")).await.unwrap();
    for other in others(follower) {
        cluster.pause(other).await.unwrap();
    }
    let refused = soon("an answer", client.put(put("k", "w"))).await.unwrap_err();
    format!("{:?} {}", refused.code(), refused.message())
}

judge::also_with_etcd!(async a_write_whose_leader_is_lost_times_out_as_on_etcd);
async fn a_write_whose_leader_is_lost_times_out_as_on_etcd(judges: Option<judge::Judges>) {
    let kvorum = in_flight(&server::kvorum()).await;
    assert_eq!(kvorum, "Unavailable etcdserver: request timed out");
    if let Some(judges) = judges {
        assert_eq!(in_flight(&judges.etcd).await, kvorum);
    }
}

/// While the leader stands still the others elect one and go on; when it wakes it neither
/// answers with what it knew nor disturbs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stood_still_serves_nothing_old() {
    // Only the pause may cause an election.
    let (cluster, members) = three_with(|config| config.election_timeout = 4000).await;
    let leader = cluster.leader().await.unwrap();
    let [one, two] = others(leader);
    let lease = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    members[leader].leases().lease_grant(lease).await.unwrap();
    members[leader].put("k", "old").await.unwrap();
    // Connections that are there already, so that requests wait inside.
    let mut kv = members[leader].kv();
    kv.range(get("k")).await.unwrap();
    let mut leases = members[leader].leases();
    let (keepalives, receiver) = tokio::sync::mpsc::channel(8);
    keepalives.send(pb::LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    let kept = leases.lease_keep_alive(ReceiverStream::new(receiver)).await;
    let mut kept = kept.unwrap().into_inner();
    assert_eq!(soon("a keepalive", kept.next()).await.unwrap().unwrap().ttl, 600);

    cluster.pause(leader).await.unwrap();
    cluster.wait_for_leader_other_than(leader).await.unwrap();
    soon("a put at the others", members[one].put("k", "new")).await.unwrap();
    // What is asked from here on must not be answered by what was. (A read that was on its
    // way before the put was begun may be.)
    let reads: Vec<_> = (0..20)
        .map(|_| {
            let mut kv = kv.clone();
            tokio::spawn(async move { kv.range(get("k")).await })
        })
        .collect();
    let term = members[two].status().await.unwrap().raft_term;
    // For the old leader, the lease still has most of its time.
    members[one].leases().lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap();
    for _ in 0..3 {
        keepalives.send(pb::LeaseKeepAliveRequest { id: 7 }).await.unwrap();
    }
    cluster.resume(leader).await.unwrap();
    for read in reads {
        match soon("a read", read).await.unwrap() {
            Ok(answer) => {
                let kv = answer.into_inner().kvs.remove(0);
                let kv: kvorum::pb::mvccpb::KeyValue = prost::Message::decode(kv).unwrap();
                assert_eq!(kv.value, "new");
            }
            Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
        }
    }
    // The lease is gone: a keepalive may fail, and must not say that it lives.
    for _ in 0..3 {
        match soon("an answer to a keepalive", kept.next()).await {
            Some(Ok(kept)) => assert_eq!(kept.ttl, 0, "the lease is gone"),
            Some(Err(status)) => {
                assert_eq!(status.code(), Code::Unavailable, "{status:?}");
                break;
            }
            None => break,
        }
    }
    let now = cluster.leader().await.unwrap();
    assert_ne!(now, leader, "it follows");
    assert_eq!(members[leader].status().await.unwrap().raft_term, term, "it does not disturb");
    equal(&members).await;
}

/// Who is asked by then does not lead any more, or not yet; the client is not told.
// etcd #17704: the time left of a lease is asked while the leader changes: an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_time_left_of_a_lease_is_told_while_leaders_change() {
    const TTL: i64 = 600;
    const LEAST: usize = 10;
    /// A new leader adds its election timeout to each lease.
    const ELECTION_SECS: i64 = STEADY_ELECTION_MS.cast_signed() / 1000;
    let (cluster, members) = steady_three().await;
    let lease = pb::LeaseGrantRequest { ttl: TTL, id: 7 };
    members[0].leases().lease_grant(lease).await.unwrap();
    let told: [_; 3] = std::array::from_fn(|_| Arc::new(AtomicUsize::new(0)));
    let mut asking = tokio::task::JoinSet::new();
    for (member, told) in members.iter().zip(&told) {
        let (mut leases, told) = (member.leases(), Arc::clone(told));
        asking.spawn(async move {
            loop {
                let asked = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
                let answer = soon("the time left", leases.lease_time_to_live(asked)).await;
                let left = answer.unwrap().into_inner().ttl;
                assert!((1..TTL + ELECTION_SECS).contains(&left), "{left}");
                told.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let mut moves = 0;
    while moves < LEAST || told.iter().any(|told| told.load(Ordering::Relaxed) < LEAST) {
        let leader = cluster.leader().await.unwrap();
        cluster.move_leader((leader + 1) % 3).await.unwrap();
        moves += 1;
        if let Some(ended) = asking.try_join_next() {
            ended.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_timeouts_keep_the_connection_to_a_silent_member() {
    /// Longer than both timeouts are by default.
    const SILENCE: Duration = Duration::from_secs(7);
    let is_disconnected = async |flags: &[&str]| {
        let mut cluster = Cluster::start(flags).await;
        let leader = cluster.leader().await;
        let [silent, _] = others(leader);
        cluster[silent].put("k", "v").await.unwrap();
        cluster[silent].freeze();
        tokio::time::sleep(SILENCE).await;
        let has_lost = async || {
            let (_, metrics) = cluster[leader].get("/metrics").await.unwrap();
            let is_count = |line: &&str| line.starts_with("etcd_network_disconnected_peers_total");
            metrics.lines().filter(is_count).any(|line| !line.ends_with(" 0"))
        };
        if flags.is_empty() {
            until("the end of the connection", || async { has_lost().await.then_some(()) }).await;
        }
        has_lost().await
    };
    let found = tokio::join!(
        is_disconnected(&[]),
        is_disconnected(&["--raft-read-timeout=5m"]),
        is_disconnected(&["--raft-write-timeout=5m"]),
    );
    assert_eq!(found, (true, false, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_errors_of_etcd_a_paused_leader_passes_a_write_on_late() {
    let builder = kvorum::testing::Cluster::builder().etcd_errors();
    // The first put must be sent before the follower gives up its leader, and its connection must outlast the pause.
    let flags = ["--election-timeout=4000", "--raft-read-timeout=5m"];
    let cluster = builder.flags(flags).start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let client = cluster.client(others(leader)[0]);
    client.put("k", "none").await.unwrap();
    cluster.pause(leader).await.unwrap();
    let new = tokio::select! {
        new = cluster.wait_for_leader_other_than(leader) => new.unwrap(),
        answer = client.put("k", "old") => {
            answer.unwrap_err();
            cluster.wait_for_leader_other_than(leader).await.unwrap()
        }
    };
    cluster.client(new).put("k", "new").await.unwrap();
    cluster.resume(leader).await.unwrap();
    let late = || async { client.get("k").await.ok()?.filter(|found| found.value == "old") };
    assert_eq!(until("the late write", late).await.version, 3);
}
