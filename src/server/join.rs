//! The side of the node in `--join`. [`crate::state::reconfig::join`] has the rules of the cluster.
//!
//! ```text
//! bind the peer port ─▶ be added as a learner ─▶ create the data ─▶ catch up ─▶ be promoted ─▶ publish the name
//! ```

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::StartError;
use super::blocking::blocking;
use super::sockets::peer_timeouts;
use crate::config::{Config, DEFAULT_NAME, Url};
use crate::engine::Engine;
use crate::error::Error;
use crate::invariant::Must as _;
use crate::log::Identity;
use crate::os::files;
use crate::pb::etcdserverpb::{AuthenticateRequest, MemberPromoteRequest};
use crate::pb::kvorumpb::join_response::Outcome;
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::{JoinRequest, JoinResponse, MembersResponse, Obstacle};
use crate::peer::{ACCEPT_TIMEOUT, Connector, refusal};
use crate::startup::error::OpenError;
use crate::state::reconfig::join::is_joining;

/// A join fails if the cluster has not taken part in it for so long.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a node waits for another join, or for a member with its name at another URL.
const PATIENCE: Duration = Duration::from_secs(10);
/// The time for one step, in which the member asks all voters.
const STEP_MAX: Duration = Duration::from_secs(20);
/// So many different errors are logged, and named if the join fails.
const ERRORS_MAX: usize = 16;
const PAUSE: Duration = Duration::from_millis(100);

/// Calls the members of `--join`.
pub(super) struct Join<'a> {
    pub(super) config: &'a Config,
    pub(super) connector: &'a Connector,
}

impl Join<'_> {
    /// All nodes can have the same list.
    pub(super) fn others(&self) -> impl Iterator<Item = &Url> + Clone {
        self.config.join.iter().filter(|url| !self.config.initial_advertise_peer_urls.contains(url))
    }

    async fn call(
        &self,
        url: &Url,
        request: JoinRequest,
        limit: Duration,
    ) -> Result<JoinResponse, Status> {
        let channel = (self.connector)(url.as_str())
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let (mut peer, limit) =
            (PeerClient::new(channel), peer_timeouts(self.config).nested(limit));
        let silent = |_| Status::unavailable(format!("no answer within {limit:?}"));
        Ok(timeout(limit, peer.join(request)).await.map_err(silent)??.into_inner())
    }

    /// The answers of the members to one that has data.
    async fn ask_about(&self, existing: u64) -> Vec<JoinResponse> {
        let request = JoinRequest { existing, ..JoinRequest::default() };
        let calls = self.others().map(|url| self.call(url, request.clone(), ACCEPT_TIMEOUT));
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Whether a member says that the learner of an interrupted join was removed.
    pub(super) async fn was_removed(&self, id: u64) -> bool {
        self.ask_about(id).await.iter().any(|answer| answer.outcome == Some(Outcome::Removed(id)))
    }

    /// Refuses a member that would go on as a cluster of its own, beside the one that it should join.
    pub(super) async fn check_cluster(&self, own: Identity) -> Result<(), StartError> {
        let answers = self.ask_about(own.member_id).await;
        let mut clusters = answers.iter().flat_map(|answer| &answer.cluster);
        if answers.is_empty() || clusters.any(|cluster| cluster.cluster_id == own.cluster_id) {
            return Ok(());
        }
        Err(failed(&format!(
            "{} has the data of another cluster; join with an empty directory, or leave out the setting to use that data",
            self.config.data_dir.display()
        )))
    }

    /// Returns the ID of the new learner, and the cluster with it.
    pub(super) async fn be_added(
        &self,
        peer_urls: Vec<String>,
    ) -> Result<(u64, MembersResponse), StartError> {
        let (node, urls) = (self.node(peer_urls), Vec::from_iter(self.others()));
        let mut urls = urls.into_iter().cycle();
        let Some(mut url) = urls.next() else {
            return Err(failed(
                "the only URL to join is this member's own; add that of another member, or leave out the setting to create a new cluster",
            ));
        };
        let (mut answered, mut errors) = (Instant::now(), BTreeSet::new());
        let (mut awaited, mut awaited_since) = (None, answered);
        loop {
            let overdue = awaited.filter(|_| awaited_since.elapsed() >= PATIENCE);
            match self.call(url, JoinRequest { overdue, ..node.clone() }, STEP_MAX).await {
                Ok(JoinResponse { outcome: Some(outcome), cluster: Some(cluster) }) => {
                    answered = Instant::now();
                    match outcome {
                        Outcome::Added(id) => return Ok((id, cluster)),
                        Outcome::Refused(reason) => return Err(failed(&reason)),
                        Outcome::Removed(id) => tracing::warn!(
                            member = format!("{id:x}"),
                            "removed an unreachable member, to join in its place"
                        ),
                        Outcome::WaitsFor(obstacle) if Some(obstacle) == awaited => {}
                        Outcome::WaitsFor(obstacle @ Obstacle { id, .. }) => {
                            tracing::info!(
                                member = format!("{id:x}"),
                                "waiting for another member before the join"
                            );
                            (awaited, awaited_since) = (Some(obstacle), answered);
                        }
                    }
                }
                Ok(_) => {
                    return Err(failed(
                        "the response to the join request is not recognized; use the version of kvorum that the members run",
                    ));
                }
                Err(status) => {
                    let error = format!("{url}: {}", temporary(&status)?);
                    if errors.len() < ERRORS_MAX && errors.insert(error.clone()) {
                        tracing::info!(error, "cannot join the cluster yet; retrying");
                    }
                    url = urls.next().must("a cycle of URLs has no end");
                }
            }
            if answered.elapsed() >= peer_timeouts(self.config).nested(SILENCE_MAX) {
                let errors = Vec::from_iter(errors).join("; ");
                return Err(failed(&format!(
                    "{errors}. Check that its members run, that these are their peer URLs with the right one of http and https, and the peer certificates"
                )));
            }
            sleep(PAUSE).await;
        }
    }

    fn node(&self, peer_urls: Vec<String>) -> JoinRequest {
        let Config { name, join_user, .. } = self.config;
        let login = join_user.split_once(':').map(|(name, password)| AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        });
        let has_own_name = !["", DEFAULT_NAME].contains(&name.as_str());
        JoinRequest { name: name.clone(), has_own_name, peer_urls, login, ..JoinRequest::default() }
    }
}

