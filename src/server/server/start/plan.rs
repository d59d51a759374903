//! The phases "ask the peers" and "decide" of a start: asks the other nodes and [decides](kvorum_member::startup::decision), until the
//! decision is one that changes the data directory or starts the member.
//!
//! A node waits here without a timeout, as a member of a new cluster waits for a quorum.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_member::error::advice::FORCE_WITH_AUTO;
use kvorum_member::invariant::Must as _;
use kvorum_member::startup::decision::{
    self, Answer, Answers, Decision, Directory, Mode, Objection, decide,
};
use kvorum_member::startup::error::OpenError;
use kvorum_member::startup::recover::{self, Bootstrap, DataLocation, Recovery};
use kvorum_member::startup::{join, leftovers};
use tokio::time::{Instant, sleep};

use super::directory::Found;
use super::questions::{Round, ask};
use super::refusal;
use super::warnings::warn_of_member_beside;
use crate::config::Config;
use crate::server::blocking::blocking;
use crate::server::first_start::PeerListeners;
use crate::server::join::{
    Added, Calls, NotAdded, SILENCE_MAX, StartingNode, Target, backoff, be_added, set_aside,
};
use crate::server::member::Prepared;
use crate::server::sockets::advertised_peer_urls;
use crate::server::{StartError, own_urls};

/// The nodes rarely start at the same moment, so the first warning waits this long.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(2);
/// The time between later warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// With `auto`: how long a join may fail before the node asks all others again, because other nodes may run by then.
/// This is longer than the five seconds for which a cluster refuses changes after an earlier join.
const JOIN_SILENCE_MAX: Duration = Duration::from_secs(7);

/// What remains to be done with the data directory.
pub(super) enum Plan {
    /// Create the member that these flags describe.
    Create(Bootstrap),
    Restart(Recovery),
    Force(Recovery),
}

/// See the module documentation.
pub(super) async fn make(
    config: &Config,
    prepared: &Prepared,
    found: Found,
    listeners: &mut PeerListeners<'_>,
) -> Result<Plan, StartError> {
    let Found { flags, directory, .. } = &found;
    let (mode, is_empty) = (flags.mode, matches!(directory, Directory::Empty));
    let calls_others = is_empty
        || !decision::nodes_to_ask(flags, directory).is_empty()
        || decision::interrupted_join(flags, directory).is_some();
    let mut planner = Planner {
        calls: Calls { config, connector: &prepared.connector },
        place: &prepared.place,
        found,
        node: StartingNode::new()?,
        has_signs_of_data: false,
        member_in_volume: None,
        peer_urls: Vec::new(),
    };
    if is_empty {
        planner.check_empty_node().await?;
    }
    match mode {
        Mode::New if is_empty => listeners.refuse_during(planner.run()).await?,
        Mode::Existing if is_empty => planner.run().await,
        _ if calls_others => {
            // The others may wait for the answer of this node. It listens before it asks, so that of two nodes
            // which start together, at least one hears the other.
            listeners.bind()?;
            planner.peer_urls = advertised_peer_urls(config, listeners.bound());
            planner.update_answer();
            listeners.serve_during(planner.node.router(), planner.run()).await
        }
        _ => planner.run().await,
    }
}

struct Planner<'a> {
    calls: Calls<'a>,
    place: &'a DataLocation,
    found: Found,
    node: StartingNode,
    /// Whether an empty directory has files that suggest that a member has run here.
    has_signs_of_data: bool,
    /// With `auto`: a member beside the empty data directory, which probably has the data that the operator expects.
    member_in_volume: Option<PathBuf>,
    /// The node's own, with the actual ports.
    peer_urls: Vec<String>,
}

