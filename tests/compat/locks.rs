//! The library's locks and elections together with those of etcd's Go client and of etcdctl.
//!
//! `KVORUM_SEEDS=7` repeats the faults of a run. `KVORUM_LOCK_HAND_OVERS` sets its length; the default
//! has each kind of fault once.

use std::io::{BufRead as _, BufReader, Lines};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvorum::client::{Event, Guard, Session};
use kvorum::testing::Cluster;
use kvorum::{Client, Config, Error, Server};
use kvorum_member::random::Rng;
use parking_lot::Mutex;
use rustix::process::Signal;
use test_common::judge;
use test_support::process::Process;
use test_support::wait::{soon, until};
use tokio::task::JoinSet;
use tokio::time::sleep;

const LOCK: &str = "jobs";
/// The number of the Go program among the contenders. The others have those of their members.
const GO: usize = 3;
const HAND_OVERS_PER_FAULT: usize = 100;

/// A process whose input stays open, and the lines that it prints.
fn start(program: &Path, arguments: &[&str]) -> (Process, Lines<BufReader<ChildStdout>>) {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = Process::of(&mut command).unwrap();
    let lines = BufReader::new(process.take_output()).lines();
    (process, lines)
}

/// A time in which a contender took itself for the holder, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Held {
    token: u128,
    from: u128,
    until: u128,
    contender: usize,
}

#[derive(Default)]
struct Record {
    held: Vec<Held>,
    /// This contender keeps the lock until it loses it.
    keeper: Option<usize>,
    /// The token with which it does so.
    kept: Option<u128>,
    /// Writes that were refused because the lock was lost without a release.
    refused: usize,
}

fn now() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()
}

/// Puts the guard's token into `key` if it holds the lock.
async fn write(client: &Client, guard: &Guard, key: &'static str) -> Result<bool, Error> {
    let put = client.put(key, guard.revision().to_string());
    Ok(client.txn().when(guard.is_held()).then(put).await?.succeeded)
}

async fn contend(cluster: Arc<Cluster>, member: usize, record: Arc<Mutex<Record>>) {
    loop {
        let client = cluster.client(member);
        if let Ok(session) = client.session(1).await {
            while hold(&cluster, &session, &client, member, &record).await.is_ok() {}
        }
        sleep(Duration::from_millis(10)).await;
    }
}

