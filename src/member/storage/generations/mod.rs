//! Manages the checkpoints of a member, and which one is current.
//!
//! A checkpoint is not modified in place when it must be replaced as a whole, to free disk space or
//! after a disk error. Instead, a new checkpoint is filled next to it and synced. Then the file
//! `CURRENT`, which names the current checkpoint, is replaced atomically.
//!
//! ```text
//! member/LOCK        locked while a server uses the member directory
//! member/CURRENT     names the current checkpoint: see `current`
//! member/ckpt-3/     the current checkpoint
//! member/ckpt-4/     being filled; after a crash it is removed
//! member/healing/    being filled to replace a damaged checkpoint
//! member/damaged-ckpt-2/   a damaged checkpoint; only the operator reads or removes it
//! ```
//!
//! **A damaged checkpoint** is replaced with [`DiskGenerations::of_damaged`],
//! [`begin_beside`](DiskGenerations::begin_beside) and
//! [`replace_damaged`](DiskGenerations::replace_damaged). Only the last step changes anything that
//! existed before. A crash during that step leaves a `CURRENT` that names a missing checkpoint, or
//! leaves `CURRENT` missing if it was missing before. The next start repairs this in the same way,
//! and nothing is ever removed.
//!
//! Without `CURRENT`, no checkpoint was ever current: the member is new, and any checkpoint comes
//! from a start that did not complete. The caller must make sure that `CURRENT` was not lost before
//! it calls [`DiskGenerations::begin_first`], and must know which checkpoint to choose before it
//! calls [`DiskGenerations::name`]. Unused checkpoints are removed only after the caller has opened
//! the current one and checked that the log continues from it
//! ([`Generations::discard`]), because an operator may have named the wrong one.
//!
//! A removal may fail. NFS and FUSE, for example, keep a removed file under another name while it is
//! open. The directory then stays until a later attempt, and no new checkpoint gets its number.

mod current;

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use self::current::{BadCurrent, FORMAT, number_in};
use super::failpoint::{self, Operation};
use super::{Layout, MemoryStorage, SledStorage, Storage, StorageError};
use crate::os::file_lock::FileLock;
use crate::os::files;

/// The file that names the current checkpoint.
const CURRENT: &str = "CURRENT";
/// The file that is locked while a server uses the member directory.
const LOCK: &str = "LOCK";
/// The directory of a checkpoint that will replace a damaged one.
const HEALING: &str = "healing";
/// Prefix for the name of a damaged checkpoint.
const DAMAGED: &str = "damaged-";
/// Limit for damaged checkpoints with the same name. An operator must look at each of them.
const DAMAGED_MAX: u32 = 1000;
/// Maximum number of bytes to read from `CURRENT`. The file is always smaller.
const CURRENT_BYTES_MAX: u64 = 4096;

/// Creates the checkpoint that replaces the current one.
pub trait Generations: Send {
    /// Creates an empty checkpoint that is not current yet. Removes an earlier one that never
    /// became current.
    ///
    /// # Errors
    /// As for opening a storage.
    fn begin(&mut self, layout: Layout) -> Result<Box<dyn Storage>, StorageError>;

    /// Opens the current checkpoint again after it was dropped. If it was dropped after a failure,
    /// its state is the same as after a crash: all synced data, and possibly more.
    ///
    /// # Errors
    /// As for opening a storage; also if one process cannot open it twice.
    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError>;

    /// Removes all checkpoints except the current one: one that failed while it was being filled,
    /// or the one before the last switch. They must have been dropped. What cannot be removed stays
    /// until the next call.
    fn discard(&mut self);

    /// Durably makes the checkpoint created last the current one. It must be synced.
    ///
    /// # Errors
    /// After [`StorageError::is_full`], the previous checkpoint is still current. After other
    /// errors, only a restart can tell which one is.
    fn switch(&mut self) -> Result<(), StorageError>;

