//! Creates the data of a new or joining member, or completes it after an interrupted start.
//!
//! Each step is durable before the next one:
//!
//! ```text
//! directories ─▶ empty log ─▶ start of the log ─▶ first checkpoint ─▶ CURRENT
//! ```
//!
//! After a crash before the last step, the log has no entries yet, and the next start continues. With
//! `--initial-snapshot`, the checkpoint comes before the start of the log, so that a start without the
//! flag can follow an interrupted copy.
//!
//! `CURRENT` is the file that names the checkpoint in use, and `generations.switch()` writes it. The *first state* has
//! the member list but no keys. The *start* of a log is the index and term before its first entry: `RESTORED` for a
//! member that is created from a snapshot file, and otherwise the applied index and term of the first state.

use std::path::{Path, PathBuf};

use super::{Bootstrap, Recovery, identity, start};
use crate::etcd_files::file::FileError;
use crate::log::{
    HardState, Identity, Log, LogError, LogId, LogStore, MemoryDisk, MemoryLog, REACHES_UNKNOWN,
    Recovered,
};
use crate::os::files;
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse};
use crate::snapshot::records;
use crate::startup::directories::MemberDirs;
use crate::startup::error::{Lost, OpenError};
use crate::startup::join;
use crate::startup::stage::{NewMember, RESTORED, Source, StageError};
use crate::state::StateMachine;
use crate::state::members::{Members, member_id};
use crate::storage::{
    DiskGenerations, Generations as _, MemoryGenerations, MemoryStorage, Storage,
};

/// The names of a new directory and of its parent are always synced: an earlier start may have
/// created them just before a power failure.
const SYNCED_DIRS_MIN: usize = 2;

