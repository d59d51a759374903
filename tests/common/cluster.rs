//! Members of a cluster as processes, and the operations that tests need.
//!
//! [`three`] starts them with `kvorum::testing`. A test uses [`Cluster`] if it needs what that lacks:
//! generated peer certificates, connections between members without a proxy, the files, log or exit status
//! of a member, members with different flags or programs, or requests to a member that is still starting.
//! It starts kvorum and etcd with the same flags, so that their answers can be compared.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::cluster_client::ClusterClient;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum::pb::mvccpb::KeyValue;
use kvorum::{Config, testing};
use prost::Message as _;
use test_support::member::{TestServer, initial_cluster};
use test_support::ports::free_port;
use test_support::scratch::memory_or_disk;
use test_support::server;
use test_support::wait::{WAIT_TIMEOUT, pause_since, until};
use tonic::Status;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::ca::Ca;
use super::judge;

/// A flag with which a busy machine causes no election, for tests that need their leader or term to stay. The timeouts
/// of requests and peer connections grow with it. After a kill of the leader, the election takes two seconds.
pub const STEADY: &str = "--election-timeout=10000";
/// The election timeout of [`STEADY`].
pub const STEADY_ELECTION_MS: u64 = {
    let (_, digits) = STEADY.split_at("--election-timeout=".len());
    let Ok(ms) = u64::from_str_radix(digits, 10) else { panic!("STEADY must end with a number") };
    ms
};

/// The free space that /dev/shm needs to hold a cluster. The members of the long tests write gigabytes.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// A flag without which a cluster refuses to add or remove members for five seconds after each new connection.
pub const QUICK_RECONFIG: &str = "--strict-reconfig-check=false";

/// Flags of etcdctl and `kvorum snapshot save` for a call that must succeed. The defaults are too short for a busy
/// machine.
pub const LONG_TIMEOUTS: [&str; 2] = ["--dial-timeout=60s", "--command-timeout=60s"];

/// What etcdctl said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    pub out: String,
    pub err: String,
    pub code: Option<i32>,
}

impl Said {
    /// The text of the error without the time and place that etcdctl's logger puts before it.
    pub fn error(&self) -> String {
        let lines = self.err.lines().filter(|line| line.starts_with("Error: "));
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// The host and port at which a member serves clients.
pub fn address(cluster: &testing::Cluster, member: usize) -> String {
    cluster.endpoints()[member].trim_start_matches("http://").trim_end_matches('/').to_owned()
}

impl Ask for TestServer {
    /// A connection that is made when it is needed, and again when it is lost.
    fn channel(&self) -> Channel {
        let mut endpoint = Endpoint::from_shared(self.client_url()).unwrap().tcp_nodelay(true);
        if self.plain_port.is_some() {
            let read = |name: &str| std::fs::read(self.directory().join(name)).unwrap();
            let tls = ClientTlsConfig::new()
                .ca_certificate(Certificate::from_pem(read("ca.pem")))
                .identity(Identity::from_pem(read("client.pem"), read("client.key")));
            endpoint = endpoint.tls_config(tls).unwrap();
        }
        endpoint.connect_lazy()
    }
}

impl Ask for Channel {
    fn channel(&self) -> Channel {
        self.clone()
    }
}

/// What tests of a cluster ask a member.
#[expect(async_fn_in_trait, reason = "callers know the type, and so that its futures are `Send`")]
pub trait Ask {
    fn channel(&self) -> Channel;

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }

    fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel())
    }

    fn members(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel())
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel())
    }

    /// What it says of itself; `None` if it does not answer.
    async fn status(&self) -> Option<pb::StatusResponse> {
        let mut client = self.maintenance();
        let answer = client.status(pb::StatusRequest {});
        let answer = tokio::time::timeout(WAIT_TIMEOUT, answer).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// Its id.
    async fn id(&self) -> u64 {
        let status = until("its status", || self.status()).await;
        status.header.unwrap().member_id
    }

    /// Puts and returns the revision.
    async fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let answer = self.kv().put(put(key, value)).await?;
        Ok(answer.into_inner().header.unwrap().revision)
    }

    /// A linearizable read.
    async fn read(&self, key: &str) -> Result<Option<KeyValue>, Status> {
        let answer = self.kv().range(get(key)).await?.into_inner();
        Ok(answer.kvs.first().map(|kv| KeyValue::decode(kv.clone()).unwrap()))
    }

    /// Its hash of everything, with the revision it is of.
    async fn hash(&self) -> Option<(i64, u32, i64)> {
        let mut client = self.maintenance();
        let answer = client.hash_kv(pb::HashKvRequest { revision: 0 }).await.ok()?.into_inner();
        Some((answer.header?.revision, answer.hash, answer.compact_revision))
    }
}

pub fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..pb::PutRequest::default()
    }
}

pub fn get(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.to_owned().into(), ..pb::RangeRequest::default() }
}