    /// Durably marks the directory with this version's format, unless it has that. Earlier versions refuse it from then
    /// on. Only a directory on disk has a format.
    ///
    /// # Errors
    /// An I/O error.
    fn raise_format(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The checkpoints in a member directory.
#[derive(Debug)]
pub struct DiskGenerations {
    /// Whether the next change of `CURRENT` is not synced.
    pub(crate) skips_next_sync: bool,
    member_dir: PathBuf,
    number: u64,
    /// The number of the checkpoint that was created last.
    next: u64,
    /// The result of [`SledStorage::probe`] for the current checkpoint, until that is opened again.
    probed: u64,
    /// Prevents a second server from removing the checkpoint that the first one is filling. The
    /// kernel releases the lock when the descriptor is closed.
    _lock: FileLock,
}

impl DiskGenerations {
    /// Whether no checkpoint is current yet. Changes nothing.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn is_new(member_dir: &Path) -> Result<bool, StorageError> {
        let exists = member_dir.join(CURRENT).try_exists();
        Ok(!exists.map_err(|error| StorageError::io(member_dir, "look for CURRENT", error))?)
    }

    /// The path of the file that names the current checkpoint.
    pub(crate) fn current(member_dir: &Path) -> PathBuf {
        member_dir.join(CURRENT)
    }

    /// Returns any checkpoint, whether current or not, or an incomplete repair. Changes nothing.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn any(member_dir: &Path) -> Result<Option<PathBuf>, StorageError> {
        let found = checkpoints(member_dir)
            .map_err(|error| StorageError::io(member_dir, "look for a database", error))?;
        let healing = Some(member_dir.join(HEALING)).filter(|path| path.exists());
        Ok(found.into_iter().next().or(healing))
    }

