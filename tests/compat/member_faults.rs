//! Causes each fault of members on etcd, and on kvorum with etcd's errors. On both, clients must get the results
//! of [`FAULTS`].

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use kvorum::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    PutRequest, RangeRequest, RangeResponse,
};
use kvorum::testing::{Builder, Cluster};
use kvorum_member::pb::rpc;
use kvorum_server::client::remote::{Credentials, Remote};
use prost::Message;
use test_common::judge;
use test_support::wait::until;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

/// Long enough to send requests before the members notice a fault, also on a busy machine.
const TIMING: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=2000"];
/// Longer than twice the members' timeout for a request. In etcd, a read can wait for the one before it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(22);
/// A request times out after 9 s, and a renewal can sleep for 2 s before it retries. So a request can time out if
/// the election takes longer than this. Each split vote takes 2 to 4 s.
const LATE_LEADER: Duration = Duration::from_secs(7);
/// The clusters at a time. More would take the processors from other tests.
const AT_ONCE: usize = 4;
const TTL_SECS: i64 = 3600;
/// How much of its TTL a lease has used before the fault.
const USED: Duration = Duration::from_secs(4);

const OK: &str = "ok";
const DOWN: &str = "no connection";
const SILENT: &str = "no answer";
const TIMEOUT: &str = "Unavailable etcdserver: request timed out";
const CHANGED: &str = "Unavailable etcdserver: leader changed";
const DEADLINE: &str = "DeadlineExceeded context deadline exceeded";
const INVALID: &str = "Unauthenticated etcdserver: invalid auth token";

/// The allowed results of a put, a get and a renewal at one member.
type Allowed = [&'static [&'static str]; 3];

struct Fault {
    /// m1 is the leader before them.
    actions: &'static [&'static str],
    /// Whether they cause an election.
    elects: bool,
    /// The indexes of the members that get requests meanwhile, with their results.
    requests: &'static [(usize, Allowed)],
    /// The result of a read at m1 afterwards, with a token from before.
    old_token: &'static str,
}

const FAULTS: &[Fault] = &[
    Fault {
        actions: &["kill m1"],
        elects: true,
        requests: &[(0, [&[DOWN]; 3]), (1, [&[TIMEOUT], &[CHANGED], &[OK]])],
        old_token: INVALID,
    },
    Fault {
        actions: &["pause m1"],
        elects: true,
        requests: &[(0, [&[SILENT]; 3]), (1, [&[TIMEOUT], &[CHANGED], &[TIMEOUT]])],
        old_token: OK,
    },
    Fault {
        actions: &["isolate m1"],
        elects: true,
        // etcd renews at the new leader only if its call to the old one fails in time.
        requests: &[
            (0, [&[TIMEOUT], &[TIMEOUT], &[OK]]),
            (1, [&[TIMEOUT], &[CHANGED], &[TIMEOUT, OK]]),
        ],
        old_token: OK,
    },
    Fault {
        actions: &["isolate m2"],
        elects: false,
        requests: &[(0, [&[OK]; 3]), (1, [&[TIMEOUT]; 3])],
        old_token: OK,
    },
    Fault {
        actions: &["stop m1"],
        elects: true,
        requests: &[(0, [&[DOWN]; 3]), (1, [&[OK]; 3])],
        old_token: INVALID,
    },
    Fault {
        actions: &["move-leader m2"],
        elects: true,
        requests: &[(0, [&[OK]; 3]), (1, [&[OK]; 3])],
        old_token: OK,
    },
    Fault {
        actions: &["no-leader 1h"],
        elects: true,
        requests: &[(1, [&[DEADLINE], &[TIMEOUT], &[TIMEOUT]])],
        old_token: OK,
    },
    Fault {
        actions: &["kill all", "restart all"],
        elects: true,
        requests: &[(1, [&[INVALID]; 3])],
        old_token: INVALID,
    },
];

/// A busy machine can cause an election that is not part of the fault, or delay the one that is. A request that
/// gets one of these results otherwise may then also get [`TIMEOUT`] or [`CHANGED`].
const WITH_A_MAJORITY: [&str; 2] = [OK, CHANGED];

