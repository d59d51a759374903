//! Has a node added as a learner. The node first checks what would make its start fail afterwards, because the cluster
//! may remove an earlier member for it.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::error::Error;
use kvorum_member::invariant::Must as _;
use kvorum_member::pb::etcdserverpb::AuthenticateRequest;
use kvorum_member::pb::kvorumpb::join_response::Outcome;
use kvorum_member::pb::kvorumpb::{
    JoinRequest, JoinResponse, MemberRecord, MembersRequest, MembersResponse, Obstacle,
};
use kvorum_member::peer::refusal;
use kvorum_member::startup::error::OpenError;
use kvorum_member::startup::join::check_version;
use kvorum_member::version::ETCD_STORAGE_VERSION;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::calls::{Calls, backoff};
use super::starting_node::StartingNode;
use crate::config::{Config, DEFAULT_NAME};
use crate::server::StartError;
use crate::server::sockets::peer_timeouts;

/// How long a node waits for another join, or for a member with its name at another URL.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for one step, in which the member asks all voters.
const STEP_MAX: Duration = Duration::from_secs(20);
/// So many different errors are logged, and named if the join fails.
const ERRORS_MAX: usize = 16;

const CHECK_MEMBERS: &str = "Check that its members run, that these are their peer URLs with the right one of http \
    and https, and the peer certificates";
const RESTORE_MAJORITY: &str = "Start the other members. If too few of them still have their data, start the one with \
    the newest data once with --force-new-cluster, never from a template that all servers share";
const REMOVE_MEMBER: &str = "Start the member that is down, or remove it with `etcdctl member remove ID`. A server with \
    its name replaces it without that";
const CHECK_NETWORK: &str = "Wait a few seconds, or check the network between the members";
const CHECK_OWN_URL: &str = "Set --initial-advertise-peer-urls to a URL at which the members reach this server, and \
    check --listen-peer-urls and the peer certificates";
const CHECK_THEIR_URLS: &str = "Give the members URLs that other machines can reach, with `etcdctl member update ID \
    --peer-urls=URL`";

/// The cluster that a node joins.
pub(in crate::server) struct Target {
    /// The peer URLs of some members.
    pub(in crate::server) urls: Vec<String>,
    /// 0 for the one that answers there.
    pub(in crate::server) cluster_id: u64,
}

/// The learner that the cluster has added for a node.
pub(in crate::server) struct Added {
    pub(in crate::server) id: u64,
    /// The cluster with it.
    pub(in crate::server) cluster: MembersResponse,
}

/// Why a node was not added. The text names the next step.
pub(in crate::server) enum NotAdded {
    Refused(String),
    /// All attempts have failed until the time limit, and a later one could still succeed.
    Stalled(String),
}

impl From<NotAdded> for StartError {
    fn from(error: NotAdded) -> StartError {
        let (NotAdded::Refused(reason) | NotAdded::Stalled(reason)) = error;
        OpenError::CorrectFlags(format!("cannot join the cluster: {reason}")).into()
    }
}

/// Why one attempt has failed.
enum Failure {
    Final(String),
    Temporary { error: String, advice: &'static str },
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let error = match refusal::error(&status) {
            Some(
                error @ (Error::UserEmpty
                | Error::AuthFailed
                | Error::NoPasswordUser
                | Error::PermissionDenied),
            ) => {
                return Failure::Final(format!(
                    "{error}; it has authentication, so set --join-user (in Rust, Config::join_user) to \
                     name:password of a user with the role root"
                ));
            }
            Some(error @ Error::MemberBadUrls) => {
                return Failure::Final(format!("{error}; check this member's peer URL"));
            }
            Some(error @ (Error::Timeout | Error::NoLeader)) => {
                let error = format!("{error} (a join needs a majority of the members)");
                return Failure::Temporary { error, advice: RESTORE_MAJORITY };
            }
            _ if status.code() == Code::Unimplemented => {
                "this is not the peer port of a kvorum".to_owned()
            }
            _ => refusal::reason(&status),
        };
        Failure::Temporary { error, advice: CHECK_MEMBERS }
    }
}