impl Planner<'_> {
    async fn run(mut self) -> Result<Plan, StartError> {
        let began = Instant::now();
        let mut warn_at = began + FIRST_WARNING_AFTER;
        let mut closed_since = BTreeMap::new();
        let mut round =
            ask(self.calls, &self.found.flags, &self.found.bootstrap, &self.found.directory)
                .await?;
        loop {
            round.answers.waited = began.elapsed();
            closed_since.retain(|url, _| round.closed.contains(url));
            for url in &round.closed {
                let since = closed_since.entry(url.clone()).or_insert_with(Instant::now);
                round.answers.closed_for.insert(url.clone(), since.elapsed());
            }
            match decide(&self.found.flags, &self.found.directory, &round.answers) {
                Decision::Create => {
                    // That member may be another node's, which has started meanwhile.
                    self.find_member_in_volume().await?;
                    if let Some(found) = &self.member_in_volume {
                        return Err(self.error_for_unused(found).into());
                    }
                    self.log_creation(&round.answers);
                    return Ok(Plan::Create(self.found.bootstrap));
                }
                Decision::StartAsAdded(id, cluster) => {
                    return Ok(Plan::Create(self.found.bootstrap.as_added(id, cluster)));
                }
                Decision::Join { urls, cluster_id } => {
                    if let Some(Added { id, cluster }) =
                        self.join(Target { urls, cluster_id }).await?
                    {
                        return Ok(Plan::Create(self.found.bootstrap.as_added(id, cluster)));
                    }
                }
                Decision::Restart => {
                    self.warn_if_alone(&round.answers);
                    self.warn_if_force_is_ignored();
                    return Ok(Plan::Restart(self.found.recovery.must("a member has its data")));
                }
                Decision::Force => {
                    return Ok(Plan::Force(self.found.recovery.must("a member has its data")));
                }
                Decision::Discard => self.discard().await?,
                Decision::Wait(objections) if Instant::now() >= warn_at => {
                    self.log_wait(&objections, &round);
                    warn_at = Instant::now() + WARNING_INTERVAL;
                }
                Decision::Wait(_) => {}
                Decision::Refuse(reason) => {
                    return Err(
                        refusal::error(self.calls.config, self.found.flags.mode, reason).into()
                    );
                }
            }
            sleep(backoff(began.elapsed())).await;
            // The operator may have replaced the file, or moved the member.
            self.identify_snapshot().await?;
            self.find_member_in_volume().await?;
            self.update_answer();
            round =
                ask(self.calls, &self.found.flags, &self.found.bootstrap, &self.found.directory)
                    .await?;
        }
    }

    /// Does what can fail on this machine, so that such a node changes nothing in the cluster.
    async fn check_empty_node(&mut self) -> Result<(), StartError> {
        let mode = self.found.flags.mode;
        if let DataLocation::Disk { data_dir, .. } = self.place.clone() {
            blocking(move || warn_of_member_beside(&data_dir)).await?;
        }
        if matches!(mode, Mode::New | Mode::Auto) {
            check_own_urls(self.calls.config, &self.found.bootstrap).await?;
        }
        if mode == Mode::Auto && self.found.bootstrap.initial_snapshot.is_none() {
            let place = self.place.clone();
            if let Err(reason) = blocking(move || recover::refuse_signs_of_data(&place)).await? {
                // `recover::open` refuses this node later, if it tries to create its member.
                tracing::warn!(%reason, "this server can join a running cluster, but takes no part in creating one");
                self.has_signs_of_data = true;
            }
        }
        self.identify_snapshot().await?;
        self.find_member_in_volume().await?;
        if mode != Mode::New {
            let place = self.place.clone();
            blocking(move || recover::check_writable(&place)).await??;
        }
        Ok(())
    }

    /// Updates `member_in_volume`.
    async fn find_member_in_volume(&mut self) -> Result<(), StartError> {
        let Found { flags, bootstrap, directory, .. } = &self.found;
        let would_be_empty =
            matches!(directory, Directory::Empty) && bootstrap.initial_snapshot.is_none();
        if flags.mode == Mode::Auto
            && would_be_empty
            && let DataLocation::Disk { data_dir, .. } = self.place.clone()
        {
            let find = move || {
                leftovers::member_beside(&data_dir)
                    .or_else(|| leftovers::restored_beside(&data_dir))
            };
            self.member_in_volume = blocking(find).await?;
        }
        Ok(())
    }

    fn error_for_unused(&self, member_dir: &Path) -> OpenError {
        OpenError::CorrectFlags(format!(
            "cannot create an empty cluster: {} has no data, but {} beside it has. Move that directory into \
             --data-dir, or correct --data-dir. If you do not need its data, move it elsewhere",
            self.calls.config.data_dir.display(),
            member_dir.display()
        ))
    }

    /// Reads which data `--initial-snapshot` has now, if the other nodes compare it.
    async fn identify_snapshot(&mut self) -> Result<(), StartError> {
        let Found { flags, bootstrap, .. } = &mut self.found;
        if flags.mode == Mode::Auto
            && bootstrap.initial_snapshot.is_some()
            && let Some(founder) = &mut flags.founder
        {
            let bootstrap = bootstrap.clone();
            founder.snapshot_id = blocking(move || bootstrap.initial_snapshot_id()).await?;
        }
        Ok(())
    }

    /// Sets what the peer port answers.
    fn update_answer(&self) {
        let Found { flags, directory, .. } = &self.found;
        let mut answer = Answer { cluster: flags.answer(directory), ..Answer::default() };
        match directory {
            Directory::Member(own) => answer.directories = own.cluster.directories.advertised_ids(),
            // This says that the node only joins. The others then create no cluster.
            Directory::Empty if self.has_signs_of_data || self.member_in_volume.is_some() => {
                answer.cluster.cluster_id = 0;
            }
            Directory::Empty => {}
        }
        self.node.set_answer(answer);
    }

    /// Returns `None` if a node with `auto` should ask all others again.
    async fn join(&mut self, target: Target) -> Result<Option<Added>, StartError> {
        let is_auto = self.found.flags.mode == Mode::Auto;
        if is_auto {
            tracing::info!(
                "joining the cluster of the other servers, because this one has no data"
            );
        }
        set_aside(self.calls.config).await?;
        let silence_max = if is_auto { JOIN_SILENCE_MAX } else { SILENCE_MAX };
        match be_added(self.calls, &target, &self.node, &self.peer_urls, silence_max).await {
            Ok(added) => Ok(Some(added)),
            Err(NotAdded::Stalled(reason)) if is_auto => {
                tracing::warn!("cannot join the cluster yet: {reason}");
                Ok(None)
            }
            Err(refused) => Err(refused.into()),
        }
    }

    /// Closes the files of the member. The join moves them aside.
    async fn discard(&mut self) -> Result<(), StartError> {
        let recovery = self.found.recovery.take();
        blocking(move || drop(recovery)).await?;
        self.found.directory = Directory::Empty;
        self.check_empty_node().await?;
        self.update_answer();
        Ok(())
    }

    fn log_creation(&self, answers: &Answers) {
        let Found { flags, .. } = &self.found;
        if flags.mode == Mode::Auto {
            tracing::info!(
                "creating this member of a new cluster, because no other server has run with it"
            );
        }
        let own_id = flags.founder.must("a new member is listed").identity.cluster_id;
        let mut members = answers.received.iter().filter(|answer| !answer.is_empty());
        if let Some(other) = members.find(|of| of.cluster.cluster_id != own_id) {
            tracing::warn!(
                local_cluster_id = format!("{own_id:x}"),
                peer_cluster_id = format!("{:x}", other.cluster.cluster_id),
                "a peer belongs to another cluster: --initial-cluster and --initial-cluster-token \
                 must be the same on all members. Correct them where they are wrong, and move that \
                 member's new data directory aside"
            );
        }
    }

    fn warn_if_alone(&self, answers: &Answers) {
        let Found { flags, directory: Directory::Member(own), .. } = &self.found else { return };
        let nobody_runs = !flags.others.is_empty() && answers.received.iter().all(Answer::is_empty);
        if flags.mode == Mode::Join && own.cluster.members.len() == 1 && nobody_runs {
            tracing::warn!(
                "no member answers at the URLs of --join, so this member serves its own data as a cluster of one. If \
                 those members have the data that you need, stop this one, and start them first"
            );
        }
    }

    fn warn_if_force_is_ignored(&self) {
        if self.found.flags.is_forced {
            tracing::warn!(
                "ignored --force-new-cluster: the last start had it too, and another member is running, which may have \
                 later writes. Remove the flag. To continue with this member alone, first stop all other members"
            );
        }
    }

    fn log_wait(&self, objections: &[(String, Objection)], round: &Round) {
        for (peer, objection) in objections {
            let error = round.errors.get(peer).map(|errors| errors.join("; "));
            match &self.found.directory {
                Directory::Empty => {
                    tracing::warn!(
                        peer,
                        error,
                        "waiting to create or join the cluster: {peer} {objection}"
                    );
                }
                Directory::Member(_)
                    if matches!(
                        objection,
                        Objection::EmptyStore | Objection::MayHaveLaterWrites
                    ) =>
                {
                    tracing::warn!(
                        peer,
                        error,
                        "waiting to serve this member's data: {peer} {objection}"
                    );
                }
                Directory::Member(_) => tracing::warn!(
                    peer,
                    error,
                    "waiting to serve the restored data: {peer} {objection}. If that server is gone for good, {FORCE_WITH_AUTO}"
                ),
            }
        }
    }
}

/// Checks that `--initial-cluster` and `--initial-advertise-peer-urls` agree on this member's URLs.
/// This must happen before either is saved in the data directory.
async fn check_own_urls(config: &Config, bootstrap: &Bootstrap) -> Result<(), StartError> {
    let this = bootstrap.initial_cluster.iter().find(|(name, _)| *name == config.name);
    // If `--initial-cluster` does not have this member, creating the member fails later.
    let Some((name, in_cluster)) = this else { return Ok(()) };
    if !config.in_memory && config.member_dir().exists() {
        // The member lost the files that show that it is not new. Its log has its URLs.
        return Ok(());
    }
    let advertised = config.initial_advertise_peer_urls.iter().map(|url| url.as_str().to_owned());
    let advertised: Vec<_> = advertised.collect();
    own_urls::check(name, in_cluster, &advertised, join::resolve).await
}
