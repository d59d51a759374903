//! One workload with `Client::connect` and with etcd's Go client, on etcd and on kvorum, under each fault.
//!
//! `library.rs` describes the workload, and `tests/judge/client/workload.go` is the same in Go. By default, the
//! library runs a smaller one on etcd, with several faults at once. `KVORUM_WORKLOAD=full` compares both clients,
//! and prints a table. The names of faults, as in `KVORUM_WORKLOAD=LoadBalancer,GivingUp`, select rows of it.

mod library;

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use kvorum::Client;
use kvorum::pb::etcdserverpb as pb;
use kvorum_member::pb::rpc::{self, Rpc};
use kvorum_server::client::remote::{Credentials, Remote};
use prost::Message;
use test_common::balancer::Balancer;
use test_common::cluster::{Ask as _, Cluster};
use test_common::disk::{Disk, Frozen};
use test_common::judge;
use test_common::scrape::Scrape;
use test_common::slow_link::SlowLink;
use test_support::process::Process;
use test_support::server;
use tokio::task::block_in_place;
use tokio::time::sleep;

const USER: &str = "app";
const PASSWORD: &str = "secret";
const LOGINS: &str = r#"grpc_server_started_total{grpc_method="Authenticate",grpc_service="etcdserverpb.Auth",grpc_type="unary"}"#;
/// The library may have a gap that is this much longer than Go's. An election alone varies by a second.
const GAP_TOLERANCE_MS: i64 = 2000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// 3 MB of events over 2 Mbit/s.
    SlowLink,
    /// Eight streams on each connection.
    StreamLimit,
    /// Three watchers do not read their 3 MB each.
    UnreadWatchers,
    /// That of the first endpoint, a follower.
    HangingDisk,
    ExpiredTokens,
    /// The first endpoint leads, and is killed.
    LostLeader,
    /// The only endpoint is a load balancer. The first three connections reach a follower, which is then paused.
    LoadBalancer,
    /// Other tasks of the client drop their reads before the responses arrive over 2 Mbit/s.
    GivingUp,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum ClientKind {
    Library,
    Go,
}

struct Plan {
    watches: usize,
    sessions: usize,
    faults: Vec<Fault>,
    /// How long the workload goes on after the faults have begun.
    duration: Duration,
}

/// What a client reports.
#[derive(Debug)]
struct Outcome {
    lost_sessions: i64,
    is_lock_lost: bool,
    /// Negative if there were too many.
    missing_events: i64,
    failed_writes: i64,
    write_gap_ms: i64,
    event_gap_ms: i64,
}

/// Three members with authentication. The fields are dropped in an order that frees the disk.
struct Rig {
    frozen: Option<Frozen>,
    cluster: Cluster,
    disk: Option<Disk>,
    /// Acts as root, at a member that no fault affects.
    admin: Client,
    /// Logins at the members that were killed, less those of the set-up.
    other_logins: i64,
}

impl Rig {
    async fn start(program: &Path, plan: &Plan) -> Rig {
        let mut flags = vec!["--bcrypt-cost=4"];
        if plan.has(Fault::StreamLimit) {
            flags.push("--max-concurrent-streams=8");
        }
        let mut cluster = Cluster::new(program, 3, &flags, false);
        let disk = plan.has(Fault::HangingDisk).then(|| Disk::ext4(512 << 20));
        if let Some(disk) = &disk {
            cluster[0].move_to(&disk.path().join("data"));
        }
        cluster.start_all().await;
        let leader = cluster.leader().await;
        let target_id = cluster[if plan.has(Fault::LostLeader) { 0 } else { 1 }].id().await;
        let mut maintenance = cluster[leader].maintenance();
        maintenance.move_leader(pb::MoveLeaderRequest { target_id }).await.unwrap();
        cluster.leader().await;
        for user in ["root", USER] {
            let (name, password) = (user.to_owned(), PASSWORD.to_owned());
            let add = pb::AuthUserAddRequest { name, password, ..Default::default() };
            as_root(&cluster, rpc::USER_ADD, add).await;
            let grant = pb::AuthUserGrantRoleRequest { user: user.into(), role: "root".into() };
            as_root(&cluster, rpc::USER_GRANT_ROLE, grant).await;
        }
        as_root(&cluster, rpc::AUTH_ENABLE, Default::default()).await;
        let admin = Client::connect(cluster[1].client_url()).user("root", PASSWORD).await.unwrap();
        let mut rig = Rig { frozen: None, cluster, disk, admin, other_logins: 0 };
        rig.other_logins = -rig.logins();
        rig
    }