/// Asks the members of `target` in turn to add `node`, whose own URLs are `peer_urls`. Gives up when all attempts have
/// failed for `silence_max`.
pub(in crate::server) async fn be_added(
    calls: Calls<'_>,
    target: &Target,
    node: &StartingNode,
    peer_urls: &[String],
    silence_max: Duration,
) -> Result<Added, NotAdded> {
    let mut urls = target.urls.iter().cycle();
    let Some(mut url) = urls.next() else {
        return Err(NotAdded::Refused(
            "the only URL to join is this member's own; add that of another member, or leave out the setting to \
             create a new cluster"
                .to_owned(),
        ));
    };
    let request =
        JoinRequest { cluster_id: target.cluster_id, ..request(calls.config, node, peer_urls) };
    let mut joiner = Joiner { calls, request, is_checked: false };
    let (mut errors, mut advices) = (BTreeSet::new(), BTreeSet::new());
    let mut answered = Instant::now();
    let (mut awaited, mut awaited_since) = (None, answered);
    loop {
        joiner.request.overdue = awaited.filter(|_| awaited_since.elapsed() >= CONFLICT_TIMEOUT);
        match joiner.step(url).await {
            Ok(Step::Added(added)) => return Ok(*added),
            Ok(Step::Removed(id)) => {
                answered = Instant::now();
                let member = format!("{id:x}");
                tracing::warn!(member, "removed an unreachable member, to join in its place");
            }
            Ok(Step::WaitsFor(obstacle)) => {
                answered = Instant::now();
                if awaited != Some(obstacle) {
                    let member = format!("{:x}", obstacle.id);
                    tracing::info!(member, "waiting for another member before the join");
                    (awaited, awaited_since) = (Some(obstacle), answered);
                }
            }
            Err(Failure::Final(reason)) => return Err(NotAdded::Refused(reason)),
            Err(Failure::Temporary { error, advice }) => {
                let error = format!("{url}: {error}");
                if errors.len() < ERRORS_MAX && errors.insert(error.clone()) {
                    tracing::info!(error, fix = advice, "cannot join the cluster yet; retrying");
                    advices.insert(advice);
                }
                url = urls.next().must("a cycle of URLs has no end");
            }
        }
        if answered.elapsed() >= peer_timeouts(calls.config).nested(silence_max) {
            let errors = Vec::from_iter(errors).join("; ");
            let advice = Vec::from_iter(advices).join(". ");
            return Err(NotAdded::Stalled(format!("{errors}. {advice}")));
        }
        sleep(backoff(answered.elapsed())).await;
    }
}

fn request(config: &Config, node: &StartingNode, peer_urls: &[String]) -> JoinRequest {
    let login = config.join_user.split_once(':').map(|(name, password)| AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    });
    JoinRequest {
        name: config.name.clone(),
        has_own_name: !["", DEFAULT_NAME].contains(&config.name.as_str()),
        peer_urls: peer_urls.to_vec(),
        login,
        proof: node.proof.clone(),
        ..JoinRequest::default()
    }
}

/// What a member has done for the node.
enum Step {
    Added(Box<Added>),
    Removed(u64),
    WaitsFor(Obstacle),
}

struct Joiner<'a> {
    calls: Calls<'a>,
    request: JoinRequest,
    /// Whether [`Joiner::check_can_take_part`] has passed.
    is_checked: bool,
}

