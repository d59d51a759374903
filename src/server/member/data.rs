//! Opens the member's data or creates it, and warns about flags that differ from the data.
//!
//! A new or joining member asks DNS or a discovery service who its peers are, if the flags say so,
//! and then its peers for the member list. Only then is anything written.

use std::collections::BTreeSet;
use std::path::Path;

use super::settings::random;
use crate::config::{ClusterState, Config, Url};
use crate::engine::Limits;
use crate::log::{BOOTSTRAP, HardState};
use crate::pb::kvorumpb::MemberRecord;
use crate::peer::Connector;
use crate::peer::directories::{Age, Directories, Usage};
use crate::raft::Start;
use crate::runtime::fatal::Fatal;
use crate::server::blocking::blocking;
use crate::server::discovery::registry::Registry;
#[cfg(feature = "discovery")]
use crate::server::discovery::srv;
use crate::server::first_start::PeerListeners;
use crate::server::join::{
    Added, Calls, DataOrigin, EmptyNode, SILENCE_MAX, be_added, create_or_join, set_aside,
    was_removed,
};
use crate::server::sockets::{advertised_peer_urls, own_peer_urls, peer_timeouts};
use crate::server::{StartError, discovery, own_urls, repair};
use crate::snapshot::transfer::RESUME_MAX;
use crate::startup::auto::Founder;
use crate::startup::error::OpenError;
use crate::startup::join;
use crate::startup::recover::{self, Bootstrap, Place, Recovery};
use crate::startup::stage::RESTORED;
use crate::state::StateMachine;
use crate::state::members::Members;
use crate::state::reconfig::join::is_joining;
use crate::version::ETCD_STORAGE_VERSION;

/// What is in the data directory before the start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Found {
    /// See [`recover::is_new`].
    pub(super) is_new: bool,
    /// See [`recover::is_first_start`].
    is_first_start: bool,
}

/// Looks whether there is data. Changes nothing.
pub(super) async fn look(place: &Place) -> Result<Found, StartError> {
    let place = place.clone();
    let look = move || {
        let is_new = recover::is_new(&place)?;
        Ok(Found { is_new, is_first_start: recover::is_first_start(&place)? })
    };
    blocking(look).await?.map_err(StartError::Open)
}

/// Recovers the member from disk or creates a new one, and sets raft's timing.
pub(super) async fn open(
    config: &Config,
    place: Place,
    found: Found,
    limits: &Limits,
    connector: &Connector,
    listeners: &mut PeerListeners<'_>,
) -> Result<Recovery, StartError> {
    let calls = Calls { config, connector };
    let mut recovery = if !config.join.is_empty() {
        open_or_join(calls, place, listeners).await?
    } else if config.initial_cluster_state == ClusterState::Auto && config.initial_cluster.len() > 1
    {
        open_create_or_join(calls, place, listeners).await?
    } else {
        open_by_flags(config, place, found, connector, listeners).await?
    };
    let Recovery { state, start, identity, is_new, .. } = &mut recovery;
    warn_of_flags(config, state, *is_new);
    start.election_ticks = limits.election_ticks() as usize;
    start.pre_vote = config.pre_vote;
    start.seed = random()?;
    start.catch_up_entries = config.snapshot_catchup();
    start.resume_ticks = u64::from(limits.ticks(RESUME_MAX));
    tracing::info!(
        member_id = format!("{:x}", identity.member_id),
        cluster_id = format!("{:x}", identity.cluster_id),
        name = config.name,
        data_dir = %config.data_dir.display(),
        is_new,
        applied_index = state.applied().index,
        log_start = start.start.index,
        log_entries = start.before_entries().index - start.start.index + start.entries.len() as u64,
        revision = state.store().revision(),
        heartbeat_interval = ?limits.heartbeat,
        election_timeout = ?limits.election_timeout,
        snapshot_count = config.snapshot_entries(),
        snapshot_catchup_entries = config.snapshot_catchup(),
        quota_backend_bytes = limits.quota_bytes,
        "starting a member"
    );
    Ok(recovery)
}