    /// Lets the workload meet its faults.
    async fn disturb(&mut self, plan: &Plan) {
        for fault in &plan.faults {
            match fault {
                Fault::SlowLink => self.write_bulk(100).await,
                Fault::StreamLimit | Fault::GivingUp => {}
                Fault::LoadBalancer => self.cluster[0].freeze(),
                Fault::UnreadWatchers => self.write_bulk(300).await,
                Fault::HangingDisk => self.frozen = self.disk.as_ref().map(Disk::freeze),
                Fault::ExpiredTokens => {
                    // A new password ends the user's tokens, even if it is the old one.
                    let (name, password) = (USER.to_owned(), PASSWORD.to_owned());
                    let change =
                        pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
                    as_root(&self.cluster, rpc::USER_CHANGE_PASSWORD, change).await;
                    self.other_logins -= 1;
                }
                Fault::LostLeader => {
                    self.other_logins += self.logins_at(0);
                    self.cluster[0].kill();
                }
            }
        }
        // The subject of this test is what happens during this time.
        sleep(plan.duration).await;
    }

    async fn write_bulk(&self, values: usize) {
        for number in 0..values {
            self.admin.put(format!("bulk/{number}"), vec![b'x'; 10_000]).await.unwrap();
        }
    }

    /// The logins of the workload.
    fn logins(&mut self) -> i64 {
        (0..3).map(|member| self.logins_at(member)).sum::<i64>() + self.other_logins
    }

    fn logins_at(&mut self, member: usize) -> i64 {
        if !self.cluster[member].is_running() {
            return 0;
        }
        Scrape::of(&self.cluster[member].client_address()).value(LOGINS) as i64
    }
}

async fn as_root<Q: Message, A: Message + Default>(
    cluster: &Cluster,
    method: Rpc<Q, A>,
    request: Q,
) {
    let root = Credentials::Password("root".to_owned(), PASSWORD.to_owned());
    Remote::new(cluster[1].channel(), root).call(method, request).await.unwrap();
}

impl Plan {
    fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}

/// Returns the outcome, and the number of logins.
async fn run(program: &Path, kind: ClientKind, plan: &Plan) -> (Outcome, i64) {
    let mut rig = Rig::start(program, plan).await;
    let mut endpoints: Vec<String> = (0..3).map(|at| rig.cluster[at].client_address()).collect();
    let mut link = SlowLink::new(2_000_000 / 8);
    let balancer = Balancer::start(vec![endpoints[0].clone(); 3], endpoints.clone()).await;
    if plan.has(Fault::LoadBalancer) {
        endpoints = vec![balancer.address.clone()];
    }
    if plan.has(Fault::SlowLink) || plan.has(Fault::GivingUp) {
        for endpoint in &mut endpoints {
            *endpoint = link.to(endpoint.clone()).await;
        }
    }
    let endpoints = endpoints.join(",");
    // The disk works again before the client's last reads, which are not the subject. The gaps include the
    // whole time of the fault.
    let disturb = async {
        rig.disturb(plan).await;
        rig.frozen = None;
        if plan.has(Fault::LoadBalancer) {
            rig.cluster[0].signal(rustix::process::Signal::CONT);
        }
    };
    let outcome = match kind {
        ClientKind::Library => library::work(&endpoints, plan, disturb).await,
        ClientKind::Go => work_in_go(&endpoints, plan, disturb).await,
    };
    (outcome, rig.logins())
}

