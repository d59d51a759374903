//! Loads a returning member from its checkpoint and its log, and builds the input for its raft node.

use super::Recovery;
use super::input::Bootstrap;
use crate::log::{self, HardState, Identity, Log, LogError, LogId, LogStore, Recovered};
use crate::os::files;
use crate::raft::{Configuration, REPLICATED_BYTES_MAX, Start};
use crate::snapshot::records;
use crate::startup::directories::MemberDirs;
use crate::startup::error::{Lost, OpenError};
use crate::startup::stage;
use crate::state::StateMachine;
use crate::storage::{DiskGenerations, Generations as _, Storage as _};
use crate::version::Minor;

impl MemberDirs<'_> {
    /// Opens a returning member: loads the checkpoint, opens the log, and checks that the two belong together.
    pub(super) fn recover(&self, bootstrap: &Bootstrap) -> Result<Recovery, OpenError> {
        if self.fsync {
            // A process may have been killed after it renamed `CURRENT` or the staging directory. This start
            // removes the earlier checkpoint and acknowledges writes, so both names must be durable first.
            let current = DiskGenerations::current(&self.member_dir);
            for name in [&current, &self.member_dir] {
                files::sync_parent_if_possible(name).map_err(|error| self.data_dir_error(error))?;
            }
        }
        let (mut generations, storage) = DiskGenerations::open(&self.member_dir)?;
        let restored = records::recover_in_parallel(&storage)?;
        // An installed checkpoint, such as a snapshot from a peer, may be ahead of the log.
        let installed = restored.head.installed;
        let state = StateMachine::restore(restored);
        check_cluster_version(&state, &bootstrap.cluster_version)?;
        // Opening the checkpoint again frees the memory in which sled cached what was read.
        // The state reads values from disk through `kv_file`, so the reopened checkpoint must share that handle.
        let kv_file = storage.kv_file();
        drop(storage);
        let mut storage = generations.reopen()?;
        storage.keep_kv_file(kv_file);
        let applied = state.applied().index;
        if !Log::exists(&self.log_dir)? {
            let problem = format!(
                "the raft log in {} is missing, although the database contains entries up to {applied}: \
                 check --wal-dir",
                self.log_dir.display()
            );
            return Err(OpenError::PutBack { lost: Lost::Log, problem });
        }
        let identity = identity(&state);
        // A log that ends before the index `reaches` counts as damaged. The log never had the entries of an installed
        // snapshot, so 0 turns that check off.
        let reaches = if installed { 0 } else { applied };
        let (mut log, mut recovered) = Log::open_unread(self.log_options(identity, reaches))?;
        // `counting` returns the path of the current checkpoint, which is needed only for an error text.
        let checkpoint = generations.counting().unwrap_or_else(|| self.member_dir.clone());
        if state.applied() == stage::RESTORED && !installed && recovered.identity == identity {
            self.check_log_is_of_restore(&recovered)?;
        }
        self.check_log_matches_checkpoint(&recovered, &checkpoint, identity, applied)?;
        if installed {
            complete_install(&mut log, &mut recovered, state.applied())?;
        }
        read_log_tail(&log, &mut recovered, applied)?;
        // The current checkpoint is usable, so the others can be removed.
        generations.discard();
        // An earlier kvorum does not find the segments once they are renamed from `.log` to `.segment`. The format
        // version in `CURRENT` is raised first, so that it reports a newer format, and not a missing log.
        if generations.has_format_of_old_names() {
            generations.raise_format()?;
        }
        log.rename_old_segments()?;
        Ok(Recovery {
            start: start(&state, recovered),
            state,
            log: Box::new(log),
            storage,
            generations: Box::new(generations),
            identity,
            is_new: false,
        })
    }
}

/// Reads the entries that every member keeps in memory: all that may not be committed, and more of the newest ones
/// while the total is within `REPLICATED_BYTES_MAX`. The others stay on disk until they are needed.
fn read_log_tail(log: &Log, recovered: &mut Recovered, applied: u64) -> Result<(), LogError> {
    let committed = recovered.hard_state.commit.max(applied);
    let mut bytes = 0;
    // Spans of consecutive entries move from `unread` to `entries`, newest first, until the closure returns false.
    log::read_tail(log, &mut recovered.unread, &mut recovered.entries, |span| {
        bytes += span.weight();
        span.last.index > committed || bytes <= REPLICATED_BYTES_MAX
    })
}

/// Refuses the data of a cluster with a later version than this member's, `own`. That version may
/// have written data that this version does not understand.
fn check_cluster_version(state: &StateMachine, own: &str) -> Result<(), OpenError> {
    let cluster_version = Minor::parse(state.cluster_version());
    let own_version = Minor::parse(own);
    if own_version.is_none() || cluster_version <= own_version {
        return Ok(());
    }
    Err(OpenError::Later { cluster: state.cluster_version().to_owned(), own: own.to_owned() })
}

/// Completes the installation of a snapshot after a crash between the switch to the new checkpoint and the reset of
/// the log. `applied` is the snapshot's last entry. A log that has this entry is kept. Any other log ends before it or
/// conflicts with it, and is reset to start there (raft paper, §7). Updates `recovered` to match.
pub(crate) fn complete_install(
    log: &mut dyn LogStore,
    recovered: &mut Recovered,
    applied: LogId,
) -> Result<(), LogError> {
    if recovered.term(applied.index) == Some(applied.term) {
        return Ok(());
    }
    let HardState { term, vote, .. } = recovered.hard_state;
    let hard_state = HardState {
        term: term.max(applied.term),
        // A vote is valid only in its term.
        vote: if term >= applied.term { vote } else { 0 },
        commit: applied.index,
    };
    log.install(applied, hard_state)?;
    tracing::info!(
        index = applied.index,
        term = applied.term,
        "completed the interrupted installation of a snapshot, or of a database ahead of the log"
    );
    recovered.start = applied;
    recovered.hard_state = hard_state;
    recovered.unread.clear();
    recovered.entries.clear();
    Ok(())
}

pub(crate) fn identity(state: &StateMachine) -> Identity {
    Identity { cluster_id: state.members().cluster_id(), member_id: state.member_id() }
}

/// Builds the input for the raft node. The timing and the seed are placeholders, which the caller sets.
pub(crate) fn start(state: &StateMachine, recovered: Recovered) -> Start {
    // Empty for a joining member that has not received the state yet. With other members in its
    // configuration, it might vote or campaign although it does not know the current members.
    let (voters, learners) = state.configuration_members();
    Start {
        id: recovered.identity.member_id,
        election_ticks: 0,
        catch_up_entries: 0,
        resume_ticks: 0,
        pre_vote: true,
        seed: 0,
        hard_state: recovered.hard_state,
        start: recovered.start,
        unread: recovered.unread,
        entries: recovered.entries,
        applied: state.applied().index,
        configuration: Configuration { voters, learners },
    }
}