/// A result as clients tell it from others. Whether a timeout names the lost leader depends on the time of the
/// election.
async fn result<T>(call: impl Future<Output = Result<T, Status>>) -> String {
    match timeout(WAIT_TIMEOUT, call).await {
        Ok(Ok(_)) => OK.to_owned(),
        Ok(Err(status)) if std::error::Error::source(&status).is_some() => DOWN.to_owned(),
        Ok(Err(status)) => {
            format!("{:?} {}", status.code(), status.message().split(',').next().unwrap())
        }
        Err(_) => SILENT.to_owned(),
    }
}

/// Whether the requests with these results wait until the remaining members have elected a leader.
fn waits_for_election([_, get, _]: &Allowed) -> bool {
    get.contains(&CHANGED)
}

/// Waits until the others have replaced m1. Returns whether that explains a timeout of the requests `sent` then.
async fn is_election_late(cluster: &Cluster, is_etcd: bool, sent: Duration) -> bool {
    let change = || async {
        let leaders = cluster.report().leaders().to_vec();
        let old = leaders.iter().rposition(|leader| leader.member == "m1")?;
        Some((leaders[old].term, leaders.get(old + 1)?.clone()))
    };
    let (old_term, new) = until("a leader while m1 is away", change).await;
    // A term without a leader shows a split vote. kvorum may be late only for that reason.
    new.at > sent + LATE_LEADER && (is_etcd || new.term > old_term + 1)
}

