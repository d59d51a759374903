//! Replaces the damaged checkpoint of a member without breaking what raft requires of the member.
//!
//! ```text
//! 1  read the log: its member, start and entries            may cut off a torn last write
//! 2  fetch a peer's snapshot that the log can continue      member/snap
//! 3  fill a checkpoint with it, read it back, sync it       member/healing
//! 4  rename the damaged checkpoint                          member/damaged-ckpt-3
//! 5  rename the new checkpoint, write its name to CURRENT   member/ckpt-4
//! 6  open the member as after an installed snapshot         (`recover`)
//! ```
//!
//! A crash or an error before step 4 loses nothing: the log is only tidied as at any start, and sled may change
//! damaged files when it tries to open them. After a crash between steps 4 and 5, `CURRENT` names a
//! missing checkpoint, or is still missing next to `member/healing`. The next start detects this as
//! damage too, and begins with step 1. Nothing is deleted.
//!
//! A checkpoint's *head* is the record with its applied index and the member's IDs. `Legible` has the head and the
//! member list of a damaged checkpoint, as far as they are readable.
//!
//! # Why this is safe
//!
//! A raft member must not forget two things: *its votes* (the hard state) and *the entries that it
//! acknowledged*, because quorums count on them. Both are in the log, which is kept. The
//! checkpoint only has the state after some committed entry, which follows from the log up to that
//! entry (raft paper, §7). Every member has the same state after the same committed entry (State
//! Machine Safety, §5.4.3). So any member of this cluster can provide it, not only the leader.
//!
//! Let *(i, t)* be the index and term of the snapshot's last entry. This entry is committed,
//! because the peer has applied it. The log of this member has the entries *start + 1 … last*. The
//! cases:
//!
//! - *i < start*: The snapshot is refused, because the entries between *i* and *start* are missing.
//! - The log has *(i, t)* or starts there: The log is kept. Its entries up to *i* are the same as
//!   the peer's (Log Matching), and its later entries are still there.
//! - The log has another term at *i*: The log is reset to start at *i*. Its entries from *i* on
//!   differ from the committed entry at *i*, so they were never committed. They never will be,
//!   because no member without *(i, t)* can become leader.
//! - *last < i*: The log is reset to start at *i*. Each of its entries is either committed, and
//!   then the snapshot includes it, or can never be committed, as in the previous case.
//!
//! The last two cases are the rule for InstallSnapshot (§7, steps 6 and 7). `recover` applies it to
//! every checkpoint that is marked as installed.
//!
//! In all cases, the log or the snapshot has every committed entry that the member had
//! acknowledged. The member's last entry is *(i, t)* or the same as before, so the member still
//! rejects candidates with an older log (§5.4.1). It keeps its term and vote. If *t* is later than
//! its term, it cannot have voted in *t*, and continues in *t* without a vote. As after every
//! restart, its commit index may be lower than before, and it applies entries again. Until then,
//! serializable reads may return an older state. Linearizable reads ask the leader anyway.
//!
//! This would not be safe with a log that has lost its end unnoticed. If the last write looks torn,
//! only the checkpoint can tell whether it was acknowledged. If the checkpoint's head is readable,
//! it is used for that. Otherwise, a log with a torn end is refused ([`REACHES_UNKNOWN`]). If
//! `CURRENT` names no checkpoint, the log must reach as far as every checkpoint of this member on
//! the disk. A damaged log is never repaired: a member that does not know its votes must not return
//! with the same ID.
//!
//! A snapshot is also refused if it belongs to another cluster, if its member list does not have
//! this member, or if it contradicts an entry that this member knows to be committed.
//!
//! # A member without peers
//!
//! The log alone is enough to rebuild the state if it was never truncated, so that it has all
//! entries since the cluster was created. Otherwise, the operator needs a saved snapshot, and the
//! error says so. If only `CURRENT` is damaged and the checkpoint is intact, see
//! [`super::current`]. If sled's file has an intact copy of each record, see [`super::rescue`].

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::directories::MemberDirs;
use super::error::{Lost, OpenError};
use super::recover::{Bootstrap, DataLocation, first_state, identity};
use crate::log::{BOOTSTRAP, Identity, Log, LogError, LogId, REACHES_UNKNOWN, Recovered};
use crate::pb::kvorumpb::CheckpointHead;
use crate::peer::pull::Pulled;
use crate::peer::snapshot::HasRoom;
use crate::runtime::space;
use crate::runtime::stop_file::StopFile;
use crate::snapshot::records::{self, Legible};
use crate::snapshot::transfer::{self, FillError};
use crate::state::StateMachine;
use crate::storage::received_snapshot::ReceivedSnapshots;
use crate::storage::{DiskGenerations, SledLimit, SledStorage, StorageError};