/// For a member whose cluster is described by `--initial-cluster` or by discovery.
async fn open_by_flags(
    config: &Config,
    place: Place,
    found: Found,
    connector: &Connector,
    listeners: &mut PeerListeners<'_>,
) -> Result<Recovery, StartError> {
    let mut bootstrap = bootstrap(config);
    let Found { is_new, is_first_start } = found;
    if is_new {
        find_cluster(config, &mut bootstrap).await?;
    } else if !config.discovery_srv.is_empty() || !config.discovery_endpoints.is_empty() {
        tracing::info!(
            "ignored the --discovery-* flags, because the cluster is already initialized"
        );
    }
    let urls = bootstrap.other_peer_urls();
    if is_new && !bootstrap.joins {
        check_own_urls(config, &bootstrap).await?;
        let question = discovery::peers::when_new(&urls, &**connector);
        bootstrap.running = listeners.refuse_during(question).await?;
    }
    if is_first_start && !(is_new && bootstrap.joins) {
        listeners.bind()?;
        if bootstrap.initial_cluster.len() == 1 {
            bootstrap.own_peer_urls = own_peer_urls(config, listeners.bound());
        }
    }
    let timeouts = peer_timeouts(config);
    match repair::open(place.clone(), bootstrap.clone(), connector, timeouts, listeners).await {
        // The member is new and joins a cluster. `NoPeerAnswered` excludes a member that only lost
        // the files that show that it is not new.
        Err(StartError::Open(OpenError::NoPeerAnswered)) => {
            bootstrap.running =
                Some(discovery::peers::when_joining(&urls, &**connector, timeouts).await?);
            listeners.bind()?;
            repair::open(place, bootstrap, connector, timeouts, listeners).await
        }
        opened => opened,
    }
}

/// For a member with `--join`.
async fn open_or_join(
    calls: Calls<'_>,
    place: Place,
    listeners: &mut PeerListeners<'_>,
) -> Result<Recovery, StartError> {
    if let Some(recovery) = open_returning(calls, &place, listeners).await? {
        return Ok(recovery);
    }
    let peer_urls = prepare_join(calls.config, &place, listeners).await?;
    set_aside(calls.config).await?;
    let (node, urls) = (EmptyNode::new(None)?, calls.others());
    let added = be_added(calls, &urls, &node, &peer_urls, SILENCE_MAX);
    let added = listeners.serve_during(node.router(), added).await?;
    open_added(calls, place, added, listeners).await
}

/// For a member with `--initial-cluster-state=auto`.
async fn open_create_or_join(
    calls: Calls<'_>,
    place: Place,
    listeners: &mut PeerListeners<'_>,
) -> Result<Recovery, StartError> {
    if let Some(recovery) = open_returning(calls, &place, listeners).await? {
        return Ok(recovery);
    }
    let Calls { config, connector } = calls;
    let bootstrap = bootstrap(config);
    check_own_urls(config, &bootstrap).await?;
    let founder = founder(&bootstrap)?;
    let signs = {
        let place = place.clone();
        blocking(move || recover::refuse_signs_of_data(&place)).await?
    };
    // A node with signs of data may join. It does not say that it is empty, so the others create nothing. It is itself
    // refused when it would create its member.
    let says_empty = signs.is_ok() || bootstrap.initial_snapshot.is_some();
    if !says_empty && let Err(reason) = &signs {
        tracing::warn!(%reason, "this node can join a running cluster, but takes no part in creating one");
    }
    let node = EmptyNode::new(says_empty.then(|| founder.answer()))?;
    let peer_urls = prepare_join(config, &place, listeners).await?;
    let origin = create_or_join(calls, founder, &node, &peer_urls);
    match listeners.serve_during(node.router(), origin).await? {
        DataOrigin::Create => {
            repair::open(place, bootstrap, connector, peer_timeouts(config), listeners).await
        }
        DataOrigin::Joined(added) => open_added(calls, place, added, listeners).await,
    }
}

/// The member that this node has in a new cluster.
fn founder(bootstrap: &Bootstrap) -> Result<Founder, OpenError> {
    let first = recover::first_state(bootstrap, Path::new(""))?;
    let start = if bootstrap.initial_snapshot.is_some() { RESTORED } else { BOOTSTRAP };
    Ok(Founder { identity: recover::identity(&first), first_index: start.index })
}

