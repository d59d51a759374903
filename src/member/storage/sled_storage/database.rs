//! An open sled database. After a failure it is never used again.
//!
//! sled panics on damage that it does not expect. Each call catches panics. After a panic or an
//! error, every further call fails. After a panic, sled is not called again, not even to close it,
//! because closing may never return; its file stays locked until the process ends. After an error,
//! usually a full disk, a separate thread closes it, because that can take time, and the checkpoint
//! can be opened again. (Panics must therefore unwind: a build with `panic = "abort"` would exit
//! instead.)
//!
//! # Other servers in the process
//!
//! sled has one lock for the whole process. A batch takes it exclusively, and most other calls share it. So a call
//! should not wait for the disk while it holds that lock: see [`Database::flush`]. sled still does so when it needs a
//! page that it has evicted. It reads the page, and first waits for its write if that is still in progress.
//!
//! Seven threads write for all databases. sled means to start more when they are busy, but its count of idle threads
//! underflows. A server whose disk hangs takes one or two of them, because it waits for a flush before it writes more.
//!
//! # An interrupted open
//!
//! sled's files `snap.*` only say where the pages are in `db`. Each open writes the next one as
//! `snap.*.generating`, renames it, and then removes the previous one. But sled also reads a file with
//! that suffix, and reports damage if it is incomplete. Such a file is removed, and the previous one is
//! used. sled's other changes during an open overwrite unused parts of `db`, and are repeated.

use std::fs::{self, File};
use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sled::{LogKind, PageId};

use super::envelope::Envelope;
use super::segments::SEGMENT_BYTES;
use crate::os::{file_lock, files};
use crate::storage::failpoint::{self, Operation};
use crate::storage::record::{Head, OWN_TABLE, decode_head, piece_key, unseal};
use crate::storage::{Layout, StorageError};

/// The size of sled's cache if it has the versions. Most of their pages exceed a shard's part of this, so they can be
/// [evicted](super::cache). The pages of about 20,000 leases fit.
const CACHE_BYTES_WITH_VERSIONS: u64 = 4 << 20;
/// The size of sled's cache beside a version file.
const CACHE_BYTES_BESIDE_FILE: u64 = 16 << 20;
/// How often sled's thread reclaims space beside a version file, in milliseconds.
const CLEAN_EVERY_MS: u64 = 500;
/// How the name of sled's snapshot file ends until the file is complete.
const UNFINISHED_EXTENSION: &str = "generating";
/// How long to wait for sled to close after an error.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a flush in progress is checked for a failed write.
const FLUSH_POLL: Duration = Duration::from_millis(100);
/// The page that the cancelled message of a flush names. sled ignores it, but has special rules for the pages 0 and 1.
const UNUSED_PAGE: PageId = 2;

/// A round of [`free_garbage`] frees up to 512 objects.
const FREEING_ROUNDS: usize = 256;

/// The open database.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) dir: PathBuf,
    /// The ID in the envelopes of its records, if they have envelopes.
    pub(super) id: Option<u64>,
    /// `None` only while this is being dropped.
    db: Option<sled::Db>,
    failed: AtomicBool,
    panicked: AtomicBool,
}

impl Database {
    /// Opens the database, or creates it. Also returns whether it is empty. Waits up to two seconds
    /// if another process has it open.
    pub(super) fn open(dir: &Path, layout: Layout) -> Result<(Database, bool), StorageError> {
        let (cache_bytes, clean_every_ms) = match layout {
            Layout::Sled => (CACHE_BYTES_WITH_VERSIONS, None),
            Layout::File => (CACHE_BYTES_BESIDE_FILE, Some(CLEAN_EVERY_MS)),
        };
        let begun = Instant::now();
        loop {
            let open = || {
                failpoint::reach(Operation::Open)?;
                // sled's next snapshot file may refer to writes that a killed process did not sync.
                files::if_there(File::open(dir.join("db")).and_then(|file| file.sync_data()))?;
                sled::Config::new()
                    .path(dir)
                    .segment_size(SEGMENT_BYTES)
                    .cache_capacity(cache_bytes)
                    .flush_every_ms(clean_every_ms)
                    .use_compression(false)
                    .open()
                    .and_then(|db| db.first().map(|first| (db.clone(), first.is_none())))
            };
            match catch_unwind(open) {
                Ok(Ok((db, is_empty))) => {
                    let (failed, panicked) = (AtomicBool::new(false), AtomicBool::new(false));
                    let dir = dir.to_path_buf();
                    return Ok((
                        Database { dir, id: None, db: Some(db), failed, panicked },
                        is_empty,
                    ));
                }
                Ok(Err(error)) if is_locked(&error) => {
                    if begun.elapsed() >= file_lock::LOCK_TIMEOUT {
                        return Err(StorageError::Locked { dir: dir.to_path_buf() });
                    }
                    thread::sleep(file_lock::RETRY);
                }
                // This happens once, because a failed open creates no such file.
                Ok(Err(sled::Error::Corruption { .. })) if remove_unfinished(dir)? => {}
                Ok(Err(error)) => return Err(error_of(dir, "open the database", error)),
                Err(panic) => {
                    let detail = message_of(&*panic);
                    return Err(StorageError::Damaged { dir: dir.to_path_buf(), detail });
                }
            }
        }
    }

