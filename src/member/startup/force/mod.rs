//! `--force-new-cluster`: one member of a cluster that lost its quorum continues alone.
//!
//! As in etcd, this appends committed entries to the raft log that remove all other members. The
//! member then starts normally, applies these entries, and is alone:
//!
//! ```text
//! before   … applied │ committed │ tail            the commit index is before the end of the tail
//! after    … applied │ committed │ jump │ tail │ promote this, remove x, remove y │ ◀─ commit index
//! ```
//!
//! The other members may have acknowledged writes that this one lacks, so the revision jumps (`mvcc::jump`). The
//! module `tail` says why it does so before the tail.
//!
//! All entries are in one log record, which is written completely or not at all. The operation is
//! idempotent. The members are removed permanently; their IDs are never used again. The server also gives the data
//! directory a new ID, and tells the old members that they were removed (`crate::peer::directories`).
//!
//! etcd discards the entries after the commit index. kvorum keeps and commits them. The log stores
//! the commit index only with each append, so these entries may include acknowledged writes. For
//! the others, no client was told the outcome.
//!
//! A member that was removed from the cluster must not continue. Its log shows the removal only if
//! the member received that entry. Usually the other members tell it first, and later they may no
//! longer exist to tell it again. So the member stores the removal in a file ([`StopFile`]).

mod tail;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use prost::Message as _;

use crate::log::{Entry, HardState, LogError, LogId, LogStore, Recovered};
use crate::pb::kvorumpb::{Command, MemberChange, command::Request, member_change::Change};
use crate::raft::{self, RaftError, change_entry, is_change};
use crate::runtime::revision_jump;
use crate::runtime::stop_file::StopFile;
use crate::state::StateMachine;

/// Why the member cannot continue alone.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// The member was removed from the cluster.
    #[error(
        "--force-new-cluster: member {0:x} was removed from its cluster, so its data may be \
         old: use the data directory of another member, or restore a snapshot"
    )]
    Removed(u64),
    /// Another member has reported this member's removal, which this file records.
    #[error("{}. To use this data anyway, delete {}", ForceError::Removed(*.0), .1.display())]
    Told(u64, PathBuf),
    /// The member never received any data.
    #[error(
        "--force-new-cluster: member {0:x} was about to join its cluster and has received no \
         data yet: use the data directory of another member, or restore a snapshot"
    )]
    NoData(u64),
    /// A later version has written a committed entry.
    #[error(
        "--force-new-cluster: this version of kvorum does not know entry {0} of the raft log: use the \
         version that wrote it, or a newer one"
    )]
    UnknownEntry(u64),
    /// A committed entry needs a value that cannot be read.
    #[error(
        "--force-new-cluster: {0}. Use the data directory of another member, or restore a snapshot"
    )]
    Unreadable(String),
    /// The log entries cannot be created.
    #[error(transparent)]
    Raft(#[from] RaftError),
    /// Writing to the log failed.
    #[error("cannot write to the raft log: {0}")]
    Log(#[from] LogError),
    /// The member's directory cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
}

/// Refuses to continue if other members have reported this member's removal.
///
/// # Errors
/// [`ForceError::Told`] or [`ForceError::Directory`].
pub(crate) fn refuse_if_removed(member_dir: &Path, member_id: u64) -> Result<(), ForceError> {
    let path = StopFile::Removed.path(member_dir);
    match path.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(ForceError::Told(member_id, path)),
        Err(error) => Err(ForceError::Directory { path: member_dir.to_owned(), error }),
    }
}

