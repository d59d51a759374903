//! The states of the current checkpoint.
//!
//! ```text
//! Open ── full disk, synced data intact ──▶ ClosedWhileFull ── reopened ──▶ Open
//!   │                                              │ another error than a full disk
//!   └── damage, or synced data in doubt ──────▶ Damaged
//! ```
//!
//! A rewrite or an installed snapshot replaces the store in any state. A closed store keeps its version file, because
//! the state still reads values through that handle.

use std::sync::Arc;

use crate::storage::{Generations, Storage};
use crate::values::KvFile;

/// The current checkpoint.
pub enum Store {
    Open(Box<dyn Storage>),
    /// All earlier deltas are durable in it, so it is reopened when there is space.
    ClosedWhileFull {
        file: Option<Arc<KvFile>>,
    },
    /// It is never reopened: sled would overwrite the data after the damage, which a rescue may still need.
    Damaged {
        file: Option<Arc<KvFile>>,
    },
}

impl Store {
    pub(crate) fn storage(&self) -> Option<&dyn Storage> {
        match self {
            Store::Open(storage) => Some(storage.as_ref()),
            Store::ClosedWhileFull { .. } | Store::Damaged { .. } => None,
        }
    }

    pub(crate) fn storage_mut(&mut self) -> Option<&mut (dyn Storage + 'static)> {
        match self {
            Store::Open(storage) => Some(storage.as_mut()),
            Store::ClosedWhileFull { .. } | Store::Damaged { .. } => None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self, Store::Open(_))
    }

    /// Closes a store after a write has filled the disk.
    pub(super) fn close_after_full_disk(&mut self) {
        let Store::Open(storage) = self else { return };
        let file = storage.kv_file();
        if storage.may_be_reopened() {
            *self = Store::ClosedWhileFull { file };
        } else {
            *self = Store::Damaged { file };
        }
    }

    /// Closes a store that would lose new writes.
    pub(super) fn close_if_unusable(&mut self) {
        if let Store::Open(storage) = self
            && !storage.is_usable()
        {
            *self = Store::Damaged { file: storage.kv_file() };
        }
    }

    /// Tries to reopen a store that was closed on a full disk.
    pub(super) fn try_reopen(&mut self, generations: &mut dyn Generations) {
        let Store::ClosedWhileFull { file } = self else { return };
        match generations.reopen() {
            Ok(mut storage) => {
                storage.keep_kv_file(file.take());
                *self = Store::Open(storage);
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot reopen the database after its disk was full; free space on the \
                     disk of --data-dir"
                );
                if !error.is_full() {
                    *self = Store::Damaged { file: file.take() };
                }
            }
        }
    }

    /// Closes the store for good, and continues with `next`. Returns the old version file.
    pub(super) fn replace(&mut self, next: Box<dyn Storage>) -> Option<Arc<KvFile>> {
        match std::mem::replace(self, Store::Open(next)) {
            Store::Open(storage) => storage.kv_file(),
            Store::ClosedWhileFull { file } | Store::Damaged { file } => file,
        }
    }
}