    /// Calls sled, unless an earlier call failed.
    pub(super) fn call<T>(
        &self,
        action: &'static str,
        call: impl FnOnce(&sled::Db) -> sled::Result<T>,
    ) -> Result<T, StorageError> {
        let db = self.usable()?;
        let error = match catch_unwind(AssertUnwindSafe(|| call(db))) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error_of(&self.dir, action, error),
            Err(panic) => {
                self.panicked.store(true, Ordering::Relaxed);
                self.damaged(message_of(&*panic))
            }
        };
        self.fail();
        Err(error)
    }

    /// Like [`Database::call`], for a call that changes records.
    pub(super) fn write(
        &self,
        write: impl FnOnce(&sled::Db) -> sled::Result<()>,
    ) -> Result<(), StorageError> {
        self.call("write", |db| {
            failpoint::reach(Operation::Write)?;
            write(db)
        })
    }

    /// Waits until sled has passed all writes to the operating system.
    ///
    /// sled's own `flush` holds the lock of the process while it waits. Its log can wait without that lock, but only
    /// for a given position. So this appends a cancelled message, which readers of the log skip, and waits for that.
    pub(super) fn flush(&self) -> Result<(), StorageError> {
        self.call("flush", |db| {
            let log = &db.context.pagecache.log;
            let (position, _) =
                log.reserve(LogKind::Free, UNUSED_PAGE, &(), &sled::pin())?.abort()?;
            thread::scope(|scope| {
                let (flushing, ended) = mpsc::sync_channel::<()>(0);
                // If the write of a batch's first record fails, sled notes the error, but does not wake the waiting
                // thread. A second waiter finds the error, and wakes the first one.
                let wake = move || {
                    while ended.recv_timeout(FLUSH_POLL) == Err(mpsc::RecvTimeoutError::Timeout) {
                        if db.context.global_error().is_err() {
                            let _ = log.make_stable(position);
                        }
                    }
                };
                // A flush that succeeds does not need the thread.
                let waker =
                    thread::Builder::new().name("sled-wake".to_owned()).spawn_scoped(scope, wake);
                let flushed = log.make_stable(position);
                drop(flushing);
                let _ = waker.map(thread::ScopedJoinHandle::join);
                // This thread's garbage refers to sled's write buffer of 4 MiB. Other threads can free it after this.
                sled::crossbeam_pin().flush();
                flushed.map(drop)
            })
        })
    }

    /// The position in sled's log up to which [`Database::flush`] has written, or a later one.
    pub(super) fn flushed_position(&self) -> Result<i64, StorageError> {
        Ok(self.usable()?.context.pagecache.log.stable_offset())
    }

    pub(super) fn layout(&self) -> Layout {
        if self.id.is_some() { Layout::Sled } else { Layout::File }
    }

    /// The database, unless an earlier call failed.
    pub(super) fn usable(&self) -> Result<&sled::Db, StorageError> {
        let db = self.db.as_ref().filter(|_| !self.failed.load(Ordering::Relaxed));
        db.ok_or_else(|| StorageError::Failed { dir: self.dir.clone() })
    }

    /// Makes all further calls fail.
    pub(super) fn fail(&self) {
        self.failed.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.panicked.load(Ordering::Relaxed)
    }

    /// Makes all further calls fail because of an I/O error.
    pub(super) fn io(&self, action: &'static str, source: io::Error) -> StorageError {
        self.fail();
        StorageError::io(&self.dir, action, source)
    }

    pub(super) fn damaged(&self, detail: String) -> StorageError {
        StorageError::Damaged { dir: self.dir.clone(), detail }
    }

    /// The value of the record under this key.
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let stored = self.call("read", |db| db.get(key))?;
        let found = stored.map(|stored| self.value_of(key, &stored)).transpose()?;
        Ok(found.flatten().map(|(value, _)| value))
    }

    /// Decodes what sled has stored under a key. Also returns the checksum of the envelope, or 0 without one.
    /// Returns `None` if the record was deleted.
    pub(super) fn head_of<'a>(
        &self,
        key: &[u8],
        stored: &'a [u8],
    ) -> Result<Option<(Head<'a>, u32)>, StorageError> {
        let damaged = || self.damaged(describe(key));
        let (body, checksum) = match self.id {
            None => (stored, 0),
            Some(_) => match Envelope::decode(stored).filter(|envelope| envelope.key == key) {
                Some(envelope) if envelope.is_deleted() => return Ok(None),
                Some(envelope) => (envelope.body, envelope.checksum),
                None => return Err(damaged()),
            },
        };
        Ok(Some((decode_head(key, body).ok_or_else(damaged)?, checksum)))
    }

    /// Like [`Database::head_of`], with the whole value.
    pub(super) fn value_of(
        &self,
        key: &[u8],
        stored: &[u8],
    ) -> Result<Option<(Bytes, u32)>, StorageError> {
        let Some((head, checksum)) = self.head_of(key, stored)? else { return Ok(None) };
        let pieces = match head {
            Head::Whole(value) => return Ok(Some((Bytes::copy_from_slice(value), checksum))),
            Head::InPieces(pieces) => pieces,
        };
        let mut value = Vec::new();
        for number in 0..pieces.count() {
            let piece_key = piece_key(key, number);
            let stored = self.call("read", |db| db.get(&piece_key))?;
            let body = stored.as_deref().and_then(|stored| match self.id {
                Some(_) => Some(Envelope::decode(stored)?.body),
                None => Some(stored),
            });
            match body.and_then(|body| unseal(&piece_key, body)) {
                Some(piece) => value.extend_from_slice(piece),
                None => return Err(self.damaged(format!("{}, piece {number}", describe(key)))),
            }
        }
        if !pieces.describes(&value) {
            return Err(self.damaged(describe(key)));
        }
        // The value of a version stays in memory, without unused capacity.
        Ok(Some((value.into_boxed_slice().into(), checksum)))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // sled flushes when it is closed, and could wait forever there, with its lock. A failure sets `failed`.
        let _ = self.flush();
        let db = self.db.take();
        if self.has_panicked() {
            mem::forget(db);
        } else if self.failed.load(Ordering::Relaxed) {
            close_after_error(&self.dir, db);
        } else if catch_unwind(AssertUnwindSafe(|| drop(db))).is_err() {
            // Synced data is safe, and no other data was reported as durable.
            tracing::warn!(
                dir = %self.dir.display(),
                "sled panicked while closing the database; synced data is safe"
            );
        }
        free_garbage();
    }
}

