//! Starts, observes, kills and restarts a cluster of up to three members on this machine.
//!
//! ```text
//! Cluster::start ──▶ kill(n) / stop(n) ──▶ restart(n) ──▶ settled() ──▶ … ──▶ drop
//! ```
//!
//! Members connect directly to each other. They run with the defaults of their program, except for
//! the flags that a scenario measures. Each wait is for a condition and has a time limit. The error
//! about a failed member includes the end of its log.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest, StatusResponse};
use kvorum_member::pb::rpc;
use rustix::process::Signal;

use crate::error::Failure;
use crate::load::calls;
use crate::servers::server::Server;

/// Members of a cluster.
pub const MEMBERS: usize = 3;
/// Time limit for a cluster to reach an expected state.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a member may take to end after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two checks of a condition.
const POLL: Duration = Duration::from_millis(20);

/// Members that are killed when this is dropped.
pub struct Cluster {
    pub members: Vec<Server>,
}

impl Cluster {
    /// Starts three members of `program` below `parent` with `flags` besides their
    /// addresses, and waits until they are [`settled`](Self::settled).
    pub async fn start(program: &Path, parent: &Path, flags: &[&str]) -> Result<Cluster, Failure> {
        let mut cluster = Cluster::launch(MEMBERS, program, parent, flags)?;
        cluster.settled().await?;
        Ok(cluster)
    }

    /// Starts `members` members, and does not wait.
    pub fn launch(
        members: usize,
        program: &Path,
        parent: &Path,
        flags: &[&str],
    ) -> Result<Cluster, Failure> {
        let mut members = Server::members(members, program, parent, flags)?;
        members.iter_mut().try_for_each(Server::launch)?;
        Ok(Cluster { members })
    }

    /// `host:port` of every member.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|member| member.endpoint().to_owned()).collect()
    }

    /// The processes that run.
    pub fn pids(&self) -> Vec<u32> {
        (0..self.members.len()).filter_map(|index| self.pid(index)).collect()
    }

    /// The process of member `index`, if it runs.
    pub fn pid(&self, index: usize) -> Option<u32> {
        self.members[index].is_up.then(|| self.members[index].pid())
    }

    /// Sends SIGKILL to member `index`. It is waited for at its next start, so that a kill takes no time.
    pub fn kill(&mut self, index: usize) {
        self.members[index].is_up = false;
        self.members[index].member.signal(Signal::KILL);
    }

    /// Sends SIGTERM to member `index`, and waits until it has ended.
    pub async fn stop(&mut self, index: usize) -> Result<(), Failure> {
        self.members[index].is_up = false;
        Ok(self.members[index].member.end(Signal::TERM, STOP_TIMEOUT).await?)
    }

    /// Starts member `index` again.
    pub fn restart(&mut self, index: usize) -> Result<(), Failure> {
        self.members[index].launch()
    }

    /// Waits until all running members know the same leader, report no error, and answer a
    /// linearizable read. Returns the index of the leader.
    pub async fn settled(&mut self) -> Result<usize, Failure> {
        self.wait("all members serve", async |cluster| {
            let leader = cluster.leader().await?;
            for member in cluster.members.iter().filter(|member| member.is_up) {
                let get = RangeRequest { key: Bytes::from_static(b"any"), ..Default::default() };
                calls::call(member.endpoint(), rpc::RANGE, &get, calls::RESPONSE_TIMEOUT).await?;
            }
            Ok(leader)
        })
        .await
    }

    /// The index of the leader, if all running members agree on it.
    pub async fn leader(&self) -> Result<usize, Failure> {
        let mut found = None;
        for (index, member) in self.members.iter().enumerate() {
            if !member.is_up {
                continue;
            }
            let status = self.status(index).await?;
            if let Some(error) = status.errors.first() {
                return Err(format!("member {index} reports {error:?}").into());
            }
            let id = status.header.map_or(0, |header| header.member_id);
            let view = (status.leader, status.raft_term);
            let (agreed, leader) = found.get_or_insert((view, None));
            if *agreed != view {
                return Err(format!(
                    "members disagree on the leader and the term: {agreed:?}, {view:?}"
                )
                .into());
            }
            if id == status.leader && id != 0 {
                *leader = Some(index);
            }
        }
        found.and_then(|(_, leader)| leader).ok_or_else(|| "no leader runs".into())
    }

    /// The status of member `index`.
    pub async fn status(&self, index: usize) -> Result<StatusResponse, Failure> {
        calls::status(self.members[index].endpoint()).await
    }

    /// The hash of what member `index` holds as of `revision`.
    pub async fn hash(&self, index: usize, revision: i64) -> Result<HashKvResponse, Failure> {
        let request = HashKvRequest { revision };
        calls::call(self.members[index].endpoint(), rpc::HASH_KV, &request, calls::WORK_TIMEOUT)
            .await
    }

    /// Repeats `condition` until it succeeds. Fails if a member ends by itself, or after
    /// [`WAIT_TIMEOUT`].
    pub async fn wait<T>(
        &mut self,
        what: &str,
        mut condition: impl AsyncFnMut(&Cluster) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let begun = Instant::now();
        loop {
            let error = match condition(self).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            for Server { member, .. } in self.members.iter_mut().filter(|server| server.is_up) {
                if let Some(words) = member.last_words() {
                    return Err(format!("member {} {words}", member.name).into());
                }
            }
            if begun.elapsed() > WAIT_TIMEOUT {
                let logs: Vec<String> =
                    self.members.iter().map(|server| server.member.log_tail()).collect();
                let (timeout, logs) = (WAIT_TIMEOUT.as_secs(), logs.join("\n"));
                return Err(format!("not within {timeout} s: {what}: {error}\n{logs}").into());
            }
            tokio::time::sleep(POLL).await;
        }
    }
}
