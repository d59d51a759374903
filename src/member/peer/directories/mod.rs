//! Keeps a member that has lost its data directory from taking part under its old member ID.
//!
//! Member IDs and the cluster ID are computed from the flags, so an empty directory gets the same ones again. But that
//! member has lost its votes and the entries that it acknowledged. So each data directory has a random ID. Every call
//! between members has all directory IDs that the caller knows, and the receiver stores them before it handles the
//! call. Two members that know different directories for any member refuse each other. This also separates a cluster
//! that was created again from a survivor of the old one, because any two quorums have a member in common.
//!
//! A member reveals the ID of a new directory only with its first *promise*: a message that others rely on, such as a
//! vote or an acknowledgement. Its links open their streams again for that. Until then, a failed start can be retried
//! with an empty directory.
//!
//! Restored members begin with equal logs, whichever data they have, so raft cannot tell them apart. So the IDs include
//! one of the restored data, and two members with different ones refuse each other too.
//!
//! The IDs are in a file, not in the raft log. So a member knows the directory of a peer before it counts
//! that peer's first vote, and while its own checkpoint is damaged.
//!
//! A directory with data and without the file was written by an earlier version, or has lost only this file. It takes
//! the ID that a peer knows for it, or a new one if no peer knows any. The member list also shows which members have
//! published URLs, and a member with an unused directory stops if it is among them.

mod file;
mod ids;
mod known;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tonic::Status;
use tonic::metadata::MetadataMap;

pub(crate) use self::file::FILE_NAME;
use self::file::IdFile;
pub use self::ids::DirectoryIds;
pub(crate) use self::known::{KnownDirectories, Stored};
pub use self::known::{Refused, Usage};
use crate::os::task;
use crate::pb::kvorumpb::MemberRecord;

/// The metadata key of the IDs, in calls and in the response to `Members`.
const KEY: &str = "kvorum-directories";

/// The condition in which a starting member finds its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    /// This start has created the directory.
    New(Usage),
    /// A restore or an earlier start has created the directory. Its log has no entry and no vote.
    Unwritten(Usage),
    /// The member has run with the directory.
    Written,
}

/// The directory IDs that this member knows. Clones share them. The default is for a caller or a receiver
/// that has no data directory.
#[derive(Debug, Clone, Default)]
pub struct Directories(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// `None` for a member in memory.
    file: Option<IdFile>,
    known: Mutex<KnownDirectories>,
    /// Whether this member has queued a promise in this run.
    has_promised: Arc<AtomicBool>,
    /// Held while a change is written.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl From<Refused> for Status {
    fn from(refused: Refused) -> Status {
        Status::failed_precondition(refused.to_string())
    }
}

impl DirectoryIds {
    /// The IDs in the metadata of a call or a response.
    pub fn read(metadata: &MetadataMap) -> Option<DirectoryIds> {
        DirectoryIds::parse(metadata.get(KEY)?.to_str().ok()?)
    }

    /// Adds the IDs to the metadata of a call or a response.
    pub fn write(&self, metadata: &mut MetadataMap) {
        // The text has only digits and punctuation, so it is a valid value.
        if let Ok(ids) = self.to_string().parse() {
            metadata.insert(KEY, ids);
        }
    }
}

impl Directories {
    /// Reads the IDs of a member that starts, or gives an ID to its new directory. Blocks on the disk.
    /// `random` becomes the directory's ID if it needs a new one. `member_dir` is `None` for a member in memory.
    pub fn open(
        member_dir: Option<&Path>,
        fsync: bool,
        member_id: u64,
        age: Age,
        random: u64,
    ) -> Directories {
        let file = member_dir.map(|dir| IdFile::of(dir, fsync));
        let (stored, is_new) = read_or_create(file.as_ref(), member_id, age, random);
        if is_new && let Some(file) = &file {
            // A failure can be ignored here. The file is written again before the first promise to a peer is sent, and
            // a failure is reported then.
            let _ = file.write(&stored);
        }
        let known = Mutex::new(KnownDirectories::new(member_id, random, stored));
        Directories(Arc::new(Inner { file, known, ..Inner::default() }))
    }

    /// Returns the directory IDs that [`Directories::open`] would start with, without storing a new ID. A member uses
    /// them while it decides how to start. Blocks on the disk.
    pub fn peek(
        member_dir: Option<&Path>,
        member_id: u64,
        age: Age,
        random: u64,
    ) -> KnownDirectories {
        // `false` turns off fsync, which does not matter for a read.
        let file = member_dir.map(|dir| IdFile::of(dir, false));
        let (stored, _) = read_or_create(file.as_ref(), member_id, age, random);
        KnownDirectories::new(member_id, random, stored)
    }