async fn hold(
    cluster: &Cluster,
    session: &Session,
    client: &Client,
    contender: usize,
    record: &Mutex<Record>,
) -> Result<(), Error> {
    let guard = client.mutex(LOCK).lock(session).await?;
    let (token, from) = (guard.revision() as u128, now());
    let mut until = None;
    let mut is_held = || {
        // If the guard is not lost after this time, it was not lost at this time.
        let time = Some(now()).filter(|_| !guard.is_lost());
        until = time.or(until);
        time.is_some()
    };
    is_held();
    let _ = write(client, &guard, "fenced").await;
    let keeps = record.lock().keeper.take_if(|keeper| *keeper == contender).is_some();
    if keeps {
        record.lock().kept = Some(token);
    }
    while is_held() && keeps {
        sleep(Duration::from_millis(1)).await;
    }
    record.lock().held.extend(until.map(|until| Held { token, from, until, contender }));
    if keeps {
        // Like a process that was paused, it writes although it has lost the lock.
        let mut last = None;
        while last != Some(Ok(false)) {
            let written = write(&cluster.client(contender), &guard, "fenced").await;
            if last.replace(written.clone()).as_ref() != Some(&written) {
                let (members, failure) = (cluster.members(), cluster.failure());
                let members: Vec<_> =
                    members.iter().map(|one| (one.state, one.is_leader, one.term)).collect();
                eprintln!("the late write of {contender}: {written:?}; {members:?}, {failure:?}");
            }
            sleep(Duration::from_millis(10)).await;
        }
        record.lock().refused += 1;
    }
    guard.release().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn embedded_and_go_contenders_never_hold_one_lock_together() {
    let judges = judge::find();
    let number = |name| std::env::var(name).ok().map(|number| number.parse::<u64>().unwrap());
    let hand_overs = number("KVORUM_LOCK_HAND_OVERS").unwrap_or(400) as usize;
    let mut rng = Rng::new(test_support::seeds::single());

    let cluster = Arc::new(Cluster::builder().kvorum_errors().start().await.unwrap());
    let record = Arc::new(Mutex::new(Record::default()));
    let arguments = ["-lock", LOCK, "-endpoints", &cluster.endpoints().join(",")];
    let (go, lines) = start(&judges.etcd.with_file_name("client"), &arguments);
    let of_go = Arc::clone(&record);
    let reader = std::thread::spawn(move || {
        for line in lines.map(Result::unwrap) {
            let numbers: Vec<u128> = line.split(' ').map(|word| word.parse().unwrap()).collect();
            let (token, from, until) = (numbers[0], numbers[1], numbers[2]);
            of_go.lock().held.push(Held { token, from, until, contender: GO });
        }
    });
    let mut contenders = JoinSet::new();
    for member in 0..3 {
        contenders.spawn(contend(Arc::clone(&cluster), member, Arc::clone(&record)));
    }

    let began = std::time::Instant::now();
    let wait = async |what: &str, condition: &dyn Fn(&Record) -> bool| {
        until(what, || std::future::ready(condition(&record.lock()).then_some(()))).await;
    };
    let (first_fault, mut of_members) = (rng.below(4), 0);
    for round in 0..hand_overs.div_ceil(HAND_OVERS_PER_FAULT) {
        let (member, fault) = (rng.below(3), (first_fault + round) % 4);
        eprintln!("{:.1?}: fault {fault}, member {member}", began.elapsed());
        let before = record.lock().held.len();
        if fault == 3 {
            // The others go on when its lease has expired.
            go.signal(Signal::STOP);
            wait("hand-overs without the Go client", &|now| now.held.len() > before + 10).await;
            go.signal(Signal::CONT);
        } else {
            record.lock().keeper = Some(member);
            wait("the contender to keep the lock", &|now| now.kept.is_some()).await;
            let kept = record.lock().kept.take().unwrap();
            match fault {
                0 => cluster.kill(member).await.unwrap(),
                1 => cluster.pause(member).await.unwrap(),
                _ => cluster.isolate(member).await.unwrap(),
            }
            wait("another holder", &|now| now.held.iter().any(|held| held.token > kept)).await;
            cluster.heal().await.unwrap();
            if fault == 0 {
                cluster.restart(member).await.unwrap();
            }
            of_members += 1;
            wait("the refusal of a late write", &|now| now.refused == of_members).await;
        }
        let since = record.lock().held.len();
        // All of them together take many seconds of processor time, so each has its own time limit.
        for count in since..since + HAND_OVERS_PER_FAULT {
            wait("the next hand-over", &|now| now.held.len() > count).await;
        }
        wait("hand-overs among all contenders", &|now| {
            (0..=GO).all(|one| now.held[since..].iter().any(|held| held.contender == one))
        })
        .await;
    }
    contenders.shutdown().await;
    drop(go);
    reader.join().unwrap();

    // Also during the pauses, because the times end with the last check of the guard.
    let mut held = std::mem::take(&mut record.lock().held);
    held.sort();
    for pair in held.windows(2) {
        assert!(pair[0].token < pair[1].token && pair[0].until <= pair[1].from, "{pair:?}");
    }
    let client = cluster.client(cluster.leader().await.unwrap());
    assert_eq!(client.get("late").await.unwrap(), None, "a write after the release");
    let last = client.get("fenced").await.unwrap().unwrap();
    let mut writes = client.watch("fenced").start_revision(1).await.unwrap();
    let mut highest = 0;
    for _ in 0..last.version {
        let changes = soon("the writes", writes.recv()).await.unwrap();
        let [Event::Put { kv, .. }] = &changes.events[..] else { panic!("{changes:?}") };
        let token: i64 = std::str::from_utf8(&kv.value).unwrap().parse().unwrap();
        assert!(token >= highest, "{token} wrote at {}, after {highest}", changes.revision);
        highest = token;
    }
    eprintln!("{} holders, {} fenced writes", held.len(), last.version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn etcdctl_shares_locks_and_elections_with_the_library() {
    let judges = judge::find();
    let server = Server::start(Config::in_memory()).await.unwrap();
    let (client, url) = (server.client(), server.client_urls()[0].as_str());
    let endpoints = format!("--endpoints={}", url.trim_end_matches('/'));
    let etcdctl = |words: &[&str]| start(&judges.etcdctl, &[&[&*endpoints], words].concat());
    let session = client.session(60).await.unwrap();

    let (holder, mut lines) = etcdctl(&["lock", LOCK]);
    assert!(lines.next().unwrap().unwrap().starts_with("jobs/"));
    assert!(client.mutex(LOCK).try_lock(&session).await.unwrap().is_none());
    holder.signal(Signal::INT);
    let _guard = soon("the lock", client.mutex(LOCK).lock(&session)).await.unwrap();

    let election = client.election("primary");
    let mut observer = election.observe().await.unwrap();
    assert_eq!(observer.recv().await.unwrap(), None);
    let (candidate, mut lines) = etcdctl(&["elect", "primary", "go"]);
    // Before it has printed this, etcdctl does not resign after a signal.
    assert_eq!(lines.nth(1).unwrap().unwrap(), "go");
    assert_eq!(soon("a leader", observer.recv()).await.unwrap().unwrap().value, "go");
    candidate.signal(Signal::INT);
    let elected = soon("the election", election.campaign(&session, "rust")).await.unwrap();
    let (_listener, lines) = etcdctl(&["elect", "--listen", "primary"]);
    let lines: Vec<String> = lines.take(2).map(Result::unwrap).collect();
    assert_eq!(lines, [std::str::from_utf8(elected.key()).unwrap(), "rust"]);
}