    /// Creates the first checkpoint of a new member. It becomes current with
    /// [`Generations::switch`]. Removes the files of an earlier attempt.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn begin_first(
        member_dir: &Path,
        layout: Layout,
    ) -> Result<(DiskGenerations, SledStorage), StorageError> {
        let mut generations = DiskGenerations::locked(member_dir)?;
        let storage = generations.begin_next(layout)?;
        Ok((generations, storage))
    }

    fn begin_next(&mut self, layout: Layout) -> Result<SledStorage, StorageError> {
        self.discard();
        self.next = self.number.max(self.highest()?).saturating_add(1);
        SledStorage::open_or_create(&self.dir(self.next), layout)
    }

    /// The highest number of any checkpoint; 0 if there is none.
    fn highest(&self) -> Result<u64, StorageError> {
        let found = checkpoints(&self.member_dir);
        let found = found.map_err(|error| self.io("look for databases", error))?;
        Ok(found.iter().filter_map(|path| number_of(path)).max().unwrap_or(0))
    }

    /// Locks the member directory until the result is dropped.
    pub(crate) fn locked(member_dir: &Path) -> Result<DiskGenerations, StorageError> {
        let member_dir = member_dir.to_owned();
        let lock = FileLock::acquire(&member_dir.join(LOCK))
            .map_err(|error| StorageError::io(&member_dir, "lock the file LOCK", error))?;
        match lock {
            Some(lock) => Ok(DiskGenerations {
                skips_next_sync: false,
                member_dir,
                number: 0,
                next: 0,
                probed: 0,
                _lock: lock,
            }),
            None => Err(StorageError::Locked { dir: member_dir }),
        }
    }

    /// Opens the current checkpoint. Removes nothing. After [`Generations::reopen`],
    /// [`Storage::is_usable`] says whether it keeps writes.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(member_dir: &Path) -> Result<(DiskGenerations, SledStorage), StorageError> {
        let (mut generations, dir) = DiskGenerations::of_current(member_dir)?;
        let mut storage = SledStorage::open(&dir)?;
        generations.probed = storage.probe()?;
        Ok((generations, storage))
    }

    /// Locks the member, and returns the directory of its current checkpoint. Changes nothing else.
    pub(crate) fn of_current(
        member_dir: &Path,
    ) -> Result<(DiskGenerations, PathBuf), StorageError> {
        let mut generations = DiskGenerations::locked(member_dir)?;
        let current = member_dir.join(CURRENT);
        let mut text = Vec::new();
        File::open(&current)
            .and_then(|file| file.take(CURRENT_BYTES_MAX).read_to_end(&mut text))
            .map_err(|error| generations.io("read CURRENT", error))?;
        generations.number = current::decode(&text).map_err(|bad| match bad {
            BadCurrent::Damaged => StorageError::CurrentDamaged { dir: member_dir.to_owned() },
            BadCurrent::Newer(found) => {
                StorageError::NewerFormat { dir: current.clone(), found, known: FORMAT }
            }
        })?;
        let dir = generations.dir(generations.number);
        if !dir.is_dir() {
            let detail = format!("{CURRENT} names this database, but it is missing");
            return Err(StorageError::Damaged { dir, detail });
        }
        Ok((generations, dir))
    }

    /// Whether `CURRENT` is from a version that gave the log segments other names.
    pub(crate) fn has_format_of_old_names(&self) -> bool {
        let text = fs::read(self.member_dir.join(CURRENT));
        !text.is_ok_and(|text| current::has_new_names(&text, self.number))
    }

    /// Locks a member whose checkpoint cannot be used. Changes nothing else.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn of_damaged(member_dir: &Path) -> Result<DiskGenerations, StorageError> {
        let mut generations = DiskGenerations::locked(member_dir)?;
        generations.number = generations.highest()?;
        Ok(generations)
    }

    /// The checkpoint named by `CURRENT`, if the name is valid and the checkpoint exists.
    pub(crate) fn counting(&self) -> Option<PathBuf> {
        DiskGenerations::named(&self.member_dir)
    }

    /// Like [`DiskGenerations::counting`], without a lock.
    pub fn named(member_dir: &Path) -> Option<PathBuf> {
        let number = current::decode(&fs::read(member_dir.join(CURRENT)).ok()?).ok()?;
        Some(member_dir.join(format!("ckpt-{number}"))).filter(|dir| dir.is_dir())
    }

    /// All checkpoints that `CURRENT` may have named, sorted by number.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn all(&self) -> Result<Vec<(u64, PathBuf)>, StorageError> {
        let found = checkpoints(&self.member_dir);
        let found = found.map_err(|error| self.io("look for databases", error))?;
        let dirs = found.into_iter().filter(|path| path.is_dir());
        let mut all: Vec<_> = dirs.filter_map(|dir| Some((number_of(&dir)?, dir))).collect();
        all.sort();
        Ok(all)
    }

    /// Durably makes the checkpoint with this number the current one. Used when `CURRENT` did not
    /// tell which one is.
    ///
    /// # Errors
    /// An I/O error.
    pub(crate) fn name(&mut self, number: u64) -> Result<(), StorageError> {
        let temporary = self.member_dir.join(format!("{CURRENT}.next"));
        let syncs = !std::mem::take(&mut self.skips_next_sync);
        let written = File::create(&temporary).and_then(|mut file| {
            file.write_all(current::encode(number).as_bytes())?;
            failpoint::reach(Operation::Sync)?;
            if syncs { file.sync_all() } else { Ok(()) }
        });
        written.map_err(|error| self.io("write CURRENT", error))?;
        let current = self.member_dir.join(CURRENT);
        fs::rename(&temporary, current).map_err(|error| self.io("replace CURRENT", error))?;
        // From here on, only a restart can tell which checkpoint is current.
        self.number = number;
        let synced = if syncs { files::sync_directory(&self.member_dir) } else { Ok(()) };
        // The error is wrapped to hide its kind. `StorageFull` would tell the caller that the
        // previous checkpoint is still current, which is not certain here.
        synced.map_err(|error| self.io("sync CURRENT", io::Error::other(error)))
    }

    /// Creates an empty checkpoint that will replace the damaged one. Removes the files of an
    /// earlier attempt.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub(crate) fn begin_beside(&self, layout: Layout) -> Result<SledStorage, StorageError> {
        let healing = self.member_dir.join(HEALING);
        remove(&healing).map_err(|error| self.io("remove an incomplete repair", error))?;
        SledStorage::open_or_create(&healing, layout)
    }

    /// Durably makes the checkpoint from [`DiskGenerations::begin_beside`] the current one. It must
    /// be filled, synced and dropped. Returns the new paths of the damaged checkpoints.
    ///
    /// # Errors
    /// Only a restart can tell which checkpoint is current: see the module documentation.
    pub(crate) fn replace_damaged(&mut self) -> Result<Vec<PathBuf>, StorageError> {
        let aside = self.set_aside().map_err(|error| self.io("move damaged databases", error))?;
        self.switch_to_beside()?;
        Ok(aside)
    }

    /// Like [`DiskGenerations::replace_damaged`], but atomically. The previous checkpoint stays until
    /// [`Generations::discard`].
    pub(crate) fn switch_to_beside(&mut self) -> Result<(), StorageError> {
        self.next = self.number.max(self.highest()?).saturating_add(1);
        fs::rename(self.member_dir.join(HEALING), self.dir(self.next))
            .and_then(|()| files::sync_directory(&self.member_dir))
            .map_err(|error| self.io("replace the damaged database", error))?;
        self.switch()
    }

    fn set_aside(&self) -> io::Result<Vec<PathBuf>> {
        let mut aside = Vec::new();
        for path in checkpoints(&self.member_dir)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let mut names = (1..DAMAGED_MAX).map(|time| match time {
                1 => self.member_dir.join(format!("{DAMAGED}{name}")),
                _ => self.member_dir.join(format!("{DAMAGED}{name}-{time}")),
            });
            let free = names.find(|path| !path.exists());
            let to = free.ok_or_else(|| {
                io::Error::other(format!(
                    "{DAMAGED_MAX} damaged databases exist: move them to another directory"
                ))
            })?;
            fs::rename(&path, &to)?;
            aside.push(to);
        }
        Ok(aside)
    }

    fn dir(&self, number: u64) -> PathBuf {
        self.member_dir.join(format!("ckpt-{number}"))
    }

    fn io(&self, action: &'static str, source: io::Error) -> StorageError {
        StorageError::io(&self.member_dir, action, source)
    }
}

