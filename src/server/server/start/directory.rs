//! The phase "read the directory" of a start: reads the flags that describe the cluster, and the data directory.

use kvorum_member::log::{BOOTSTRAP, HardState};
use kvorum_member::peer::directories::{Age, Directories, Usage};
use kvorum_member::raft::{Start, last_removal};
use kvorum_member::startup::decision::{Directory, Flags, Mode, OwnCluster, OwnMember};
use kvorum_member::startup::error::OpenError;
use kvorum_member::startup::force_marker;
use kvorum_member::startup::preview::Preview;
use kvorum_member::startup::recover::{self, Bootstrap, DataLocation, Recovery};
use kvorum_member::startup::stage::RESTORED;

use crate::config::{ClusterState, Config, Url};
use crate::server::blocking::blocking;
use crate::server::discovery::registry::Registry;
#[cfg(feature = "discovery")]
use crate::server::discovery::srv;
use crate::server::first_start::PeerListeners;
use crate::server::member::Prepared;
use crate::server::member::settings::{bootstrap, random};
use crate::server::sockets::peer_timeouts;
use crate::server::{StartError, repair};

/// What a start knows before it asks the other nodes.
pub(super) struct Found {
    pub(super) flags: Flags,
    /// The flags for creating a member, with the results of discovery.
    pub(super) bootstrap: Bootstrap,
    pub(super) directory: Directory,
    /// The data of the member in the directory.
    pub(super) recovery: Option<Recovery>,
}

/// Opens the member in the data directory, if there is one. This can import or repair it, but creates none.
pub(super) async fn read(
    config: &Config,
    prepared: &Prepared,
    listeners: &mut PeerListeners<'_>,
) -> Result<Found, StartError> {
    let mut bootstrap = bootstrap(config);
    if prepared.is_new {
        discover(config, &mut bootstrap).await?;
    } else if has_discovery(config) {
        tracing::info!(
            "ignored the --discovery-* flags, because the cluster is already initialized"
        );
    }
    let flags = flags(config, &bootstrap);

    let place = prepared.place.clone();
    let is_imported =
        !prepared.is_new && blocking(move || recover::is_first_start(&place)).await??;
    if is_imported {
        // An import must not happen if the start then fails because of a port.
        listeners.bind()?;
    }
    let mut for_opening = bootstrap.clone();
    if flags.mode == Mode::Join {
        // The repair of a damaged checkpoint asks these members. Their names are unknown, so the URLs serve as names.
        let others = flags.others.iter().map(|node| (node.urls.concat(), node.urls.clone()));
        for_opening.initial_cluster.extend(others);
    }
    let (place, timeouts) = (prepared.place.clone(), peer_timeouts(config));
    // A member that continues without its peers must not get their data.
    let may_repair = !flags.is_forced;
    let recovery =
        repair::open(place, for_opening, may_repair, &prepared.connector, timeouts, listeners)
            .await?;

    let Some(recovery) = recovery else {
        return Ok(Found { flags, bootstrap, directory: Directory::Empty, recovery: None });
    };
    let (place, is_forced) = (prepared.place.clone(), flags.is_forced);
    let (age, random) = (age(config, &recovery), random()?);
    let read = move || (own_member(&place, &recovery, is_forced, age, random), recovery);
    let (own, recovery) = blocking(read).await?;
    Ok(Found { flags, bootstrap, directory: Directory::Member(own?), recovery: Some(recovery) })
}

/// What the decision needs to know about the member in the directory. Blocks.
fn own_member(
    place: &DataLocation,
    recovery: &Recovery,
    is_forced: bool,
    age: Age,
    random: u64,
) -> Result<OwnMember, OpenError> {
    let Recovery { state, start, identity, .. } = recovery;
    // A forced member must know of each peer that it would remove. Another one need not read a long log twice.
    let preview =
        if is_forced { Preview::of_whole_log(recovery)? } else { Preview::of_tail(recovery) };
    let directories =
        Directories::peek(place.member_dir().as_deref(), identity.member_id, age, random);
    Ok(OwnMember {
        cluster: OwnCluster::new(*identity, &preview, directories),
        committed_members: state.members().records(),
        applied_index: state.applied().index,
        begins_with_restore: start.start == RESTORED,
        has_run: age == Age::Written,
        last_removed: last_removal(&start.entries).map(|removal| removal.member),
        forced_with_urls: force_marker::read(place)?,
    })
}

fn flags(config: &Config, bootstrap: &Bootstrap) -> Flags {
    let mode = match config.initial_cluster_state {
        _ if !config.join.is_empty() => Mode::Join,
        ClusterState::Auto if config.initial_cluster.len() > 1 => Mode::Auto,
        ClusterState::Auto | ClusterState::New => Mode::New,
        ClusterState::Existing => Mode::Existing,
    };
    let texts = |urls: &[Url]| Vec::from_iter(urls.iter().map(Url::to_string));
    let own_urls = texts(&config.initial_advertise_peer_urls);
    let mut flags = if mode == Mode::Join {
        Flags::joining(bootstrap, own_urls, &texts(&config.join))
    } else {
        let mut flags = Flags::new(mode, bootstrap);
        flags.own.urls = own_urls;
        flags
    };
    flags.has_wal_dir = config.wal_dir.is_some();
    flags.has_discovery = has_discovery(config);
    flags.default_urls = texts(&Config::default().initial_advertise_peer_urls);
    flags
}

fn has_discovery(config: &Config) -> bool {
    !config.discovery_srv.is_empty() || !config.discovery_endpoints.is_empty()
}

/// Whether the member has run with its directory.
pub(super) fn age(config: &Config, recovery: &Recovery) -> Age {
    let Start { start, hard_state, unread, entries, .. } = &recovery.start;
    let has_entries = start.index > RESTORED.index || !unread.is_empty() || !entries.is_empty();
    // All members on port 0 have the same IDs, and can get the port that a member of another cluster had.
    let has_address = config.listen_peer_urls.iter().any(|url| url.port() != Some(0));
    let usage =
        Usage::first(&recovery.state.members().records(), *start == BOOTSTRAP && has_address);
    if recovery.is_new {
        Age::New(usage)
    } else if has_entries || *hard_state != HardState::of_start(*start) {
        Age::Written
    } else {
        Age::Unwritten(usage)
    }
}

/// Gets the members of the cluster from DNS or from a discovery service, if the flags say so.
async fn discover(config: &Config, bootstrap: &mut Bootstrap) -> Result<(), StartError> {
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