/// Opens the data of a node that adds itself to its cluster. Returns `None` if there is none, or only that of an
/// interrupted join whose learner was removed.
async fn open_returning(
    calls: Calls<'_>,
    place: &Place,
    listeners: &mut PeerListeners<'_>,
) -> Result<Option<Recovery>, StartError> {
    let Calls { config, connector } = calls;
    // With `joins` and without a member list, an empty directory stays empty, and gives `NoPeerAnswered`.
    let mut bootstrap = Bootstrap { joins: true, ..bootstrap(config) };
    // The repair of a damaged checkpoint asks these members.
    let others = calls.others().into_iter().map(|url| (url.to_string(), vec![url.to_string()]));
    bootstrap.initial_cluster.extend(others);
    let opened =
        repair::open(place.clone(), bootstrap, connector, peer_timeouts(config), listeners);
    let recovery = match opened.await {
        Err(StartError::Open(OpenError::NoPeerAnswered)) => return Ok(None),
        opened => opened?,
    };
    let id = recovery.identity.member_id;
    let is_interrupted = recovery.state.members().get(id).is_some_and(is_joining);
    // A separate log cannot be moved in the same step, and a forced member must keep its data.
    let may_move = config.wal_dir.is_none() && !config.force_new_cluster;
    if is_interrupted && may_move && was_removed(calls, id).await {
        blocking(move || drop(recovery)).await?;
        return Ok(None);
    }
    Ok(Some(recovery))
}

/// Does what can fail on this machine, so that such a node changes nothing in the cluster. Returns its peer URLs.
async fn prepare_join(
    config: &Config,
    place: &Place,
    listeners: &mut PeerListeners<'_>,
) -> Result<Vec<String>, StartError> {
    let place = place.clone();
    blocking(move || recover::check_writable(&place)).await??;
    listeners.bind()?;
    Ok(advertised_peer_urls(config, listeners.bound()))
}

/// Creates the data of the learner that the cluster has added.
async fn open_added(
    Calls { config, connector }: Calls<'_>,
    place: Place,
    Added { id, cluster }: Added,
    listeners: &mut PeerListeners<'_>,
) -> Result<Recovery, StartError> {
    let bootstrap = bootstrap(config).as_added(id, cluster);
    repair::open(place, bootstrap, connector, peer_timeouts(config), listeners).await
}

/// Reads the IDs of the members' data directories, or gives an ID to a new or restored directory.
pub(super) async fn directories(
    config: &Config,
    place: &Place,
    state: &StateMachine,
    is_new: bool,
    log: &Start,
) -> Result<Directories, StartError> {
    let Start { start, hard_state, unread, entries, .. } = log;
    let has_entries = start.index > RESTORED.index || !unread.is_empty() || !entries.is_empty();
    let (member_id, members) = (state.member_id(), state.members().records());
    // All members on port 0 have the same IDs, and can get the port that a member of another cluster had.
    let has_address = config.listen_peer_urls.iter().any(|url| url.port() != Some(0));
    let usage = Usage::first(&members, *start == BOOTSTRAP && has_address);
    let age = if is_new {
        Age::New(usage)
    } else if has_entries || *hard_state != HardState::of_start(*start) {
        Age::Written
    } else {
        Age::Unwritten(usage)
    };
    let fsync = matches!(place, Place::Disk { fsync: true, .. });
    let (dir, random) = (place.member_dir(), random()?);
    let open = move || Directories::open(dir.as_deref(), fsync, member_id, age, random);
    let known = blocking(open).await?;
    if config.force_new_cluster && !is_new {
        known.force().await.map_err(|error| Fatal::new(error.to_string()))?;
    }
    Ok(known)
}

/// Gets the members of the cluster from DNS or from a discovery service, if the flags say so.
async fn find_cluster(config: &Config, bootstrap: &mut Bootstrap) -> Result<(), StartError> {
    if !config.discovery_endpoints.is_empty() {
        bootstrap.initial_cluster = Registry::of(config)?.join().await?;
        bootstrap.cluster_token = config.discovery_token.clone();
    }
    #[cfg(feature = "discovery")]
    if config.discovery_endpoints.is_empty() && !config.discovery_srv.is_empty() {
        bootstrap.initial_cluster = srv::find(config).await?;
        bootstrap.unnamed = true;
    }
    Ok(())
}