/// Waits until these members have the same data.
pub async fn equal(members: &[Channel]) {
    let began = Instant::now();
    loop {
        let mut hashes = Vec::new();
        for member in members {
            hashes.push(member.hash().await);
        }
        if hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0]) {
            return;
        }
        assert!(began.elapsed() < WAIT_TIMEOUT, "the members differ: {hashes:?}");
        tokio::time::sleep(pause_since(began)).await;
    }
}

/// Starts three processes of kvorum with etcd's timeouts. Returns them, and a channel to each.
pub async fn three() -> (testing::Cluster, Vec<Channel>) {
    three_with(|_| {}).await
}

/// As [`three`], with the election timeout of [`STEADY`].
pub async fn steady_three() -> (testing::Cluster, Vec<Channel>) {
    three_with(|config| config.election_timeout = STEADY_ELECTION_MS).await
}

/// As [`three`], with a changed configuration.
pub async fn three_with(change: fn(&mut Config)) -> (testing::Cluster, Vec<Channel>) {
    three_of(&server::kvorum(), change).await
}

/// As [`three_with`], with processes of `program`.
pub async fn three_of(program: &Path, change: fn(&mut Config)) -> (testing::Cluster, Vec<Channel>) {
    let builder = testing::Cluster::builder().program(program).config(move |config| {
        let usual = Config::default();
        config.heartbeat_interval = usual.heartbeat_interval;
        config.election_timeout = usual.election_timeout;
        config.unsafe_no_fsync = usual.unsafe_no_fsync;
        change(config);
    });
    let cluster = builder.start().await.unwrap();
    let members = (0..3).map(|member| cluster.channel(member)).collect();
    (cluster, members)
}

/// Some members, in a directory that goes away with them.
pub struct Cluster {
    pub members: Vec<TestServer>,
    program: PathBuf,
    flags: Vec<String>,
    is_encrypted: bool,
    pub directory: tempfile::TempDir,
}

impl std::ops::Index<usize> for Cluster {
    type Output = TestServer;

    fn index(&self, index: usize) -> &TestServer {
        &self.members[index]
    }
}

impl std::ops::IndexMut<usize> for Cluster {
    fn index_mut(&mut self, index: usize) -> &mut TestServer {
        &mut self.members[index]
    }
}

impl Cluster {
    /// Three members of kvorum that serve.
    pub async fn start(flags: &[&str]) -> Cluster {
        Cluster::of(&server::kvorum(), flags).await
    }

    /// Three members of `program` that serve.
    pub async fn of(program: &Path, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(program, 3, flags, false);
        cluster.start_all().await;
        cluster
    }

    /// Three members where every connection needs a certificate.
    pub async fn encrypted(program: &Path, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(program, 3, flags, true);
        cluster.start_all().await;
        cluster
    }

    /// `size` members that are not started yet.
    pub fn new(program: &Path, size: usize, flags: &[&str], is_encrypted: bool) -> Cluster {
        // On a disk that many tests share, a sync can take longer than an election timeout.
        let parent = memory_or_disk(FREE_BYTES_MIN);
        let directory =
            tempfile::Builder::new().prefix("kvorum-cluster-").tempdir_in(parent).unwrap();
        let mut flags: Vec<String> = flags.iter().map(|&flag| flag.to_owned()).collect();
        if is_encrypted {
            let ca = Ca::new("cluster");
            let write = |name: &str, content: &str| {
                std::fs::write(directory.path().join(name), content).unwrap();
            };
            write("ca.pem", &ca.pem);
            for name in ["server", "peer", "client"] {
                let (certificate, key) = ca.issue(name);
                write(&format!("{name}.pem"), &certificate);
                write(&format!("{name}.key"), &key);
            }
            for (prefix, name) in [("", "server"), ("peer-", "peer")] {
                flags.push(format!("--{prefix}cert-file={name}.pem"));
                flags.push(format!("--{prefix}key-file={name}.key"));
                flags.push(format!("--{prefix}trusted-ca-file=ca.pem"));
                flags.push(format!("--{prefix}client-cert-auth"));
            }
        }
        let members = Vec::new();
        let program = program.to_owned();
        let mut cluster = Cluster { members, program, flags, is_encrypted, directory };
        for index in 1..=size {
            cluster.members.push(cluster.member(&format!("m{index}")));
        }
        let initial = cluster.initial();
        for member in &mut cluster.members {
            member.flags.push(format!("--initial-cluster={initial}"));
        }
        cluster
    }

    /// A member that does not belong to the cluster yet.
    fn member(&self, name: &str) -> TestServer {
        let mut member = TestServer::named(&self.program, self.directory.path(), name, &[]);
        member.plain_port = self.is_encrypted.then(free_port);
        member.flags = self.flags.clone();
        member
    }

    /// `--initial-cluster` of all members.
    pub fn initial(&self) -> String {
        initial_cluster(&self.members)
    }