/// A member with a damaged checkpoint and an intact log. Holds the lock on the member directory.
#[derive(Debug)]
pub struct Damage {
    /// A description of the damage.
    what: String,
    data_dir: PathBuf,
    member_dir: PathBuf,
    log: Recovered,
    peer_urls: Vec<String>,
    generations: DiskGenerations,
    sled_limit: SledLimit,
    /// The error that `examine` got, if `CURRENT` names no checkpoint but one may be intact.
    /// [`Damage::rebuild`] returns it if the log is not enough either.
    lost_current_error: Option<OpenError>,
}

/// Why a peer's snapshot could not replace the damaged checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// The snapshot cannot be used. One from another peer may work.
    #[error(transparent)]
    Fill(#[from] FillError),
    /// The snapshot ends before the log starts, or not at the entry that the peer announced.
    #[error(
        "the snapshot ends at index {}, term {}, but the peer announced index {}, term {}, and \
         this member needs index {least} or later. Start all members, so that another one can \
         send its state", .found.index, .found.term, .announced.index, .announced.term
    )]
    OtherIndex {
        /// The snapshot's last entry.
        found: LogId,
        /// The last entry that the peer announced.
        announced: LogId,
        /// The index at which the log starts.
        least: u64,
    },
    /// This member is not in the snapshot's member list.
    #[error(
        "the peer's member list does not have this member, {0:x}: wait until the peer is up to \
         date. If this member was removed, check that the other members are healthy and have the data; \
         then move its data aside and keep it. {again}", again = crate::error::advice::JOIN_AGAIN
    )]
    NotAMember(u64),
    /// The snapshot contradicts an entry that this member knows to be committed.
    #[error(
        "the peer's entry {} has term {}, but this member has a different committed entry there: \
         only one of the two was restored from a snapshot. Restore all members from the same \
         snapshot",
        .0.index, .0.term
    )]
    OtherHistory(LogId),
    /// The disk failed while the checkpoint was being replaced.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl Damage {
    /// Prepares the repair of a member that could not be opened because of `error` (step 1). Checks that the log is
    /// intact, as far as the damaged checkpoint can tell, and finds the peers' URLs. Replaces no file, but opening the
    /// log may truncate a torn last write. Blocks on disk operations.
    ///
    /// # Errors
    /// `error` itself if the checkpoint is not damaged; another error if the log cannot be used.
    pub fn examine(
        location: &DataLocation,
        bootstrap: &Bootstrap,
        error: OpenError,
    ) -> Result<Damage, OpenError> {
        let DataLocation::Disk { data_dir, wal_dir, fsync } = location else { return Err(error) };
        // A member with --force-new-cluster continues without peers, so it cannot ask them.
        if !error.is_damaged_checkpoint() || bootstrap.force_new_cluster {
            return Err(error);
        }
        let dirs = MemberDirs::of(data_dir, wal_dir.as_deref(), *fsync);
        let what = error.to_string();
        let generations = DiskGenerations::of_damaged(&dirs.member_dir)?;
        // `counting` returns the checkpoint that `CURRENT` names, if both exist.
        let current_dir = generations.counting();
        // Without a name in `CURRENT`, any checkpoint may know the log's end and the peers. The newest comes first.
        let checkpoints: Vec<Legible> = match &current_dir {
            Some(dir) => vec![records::legible(dir)],
            None => generations.all()?.iter().rev().map(|(_, dir)| records::legible(dir)).collect(),
        };
        let current_head = match checkpoints.first() {
            Some(checkpoint) if current_dir.is_some() => checkpoint.head.as_ref(),
            _ => None,
        };
        let log_damaged_too = |log: LogError, member| {
            let problem = format!(
                "{what}. The raft log is damaged too: {log}. It has the member's votes, without which the \
                 member must not continue"
            );
            OpenError::ReAdd { member, problem }
        };
        // Without a head, the IDs are 0 for unknown, and those of the log are accepted.
        let expected_identity = current_head.map_or(Identity::default(), records::identity);
        // `Choose` means that `CURRENT` is damaged or missing, and that there are several checkpoints.
        let is_current_lost = matches!(error, OpenError::Choose(_)) || error.lacks(Lost::Current);
        if !Log::exists(&dirs.log_dir)? {
            if is_current_lost {
                return Err(error);
            }
            let missing = LogError::Missing { dir: dirs.log_dir.clone(), sequence: 1 };
            return Err(log_damaged_too(missing, expected_identity.member_id));
        }
        // A log that ends before the index `reaches` counts as damaged. 0 requires no entry, and `REACHES_UNKNOWN`
        // treats a torn last write as damage.
        let reaches = match current_head {
            // An old checkpoint does not know how far the log reached.
            _ if error.lacks(Lost::NewCheckpoint) => REACHES_UNKNOWN,
            // The log never had the entries of an installed snapshot.
            Some(head) if head.installed => 0,
            Some(head) => head.applied_index,
            None => REACHES_UNKNOWN,
        };
        let open_log = |identity: Identity, reaches| {
            let opened = Log::open_unread(dirs.log_options(identity, reaches));
            opened.map(|(_, log)| log).map_err(|error| match error {
                LogError::Damaged { .. } | LogError::Missing { .. } => {
                    log_damaged_too(error, identity.member_id)
                }
                other => OpenError::Log(other),
            })
        };
        let mut log = open_log(expected_identity, reaches)?;
        if current_head.is_some() && log.identity != expected_identity {
            return Err(dirs.identity_mismatch(log.identity, expected_identity));
        }
        // Ignore the checkpoints of other members. A checkpoint without a readable head may be this member's.
        let is_own = |head: &CheckpointHead| records::identity(head) == log.identity;
        let own_checkpoints =
            checkpoints.iter().filter(|legible| legible.head.as_ref().is_none_or(is_own));
        let own_checkpoints: Vec<&Legible> = own_checkpoints.collect();
        // Without a current head, the log has not been checked against any applied index yet.
        if current_head.is_none() {
            let reaches = highest_logged_index(&own_checkpoints);
            if log.last_index() < reaches {
                // The log has lost its end. Opening it with the required index reports that as damage.
                log = open_log(log.identity, reaches)?;
            }
        }
        let peer_urls = last_known_peer_urls(&own_checkpoints, log.identity.member_id, bootstrap);
        Ok(Damage {
            what,
            data_dir: data_dir.clone(),
            member_dir: dirs.member_dir,
            log,
            peer_urls,
            generations,
            sled_limit: bootstrap.sled_limit,
            lost_current_error: if is_current_lost { Some(error) } else { None },
        })
    }

    /// Describes the damage.
    pub fn what(&self) -> &str {
        &self.what
    }

    /// The IDs of this member and its cluster.
    pub fn identity(&self) -> Identity {
        self.log.identity
    }

    /// The lowest index at which a peer's snapshot may end.
    pub fn at_least(&self) -> u64 {
        self.log.start.index
    }

    /// The last known peer URLs of the other members; empty for a single member.
    pub fn peer_urls(&self) -> &[String] {
        &self.peer_urls
    }

    /// The directory for received snapshots.
    ///
    /// # Errors
    /// An I/O error.
    pub fn received_snapshots(&self) -> io::Result<ReceivedSnapshots> {
        ReceivedSnapshots::open(Some(&self.member_dir.join("snap")))
    }

    /// Returns a check of whether the disk has room for a received snapshot and for the checkpoint made from it.
    pub fn has_room(&self) -> HasRoom {
        let member_dir = self.member_dir.clone();
        Arc::new(move |bytes| space::has_room_for_snapshot(&member_dir, bytes))
    }

    /// Returns a blocking job that records this member's removal on disk, so that the member cannot continue with
    /// `--force-new-cluster`.
    pub fn note_removal(&self) -> impl FnOnce() + use<> {
        let member_dir = self.member_dir.clone();
        move || StopFile::Removed.write(Some(&member_dir))
    }

    /// Replaces the damaged checkpoint with a received snapshot. Blocks on disk operations; a large
    /// snapshot takes longer.
    ///
    /// # Errors
    /// [`ReplaceError`]. The checkpoint and the log are unchanged, unless it is [`ReplaceError::Open`].
    pub fn replace(&mut self, pulled: Pulled) -> Result<(), ReplaceError> {
        let Pulled { mut received_snapshot, index, term } = pulled;
        let announced = LogId { index, term };
        let Identity { cluster_id, member_id } = self.log.identity;
        let mut storage =
            self.begin_checkpoint(received_snapshot.counted_bytes()).map_err(FillError::from)?;
        // `fill` writes the snapshot to the new checkpoint and reads it back. The closure says never to cancel.
        let restored =
            transfer::fill(&mut received_snapshot, &mut storage, cluster_id, member_id, &|| false)?;
        drop((storage, received_snapshot));
        let state = StateMachine::restore(restored);
        let found = state.applied();
        let least = self.at_least();
        if found != announced || found.index < least {
            return Err(ReplaceError::OtherIndex { found, announced, least });
        }
        if !state.members().records().iter().any(|member| member.id == member_id) {
            return Err(ReplaceError::NotAMember(member_id));
        }
        // A committed entry is the same on all members, so another term at its index means another history.
        let is_committed_locally = found.index <= self.log.hard_state.commit;
        if is_committed_locally && self.log.term(found.index) != Some(term) {
            return Err(ReplaceError::OtherHistory(found));
        }
        Ok(self.install_checkpoint()?)
    }

    /// Rebuilds the state of a member without peers from its log. This function only replaces the checkpoint with the
    /// state before the first entry. The member then applies the whole log when it starts.
    ///
    /// # Errors
    /// [`OpenError::Restore`] if the log does not have all entries since the cluster was
    /// created; an I/O error.
    pub fn rebuild(&mut self, bootstrap: &Bootstrap) -> Result<(), OpenError> {
        // The flags give the state before the first entry. That state is usable only if the log was never truncated,
        // and the flags still describe the same member and cluster.
        let first = first_state(bootstrap);
        let first = first.ok().filter(|state| {
            self.log.start == BOOTSTRAP
                && state.applied() == BOOTSTRAP
                && identity(state) == self.log.identity
        });
        let Some(mut state) = first else {
            // If only `CURRENT` is lost, a checkpoint may be intact, so the original error has the better advice.
            if let Some(lost_current_error) = self.lost_current_error.take() {
                return Err(lost_current_error);
            }
            let start = self.log.start.index;
            return Err(OpenError::Restore(format!(
                "{}. This member has no peers to get the state from, and its raft log has only the \
                 entries {} to {}: older keys and leases in {} may be lost",
                self.what,
                start + 1,
                self.log.last_index(),
                self.data_dir.display()
            )));
        };
        // The first state has no keys, so its size is 0.
        let mut storage = self.begin_checkpoint(0)?;
        records::fill(&mut storage, &state.take_delta())?;
        drop(storage);
        self.install_checkpoint()
    }

    /// Creates an empty checkpoint in `member/healing`, with the layout for records of this size.
    fn begin_checkpoint(&self, counted_bytes: u64) -> Result<SledStorage, StorageError> {
        let limit = self.sled_limit.on_disk(Some(&self.member_dir));
        self.generations.begin_beside(limit.layout_for(counted_bytes))
    }

    /// Moves the damaged checkpoint aside, and makes the new one current (steps 4 and 5).
    fn install_checkpoint(&mut self) -> Result<(), OpenError> {
        let aside = self.generations.replace_damaged()?;
        if aside.is_empty() {
            tracing::warn!("the damaged database had no files left to keep. Check the disk");
        }
        for path in aside {
            tracing::warn!(
                path = %path.display(),
                "the damaged database was moved aside. It is no longer used. Keep it until you \
                 have checked this member's data and saved a snapshot. Check the disk"
            );
        }
        Ok(())
    }
}

/// The highest index that the log must have contained, according to these checkpoints. An installed snapshot does not
/// count, because the log never had its entries.
fn highest_logged_index(checkpoints: &[&Legible]) -> u64 {
    let heads = checkpoints.iter().filter_map(|checkpoint| checkpoint.head.as_ref());
    heads.filter(|head| !head.installed).map(|head| head.applied_index).max().unwrap_or(0)
}

/// The peer URLs of the other members, from the first checkpoint with a readable member list, or else from
/// `--initial-cluster`.
fn last_known_peer_urls(
    checkpoints: &[&Legible],
    own_id: u64,
    bootstrap: &Bootstrap,
) -> Vec<String> {
    // The list may have members that were removed since, but one current member is enough.
    let with_members = checkpoints.iter().find(|checkpoint| !checkpoint.members.is_empty());
    let mut peer_urls: Vec<String> = match with_members {
        Some(checkpoint) => {
            let others = checkpoint.members.iter().filter(|member| member.id != own_id);
            others.flat_map(|other| other.peer_urls.clone()).collect()
        }
        None => bootstrap.other_peer_urls(),
    };
    peer_urls.sort_unstable();
    peer_urls.dedup();
    peer_urls
}

#[cfg(test)]
mod tests;
