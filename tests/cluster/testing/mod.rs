//! The test cluster: each fault has its effect, and nothing remains of a cluster that has ended.

mod explore;
mod leader;
mod requests;
mod runs;

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::{PutRequest, RangeRequest};
use kvorum::testing::{Action, Builder, Cluster, Error, State};
use rustix::process::{Pid, Signal, kill_process_group};
use test_common::again;
use test_common::cluster::STEADY_ELECTION_MS;
use test_support::wait;
use test_support::wait::{soon, until, until_blocking};
use tokio::net::TcpSocket;
use tokio::time::timeout;

/// Longer than an election takes, and shorter than a request waits for the cluster.
const SILENCE: Duration = Duration::from_millis(600);

/// The value of a key as this member has it, without asking the others.
async fn local(cluster: &Cluster, member: usize, key: &str) -> Option<Vec<u8>> {
    let read = cluster.client(member).get(key.to_owned()).serializable().await.unwrap();
    read.map(|kv| kv.value.to_vec())
}

/// Waits until a member has a key.
async fn arrives(cluster: &Cluster, member: usize, key: &str) {
    until(&format!("{key} on member {member}"), async || {
        local(cluster, member, key).await.map(drop)
    })
    .await;
}

/// These tests repeat no request, so the members do that after a change of leader.
fn retrying() -> Builder {
    Cluster::builder().kvorum_errors()
}

fn with_election_timeout(election_ms: u64) -> Builder {
    retrying().config(move |config| config.election_timeout = election_ms)
}

/// A cluster for a test that needs no election. A busy machine causes none in it, and its requests wait 25 seconds.
///
/// Other clusters keep their leader too, but not during a fault, a change of the members, or just after an election.
pub(crate) async fn steady(members: usize) -> Cluster {
    with_election_timeout(STEADY_ELECTION_MS).members(members).start().await.unwrap()
}