impl MemberDirs<'_> {
    /// The log that an interrupted first start has left in a directory without `CURRENT`, if there is one.
    /// Refuses the files of a member that has run.
    pub(super) fn interrupted_start(
        &self,
        bootstrap: &Bootstrap,
    ) -> Result<Option<(Log, Recovered)>, OpenError> {
        let checkpoint = DiskGenerations::any(&self.member_dir)?;
        if Log::exists(&self.log_dir)? {
            return self.open_interrupted_log(checkpoint, bootstrap).map(Some);
        }
        match checkpoint {
            // The log is created first, so a checkpoint without a log cannot come from an interrupted start.
            Some(checkpoint) => Err(self.current_missing(Lost::CurrentAndMore, &checkpoint)),
            None => Ok(None),
        }
    }

    /// Creates a new or joining member. `existing_log` is the unused log of an interrupted first start, if any.
    /// `separate_log` says whether `--wal-dir` is set.
    pub(super) fn create_member(
        &self,
        existing_log: Option<(Log, Recovered)>,
        separate_log: bool,
        bootstrap: &Bootstrap,
    ) -> Result<Recovery, OpenError> {
        let mut state = first_state(bootstrap)?;
        let snapshot = initial_snapshot(bootstrap)?;
        if !bootstrap.joins && snapshot.is_none() {
            // This member would serve an empty store, which is wrong if leftover or misplaced files suggest data.
            self.refuse_signs_of_data()?;
        }
        let log_start = if snapshot.is_some() { RESTORED } else { state.applied() };
        self.create_directories(separate_log)?;
        let identity = identity(&state);
        let (mut log, mut recovered) = match existing_log {
            Some(existing_log) => existing_log,
            // This call creates the log. The 0 means that it is not required to contain any entry.
            None => Log::open(self.log_options(identity, 0))?,
        };
        // The interrupted start may have had other flags. For example, `--initial-snapshot` gives a later log start.
        let starts_later = recovered.start.index > log_start.index;
        if recovered.identity != identity || starts_later {
            return Err(OpenError::CorrectFlags(format!(
                "the data directory {} was created for another member or cluster, and has no data: set \
                 --name, --initial-cluster, --initial-cluster-state and --initial-cluster-token as \
                 they were, or move the directory aside",
                self.data_dir.display()
            )));
        }
        // The size of the data decides whether the checkpoint keeps key versions in sled or in a separate file.
        let limit = bootstrap.sled_limit.on_disk(Some(&self.member_dir));
        let layout = limit.layout_for(snapshot.as_ref().map_or(0, Source::counted_bytes));
        if let Some(snapshot) = snapshot {
            let (mut generations, mut storage) =
                DiskGenerations::begin_first(&self.member_dir, layout)?;
            fill_from_snapshot(&snapshot, bootstrap.bump_revision, &state, &mut storage)?;
            set_log_start(&mut log, &mut recovered, log_start)?;
            generations.switch()?;
            // The snapshot's data is only in the checkpoint. Close everything, and open the member as after a restart.
            drop((log, storage, generations));
            return Ok(Recovery { is_new: true, ..self.recover(bootstrap)? });
        }
        set_log_start(&mut log, &mut recovered, log_start)?;
        let (mut generations, mut storage) =
            DiskGenerations::begin_first(&self.member_dir, layout)?;
        // A sync takes tens of milliseconds on macOS, and tests create many members.
        storage.skips_next_sync = !self.fsync;
        generations.skips_next_sync = !self.fsync;
        // The delta of the first state is all of it: the applied index, the IDs and the member list.
        records::fill(&mut storage, &state.take_delta())?;
        generations.switch()?;
        // The interrupted start of an earlier kvorum may have left a segment with the old extension, `.log`.
        log.rename_old_segments()?;
        Ok(Recovery {
            start: start(&state, recovered),
            state,
            log: Box::new(log),
            storage: Box::new(storage),
            generations: Box::new(generations),
            identity,
            is_new: true,
        })
    }

    /// Creates the member directory, and `--wal-dir` if `separate_log` is set.
    fn create_directories(&self, separate_log: bool) -> Result<(), OpenError> {
        let create_dir = |dir: &Path, flag| {
            let created = files::create_directory_durably(dir, self.fsync, SYNCED_DIRS_MIN);
            created.map_err(|error| OpenError::Directory { path: dir.to_owned(), flag, error })
        };
        create_dir(&self.member_dir, "data-dir")?;
        if separate_log {
            create_dir(&self.log_dir, "wal-dir")?;
        }
        if self.fsync {
            // Auto TLS, or a start that was killed, may have created more directories without a sync.
            files::sync_ancestors(self.data_dir);
            if separate_log {
                files::sync_ancestors(&self.log_dir);
            }
        }
        Ok(())
    }

    /// Opens the log of a member whose creation was interrupted. Refuses a log with entries or a
    /// vote, because that member has run before.
    fn open_interrupted_log(
        &self,
        checkpoint: Option<PathBuf>,
        bootstrap: &Bootstrap,
    ) -> Result<(Log, Recovered), OpenError> {
        // If there is a checkpoint, a record that looks torn may have been acknowledged.
        // `REACHES_UNKNOWN` reports such a record as damage, whereas 0 lets the log truncate it.
        let reaches = if checkpoint.is_some() { REACHES_UNKNOWN } else { 0 };
        // The default identity is not used, because an existing log keeps its own.
        let opened = Log::open_unread(self.log_options(Identity::default(), reaches));
        let has_snapshot = bootstrap.initial_snapshot.is_some();
        match (checkpoint, opened) {
            // A start from `--initial-snapshot` was interrupted just before it wrote `CURRENT`.
            (_, Ok(opened)) if has_snapshot && opened.1.is_empty_at(RESTORED) => Ok(opened),
            // In the next three cases the member has run, or may have, so `CURRENT` counts as lost.
            (Some(checkpoint), Err(LogError::Damaged { .. })) => {
                Err(self.current_missing(Lost::Current, &checkpoint))
            }
            (Some(checkpoint), Ok((_, log))) if log.was_written_to() => {
                Err(self.current_missing(Lost::Current, &checkpoint))
            }
            (None, Ok((_, log))) if log.was_written_to() => {
                Err(self.current_missing(Lost::CurrentAndMore, &self.log_dir))
            }
            (_, opened) => Ok(opened?),
        }
    }

    /// The error for a missing `CURRENT`. `found` is the checkpoint or log that shows that a member existed.
    fn current_missing(&self, lost: Lost, found: &Path) -> OpenError {
        let current = DiskGenerations::current(&self.member_dir);
        let current = current.display();
        let found = found.display();
        let problem = format!(
            "{current} is missing, which names the database in use, although {found} exists"
        );
        OpenError::PutBack { lost, problem }
    }
}

/// Creates a new or joining member whose log and checkpoint are in memory.
pub(super) fn in_memory(bootstrap: &Bootstrap) -> Result<Recovery, OpenError> {
    let mut storage = MemoryStorage::new();
    let mut state = first_state(bootstrap)?;
    if let Some(snapshot) = initial_snapshot(bootstrap)? {
        fill_from_snapshot(&snapshot, bootstrap.bump_revision, &state, &mut storage)?;
        state = StateMachine::restore(records::recover(&storage)?);
    } else {
        records::fill(&mut storage, &state.take_delta())?;
    }
    let identity = identity(&state);
    let (mut log, mut recovered) = MemoryLog::open(&MemoryDisk::new(identity));
    set_log_start(&mut log, &mut recovered, state.applied())?;
    Ok(Recovery {
        start: start(&state, recovered),
        state,
        log: Box::new(log),
        storage: Box::new(storage),
        generations: Box::new(MemoryGenerations),
        identity,
        is_new: true,
    })
}

