//! The phase "carry it out" of a start: carries out the plan in the data directory.

use kvorum_member::engine::Limits;
use kvorum_member::log_event::STEP;
use kvorum_member::peer::directories::Directories;
use kvorum_member::peer::proofs::Proofs;
use kvorum_member::runtime::fatal::Fatal;
use kvorum_member::snapshot::transfer::RESUME_MAX;
use kvorum_member::startup::decision::OwnCluster;
use kvorum_member::startup::force_marker;
use kvorum_member::startup::preview::Preview;
use kvorum_member::startup::recover::{self, DataLocation, Recovery};
use kvorum_member::startup::stage::RESTORED;

use super::directory::age;
use super::plan::Plan;
use super::warnings::warn_of_flags;
use crate::config::{Config, Url};
use crate::server::StartError;
use crate::server::blocking::blocking;
use crate::server::first_start::PeerListeners;
use crate::server::member::settings::random;
use crate::server::member::{Data, Prepared};
use crate::server::sockets::own_peer_urls;

/// Creates or forces the member, if that is the plan, and opens its other files.
pub(super) async fn carry_out(
    config: &Config,
    prepared: &Prepared,
    plan: Plan,
    listeners: &mut PeerListeners<'_>,
) -> Result<Data, StartError> {
    let place = prepared.place.clone();
    let is_forced = matches!(plan, Plan::Force(_));
    let mut snapshot_id = None;
    let mut recovery = match plan {
        Plan::Create(mut bootstrap) => {
            listeners.bind()?;
            if bootstrap.initial_cluster.len() == 1 {
                bootstrap.own_peer_urls = own_peer_urls(config, listeners.bound());
            }
            if !bootstrap.joins && bootstrap.initial_snapshot.is_some() {
                let bootstrap = bootstrap.clone();
                snapshot_id = blocking(move || bootstrap.initial_snapshot_id()).await?;
            }
            blocking(move || recover::open(&place, &bootstrap)).await??
        }
        Plan::Restart(recovery) => {
            let has_force_flag = config.force_new_cluster;
            blocking(move || recover::restart(&place, recovery, has_force_flag)).await??
        }
        Plan::Force(recovery) => blocking(move || recover::force(&place, recovery)).await??,
    };
    warn_of_flags(config, &recovery.state, recovery.is_new);
    set_timing(config, &prepared.limits, &mut recovery)?;
    log_start(config, &prepared.limits, &recovery);

    let (member_id, is_new) = (recovery.identity.member_id, recovery.is_new);
    let (age, random) = (age(config, &recovery), random()?);
    let fsync = matches!(prepared.place, DataLocation::Disk { fsync: true, .. });
    let member_dir = prepared.place.member_dir();
    let open_files = move || {
        let dir = member_dir.as_deref();
        (Directories::open(dir, fsync, member_id, age, random), Proofs::open(dir, is_new))
    };
    let (directories, proofs) = blocking(open_files).await?;
    if recovery.state.applied() == RESTORED {
        // At this index, the rolling hash covers exactly the restored data.
        let stored = directories.set_snapshot(recovery.state.rolling_hash()).await;
        stored.map_err(|error| Fatal::new(error.to_string()))?;
    }
    if is_forced {
        directories.force().await.map_err(|error| Fatal::new(error.to_string()))?;
    }
    // This comes last, so that a forced start that is interrupted can be repeated as the first one.
    let place = prepared.place.clone();
    let urls = || config.initial_advertise_peer_urls.iter().map(Url::to_string).collect();
    let forced_with_urls = config.force_new_cluster.then(urls);
    blocking(move || force_marker::write(&place, forced_with_urls)).await??;
    let known = directories.known().clone();
    let cluster = OwnCluster::new(recovery.identity, &Preview::of_tail(&recovery), known);
    Ok(Data { recovery, cluster, directories, proofs, snapshot_id })
}

fn set_timing(config: &Config, limits: &Limits, recovery: &mut Recovery) -> Result<(), StartError> {
    let start = &mut recovery.start;
    start.election_ticks = limits.election_ticks() as usize;
    start.pre_vote = config.pre_vote;
    start.seed = random()?;
    start.catch_up_entries = config.snapshot_catchup();
    start.resume_ticks = u64::from(limits.ticks(RESUME_MAX));
    Ok(())
}

fn log_start(config: &Config, limits: &Limits, recovery: &Recovery) {
    let Recovery { state, start, identity, is_new, .. } = recovery;
    tracing::info!(name: STEP,
        member_id = format!("{:x}", identity.member_id),
        cluster_id = format!("{:x}", identity.cluster_id),
        name = config.name,
        data_dir = %config.data_dir.display(),
        is_new,
        applied_index = state.applied().index,
        log_start = start.start.index,
        log_entries = start.last_entry().index - start.start.index,
        revision = state.store().revision(),
        heartbeat_interval = ?limits.heartbeat,
        election_timeout = ?limits.election_timeout,
        snapshot_count = config.snapshot_entries(),
        snapshot_catchup_entries = config.snapshot_catchup(),
        quota_backend_bytes = limits.quota_bytes,
        "starting a member"
    );
}