/// Returns the results that are not allowed.
async fn wrong_results(builder: Builder, is_etcd: bool, fault: &Fault) -> Vec<String> {
    let cluster = builder.flags(TIMING).root_password("secret").start().await.unwrap();
    let choose_leader = async || {
        if cluster.leader().await.unwrap() != 0 {
            cluster.move_leader(0).await.unwrap();
        }
    };
    choose_leader().await;
    let endpoints = cluster.add_client("app").await.unwrap();
    let connect = |member: usize| {
        let channel = Channel::from_shared(endpoints[member].clone()).unwrap().connect_lazy();
        Remote::new(channel, Credentials::Password("root".into(), "secret".into()))
    };
    let get = |key: String| RangeRequest { key: key.into(), ..Default::default() };
    let (first, old) = (connect(0), connect(0));
    let grant = LeaseGrantRequest { ttl: TTL_SECS, id: 0 };
    let grant = async || first.call(rpc::LEASE_GRANT, grant).await.unwrap().id;
    let (renewed, idle, token) = (grant().await, grant().await, old.log_in().await.unwrap());
    let remotes: Vec<_> =
        fault.requests.iter().map(|(member, _)| (*member, connect(*member))).collect();
    for (_, remote) in &remotes {
        remote.call(rpc::RANGE, get("a".into())).await.unwrap();
    }
    // After a kill, etcd repeats the logins that no write has followed.
    first.call(rpc::PUT, PutRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    sleep(USED).await;
    choose_leader().await;

    let faulted = cluster.report().length();
    for action in fault.actions {
        cluster.apply(&action.parse().unwrap()).await.unwrap();
    }
    let sent = cluster.report().length();
    let during = join_all(remotes.iter().map(async |(member, remote)| {
        // A session does not log in again.
        let session = remote.log_in().await.unwrap();
        let put = PutRequest { key: format!("{member}").into(), ..Default::default() };
        let renew = async {
            let request = vec![LeaseKeepAliveRequest { id: renewed }];
            let (_requests, mut responses) = session.open(rpc::LEASE_KEEP_ALIVE, request).await?;
            responses.message().await
        };
        let (put, get, renew) = tokio::join!(
            result(session.call(rpc::PUT.path, put.encode_to_vec().into())),
            result(session.call(rpc::RANGE.path, get("a".into()).encode_to_vec().into())),
            result(renew),
        );
        // Which of both ends a renewal depends on when the member notices the loss of its leader.
        [put, get, renew.replace("no leader", "request timed out")]
    }));
    let during = during.await;
    let elections =
        || cluster.report().leaders().iter().filter(|leader| leader.at > faulted).count();
    let elections_during = elections();
    let is_leader_late = fault.requests.iter().any(|(_, allowed)| waits_for_election(allowed))
        && is_election_late(&cluster, is_etcd, sent).await;

    cluster.quiet().await.unwrap();
    let last = connect(2);
    let mut applied = Vec::new();
    for (member, _) in fault.requests {
        // On a busy machine, another election can end this read.
        let read = || async {
            match last.call(rpc::RANGE, get(format!("{member}"))).await {
                Err(status) if status.message() == "etcdserver: leader changed" => None,
                found => Some(found.unwrap()),
            }
        };
        let found: RangeResponse = until("a read after the fault", read).await;
        applied.push(found.count == 1);
        // etcd's status names a new leader before it has that leader's term, and the cluster polls the status.
        let term = found.header.unwrap().raft_term;
        let is_reported = || async {
            cluster.report().leaders().iter().any(|leader| leader.term >= term).then_some(())
        };
        until("the report of the current leader", is_reported).await;
    }
    // A member that has just been connected again may still learn of its leader.
    let serializable = RangeRequest { serializable: true, ..get("a".into()) }.encode_to_vec();
    let old_token = result(token.call(rpc::RANGE.path, serializable.into())).await;
    let request = LeaseTimeToLiveRequest { id: idle, keys: false };
    let left: LeaseTimeToLiveResponse = last.call(rpc::LEASE_TIME_TO_LIVE, request).await.unwrap();
    let report = cluster.report();
    let elections = elections();
    let since_leader = (report.length() - report.leaders().last().unwrap().at).as_secs() as i64;
    let name = format!("{:?} on {}, with {elections} elections", fault.actions, report.program());
    println!("{name}: {during:?}; sent at {sent:?}, {:?}", report.leaders());

    // A busy machine can cause one. src/member/raft/tests/scripts/elections checks without a clock that no fault does.
    let had_another_election = elections_during > usize::from(fault.elects);
    let mut wrong = Vec::new();
    let mut check = |is_allowed: bool, what: String| {
        wrong.extend((!is_allowed).then(|| format!("{name}: {what}")))
    };
    for (((member, allowed), results), is_applied) in fault.requests.iter().zip(during).zip(applied)
    {
        let may_fail = had_another_election || is_leader_late && waits_for_election(allowed);
        for ((call, allowed), result) in ["put", "get", "renewal"].iter().zip(allowed).zip(&results)
        {
            let is_allowed = allowed.contains(&result.as_str())
                || may_fail
                    && allowed.iter().any(|one| WITH_A_MAJORITY.contains(one))
                    && [TIMEOUT, CHANGED].contains(&result.as_str());
            check(is_allowed, format!("the {call} at m{}: {result}", member + 1));
        }
        // A paused leader may read a write before or after it learns of its successor.
        let may_be_late = had_another_election || fault.actions == ["pause m1"];
        let is_allowed = if results[0] == OK { is_applied } else { !is_applied || may_be_late };
        check(is_allowed, format!("the put at m{} was applied: {is_applied}", member + 1));
    }
    check(old_token == fault.old_token, format!("the old token at m1: {old_token}"));
    check(elections > 0 || !fault.elects, "there is no new leader".to_owned());
    let has_whole_ttl = left.ttl + since_leader >= TTL_SECS - 1;
    check(
        elections == 0 || has_whole_ttl,
        "the new leader has not given the lease its whole TTL".to_owned(),
    );
    wrong
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn clients_meet_the_same_faults_of_members_as_on_etcd() {
    let etcd = judge::find().etcd;
    let runs = FAULTS.iter().flat_map(|fault| {
        [(Cluster::builder().program(&etcd), true), (Cluster::builder().etcd_errors(), false)]
            .map(|(builder, is_etcd)| wrong_results(builder, is_etcd, fault))
    });
    let wrong = stream::iter(runs).buffer_unordered(AT_ONCE).concat().await;
    assert!(wrong.is_empty(), "{wrong:#?}");
}