/// Removes a checkpoint, if it exists.
fn remove(dir: &Path) -> io::Result<()> {
    failpoint::reach(Operation::Remove)?;
    SledStorage::give_back_space(dir);
    files::if_there(fs::remove_dir_all(dir)).map(drop).inspect_err(|_| {
        // One file that is busy must not keep the others.
        files::entries(dir).into_iter().flatten().for_each(|path| drop(fs::remove_file(path)));
    })
}

fn number_of(path: &Path) -> Option<u64> {
    number_in(path.file_name()?.to_str()?)
}

/// All checkpoints, whether current or not.
fn checkpoints(member_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = files::entries(member_dir)?;
    found.retain(|path| {
        path.file_name()
            .and_then(|name| name.to_str())
            .is_some_and(|name| name.starts_with("ckpt-"))
    });
    Ok(found)
}

impl Generations for DiskGenerations {
    fn raise_format(&mut self) -> Result<(), StorageError> {
        let text = fs::read(self.member_dir.join(CURRENT));
        let is_raised = text.is_ok_and(|text| text == current::encode(self.number).as_bytes());
        if is_raised { Ok(()) } else { self.name(self.number) }
    }

    fn begin(&mut self, layout: Layout) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(self.begin_next(layout)?))
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        self.name(self.next)
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        let storage = SledStorage::reopen(&self.dir(self.number))?;
        storage.check_probe(std::mem::take(&mut self.probed));
        Ok(Box::new(storage))
    }

    fn discard(&mut self) {
        let keep = self.dir(self.number);
        // If the directory cannot be listed, the next call tries again.
        let others = checkpoints(&self.member_dir).into_iter().flatten().filter(|dir| *dir != keep);
        for dir in others.chain([self.member_dir.join(HEALING)]) {
            let Err(error) = remove(&dir) else { continue };
            let dir = dir.display();
            if matches!(
                error.kind(),
                io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::ResourceBusy
            ) {
                tracing::debug!(%error, %dir, "an unused database has a file that is still open");
            } else {
                tracing::warn!(
                    %error,
                    %dir,
                    "cannot remove an unused database. The member tries again later; you can also \
                     move it away while the member is stopped"
                );
            }
        }
    }
}

/// Checkpoints in memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryGenerations;

impl Generations for MemoryGenerations {
    fn begin(&mut self, _: Layout) -> Result<Box<dyn Storage>, StorageError> {
        Ok(Box::new(MemoryStorage::new()))
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        // A storage in memory is lost when it is dropped.
        Err(StorageError::Failed { dir: PathBuf::from("(memory)") })
    }

    fn discard(&mut self) {}
}

#[cfg(test)]
mod tests {
    use super::super::{Batch, Table};
    use super::*;

    fn put(storage: &mut dyn Storage, value: &'static str) {
        let mut batch = Batch::new();
        batch.put(Table::Head, &b"k"[..], value);
        storage.write(batch).expect("write");
        storage.sync().expect("sync");
    }