fn followers(cluster: &Cluster, leader: usize) -> [usize; 2] {
    let others = cluster.members().into_iter().map(|member| member.index);
    others.filter(|index| *index != leader).collect::<Vec<_>>().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_returns_with_its_data() {
    let cluster = with_election_timeout(2_000).start().await.unwrap();
    let members = cluster.members();
    assert_eq!(
        members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(),
        ["m1", "m2", "m3"]
    );
    assert_eq!(members.iter().filter(|member| member.is_leader).count(), 1);
    let old = cluster.leader().await.unwrap();
    cluster.client(old).put("before", "1").await.unwrap();
    let channel = cluster.channel(old);
    let range = RangeRequest { key: "before".into(), ..RangeRequest::default() };
    KvClient::new(channel.clone()).range(range.clone()).await.unwrap();

    cluster.kill(old).await.unwrap();
    assert_eq!(cluster.members()[old].state, State::Down);
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    assert_ne!(new, old);
    cluster.client(new).put("after", "2").await.unwrap();
    assert_eq!(cluster.client(old).get("before").await.unwrap_err(), kvorum::Error::Stopped);
    KvClient::new(channel.clone()).range(range.clone()).await.unwrap_err();
    let error = cluster.kill(old).await.unwrap_err().to_string();
    assert!(error.contains("is down; restart it first"), "{error}");

    cluster.restart(old).await.unwrap();
    arrives(&cluster, old, "after").await;
    let answer = KvClient::new(channel).range(range).await.unwrap().into_inner();
    assert_eq!(answer.count, 1, "the same channel reaches the member again");
    assert_eq!(cluster.members()[old].client_url, members[old].client_url);
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_returns_causes_no_election() {
    // A busy machine causes no election within this timeout. The election after a kill begins after a fifth of it.
    let cluster = with_election_timeout(5_000).start().await.unwrap();
    let old = cluster.leader().await.unwrap();
    cluster.kill(old).await.unwrap();
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    let term = cluster.members()[new].term;
    cluster.restart(old).await.unwrap();
    cluster.client(new).put("key", "value").await.unwrap();
    arrives(&cluster, old, "key").await;
    // A member that has just started campaigns early too, so this lasts longer than a fifth of the timeout.
    tokio::time::sleep(3 * SILENCE).await;
    cluster.client(new).put("key", "again").await.unwrap();
    assert_eq!((cluster.leader().await.unwrap(), cluster.members()[new].term), (new, term));
}

#[tokio::test]
async fn the_first_election_does_not_wait_for_the_timeout() {
    let builder = Cluster::builder().config(|config| {
        config.heartbeat_interval = 500;
        config.election_timeout = 50_000;
    });
    // This fails after 30 seconds without a leader.
    builder.start().await.unwrap().shutdown().await.unwrap();
}

#[tokio::test]
async fn clients_reach_the_endpoints_and_notice_a_kill() {
    let cluster = steady(3).await;
    let follower = followers(&cluster, cluster.leader().await.unwrap())[0];
    let url = cluster.endpoints()[follower].clone();
    let mut kv = KvClient::connect(url.clone()).await.unwrap();
    let put = PutRequest { key: "key".into(), value: "value".into(), ..PutRequest::default() };
    kv.put(put.clone()).await.unwrap();
    cluster.kill(follower).await.unwrap();
    soon("the end of the connection", kv.put(put.clone())).await.unwrap_err();
    assert!(KvClient::connect(url).await.is_err(), "the port is reserved, but nobody listens");
    cluster.restart(follower).await.unwrap();
    soon("the next connection", kv.put(put)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_member_receives_nothing_until_the_network_heals() {
    let cluster = retrying().start().await.unwrap();
    let old = cluster.leader().await.unwrap();
    cluster.isolate(old).await.unwrap();
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    cluster.client(new).put("key", "value").await.unwrap();
    assert!(timeout(SILENCE, cluster.client(old).put("lost", "value")).await.is_err());
    assert_eq!(local(&cluster, old, "key").await, None);
    cluster.heal().await.unwrap();
    arrives(&cluster, old, "key").await;
}

#[tokio::test]
async fn a_cut_concerns_one_direction() {
    let cluster = steady(3).await;
    let leader = cluster.leader().await.unwrap();
    let [deaf, other] = followers(&cluster, leader);
    // It hears nobody, but the others hear it.
    cluster.cut(leader, deaf).await.unwrap();
    cluster.cut(other, deaf).await.unwrap();
    cluster.client(leader).put("one", "1").await.unwrap();
    arrives(&cluster, other, "one").await;
    tokio::time::sleep(SILENCE / 4).await;
    assert_eq!(local(&cluster, deaf, "one").await, None);
    cluster.heal().await.unwrap();
    arrives(&cluster, deaf, "one").await;

    // This one has acknowledged the first write, so the leader sends it the next one without waiting for an answer.
    let mute = other;
    cluster.cut(mute, leader).await.unwrap();
    cluster.cut(mute, deaf).await.unwrap();
    cluster.client(leader).put("two", "2").await.unwrap();
    arrives(&cluster, mute, "two").await;
    let error = cluster.cut(0, 0).await.unwrap_err().to_string();
    assert!(error.contains("name two members"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_larger_part_of_a_partition_has_a_leader() {
    let cluster = retrying().start().await.unwrap();
    cluster.partition(&[&[0], &[1, 2]]).await.unwrap();
    let leader = cluster.wait_for_leader_other_than(0).await.unwrap();
    cluster.client(leader).put("key", "1").await.unwrap();
    assert_eq!(local(&cluster, 0, "key").await, None);
    // Members that are in no group are one group, and earlier cuts end.
    cluster.partition(&[&[2]]).await.unwrap();
    let leader = cluster.wait_for_leader_other_than(2).await.unwrap();
    cluster.client(leader).put("key", "2").await.unwrap();
    arrives(&cluster, 0, "key").await;
    cluster.heal().await.unwrap();

    let error = cluster.partition(&[&[0, 1], &[1]]).await.unwrap_err().to_string();
    assert!(error.contains("is in two groups of the partition; name each member once"), "{error}");
}

#[tokio::test]
async fn a_slow_network_and_a_slow_disk_delay_writes() {
    let cluster = steady(3).await;
    let leader = cluster.leader().await.unwrap();
    let [one, other] = followers(&cluster, leader);
    let delay = Duration::from_millis(30);
    cluster.delay_network(leader, delay).await.unwrap();
    let began = Instant::now();
    cluster.client(leader).put("key", "1").await.unwrap();
    assert!(began.elapsed() >= 2 * delay, "there and back");
    cluster.heal().await.unwrap();

    for member in [one, other] {
        cluster.delay_disk(member, delay).await.unwrap();
    }
    let leader = cluster.leader().await.unwrap();
    let began = Instant::now();
    cluster.client(leader).put("key", "2").await.unwrap();
    assert!(began.elapsed() >= delay, "a majority must sync");
}

/// No sync of the leader ends, so a write that succeeds has not waited for one.
///
/// On a busy machine, the leadership can move before the first write. So the raft test
/// `a_member_keeps_up_with_a_new_leader_however_much_its_disk_lacks` checks that writes end while the slow member leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_do_not_wait_for_a_slow_disk_of_the_leader_and_leadership_moves() {
    // After an election timeout, the disk would count as blocked. The wait for another leader fails before that.
    let cluster = with_election_timeout(50_000).start().await.unwrap();
    let slow = cluster.leader().await.unwrap();
    cluster.delay_disk(slow, Duration::from_secs(3600)).await.unwrap();
    let writes = async {
        for _ in 0..10 {
            cluster.client(slow).put("key", "1").await.unwrap();
        }
    };
    let moves = async { cluster.wait_for_leader_other_than(slow).await.unwrap() };
    let ((), new) = tokio::join!(soon("the writes", writes), moves);
    assert_eq!(cluster.client(new).get("key").await.unwrap().unwrap().version, 10);
}

#[tokio::test]
async fn a_full_disk_refuses_writes_and_accepts_them_again() {
    let cluster = Cluster::start(1).await.unwrap();
    cluster.client(0).put("key", "1").await.unwrap();
    cluster.fill_disk(0).await.unwrap();
    let error = cluster.client(0).put("key", "2").await.unwrap_err().to_string();
    assert!(error.contains("is almost full"), "{error}");
    assert_eq!(cluster.client(0).get("key").await.unwrap().unwrap().value, "1");
    cluster.restart(0).await.unwrap();
    cluster.fill_disk(0).await.unwrap();
    cluster.client(0).put("key", "2").await.unwrap_err();
    cluster.free_disk(0).await.unwrap();
    cluster.client(0).put("key", "3").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_is_filled_and_freed_during_a_pause() {
    let cluster = Cluster::start(1).await.unwrap();
    for is_full in [true, false] {
        cluster.pause(0).await.unwrap();
        if is_full {
            cluster.fill_disk(0).await.unwrap();
        } else {
            cluster.free_disk(0).await.unwrap();
        }
        cluster.resume(0).await.unwrap();
        until(&format!("a disk with is_full = {is_full}"), async || {
            let refusal =
                cluster.client(0).put("key", "1").await.err().map(|error| error.to_string());
            let is_refused = refusal.is_some_and(|refusal| refusal.contains("is almost full"));
            (is_refused == is_full).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_reads_and_is_paused_while_a_write_waits_for_its_disk() {
    let cluster = steady(1).await;
    let client = cluster.client(0);
    client.put("key", "1").await.unwrap();
    cluster.delay_disk(0, Duration::from_secs(3600)).await.unwrap();
    let mut put = Box::pin(async { client.put("key", "2").await });
    assert!(timeout(SILENCE / 4, &mut put).await.is_err());
    assert_eq!(soon("a read", client.get("key").into_future()).await.unwrap().unwrap().value, "1");
    soon("the pause", cluster.pause(0)).await.unwrap();
    cluster.delay_disk(0, Duration::ZERO).await.unwrap();
    assert!(timeout(SILENCE / 4, &mut put).await.is_err(), "the member is paused");
    cluster.resume(0).await.unwrap();
    soon("the write", put).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_member_is_paused_between_any_two_writes() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = cluster.client(0);
    for _ in 0..200 {
        let pause = async {
            cluster.pause(0).await?;
            cluster.resume(0).await
        };
        let both = async { tokio::join!(async { client.put("key", "1").await }, pause) };
        let (put, paused) = soon("a write and a pause", both).await;
        put.unwrap();
        paused.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_delay_of_a_disk_ends_when_it_is_shortened_and_with_a_kill() {
    const LONG: Duration = Duration::from_secs(3600);
    let cluster = steady(1).await;
    let client = cluster.client(0);
    cluster.delay_disk(0, LONG).await.unwrap();
    let mut put = Box::pin(async { client.put("key", "1").await });
    assert!(timeout(SILENCE / 4, &mut put).await.is_err());
    cluster.delay_disk(0, Duration::ZERO).await.unwrap();
    soon("the write", put).await.unwrap();

    cluster.delay_disk(0, LONG).await.unwrap();
    let mut put = Box::pin(async { client.put("key", "2").await });
    assert!(timeout(SILENCE / 4, &mut put).await.is_err());
    let mut stop = Box::pin(cluster.stop(0));
    assert!(timeout(SILENCE / 4, &mut stop).await.is_err(), "it waits for the disk");
    soon("the kill", cluster.kill(0)).await.unwrap();
    assert_eq!(cluster.members()[0].state, State::Down);
    cluster.delay_disk(0, Duration::ZERO).await.unwrap();
    cluster.restart(0).await.unwrap();
    cluster.client(0).put("key", "3").await.unwrap();
}

#[tokio::test]
async fn a_failed_disk_stops_the_member_until_it_restarts() {
    let cluster = retrying().start().await.unwrap();
    let old = cluster.leader().await.unwrap();
    cluster.fail_disk(old).await.unwrap();
    let [one, _] = followers(&cluster, old);
    cluster.client(one).put("key", "value").await.unwrap();
    until("the end of the member", async || {
        (cluster.members()[old].state == State::Down).then_some(())
    })
    .await;
    cluster.wait_for_leader_other_than(old).await.unwrap();
    cluster.restart(old).await.unwrap();
    arrives(&cluster, old, "key").await;
}

#[tokio::test]
async fn a_restart_ends_the_fault_of_a_disk_that_has_not_failed_yet() {
    let cluster = steady(3).await;
    let leader = cluster.leader().await.unwrap();
    let [member, _] = followers(&cluster, leader);
    for is_killed in [false, true] {
        // The member must have nothing to sync. A follower applies entries before it syncs them, and the cluster
        // writes entries of its own. The restart finishes the pending syncs, and the partition prevents new ones.
        // With pre-vote, the partitioned member does not write a new term either.
        cluster.isolate(member).await.unwrap();
        cluster.restart(member).await.unwrap();
        cluster.fail_disk(member).await.unwrap();
        if is_killed {
            cluster.kill(member).await.unwrap();
        }
        cluster.restart(member).await.unwrap();
        // `heal` would also end the fault of the disk.
        cluster.partition(&[]).await.unwrap();
        let key = format!("killed: {is_killed}");
        cluster.client(cluster.leader().await.unwrap()).put(key.clone(), "value").await.unwrap();
        arrives(&cluster, member, &key).await;
        // A stop waits for the sync of that key, and returns its error.
        cluster.stop(member).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_is_replaced_and_then_follows() {
    let cluster = with_election_timeout(1_000).start().await.unwrap();
    let old = cluster.leader().await.unwrap();
    let mut kv = KvClient::connect(cluster.endpoints()[old].clone()).await.unwrap();
    let range = RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() };
    kv.range(range.clone()).await.unwrap();

    cluster.pause(old).await.unwrap();
    let status = cluster.members()[old].clone();
    assert!(status.state == State::Paused && status.is_leader, "it has not noticed: {status:?}");
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    assert!(!cluster.members()[old].is_leader, "only the new leader is listed as one");
    cluster.client(new).put("key", "value").await.unwrap();
    // The connection stays open, and nobody answers.
    let mut waiting = tokio::spawn(async move { kv.range(range).await });
    assert!(timeout(SILENCE / 4, &mut waiting).await.is_err());
    assert_eq!(local(&cluster, old, "key").await, None);

    cluster.resume(old).await.unwrap();
    soon("the answer", waiting).await.unwrap().unwrap();
    arrives(&cluster, old, "key").await;
    let leader = cluster.leader().await.unwrap();
    cluster.client(old).put("key", "again").await.unwrap();
    assert_eq!(cluster.members().iter().filter(|member| member.is_leader).count(), 1, "{leader}");
    // A paused member can be killed.
    cluster.pause(old).await.unwrap();
    cluster.kill(old).await.unwrap();
    cluster.restart(old).await.unwrap();
}

#[tokio::test]
async fn leases_expire_when_the_clock_advances() {
    let cluster = steady(3).await;
    let client = cluster.client(cluster.leader().await.unwrap());
    let lease = client.lease_grant(60).await.unwrap();
    client.put("key", "value").lease(lease.id()).await.unwrap();
    cluster.advance_clock(Duration::from_secs(30)).await.unwrap();
    assert!(client.get("key").await.unwrap().is_some());
    cluster.advance_clock(Duration::from_secs(31)).await.unwrap();
    assert!(client.get("key").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_expire_when_the_clock_advances_during_an_election() {
    let cluster = retrying().start().await.unwrap();
    let old = cluster.leader().await.unwrap();
    let client = cluster.client(old);
    let lease = client.lease_grant(60).await.unwrap();
    client.put("key", "value").lease(lease.id()).await.unwrap();
    cluster.kill(old).await.unwrap();
    // A new leader lets leases live longer by an election timeout.
    cluster.advance_clock(Duration::from_secs(70)).await.unwrap();
    let new = cluster.leader().await.unwrap();
    assert!(cluster.client(new).get("key").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_added_removed_and_made_leader() {
    // A single member has no majority with its first new one. That one waits for about an election timeout to join.
    let cluster = with_election_timeout(3_000).members(1).start().await.unwrap();
    cluster.client(0).put("key", "value").await.unwrap();
    assert_eq!(cluster.add_member().await.unwrap(), 1);
    assert_eq!(cluster.add_member().await.unwrap(), 2);
    arrives(&cluster, 2, "key").await;
    cluster.move_leader(2).await.unwrap();
    assert_eq!(cluster.leader().await.unwrap(), 2);
    cluster.remove_member(2).await.unwrap();
    assert_eq!(cluster.members()[2].state, State::Removed);
    assert_eq!(cluster.endpoints().len(), 2);
    let leader = cluster.leader().await.unwrap();
    assert_ne!(leader, 2);
    cluster.client(leader).put("key", "again").await.unwrap();
    let error = cluster.restart(2).await.unwrap_err().to_string();
    assert!(error.contains("m3 was removed from the cluster"), "{error}");
    assert_eq!(cluster.add_member().await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_the_members_is_completed_although_nobody_waits_for_it() {
    let cluster = steady(2).await;
    // Each round gives up later, until the change is faster.
    for time_limit in (0..).map(|round| Duration::from_millis(1 << round)) {
        let first = cluster.members().len();
        let is_in_time = timeout(time_limit, cluster.add_member()).await.is_ok();
        // This waits for the change before it.
        let last = cluster.add_member().await.unwrap();
        assert!(cluster.members().iter().all(|member| member.state != State::Down));
        for member in first..=last {
            let _ = timeout(time_limit, cluster.remove_member(member)).await;
            match cluster.remove_member(member).await {
                Ok(()) | Err(Error::State { .. }) => {}
                Err(error) => panic!("m{} after {time_limit:?}: {error}", member + 1),
            }
        }
        cluster.client(0).put("key", "value").await.unwrap();
        if is_in_time {
            break;
        }
    }
}

/// Keeps other tests from getting the ports of a cluster after its end. Its members can still listen on them.
async fn reserve_ports(cluster: &Cluster) -> Vec<TcpSocket> {
    let mut urls = cluster.endpoints();
    for member in cluster.client(0).members().await.unwrap() {
        urls.extend(member.peer_urls);
    }
    let mut sockets = Vec::new();
    for url in urls {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(url.strip_prefix("http://").unwrap().parse().unwrap()).unwrap();
        sockets.push(socket);
    }
    sockets
}

#[tokio::test]
async fn data_survives_a_kill_and_a_restart_of_all_members() {
    let directory = tempfile::tempdir().unwrap();
    let builder = with_election_timeout(2_000).directory(directory.path());
    let cluster = builder.clone().start().await.unwrap();
    cluster.client(0).put("one", "1").await.unwrap();
    let apply = async |action: &str| cluster.apply(&action.parse::<Action>().unwrap()).await;
    apply("kill all").await.unwrap();
    apply("restart all").await.unwrap();
    assert_eq!(cluster.client(1).get("one").await.unwrap().unwrap().value, "1");
    apply("kill all").await.unwrap();
    // One after the other: the first one cannot have a leader yet.
    for member in 0..3 {
        cluster.restart(member).await.unwrap();
    }
    cluster.client(2).put("two", "2").await.unwrap();
    let endpoints = cluster.endpoints();
    let _ports = reserve_ports(&cluster).await;
    cluster.shutdown().await.unwrap();

    let cluster = builder.start().await.unwrap();
    assert_eq!(cluster.endpoints(), endpoints);
    assert_eq!(cluster.client(0).get("two").await.unwrap().unwrap().value, "2");
}

#[tokio::test]
async fn actions_name_members_that_fit() {
    let cluster = Arc::new(steady(3).await);
    // Several tasks can use a cluster.
    let apply = |action: &str| {
        let (cluster, action) = (Arc::clone(&cluster), action.parse::<Action>().unwrap());
        let task = tokio::spawn(async move { cluster.apply(&action).await });
        async { task.await.unwrap() }
    };
    let leader = cluster.leader().await.unwrap();
    apply("stop follower").await.unwrap();
    let down: Vec<usize> = cluster
        .members()
        .iter()
        .filter(|member| member.state == State::Down)
        .map(|member| member.index)
        .collect();
    assert!(down.len() == 1 && down[0] != leader, "{down:?}");
    apply("restart all").await.unwrap();
    assert!(cluster.members().iter().all(|member| member.state == State::Running));
    assert!(matches!(apply("move-leader all").await, Err(Error::Nobody(_))));
    let error = apply("kill m9").await.unwrap_err().to_string();
    assert_eq!(error, "there is no member m9: the cluster has m1 to m3");
    assert!(matches!(Cluster::start(0).await, Err(Error::Members { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_member_stays_isolated_when_members_change() {
    let cluster = steady(4).await;
    cluster.move_leader(1).await.unwrap();
    cluster.isolate(0).await.unwrap();
    let added = cluster.add_member().await.unwrap();
    cluster.move_leader(added).await.unwrap();
    cluster.client(added).put("key", "value").await.unwrap();
    tokio::time::sleep(SILENCE).await;
    assert_eq!(local(&cluster, 0, "key").await, None);
    // The first other member cannot take over.
    cluster.remove_member(added).await.unwrap();
    cluster.heal().await.unwrap();
    arrives(&cluster, 0, "key").await;
}

/// Entries of a directory; 0 if it does not exist.
fn entries(directory: impl AsRef<Path>) -> usize {
    fs::read_dir(directory).map_or(0, Iterator::count)
}

/// Directories of clusters of this test, threads and descriptors of this process.
fn remains() -> (usize, usize) {
    (entries("/proc/self/task"), entries("/proc/self/fd"))
}

/// The directories that the clusters of a process have made.
fn directories(process: u32) -> Vec<PathBuf> {
    let places = [Path::new("/dev/shm").to_owned(), std::env::temp_dir()];
    let found = places.iter().filter_map(|place| fs::read_dir(place).ok()).flatten().flatten();
    let prefix = format!("kvorum-test-cluster-{process}-");
    let is_its = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(&prefix);
    found.map(|entry| entry.path()).filter(is_its).collect()
}

/// How many processes have this text in their command line.
fn processes_with(text: &str) -> usize {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    lines.filter(|line| String::from_utf8_lossy(line).contains(text)).count()
}

/// The inodes of the sockets of a process.
fn sockets_of(process: u32) -> Vec<String> {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd")).unwrap().flatten();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    let inode = |target: PathBuf| {
        Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
    };
    targets.filter_map(inode).collect()
}

/// How many of the sockets with these inodes are TCP sockets that some process has open.
fn open_tcp_sockets(inodes: &[String]) -> usize {
    const INODE_COLUMN: usize = 9;
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let open = table.lines().filter_map(|line| line.split_whitespace().nth(INODE_COLUMN));
    open.filter(|open| inodes.iter().any(|inode| inode == open)).count()
}

/// A process of its own is killed with everything in its group.
#[test]
fn a_killed_test_leaves_no_process_socket_or_file() {
    const KILLED: &str = "KVORUM_TEST_CLUSTER_KILLED";
    if let Some(file) = std::env::var_os(KILLED) {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let cluster = Cluster::start(3).await.unwrap();
            fs::write(file, cluster.endpoints().join(" ") + "\n").unwrap();
            std::future::pending::<()>().await;
        });
    }
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("endpoints");
    let mut test =
        again::command().env(KILLED, &file).stdout(Stdio::null()).process_group(0).spawn().unwrap();
    until_blocking("the cluster", || {
        fs::read_to_string(&file).ok().filter(|text| text.ends_with('\n'))
    });
    let [data] = directories(test.id()).try_into().unwrap();
    assert!(data.join("m1").exists());
    let name = data.to_str().unwrap();
    assert_eq!(processes_with(name), 1, "the process that removes the files");
    // Another test can get the same ports afterwards, so they do not identify the sockets.
    let sockets = sockets_of(test.id());
    assert!(open_tcp_sockets(&sockets) >= 6, "each member listens for clients and for peers");

    kill_process_group(Pid::from_child(&test), Signal::KILL).unwrap();
    test.wait().unwrap();
    until_blocking("the end of the files and processes", || {
        (!data.exists() && processes_with(name) == 0).then_some(())
    });
    assert_eq!(open_tcp_sockets(&sockets), 0);
}

#[test]
fn clusters_leave_no_thread_socket_or_file() {
    check_remains_of_clusters(6);
}

/// A leak that depends on a race needs many rounds.
#[test]
#[ignore = "takes long: just test-long"]
fn fifty_clusters_leave_no_thread_socket_or_file() {
    check_remains_of_clusters(50);
}

/// Runs in a process of its own, because other tests have threads and sockets too.
fn check_remains_of_clusters(rounds: usize) {
    const ALONE: &str = "KVORUM_TEST_CLUSTERS_ALONE";
    if std::env::var_os(ALONE).is_none() {
        return again::passes(again::command().env(ALONE, "1"));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_keep_alive(Duration::from_millis(1))
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut before = None;
        for round in 0..=rounds {
            let cluster = Cluster::start(3).await.unwrap();
            assert_eq!(directories(std::process::id()).len(), 1);
            cluster.client(0).put("key", "value").await.unwrap();
            if round % 2 == 0 {
                cluster.shutdown().await.unwrap();
            } else {
                drop(cluster);
            }
            assert_eq!(directories(std::process::id()), Vec::<PathBuf>::new());
            // The first round starts what remains for the whole process.
            let Some((threads, descriptors)) = before else {
                tokio::time::sleep(SILENCE).await;
                before = Some(remains());
                continue;
            };
            until(&format!("{threads} threads, {descriptors} descriptors"), async || {
                let now = remains();
                (now.0 <= threads && now.1 <= descriptors).then_some(())
            })
            .await;
        }
        // Members that are starting when their cluster ends.
        for _ in 0..5 {
            let cluster = Cluster::start(1).await.unwrap();
            cluster.kill(0).await.unwrap();
            // On a busy machine, the restart can end before the timeout is checked.
            let _ = timeout(Duration::ZERO, cluster.restart(0)).await;
        }
        tokio::time::sleep(SILENCE).await;
        until("the end of their files", async || {
            directories(std::process::id()).is_empty().then_some(())
        })
        .await;
    });
}