/// Returns the text of an error after which another attempt can succeed.
fn temporary(status: &Status) -> Result<String, StartError> {
    match refusal::error(status) {
        Some(
            error @ (Error::UserEmpty
            | Error::AuthFailed
            | Error::NoPasswordUser
            | Error::PermissionDenied),
        ) => Err(failed(&format!(
            "{error}; it has authentication, so set --join-user (in Rust, Config::join_user) to name:password of a user with the role root"
        ))),
        Some(error @ Error::MemberBadUrls) => {
            Err(failed(&format!("{error}; check this member's peer URL")))
        }
        Some(error @ Error::UnhealthyCluster) => Ok(format!(
            "{error} (a member is down or has just started; to replace it, use its name)"
        )),
        Some(error @ (Error::Timeout | Error::NoLeader)) => {
            Ok(format!("{error} (a join needs a majority of the members)"))
        }
        _ if status.code() == Code::Unimplemented => {
            Ok("this is a client port, or an earlier kvorum, which needs `etcdctl member add`"
                .to_owned())
        }
        _ => Ok(refusal::reason(status)),
    }
}

fn failed(reason: &str) -> StartError {
    OpenError::CorrectFlags(format!("cannot join the cluster: {reason}")).into()
}

/// Moves the files of an interrupted join aside, because the next one has another member ID.
pub(super) async fn set_aside(config: &Config) -> Result<(), StartError> {
    let member = config.member_dir();
    if config.in_memory || !member.join("wal").exists() {
        return Ok(());
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let path = config.data_dir.join(format!("member.interrupted-{now}"));
    tracing::warn!(path = %path.display(), "moving the files of an interrupted join aside; they are no longer used");
    let rename = move || {
        let renamed = std::fs::rename(&member, &path).and_then(|()| files::sync_parent(&path));
        renamed.map_err(|error| OpenError::Directory { path, flag: "data-dir", error })
    };
    Ok(blocking(rename).await??)
}

/// Waits until a joining member has caught up, and has it promoted. Returns early if it stops.
pub(super) async fn become_voter(engine: &Engine) {
    let (id, mut heard) = (engine.member_id(), Instant::now());
    let (published, fatal) = (&engine.shared().published, &engine.shared().fatal);
    while !engine.has_stopped()
        && engine.member_records().iter().any(|one| one.id == id && is_joining(one))
    {
        if engine.has_leader() || published.has_data() {
            heard = Instant::now();
        } else if heard.elapsed() >= engine.peers().timeouts().nested(SILENCE_MAX) {
            return fatal.raise("join", "no leader has reached this member; check that the other members can connect to its peer URL. To change that URL, start again with an empty directory");
        }
        // The leader promotes a learner with nine tenths of the log, and writes would then wait for the rest.
        if published.has_data() && engine.linearizable_barrier().await.is_ok() {
            match engine.member_promote(MemberPromoteRequest { id }).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "this learner is not promoted yet"),
            }
        }
        sleep(PAUSE).await;
    }
    if !published.has_data() && fatal.get().is_some_and(|fatal| fatal.is_removal()) {
        fatal.raise_cause("join", "this learner was removed before it got data; check that the other members can connect to its peer URL, and start it again");
    }
}
