//! The history from which watchers that are behind read, one [`Page`] at a time.

use bytes::Bytes;

use crate::mvcc::{Change, KeyRange, RangeEnd, Store};
use crate::os::memory::{Reservation, TooLarge};
use crate::pb::kvorumpb::RevisionJump;
use crate::values::{Kv, read_into};

/// Number of examined changes, watched or not, after which a page ends. This limits how long the state is locked.
pub(super) const EXAMINED_MAX: usize = 16_384;
/// Up to so many watched keys and changes are read from the tree instead. Then a watcher of a few keys does not pay
/// for the changes of all others. A larger limit would cost each page of the other watchers more.
pub(super) const FROM_TREE_MAX: usize = 2048;

/// The keys that some watchers need.
pub struct Watched<'a> {
    pub ranges: &'a [KeyRange],
    /// Whether one of the ranges contains a key.
    pub has: &'a dyn Fn(&[u8]) -> bool,
    /// Whether a watcher needs the versions that the changes replaced. If not, the changes may lack them.
    pub with_prev: bool,
}

/// The changes of the store since its last compaction.
pub trait History {
    /// The latest revision.
    fn revision(&self) -> i64;

    /// The oldest revision that can be watched; less than 1 before the first compaction.
    fn compact_revision(&self) -> i64;

    /// The store's last jump.
    fn last_jump(&self) -> RevisionJump {
        RevisionJump::default()
    }

    /// The changes from revision `from` on: all of them, or as many whole revisions as
    /// `max_changes` and `max_bytes` allow, but at least one. `from` may be one more than the
    /// latest revision; the page is then empty.
    ///
    /// The compact revision and the changes are read atomically. Their records may be on disk.
    fn changes(&self, from: i64, max_changes: usize, max_bytes: usize) -> Result<Page, Compacted> {
        let all = KeyRange { start: Bytes::new(), end: RangeEnd::Open };
        let watched = Watched { ranges: &[all], has: &|_| true, with_prev: true };
        self.changes_of(&watched, from, max_changes, max_bytes)
    }

    /// Like [`History::changes`], but leaves out the keys that are not watched. They do not count for the limits.
    fn changes_of(
        &self,
        watched: &Watched<'_>,
        from: i64,
        max_changes: usize,
        max_bytes: usize,
    ) -> Result<Page, Compacted>;

    /// Reads these records into memory. Returns whether all are in memory now.
    fn load(&self, on_disk: Vec<&mut Kv>) -> bool {
        on_disk.is_empty()
    }

    /// Reserves memory for large events.
    fn reserve(&self, _bytes: usize) -> Result<Reservation, TooLarge> {
        Ok(Reservation::default())
    }

    /// Copies each record to its offset in `buffer`. Returns whether all could be read.
    fn read_into(&self, buffer: &mut [u8], parts: Vec<(usize, &Kv)>) -> bool {
        read_into(buffer, parts, None).is_ok()
    }
}

impl History for Store {
    fn revision(&self) -> i64 {
        self.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.reported_compact_revision()
    }

    fn changes_of(
        &self,
        watched: &Watched<'_>,
        from: i64,
        max_changes: usize,
        max_bytes: usize,
    ) -> Result<Page, Compacted> {
        let compact_revision =
            self.jumps().iter().fold(self.reported_compact_revision(), |oldest, jump| {
                jump.oldest_for_watch(from, oldest)
            });
        if from < compact_revision {
            return Err(Compacted { compact_revision });
        }
        let history = self.history_from(from, watched.has, watched.with_prev);
        Ok(match self.changes_in(watched.ranges, from, FROM_TREE_MAX.min(history.len())) {
            Some(few) => {
                let few = few.map(|change| (change.revision.main, Some(change)));
                Page::collect(few, self.revision(), max_changes, max_bytes)
            }
            None => Page::collect(history, self.revision(), max_changes, max_bytes),
        })
    }
}

/// A part of the history, starting at the requested revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// The changes, in revision order.
    pub changes: Vec<Change>,
    /// `changes` contains every wanted change up to this revision.
    pub through: i64,
}

impl Page {
    /// Takes whole revisions from `changes` until the next one would exceed `max_changes` or
    /// `max_bytes`. `changes` is the history from some revision up to `revision`: each main revision, with the change
    /// if that is wanted.
    pub(crate) fn collect(
        changes: impl IntoIterator<Item = (i64, Option<Change>)>,
        revision: i64,
        max_changes: usize,
        max_bytes: usize,
    ) -> Page {
        let mut page: Vec<Change> = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        for (examined, (main, change)) in changes.into_iter().enumerate() {
            let is_full = !page.is_empty() && (page.len() >= max_changes || bytes >= max_bytes);
            if let Some(through) = last
                && through != main
                && (is_full || examined >= EXAMINED_MAX)
            {
                return Page { changes: page, through };
            }
            last = Some(main);
            if let Some(change) = change {
                bytes += change_bytes(&change);
                page.push(change);
            }
        }
        Page { changes: page, through: revision }
    }

    /// Removes the changes after `revision`.
    pub(super) fn cut(&mut self, revision: i64) {
        if self.through > revision {
            let keep = self.changes.partition_point(|change| change.revision.main <= revision);
            self.changes.truncate(keep);
            self.through = revision;
        }
    }
}

/// The size of the records in a change, in bytes.
pub(crate) fn change_bytes(change: &Change) -> usize {
    change.kv.len() + change.prev.as_ref().map_or(0, Kv::len)
}

/// The requested history starts before the compact revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compacted {
    /// The compact revision: earlier history is gone.
    pub compact_revision: i64,
}