/// Reads and checks the file of `--initial-snapshot`. A joining member gets its data from the leader.
fn initial_snapshot(bootstrap: &Bootstrap) -> Result<Option<Source>, OpenError> {
    let Some(path) = &bootstrap.initial_snapshot else { return Ok(None) };
    if bootstrap.joins {
        return Ok(None);
    }
    // `false` is `skip_hash_check`, so the file's checksum is verified.
    let source = Source::open(path, false).map_err(|error| match error {
        // The original error text names `--skip-hash-check`, which the server does not have.
        StageError::File(FileError::HashMissing { path, .. }) => OpenError::CorrectFlags(format!(
            "cannot start from --initial-snapshot: {} is incomplete, or is not a snapshot file. Give a \
             file of `kvorum snapshot save`; one of `kvorum state save` is for `kvorum state reset`",
            path.display()
        )),
        error => OpenError::InitialSnapshot(error),
    })?;
    if source.locks_out_root() {
        return Err(OpenError::CorrectFlags(format!(
            "cannot start from --initial-snapshot: {} has authentication and no user root, so nobody \
             could manage the store. Restore it with `kvorum snapshot restore --disable-auth`",
            path.display()
        )));
    }
    Ok(Some(source))
}

/// Writes the first checkpoint from a snapshot file and the members of the first state.
fn fill_from_snapshot(
    snapshot: &Source,
    bump_revision: Option<u64>,
    first: &StateMachine,
    storage: &mut dyn Storage,
) -> Result<(), OpenError> {
    let revisions = snapshot.revisions(bump_revision).map_err(OpenError::InitialSnapshot)?;
    let member =
        NewMember { revisions, ..NewMember::restored(identity(first), first.members().records()) };
    // `drop` ignores the progress reports.
    member.write_checkpoint(snapshot, storage, &mut drop).map_err(OpenError::InitialSnapshot)
}

/// Returns the first state of a new or joining member. A joining member takes its ID and the member list from a peer's
/// response, `bootstrap.running`. A new one computes them from the flags.
pub(crate) fn first_state(bootstrap: &Bootstrap) -> Result<StateMachine, OpenError> {
    let version = bootstrap.cluster_version.clone();
    let initial = &bootstrap.initial_cluster;
    if bootstrap.joins {
        let cluster = bootstrap.running.as_ref().ok_or(OpenError::NoPeerAnswered)?;
        let id = bootstrap.added_id(cluster)?;
        join::check_version(cluster, &version)?;
        let MembersResponse { cluster_id, members, .. } = cluster.clone();
        return Ok(StateMachine::joining(id, cluster_id, members, version));
    }
    let own = initial.iter().find(|(name, _)| *name == bootstrap.name);
    let (_, peer_urls) = own.ok_or_else(|| OpenError::not_listed(&bootstrap.name))?;
    let id = member_id(peer_urls, &bootstrap.cluster_token);
    let mut named = initial.clone();
    // With `--discovery-srv`, the members use different names for each other, but their first states must be equal.
    if bootstrap.unnamed {
        named.iter_mut().for_each(|(name, _)| name.clear());
    }
    let mut members = Members::bootstrap(&named, &bootstrap.cluster_token);
    // A single member may know its real URLs only after it has bound its ports. Its ID stays as computed above.
    if !bootstrap.own_peer_urls.is_empty()
        && let Some(own) = members.get(id).cloned()
    {
        let peer_urls = bootstrap.own_peer_urls.clone();
        // This cannot fail, because no other member has these URLs.
        let _ = members.change(Change::Update(MemberRecord { peer_urls, ..own }));
    }
    Ok(StateMachine::bootstrap(id, members, version))
}

/// Durably makes an empty log start at the applied index of a new member's state.
fn set_log_start(
    log: &mut dyn LogStore,
    recovered: &mut Recovered,
    start: LogId,
) -> Result<(), LogError> {
    if recovered.start != start {
        recovered.start = start;
        recovered.hard_state = HardState::of_start(start);
        log.install(start, recovered.hard_state)?;
    }
    Ok(())
}
