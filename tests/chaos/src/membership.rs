//! Changes the membership, and restores it.
//!
//! A change can be refused, and one without a response may have been made. So the restoration does
//! not undo requests. It compares the member list with the original members, until both agree.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Member, MemberAddOptions};
use rustix::process::Signal;
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::TIMEOUT;
use crate::cluster::{Cluster, UNUSED_URLS};
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{Injection, Role};
use crate::status::{Roles, connect, up_to_date};

/// `--strict-reconfig-check` refuses changes until the connections between members are 5 s old.
pub const CONNECTION_AGE: Duration = Duration::from_millis(5_500);
/// The pause between two attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(300);
/// The timeout of the changes of a fault. It is longer than that of the servers, so that none of them
/// is still retried during the restoration.
const FAULT_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of a change of the restoration. etcd drops all but one of concurrent changes silently.
const RESTORATION_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the whole restoration may take.
const RESTORATION_DEADLINE: Duration = Duration::from_secs(90);

/// A change of the membership.
#[derive(Debug, Clone)]
enum Change {
    Add { url: String, is_learner: bool },
    Remove(u64),
    Promote(u64),
}

/// A change, and the member that is asked for it.
#[derive(Debug, Clone)]
pub struct Request {
    endpoint: String,
    change: Change,
}

/// The requests of `replace` or `parallel-changes`, and how to restore the cluster after them.
pub fn plan(
    injection: &Injection,
    cluster: &Cluster,
    roles: &Roles,
) -> io::Result<(Vec<Request>, Restoration)> {
    let count = cluster.members.len();
    let mut rng = Rng::new(injection.seed);
    let mut restoration = Restoration { replaced: None, as_learner: rng.chance(50) };
    if injection.fault == Fault::Replace {
        let id = roles.id(injection.target);
        restoration.replaced = Some(id);
        let endpoint = cluster.endpoint(roles.member(injection.target.next(1, count)));
        return Ok((vec![Request { endpoint, change: Change::Remove(id) }], restoration));
    }

    // A majority of the members stays. The added members never start, so only the servers' own
    // checks keep the changes from destroying the quorum.
    let removals = rng.below((count - 1) / 2 + 1);
    let mut changes = Vec::new();
    for step in 0..removals {
        changes.push(Change::Remove(roles.id(injection.target.next(step, count))));
    }
    for index in 0..UNUSED_URLS - removals.min(UNUSED_URLS - 1) {
        changes.push(Change::Add { url: cluster.unused_url(index)?, is_learner: rng.chance(25) });
    }
    let mut requests = Vec::new();
    while !changes.is_empty() {
        let change = changes.swap_remove(rng.below(changes.len()));
        let endpoint = cluster.endpoint(roles.member(Role(rng.below(count))));
        requests.push(Request { endpoint, change });
    }
    Ok((requests, restoration))
}

/// Sends the requests of a fault at the same time, and again while all of them fail.
pub async fn request(requests: Vec<Request>) {
    let began = Instant::now();
    while send_at_once(requests.clone(), FAULT_TIMEOUT).await == 0
        && began.elapsed() < CONNECTION_AGE
    {
        sleep(RETRY_BACKOFF).await;
    }
}

/// Returns how many of the requests have succeeded.
async fn send_at_once(requests: Vec<Request>, limit: Duration) -> usize {
    let connected = Arc::new(Barrier::new(requests.len()));
    let mut calls = JoinSet::new();
    for request in requests {
        calls.spawn(send(request, connected.clone(), limit));
    }
    calls.join_all().await.into_iter().flatten().count()
}

async fn send(request: Request, connected: Arc<Barrier>, limit: Duration) -> Option<()> {
    let mut client = connect(&[request.endpoint]).await;
    // A client connects with its first call, which would spread the changes over time.
    if let Some(client) = &mut client {
        let _ = timeout(TIMEOUT, client.status()).await;
    }
    connected.wait().await;
    let mut client = client?;
    let call = async {
        match request.change {
            Change::Add { url, is_learner } => {
                let options = is_learner.then(|| MemberAddOptions::new().with_is_learner());
                client.member_add([url], options).await.map(drop)
            }
            Change::Remove(id) => client.member_remove(id).await.map(drop),
            Change::Promote(id) => client.member_promote(id).await.map(drop),
        }
    };
    timeout(limit, call).await.ok()?.ok()
}

/// Makes all original members voters again, and removes all others.
pub struct Restoration {
    /// A member that has to be removed, also if the fault's request has failed.
    replaced: Option<u64>,
    /// Whether a removed member returns as a learner.
    as_learner: bool,
}

impl Restoration {
    /// Returns a complaint if the cluster does not accept the changes in time.
    pub async fn run(&self, cluster: &mut Cluster) -> io::Result<Option<String>> {
        let began = Instant::now();
        let mut state = "no member answers a linearizable read".to_owned();
        for round in 0.. {
            if began.elapsed() > RESTORATION_DEADLINE {
                break;
            }
            sleep(RETRY_BACKOFF).await;
            let asked = round % cluster.members.len();
            let Some(list) = member_list(cluster, asked).await else { continue };
            let changes = self.advance(cluster, &list).await?;
            if changes.is_empty() && list.iter().all(has_started) {
                return Ok(None);
            }
            state = format!("{changes:?} are due for {list:?}");
            let endpoint = cluster.endpoint(asked);
            let requests =
                changes.into_iter().map(|change| Request { endpoint: endpoint.clone(), change });
            send_at_once(requests.collect(), RESTORATION_TIMEOUT).await;
        }
        Ok(Some(format!("the membership is not restored in {RESTORATION_DEADLINE:?}: {state}")))
    }

    /// Kills removed members, starts added ones, and returns the changes that are due.
    async fn advance(&self, cluster: &mut Cluster, list: &[Member]) -> io::Result<Vec<Change>> {
        let count = cluster.members.len();
        let mut changes = Vec::new();
        let mut listed = Vec::new();
        // A member can only start with the exact member list, so no addition may overlap with a
        // removal or with the start of another member.
        let mut may_add = list.iter().all(has_started);
        for entry in list {
            let member =
                (0..count).find(|member| entry.peer_urls().contains(&cluster.peer_url(*member)));
            listed.extend(member);
            if member.is_none() || self.replaced == Some(entry.id()) {
                changes.push(Change::Remove(entry.id()));
                may_add = false;
            } else if entry.is_learner() {
                changes.push(Change::Promote(entry.id()));
            }
        }
        for member in 0..count {
            if listed.contains(&member) {
                if !cluster.runs(member) {
                    cluster.join(member, &listed)?;
                }
                continue;
            }
            cluster.end(member, Signal::KILL).await?;
            if may_add {
                changes.push(Change::Add {
                    url: cluster.peer_url(member),
                    is_learner: self.as_learner,
                });
                may_add = false;
            }
        }
        Ok(changes)
    }
}

/// A member publishes its name when it starts.
fn has_started(member: &Member) -> bool {
    !member.name().is_empty()
}

/// The current member list, if this member is a voter that reaches a quorum.
async fn member_list(cluster: &Cluster, member: usize) -> Option<Vec<Member>> {
    let mut client = up_to_date(cluster.endpoint(member)).await?;
    let response = timeout(TIMEOUT, client.member_list()).await.ok()?.ok()?;
    Some(response.members().to_vec())
}