async fn work_in_go(endpoints: &str, plan: &Plan, disturb: impl Future<Output = ()>) -> Outcome {
    let mut command = Command::new(judge::find().etcd.with_file_name("client"));
    command.args(["-endpoints", endpoints, "-user", USER, "-password", PASSWORD]);
    command.args([format!("-watches={}", plan.watches), format!("-sessions={}", plan.sessions)]);
    command.arg(format!("-read-bulk={}", !plan.has(Fault::UnreadWatchers)));
    command.arg(format!("-give-up={}", plan.has(Fault::GivingUp)));
    let mut go = Process::of(command.stdin(Stdio::piped()).stdout(Stdio::piped())).unwrap();
    let mut lines = BufReader::new(go.take_output()).lines();
    let mut line = || block_in_place(|| lines.next().expect("a line of the Go client").unwrap());
    assert_eq!(line(), "ready");
    disturb.await;
    drop(go.take_input());
    let numbers: Vec<i64> = line().split(' ').map(|word| word.parse().unwrap()).collect();
    Outcome {
        lost_sessions: numbers[0],
        is_lock_lost: numbers[1] == 1,
        missing_events: numbers[2],
        failed_writes: numbers[3],
        write_gap_ms: numbers[4],
        event_gap_ms: numbers[5],
    }
}

impl Outcome {
    fn has_lost_nothing(&self) -> bool {
        self.lost_sessions == 0 && !self.is_lock_lost && self.missing_events == 0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root and etcd: just test-root"]
async fn the_library_keeps_its_watches_sessions_and_lock() {
    let etcd = judge::find().etcd;
    if let Ok(selection) = std::env::var("KVORUM_WORKLOAD") {
        return compare(&etcd, &selection).await;
    }
    let faults =
        vec![Fault::StreamLimit, Fault::UnreadWatchers, Fault::ExpiredTokens, Fault::HangingDisk];
    let plan = Plan { watches: 100, sessions: 50, faults, duration: Duration::from_secs(12) };
    let (outcome, logins) = run(&etcd, ClientKind::Library, &plan).await;
    assert!(outcome.has_lost_nothing(), "{outcome:?}");
    // The disk has the write that it got last. A login that it has got is repeated elsewhere.
    assert!(outcome.failed_writes <= 1 && logins <= 4, "{outcome:?}, {logins} logins");
    assert!(outcome.event_gap_ms < plan.duration.as_millis() as i64, "{outcome:?}");
}

async fn compare(etcd: &Path, selection: &str) {
    println!(
        "| Server | Fault | Client | Logins | Lost sessions | Lock | Missing events | Failed writes | Longest gap of writes | of events |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|");
    let mut faults = vec![
        Fault::SlowLink,
        Fault::StreamLimit,
        Fault::UnreadWatchers,
        Fault::HangingDisk,
        Fault::ExpiredTokens,
        Fault::LostLeader,
        Fault::LoadBalancer,
        Fault::GivingUp,
    ];
    if selection != "full" {
        faults.retain(|fault| selection.split(',').any(|name| name == format!("{fault:?}")));
        assert_eq!(faults.len(), selection.split(',').count(), "unknown fault in {selection}");
    }
    let mut worse = Vec::new();
    for (name, program) in [("etcd", etcd), ("kvorum", &server::kvorum())] {
        for &fault in &faults {
            let duration = Duration::from_secs(25);
            let plan = Plan { watches: 1000, sessions: 500, faults: vec![fault], duration };
            let row = async |kind| {
                let (outcome, logins) = run(program, kind, &plan).await;
                let Outcome { lost_sessions, missing_events, failed_writes, .. } = outcome;
                let lock = if outcome.is_lock_lost { "lost" } else { "kept" };
                println!(
                    "| {name} | {fault:?} | {kind:?} | {logins} | {lost_sessions} | {lock} | {missing_events} | {failed_writes} | {} ms | {} ms |",
                    outcome.write_gap_ms, outcome.event_gap_ms
                );
                (outcome, logins)
            };
            let (ours, our_logins) = row(ClientKind::Library).await;
            let (theirs, their_logins) = row(ClientKind::Go).await;
            if !ours.has_lost_nothing()
                || our_logins > their_logins
                || ours.failed_writes > theirs.failed_writes.max(1)
                || ours.write_gap_ms > theirs.write_gap_ms + GAP_TOLERANCE_MS
                || ours.event_gap_ms > theirs.event_gap_ms + GAP_TOLERANCE_MS
            {
                worse.push((name, fault));
            }
        }
    }
    assert_eq!(worse, [], "the library has done worse than Go's client");
}