impl Joiner<'_> {
    /// Asks the member at `url` for the next membership change.
    async fn step(&mut self, url: &str) -> Result<Step, Failure> {
        if !self.is_checked {
            self.check_can_take_part(url).await?;
            self.is_checked = true;
        }
        let JoinResponse { outcome, cluster } =
            match self.calls.join(url, self.request.clone(), STEP_MAX).await {
                Err(status) if refusal::error(&status) == Some(Error::UnhealthyCluster) => {
                    return Err(self.explain_unhealthy_cluster(url).await);
                }
                answer => answer?,
            };
        match (outcome, cluster) {
            (Some(Outcome::Added(id)), Some(cluster)) => Ok(Step::Added(Box::new(Added { id, cluster }))),
            (Some(Outcome::Removed(id)), _) => Ok(Step::Removed(id)),
            (Some(Outcome::WaitsFor(obstacle)), _) => Ok(Step::WaitsFor(obstacle)),
            (Some(Outcome::Refused(reason)), _) => Err(Failure::Final(reason)),
            // The name of a new container can take some time to appear in DNS.
            (Some(Outcome::Unreachable(reason)), _) => {
                let error = format!("that member does not reach this server at its peer URL ({reason})");
                Err(Failure::Temporary { error, advice: CHECK_OWN_URL })
            }
            _ => Err(Failure::Final(
                "the response to the join request is not recognized; use the version of kvorum that the members run"
                    .to_owned(),
            )),
        }
    }

    /// Finds the voters because of which the cluster of the member at `url` refuses a new member.
    async fn explain_unhealthy_cluster(&self, url: &str) -> Failure {
        let cluster = match self.calls.members(url, MembersRequest::default()).await {
            Ok(answer) => answer.cluster,
            Err(status) => return status.into(),
        };
        let mut down = Vec::new();
        for voter in voters(&cluster) {
            let ask = |url| self.calls.members(url, MembersRequest::default());
            let answers = join_all(voter.peer_urls.iter().map(String::as_str).map(ask)).await;
            if answers.iter().all(Result::is_err) {
                down.push(format!("{} with the ID {:x}", voter.name, voter.id));
            }
        }
        let refusal = Error::UnhealthyCluster;
        if down.is_empty() {
            let error = format!("{refusal} (a member has just started, or does not reach another)");
            return Failure::Temporary { error, advice: CHECK_NETWORK };
        }
        let error = format!("{refusal} (no answer from the member {})", down.join(", and from "));
        Failure::Temporary { error, advice: REMOVE_MEMBER }
    }

    /// Checks that this node could take part in the cluster of the member at `url`.
    async fn check_can_take_part(&self, url: &str) -> Result<(), Failure> {
        let cluster = self.calls.members(url, MembersRequest::default()).await?.cluster;
        if cluster.members.is_empty() {
            let error = "that server has no data yet".to_owned();
            return Err(Failure::Temporary { error, advice: CHECK_MEMBERS });
        }
        check_version(&cluster, ETCD_STORAGE_VERSION)
            .map_err(|error| Failure::Final(error.to_string()))?;
        // A member without data verifies who calls it by a certificate, or else by a call to the caller's peer URL. If no
        // voter is reachable there, it would accept no leader.
        let verifies_certificates = self.calls.config.peer_trusted_ca_file.is_some();
        if verifies_certificates || self.reaches_a_voter(url, &cluster).await {
            return Ok(());
        }
        let describe =
            |member: &MemberRecord| format!("{}={}", member.name, member.peer_urls.join(","));
        let members = Vec::from_iter(voters(&cluster).map(describe)).join(", ");
        let error = format!(
            "its members advertise peer URLs at which this server does not reach them ({members})"
        );
        Err(Failure::Temporary { error, advice: CHECK_THEIR_URLS })
    }

    /// Whether any voter answers at a URL in the member list. The member at `answering` has just answered.
    async fn reaches_a_voter(&self, answering: &str, cluster: &MembersResponse) -> bool {
        let urls = Vec::from_iter(voters(cluster).flat_map(|voter| &voter.peer_urls));
        if urls.iter().any(|url| *url == answering) {
            return true;
        }
        let answers = join_all(
            urls.into_iter().map(|url| self.calls.members(url, MembersRequest::default())),
        )
        .await;
        let mut clusters = answers.into_iter().flatten().map(|answer| answer.cluster);
        clusters.any(|theirs| theirs.cluster_id == cluster.cluster_id && !theirs.members.is_empty())
    }
}

fn voters(cluster: &MembersResponse) -> impl Iterator<Item = &MemberRecord> {
    cluster.members.iter().filter(|member| !member.is_learner)
}