    /// Locks and returns this member's current view.
    pub fn known(&self) -> MutexGuard<'_, KnownDirectories> {
        self.0.known.lock()
    }

    /// The flag that is set once this member queues a message that peers rely on, such as a vote.
    pub(super) fn has_promised(&self) -> &Arc<AtomicBool> {
        &self.0.has_promised
    }

    /// Adds the IDs to the metadata of a call or a response.
    pub fn add_to_metadata(&self, metadata: &mut MetadataMap) {
        let advertised_ids = self.known().advertised_ids();
        advertised_ids.write(metadata);
    }

    /// Checks that another member's IDs do not conflict with the known ones. Merges and stores nothing.
    ///
    /// # Errors
    /// [`Refused::Mismatch`], [`Refused::OtherSnapshot`].
    pub fn check(&self, theirs: &DirectoryIds) -> Result<(), Refused> {
        self.known().receive(theirs).map(drop)
    }

    /// Stores the ID of the restored data that this member has.
    pub async fn set_snapshot(&self, id: u64) -> Result<(), Refused> {
        self.update(&|known| Ok(known.restored_from(id))).await
    }

    /// Stores the new ID that this directory gets at a start with `--force-new-cluster`.
    pub async fn force(&self) -> Result<(), Refused> {
        self.update(&|known| Ok(known.forced())).await
    }

    /// Merges a caller's IDs with the known ones, and stores the result. Fails if they conflict.
    pub async fn receive(&self, theirs: &DirectoryIds) -> Result<(), Refused> {
        self.update(&|known| known.receive(theirs)).await
    }

    /// Merges and stores the IDs of `peer` before this member sends it raft messages. After a promise, also stores this
    /// directory as used, so that later calls reveal its ID. `theirs` and `members` are from the peer's response. Fails
    /// if the IDs conflict, or if this member has run before with another directory.
    pub(super) async fn connect(
        &self,
        peer: u64,
        theirs: &DirectoryIds,
        members: &[MemberRecord],
    ) -> Result<(), Refused> {
        let has_promised = self.has_promised().load(Ordering::SeqCst);
        self.update(&|known| known.connect(peer, theirs, members, has_promised)).await
    }

    /// Computes a new state with `decide`, and stores it if it differs from the current one.
    async fn update(
        &self,
        decide: &(dyn Fn(&mut KnownDirectories) -> Result<Stored, Refused> + Sync),
    ) -> Result<(), Refused> {
        let pending_change = || -> Result<Option<Stored>, Refused> {
            let mut known = self.known();
            let new = decide(&mut known)?;
            if new == *known.stored() { Ok(None) } else { Ok(Some(new)) }
        };
        // Most calls change nothing, and need not wait for a write in progress.
        if pending_change()?.is_none() {
            return Ok(());
        }
        let write_guard = Arc::clone(&self.0.writing).lock_owned().await;
        // Decide again, because another write may have finished meanwhile.
        let Some(new) = pending_change()? else { return Ok(()) };
        let this = self.clone();
        // The task continues if the call is cancelled, so the file and the memory stay consistent.
        let stored = task::spawn_blocking(move || {
            let _write_guard = write_guard;
            this.store(new)
        });
        stored.await.map_err(|error| Refused::WriteFailed(error.to_string()))?
    }

    /// Writes the file, and only then lets other calls rely on its content. A failed write is an error only if `new`
    /// changes the directory's `Usage` or replaces a known ID. Otherwise, the change takes effect in memory alone.
    fn store(&self, new: Stored) -> Result<(), Refused> {
        if let Some(file) = &self.0.file
            && let Err(error) = file.write(&new)
        {
            let refused = Refused::WriteFailed(format!("{}: {error}", file.path.display()));
            // Such a change must not be lost: with the old file, this member would stop after a restart, or its peers
            // would refuse it.
            if self.known().must_be_durable(&new) {
                return Err(refused);
            }
            // A member with a full disk must still answer its peers.
            tracing::warn!("{refused}");
        }
        self.known().set_stored(new);
        Ok(())
    }
}

/// Reads the stored state, or creates it in memory. The flag is true if the directory was just given the ID `random`.
fn read_or_create(file: Option<&IdFile>, member_id: u64, age: Age, random: u64) -> (Stored, bool) {
    let found = match age {
        // A file in a new directory is left from an earlier member, so its IDs must not be used.
        Age::New(_) => None,
        Age::Unwritten(_) | Age::Written => file.and_then(IdFile::read),
    };
    match (found, age) {
        (Some(stored), _) => (stored, false),
        (None, Age::New(usage) | Age::Unwritten(usage)) => {
            (Stored::new(member_id, random, usage), true)
        }
        // The member has run with this directory, so a new ID could conflict with one that its peers know. It starts
        // without any IDs, and learns them from the peers.
        (None, Age::Written) => (Stored::default(), false),
    }
}