/// Warns about flags that do not have the effect that the operator may expect.
fn warn_of_flags(config: &Config, state: &StateMachine, is_new: bool) {
    // Only a joining member starts without the first entry.
    let joins = state.applied().index == 0;
    if config.initial_snapshot.is_some() && (joins || !is_new) {
        tracing::warn!(
            data_dir = %config.data_dir.display(),
            "ignored --initial-snapshot, because this member has data or joins a cluster. To start from \
             the file, use a new --data-dir and --initial-cluster-state=new"
        );
    }
    if is_new && !joins && config.force_new_cluster && config.initial_snapshot.is_none() {
        tracing::warn!(
            data_dir = %config.data_dir.display(),
            "--force-new-cluster creates an empty cluster because the data directory has no data. \
             If you expected data, check --data-dir"
        );
    }
    let members = state.members();
    if !is_new {
        warn_of_other_cluster(config, members);
    }
    let has_others = (joins || !is_new) && members.records().len() > 1;
    let Some(member) = members.get(state.member_id()).filter(|_| has_others) else { return };
    let advertised: BTreeSet<&str> =
        config.initial_advertise_peer_urls.iter().map(|url| url.as_str()).collect();
    let known: BTreeSet<&str> = member.peer_urls.iter().map(String::as_str).collect();
    if known != advertised && config.join.is_empty() {
        let command = format!("etcdctl member update {:x} --peer-urls=…", member.id);
        tracing::warn!(
            ?known,
            ?advertised,
            "ignored --initial-advertise-peer-urls: the other members use the peer URLs that are \
             stored in the cluster. If this member's address has changed, run: {command}. If the cluster has \
             no majority without this member, first let it listen at the stored URLs, or start another \
             member once with --force-new-cluster and add this one again"
        );
    }
}

/// Warns if `--initial-cluster` describes another cluster than the one in the data directory. The
/// flag only matters at the first start, and it need not match the current members: there is no
/// warning if the flag has not changed since the first start, or if members were added or removed
/// since.
fn warn_of_other_cluster(config: &Config, members: &Members) {
    // The default value of `--initial-cluster`.
    let own_urls: BTreeSet<&Url> = config.initial_advertise_peer_urls.iter().collect();
    if let [(name, urls)] = config.initial_cluster.iter().collect::<Vec<_>>()[..]
        && *name == config.name
        && urls.iter().collect::<BTreeSet<_>>() == own_urls
    {
        return;
    }
    let told: Vec<(String, Vec<String>)> = bootstrap(config).initial_cluster;
    let founded = Members::bootstrap(&told, &config.initial_cluster_token);
    let records = members.records();
    // For a member that joined, `--initial-cluster` may have other host names for the same
    // addresses.
    let joined = config.initial_cluster_state != ClusterState::New;
    let is_known = |told: &MemberRecord| {
        let is_same = |known: &MemberRecord| {
            let has = |url: &String| known.peer_urls.contains(url);
            joined && known.name == told.name || told.peer_urls.iter().any(has)
        };
        records.iter().any(is_same)
    };
    if founded.cluster_id() == members.cluster_id()
        || !members.removed().is_empty()
        || founded.records().iter().all(is_known)
    {
        return;
    }
    let text = |members: &[MemberRecord]| {
        let urls = members.iter().flat_map(|member| {
            member.peer_urls.iter().map(move |url| format!("{}={url}", member.name))
        });
        // Sort by name, as in the flag.
        urls.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(",")
    };
    tracing::warn!(
        initial_cluster = text(&founded.records()),
        members = text(&records),
        data_dir = %config.data_dir.display(),
        "ignored --initial-cluster: it names other members than the data directory. To add a \
         member to this cluster, use `etcdctl member add`. To create a new cluster from \
         --initial-cluster, stop the server and move the data directory away"
    );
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

fn bootstrap(config: &Config) -> Bootstrap {
    let initial_cluster = config.initial_cluster.iter().map(|(name, urls)| {
        (name.clone(), urls.iter().map(|url| url.as_str().to_owned()).collect())
    });
    Bootstrap {
        initial_cluster: initial_cluster.collect(),
        unnamed: false,
        cluster_token: config.initial_cluster_token.clone(),
        own_peer_urls: Vec::new(),
        name: config.name.clone(),
        cluster_version: ETCD_STORAGE_VERSION.to_owned(),
        joins: config.initial_cluster_state == ClusterState::Existing,
        running: None,
        max_learners: config.max_learners,
        force_new_cluster: config.force_new_cluster,
        initial_snapshot: config.initial_snapshot.clone(),
        bump_revision: config.initial_snapshot_bump_revision,
        sled_limit: super::settings::sled_limit(config),
    }
}