    /// A member that joins when it is started; `member add` is the caller's. Its index.
    pub fn join(&mut self, name: &str) -> usize {
        let member = self.member(name);
        self.members.push(member);
        let initial = self.initial();
        let last = self.members.len() - 1;
        let flags = &mut self.members[last].flags;
        flags.push(format!("--initial-cluster={initial}"));
        flags.push("--initial-cluster-state=existing".to_owned());
        last
    }

    /// Starts those that do not run and waits until all are healthy.
    pub async fn start_all(&mut self) {
        for member in &mut self.members {
            if !member.is_running() {
                member.kill();
                member.spawn();
            }
        }
        for member in &mut self.members {
            member.wait_until_healthy();
        }
        self.leader().await;
    }

    /// The index of the leader, once all who run agree that it is one of them.
    pub async fn leader(&mut self) -> usize {
        self.leader_and_term().await.0
    }

    async fn leader_and_term(&mut self) -> (usize, u64) {
        let began = Instant::now();
        loop {
            if let Some(agreed) = self.agreed_leader().await {
                return agreed;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "no leader that all agree on");
            tokio::time::sleep(pause_since(began)).await;
        }
    }

    async fn agreed_leader(&mut self) -> Option<(usize, u64)> {
        let (mut leaders, mut ids) = (Vec::new(), Vec::new());
        for index in 0..self.members.len() {
            if self.members[index].is_running() {
                let status = self.members[index].status().await?;
                leaders.push((status.leader, status.raft_term));
                ids.push((status.header?.member_id, index));
            }
        }
        leaders.dedup();
        let [(leader, term)] = leaders[..] else { return None };
        ids.iter().find(|(id, _)| *id == leader).map(|(_, index)| (*index, term))
    }

    /// The index of one that runs and does not lead.
    pub async fn follower(&mut self) -> usize {
        let leader = self.leader().await;
        let running: Vec<bool> =
            self.members.iter_mut().map(|member| member.is_running()).collect();
        (0..running.len()).find(|index| *index != leader && running[*index]).unwrap()
    }

    /// Makes the member `to` the leader. The request is repeated only if an election has interfered with it.
    pub async fn move_leader(&mut self, to: usize) {
        let request = pb::MoveLeaderRequest { target_id: self[to].id().await };
        let began = Instant::now();
        loop {
            let (leader, term) = self.leader_and_term().await;
            let Err(status) = self[leader].maintenance().move_leader(request).await else { return };
            let (_, term_after) = self.leader_and_term().await;
            assert!(term_after != term, "the transfer has failed without an election: {status:?}");
            assert!(began.elapsed() < WAIT_TIMEOUT, "the leadership does not move: {status:?}");
        }
    }

    /// Waits until all who run have the same data.
    pub async fn equal(&mut self) {
        let running = self
            .members
            .iter_mut()
            .filter_map(|member| member.is_running().then(|| member.channel()));
        equal(&running.collect::<Vec<_>>()).await;
    }

    /// Runs etcdctl against the member `at`. An argument with a space in it stays one.
    pub async fn etcdctl(&self, at: usize, arguments: &[&str]) -> Said {
        self.etcdctl_at(&self[at].client_url(), arguments).await
    }

    /// Runs etcdctl against these endpoints.
    pub async fn etcdctl_at(&self, endpoints: &str, arguments: &[&str]) -> Said {
        let mut command = Command::new(judge::find().etcdctl);
        command.args(["--endpoints", endpoints, "--command-timeout=20s"]).args(arguments);
        if self.is_encrypted {
            command.args(["--cacert=ca.pem", "--cert=client.pem", "--key=client.key"]);
        }
        command.current_dir(self.directory.path()).env("ETCDCTL_API", "3");
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        Said { out: text(output.stdout), err: text(output.stderr), code: output.status.code() }
    }

    /// Runs etcdctl until it succeeds.
    pub async fn etcdctl_until(&self, at: usize, arguments: &[&str]) -> Said {
        let began = Instant::now();
        loop {
            let said = self.etcdctl(at, arguments).await;
            if said.code == Some(0) {
                return said;
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "{arguments:?}: {said:?}");
            tokio::time::sleep(pause_since(began)).await;
        }
    }

    /// Removes a member through member `at`, as soon as the cluster is willing.
    pub async fn remove(&self, at: usize, id: u64) {
        until("the cluster to remove a member", || async {
            self[at].members().member_remove(pb::MemberRemoveRequest { id }).await.ok()
        })
        .await;
    }

    /// Adds a member through member `at`, as soon as the cluster is willing.
    pub async fn add(
        &self,
        at: usize,
        peer_url: String,
        is_learner: bool,
    ) -> pb::MemberAddResponse {
        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url], is_learner };
        until("the cluster to add a member", || async {
            let mut client = self[at].members();
            client.member_add(request.clone()).await.ok().map(tonic::Response::into_inner)
        })
        .await
    }
}