/// Durably appends committed entries that remove all members but this one, and adds them to `recovered`. `state` and
/// `recovered` are the recovered state and log. All entries that may be uncommitted must be in `recovered.entries`.
///
/// If this changes the applied index of `state`, the caller must load the state again from its checkpoint.
///
/// # Errors
/// [`ForceError`]. Nothing has changed, unless writing to the log failed.
pub(crate) fn remove_other_members(
    state: &mut StateMachine,
    log: &mut dyn LogStore,
    recovered: &mut Recovered,
    now: SystemTime,
) -> Result<(), ForceError> {
    let own_id = state.member_id();
    let applied = state.applied().index;
    // Only a joining member that has not received its first snapshot has the applied index 0.
    if applied == 0 {
        return Err(ForceError::NoData(own_id));
    }
    let is_learner = state.members().get(own_id).ok_or(ForceError::Removed(own_id))?.is_learner;
    let committed = recovered.hard_state.commit.max(applied);
    let mut others: BTreeSet<u64> =
        state.members().records().iter().map(|member| member.id).collect();
    // Unapplied entries may add members, which must be removed too, or may remove this member.
    // The older entries are only on disk (`unread`), and the newer ones are in memory (`entries`).
    let mut logged_changes = Vec::new();
    for span in recovered.unread.iter().filter(|span| span.last.index > applied) {
        logged_changes.extend(log.read(span)?.iter().filter_map(member_change));
    }
    logged_changes.extend(recovered.entries.iter().filter_map(member_change));
    logged_changes.retain(|logged| logged.index > applied);
    for LoggedChange { index, change, is_forced } in logged_changes {
        match change {
            Change::Add(member) => {
                others.insert(member.id);
            }
            Change::Remove(id) if id == own_id => {
                if index <= committed {
                    return Err(ForceError::Removed(own_id));
                }
                // This removal may or may not have been committed. Drop it and everything after it.
                recovered.entries.retain(|entry| entry.index < index);
                break;
            }
            // An earlier start has removed this member, and the flag was left in place.
            Change::Remove(id) if is_forced => {
                others.remove(&id);
            }
            _ => {}
        }
    }
    others.remove(&own_id);
    if others.is_empty() {
        return Ok(());
    }
    // Raft needs a voter at all times, so promote this member first.
    let mut changes = Vec::new();
    if is_learner {
        changes.push((Change::Promote(own_id), raft::Change::AddVoter(own_id)));
    }
    for id in &others {
        changes.push((Change::Remove(*id), raft::Change::Remove(*id)));
    }
    let entries =
        tail::with_jump(state, log, recovered, committed, revision_jump::unconditional(now))?;
    replace_tail(log, recovered, committed, entries, changes)?;
    tracing::warn!(
        local_member_id = format!("{own_id:x}"),
        removed_members = ?others.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>(),
        wal_commit_index = committed,
        commit_index = recovered.hard_state.commit,
        "forcing restart member: all others are removed from the cluster; \
         start without --force-new-cluster from now on"
    );
    Ok(())
}

/// Replaces the entries after the index `committed` with `entries` and one entry for each membership change, commits
/// them, and syncs the log. Updates `recovered` to match. Each pair has the same change twice: for the state machine's
/// member list, and for raft's configuration.
fn replace_tail(
    log: &mut dyn LogStore,
    recovered: &mut Recovered,
    committed: u64,
    mut entries: Vec<Entry>,
    changes: Vec<(Change, raft::Change)>,
) -> Result<(), ForceError> {
    let term = recovered.last().term.max(recovered.hard_state.term);
    let mut log_id = LogId { index: committed + entries.len() as u64, term };
    for (change, conf_change) in changes {
        log_id.index += 1;
        let change = MemberChange { change: Some(change), ..MemberChange::default() };
        entries.push(change_entry(
            log_id,
            conf_change,
            own_command(Request::MemberChange(change)),
        )?);
    }
    let hard_state = HardState { term, commit: log_id.index, ..recovered.hard_state };
    log.append(&entries, Some(hard_state))?;
    log.sync()?;
    recovered.entries.retain(|entry| entry.index <= committed);
    recovered.entries.extend(entries);
    recovered.hard_state = hard_state;
    Ok(())
}

/// Encodes a command that no member has proposed, so it has no header and no waiting client.
fn own_command(request: Request) -> Vec<u8> {
    Command { request: Some(request), ..Command::default() }.encode_to_vec()
}

/// A membership change in the log.
struct LoggedChange {
    index: u64,
    change: Change,
    /// Whether `--force-new-cluster` has appended it. Such a change is committed and valid.
    is_forced: bool,
}

/// The change of a membership change entry; `None` for any other entry, and for a change that this version does not
/// know. The result does not keep the entry's buffer alive.
fn member_change(entry: &Entry) -> Option<LoggedChange> {
    if !is_change(entry) {
        return None;
    }
    // Such an entry has raft's configuration change in `data`, and the state machine's command in `context`.
    let command = Command::decode(&entry.context[..]).ok()?;
    let Request::MemberChange(MemberChange { change, .. }) = command.request? else { return None };
    Some(LoggedChange { index: entry.index, change: change?, is_forced: command.header.is_none() })
}

#[cfg(test)]
mod tail_tests;
#[cfg(test)]
mod tests;