    fn value(storage: &dyn Storage) -> Vec<u8> {
        storage.get(Table::Head, b"k").expect("get").expect("a value").to_vec()
    }

    #[test]
    fn a_checkpoint_counts_from_the_switch_on() {
        let dir = tempfile::tempdir().expect("a directory");
        {
            let (_, mut storage) =
                DiskGenerations::begin_first(dir.path(), Layout::Sled).expect("begin");
            put(&mut storage, "never counted");
        }
        assert!(DiskGenerations::is_new(dir.path()).expect("looks"));
        {
            let (mut generations, mut storage) =
                DiskGenerations::begin_first(dir.path(), Layout::Sled).expect("begin");
            assert!(storage.get(Table::Head, b"k").expect("get").is_none());
            put(&mut storage, "first");
            generations.switch().expect("switch");
        }
        assert!(!DiskGenerations::is_new(dir.path()).expect("looks"));
        {
            let (mut generations, storage) = DiskGenerations::open(dir.path()).expect("open");
            assert_eq!(value(&storage), b"first");
            put(generations.begin(Layout::Sled).expect("begin").as_mut(), "left behind");
        }
        {
            let (mut generations, storage) = DiskGenerations::open(dir.path()).expect("open");
            assert_eq!(value(&storage), b"first");
            assert_eq!(checkpoints(dir.path()), 2, "whether it fits the log is not known yet");
            generations.discard();
            assert_eq!(checkpoints(dir.path()), 1);
            let mut next = generations.begin(Layout::Sled).expect("begin");
            put(next.as_mut(), "second");
            generations.switch().expect("switch");
            drop((storage, next));
            assert_eq!(checkpoints(dir.path()), 2);
            generations.discard();
        }
        let (_, storage) = DiskGenerations::open(dir.path()).expect("open");
        assert_eq!(value(&storage), b"second");
        assert_eq!(checkpoints(dir.path()), 1);
    }

    fn checkpoints(dir: &Path) -> usize {
        let names = fs::read_dir(dir).expect("the directory").flatten();
        names.filter(|entry| entry.file_name().to_string_lossy().starts_with("ckpt-")).count()
    }

    #[test]
    fn what_one_server_fills_is_no_leftover_to_another() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut generations, storage) =
            DiskGenerations::begin_first(dir.path(), Layout::Sled).expect("open");
        generations.switch().expect("switch");
        let next = generations.begin(Layout::Sled).expect("begin");
        let error = DiskGenerations::open(dir.path()).expect_err("it is in use");
        assert!(matches!(error, StorageError::Locked { .. }), "{error}");
        assert!(dir.path().join("ckpt-2").is_dir(), "what is being filled is still there");
        drop((generations, storage, next));
        DiskGenerations::open(dir.path()).expect("it is free again");
    }

    #[test]
    fn a_damaged_checkpoint_is_set_aside_and_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        for round in 1..=3 {
            fs::create_dir_all(dir.path().join(format!("ckpt-{round}"))).expect("a directory");
            fs::write(dir.path().join(CURRENT), "what is this?").expect("written");
            // An attempt that does not complete.
            let generations = DiskGenerations::of_damaged(dir.path()).expect("locked");
            put(&mut generations.begin_beside(Layout::Sled).expect("begun"), "given up");
            drop(generations);
            let mut generations = DiskGenerations::of_damaged(dir.path()).expect("locked");
            let mut storage = generations.begin_beside(Layout::Sled).expect("begun");
            assert!(storage.get(Table::Head, b"k").expect("get").is_none());
            put(&mut storage, "repaired");
            drop(storage);
            let aside = generations.replace_damaged().expect("replaced");
            drop(generations);
            assert!(aside.iter().all(|path| path.is_dir()) && !aside.is_empty());
            let (_, storage) = DiskGenerations::open(dir.path()).expect("open");
            assert_eq!(value(&storage), b"repaired");
            assert!(aside.iter().all(|path| path.is_dir()), "nobody removes them");
        }
    }

    #[test]
    fn a_missing_checkpoint_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(CURRENT), "ckpt-7\n").expect("write");
        let error = DiskGenerations::open(dir.path()).expect_err("it is missing").to_string();
        assert!(error.contains("ckpt-7"), "{error}");
    }
}