/// Frees the pages and buffers that sled has replaced. By itself, it frees a few for each 128 calls, and a batch
/// is one call.
pub(super) fn free_garbage() {
    (0..FREEING_ROUNDS).for_each(|_| sled::crossbeam_pin().flush());
}

/// Closes sled after it reported an error. It writes no more data, but may have to wait for its
/// threads.
fn close_after_error(dir: &Path, db: Option<sled::Db>) {
    let (closed, wait) = mpsc::sync_channel(1);
    let close = move || {
        // Ignore a panic: the storage has already failed.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
        let _ = closed.send(());
    };
    // If no thread can be started, `db` is dropped here.
    let closing = thread::Builder::new().name("sled-close".to_owned()).spawn(close);
    if closing.is_ok() && wait.recv_timeout(CLOSE_TIMEOUT).is_err() {
        tracing::warn!(
            dir = %dir.display(),
            "sled does not close after an error; the database stays locked until it does, or \
             until this process exits. If the member does not start again, stop this process first"
        );
    }
}

/// Removes the snapshot files of interrupted opens. Returns whether there was one.
fn remove_unfinished(dir: &Path) -> Result<bool, StorageError> {
    let failed = |error| StorageError::io(dir, "remove the file of an interrupted start", error);
    let mut paths = files::entries(dir).map_err(failed)?;
    paths.retain(|path| path.extension().is_some_and(|end| end == UNFINISHED_EXTENSION));
    paths.iter().try_for_each(fs::remove_file).map_err(failed)?;
    Ok(!paths.is_empty())
}

/// sled has no specific error for this.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().contains("could not acquire lock"))
}

fn error_of(dir: &Path, action: &'static str, error: sled::Error) -> StorageError {
    let dir = dir.to_path_buf();
    match error {
        sled::Error::Io(source) => StorageError::Io { dir, action, source },
        sled::Error::Unsupported(detail) => StorageError::Foreign { dir, detail },
        other => StorageError::Damaged { dir, detail: other.to_string() },
    }
}

fn message_of(panic: &(dyn std::any::Any + Send)) -> String {
    let message = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied());
    format!("sled panicked: {}", message.unwrap_or("for an unknown reason"))
}

/// Describes a damaged record in an error message.
fn describe(stored_key: &[u8]) -> String {
    let (table, key) = stored_key.split_first().unwrap_or((&OWN_TABLE, &[]));
    format!("invalid record in table {table}, key {}", key.escape_ascii())
}
