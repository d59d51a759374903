//! Refuses writes that need space before the disk is full.
//!
//! A log that cannot be written stops the member, so writes are refused before that happens. New
//! writes can use only part of a disk's free space:
//!
//! ```text
//! free ├── reserve ──┼── owed ───────────────┼── in flight ────┼── available to new writes ──┤
//!        log, deletes   applied, but not in     not yet applied
//!                       a checkpoint
//! ```
//!
//! The reserve ([`reserve_bytes`]) is for the operations that continue while writes are refused:
//! deletes, compactions, the log's next segment, and the checkpoint rewrite after a compaction,
//! which frees space. So it grows with the amount of data, within limits. The free space is checked
//! every `INTERVAL`. Writes admitted until the next check are deducted from the free space that the
//! last check found ([`Shortage::admit`]), so that fast writers cannot fill the disk in between.
//!
//! Deletes, compaction and reads continue. Writes are accepted again as soon as there is space; no
//! restart and no `alarm disarm` is needed. Before writes are refused, the log is truncated further
//! (`Shortage::is_tight`).
//!
//! Writes are also refused while the checkpoint waits for space ([`super::checkpoint_thread`]).
//!
//! A disk that does not report its size (ramfs, some FUSE file systems) is never considered full.
//!
//! A *shortage* is the state in which writes are refused. A disk's `kept_bytes` are the reserve plus the owed space,
//! and its *room* is the free space beyond them. *Records* are the encoded data that a checkpoint stores, and a *delta*
//! is the batch of changes for one checkpoint write.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::os::disk_space::DiskSpace;
use crate::storage::received_snapshot::SpaceNeeded;

/// Maximum reserve for the log and for operations that are not refused, in bytes.
pub(crate) const RESERVE_BYTES_MAX: u64 = 96 << 20;
/// Minimum reserve: a log segment without a preallocated file takes 1 MiB.
pub(crate) const RESERVE_BYTES_MIN: u64 = 2 << 20;
/// The reserve is at most this fraction of a disk (a quarter), unless that is less than
/// [`RESERVE_BYTES_MIN`].
const RESERVE_PART_OF_DISK: u64 = 4;
/// When the space for new writes is less than the reserve, the log is truncated each time this
/// fraction of the reserve (an eighth) was written.
const LOG_PART_OF_RESERVE: u64 = 8;
/// On a disk smaller than 16 times [`REWRITE_FLOOR_BYTES`], a checkpoint can be rewritten when it
/// takes more than this fraction of the disk (a sixteenth).
const REWRITE_PART_OF_DISK: u64 = 16;
/// Maximum disk space that the store needs per byte of records. With tiny keys and values it takes
/// a third more than the records.
pub(crate) const STORE_BYTES_PER_BYTE: u64 = 2;
/// Maximum free space that a checkpoint needs in addition to its records, in bytes. A store that
/// fills its disk has to be reopened, and this margin avoids that.
const STORE_SPARE_BYTES: u64 = 8 << 20;
/// Maximum space that a new checkpoint leaves for the log, in bytes.
const LOG_SPARE_BYTES: u64 = 32 << 20;
/// A checkpoint is rewritten when it would take more than this percentage of the size of its needed
/// records. Records that compaction removes are not counted, so a rewrite becomes due right after a
/// compaction, if at all. A checkpoint takes at most this percentage of the data left by the last
/// compaction plus the data written since. During a rewrite, the new checkpoint is added. The total
/// must stay below four times the live data.
pub(crate) const REWRITE_PERCENT: u64 = 140;
/// Checkpoints smaller than this, in bytes, are not rewritten, unless the disk is small
/// ([`rewrite_floor_bytes`]).
pub(crate) const REWRITE_FLOOR_BYTES: u64 = 32 << 20;
/// Writers wait when more than this is applied but not yet in the checkpoint. The limit bounds the
/// memory for these changes, the log's size, and the replay after a restart.
pub(crate) const UNWRITTEN_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Large writes are throttled when more than this is applied but not yet in the checkpoint.
const UNWRITTEN_BYTES_THROTTLED: usize = 32 << 20;
/// While less than this is applied but not yet in the checkpoint, the checkpoint thread keeps up with
/// the writes. With more writes, a slow rewrite would let the old checkpoint grow too much.
/// Above it, a rewrite does not yield, and writes and frees files in larger steps, which is faster
/// and delays puts more.
const UNWRITTEN_BYTES_LOW: usize = 512 * 1024;
/// A rewrite does not pause while more than this is applied but not yet in the checkpoint. A delta is due at 4 MiB, so
/// the next one is late then.
const UNWRITTEN_BYTES_LATE: usize = 6 << 20;
/// While the disks have space for a write of this size, a write that is too large is refused on its
/// own, without refusing all others.
const SMALL_WRITE_BYTES: u64 = 64 << 10;
/// The log that is kept for members that are behind may exceed twice the size of the data by this much, in bytes.
/// During a snapshot, a link that is faster than the writes needs less than the size of the data. The rest is for
/// the installation, for interruptions, and for data that is compacted meanwhile.
const KEPT_LOG_EXTRA_BYTES: u64 = 512 << 20;
/// Interval between checks of the free space.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// Whether writes that need space are accepted, and if not, why.
#[derive(Debug)]
pub struct Shortage {
    /// Whether a test simulates full disks.
    is_simulated: AtomicBool,
    disk_is_low: AtomicBool,
    /// Maximum bytes written before the log is truncated; `usize::MAX` unless a disk is low on
    /// space.
    log_bytes_max: AtomicUsize,
    checkpoint_waits: AtomicBool,
    /// Disk space that may still be admitted until the next check, in bytes; `u64::MAX` for no
    /// limit.
    room_bytes: AtomicU64,
    /// The disk with the least available space at the last check; `None` if no disk reports its
    /// size.
    sample: Mutex<Option<DiskSample>>,
    dirty_bytes: AtomicUsize,
    delta_bytes: AtomicUsize,
}

/// A disk, and how much of its space is not available to new writes.
#[derive(Debug, Clone, PartialEq, Eq)]
struct DiskSample {
    directory: PathBuf,
    free_bytes: u64,
    kept_bytes: u64,
}

impl Default for Shortage {
    fn default() -> Shortage {
        Shortage {
            is_simulated: AtomicBool::default(),
            disk_is_low: AtomicBool::default(),
            log_bytes_max: AtomicUsize::new(usize::MAX),
            checkpoint_waits: AtomicBool::default(),
            room_bytes: AtomicU64::new(u64::MAX),
            sample: Mutex::default(),
            dirty_bytes: AtomicUsize::default(),
            delta_bytes: AtomicUsize::default(),
        }
    }
}

impl Shortage {
    /// Whether writes that need space are refused.
    pub fn is_present(&self) -> bool {
        self.disk_is_low.load(Ordering::Acquire) || self.checkpoint_waits.load(Ordering::Acquire)
    }

    /// Sets whether the disks count as full from the next check on.
    pub fn simulate(&self, is_full: bool) {
        self.is_simulated.store(is_full, Ordering::Relaxed);
    }

    /// Returns `space` unchanged, or with no free bytes while a full disk is simulated.
    pub(super) fn apply_simulation(&self, space: Option<DiskSpace>) -> Option<DiskSpace> {
        if !self.is_simulated.load(Ordering::Relaxed) {
            return space;
        }
        let total_bytes = space.map_or(RESERVE_BYTES_MAX, |space| space.total_bytes);
        Some(DiskSpace { total_bytes, free_bytes: 0 })
    }

    /// Why writes that need space are refused: which disk is full, and what to do. Used in errors
    /// and in the status.
    pub(crate) fn reason(&self) -> String {
        let sample = self.sample.lock().clone();
        // If no disk is low on space, the cause is a checkpoint that waits for space.
        let Some(sample) = sample.filter(|_| self.disk_is_low.load(Ordering::Acquire)) else {
            return "the database has no space left on its disk. Free space there, or raise the \
                    file system's quota or number of inodes: writes are then accepted again"
                .to_owned();
        };
        format!(
            "the disk of {} is almost full: {} are free, and {} must stay free for the raft log and for \
             what is written already. Free space there or make the disk larger: writes are then \
             accepted again",
            sample.directory.display(),
            mebibytes(sample.free_bytes),
            mebibytes(sample.kept_bytes),
        )
    }

    /// Deducts the space for a write of this size; returns `false` if there is not enough until the
    /// next check.
    pub(crate) fn admit(&self, bytes: u64) -> bool {
        let needed_bytes = on_disk_bytes(bytes);
        let deduct = |room: u64| match room {
            // This value means no limit: there was no check yet, or no disk reports its size.
            u64::MAX => Some(u64::MAX),
            room => room.checked_sub(needed_bytes),
        };
        self.room_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, deduct).is_ok()
    }

    /// If a write of this size is too large for the space found by the last check, but small writes
    /// still fit, returns the reason for refusing it.
    pub(crate) fn reason_if_too_large(&self, bytes: u64) -> Option<String> {
        let sample = self.sample.lock().clone()?;
        let needed_bytes = on_disk_bytes(bytes);
        let room_bytes = sample.free_bytes.saturating_sub(sample.kept_bytes);
        let fits_small_write = room_bytes >= on_disk_bytes(SMALL_WRITE_BYTES);
        if !fits_small_write || needed_bytes <= room_bytes {
            return None;
        }
        Some(format!(
            "the disk of {} is almost full: the request may take {}, and {} are free for new data. \
             Free space there or make the disk larger",
            sample.directory.display(),
            mebibytes(needed_bytes),
            mebibytes(room_bytes),
        ))
    }

    /// Called when a write was refused for lack of space. From then on all writes that need space
    /// are refused, until a check finds more space.
    pub(crate) fn start_refusing_writes(&self) {
        // The raft thread takes this lock, so it is not held while a message is logged.
        let sample = self.sample.lock().clone();
        // The swap starts the shortage, and only the call that starts it logs the error.
        if !self.disk_is_low.swap(true, Ordering::AcqRel)
            && let Some(DiskSample { directory, free_bytes, kept_bytes }) = sample
        {
            tracing::error!(
                directory = %directory.display(),
                free_bytes,
                reserve_bytes = kept_bytes,
                "the disk is almost full, rejecting writes that need space; free space there or \
                 use a larger disk"
            );
        }
    }

    /// Whether the last check found less room than the reserve. The log should then keep as few entries as possible.
    pub(super) fn is_tight(&self) -> bool {
        self.log_bytes_max.load(Ordering::Relaxed) != usize::MAX
    }

    /// The maximum size of the log that is retained for lagging followers, if the state has `data_bytes` of data.
    pub(super) fn kept_log_bytes_max(&self, data_bytes: u64) -> u64 {
        // The retained log may be as large as the room that is still free beside it, so new writes have at least as
        // much room as that log takes.
        // `kept_bytes` already includes the reserve, but a disk is tight (`is_tight`) once its room is less than a
        // second reserve. Subtracting `RESERVE_BYTES_MAX` too makes the limit reach 0 before that happens.
        let room_bytes = match &*self.sample.lock() {
            Some(sample) => sample.free_bytes.saturating_sub(sample.kept_bytes + RESERVE_BYTES_MAX),
            None => u64::MAX,
        };
        // Even on a large disk, the log need only hold the writes that arrive while a snapshot of the data is sent.
        room_bytes.min(2 * data_bytes + KEPT_LOG_EXTRA_BYTES)
    }

    /// Whether low disk space requires a log truncation, after `bytes` of records were written since the last snapshot.
    pub(super) fn is_log_too_long(&self, bytes: usize) -> bool {
        bytes > self.log_bytes_max.load(Ordering::Relaxed)
    }

    /// Sets the size of the records that are applied but not yet in a delta, in bytes.
    pub(super) fn set_dirty_bytes(&self, bytes: usize) {
        self.dirty_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the size of the records in the delta that is being written, in bytes.
    pub(super) fn set_delta_bytes(&self, bytes: usize) {
        self.delta_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Space that the checkpoint still needs for acknowledged writes.
    pub(super) fn owed_bytes(&self) -> u64 {
        (self.unwritten_bytes() as u64).saturating_mul(STORE_BYTES_PER_BYTE)
    }

    /// Size of the records that are applied but not yet in a durable checkpoint, in bytes.
    fn unwritten_bytes(&self) -> usize {
        let dirty = self.dirty_bytes.load(Ordering::Relaxed);
        dirty.saturating_add(self.delta_bytes.load(Ordering::Relaxed))
    }

    /// Whether writers have to wait for the checkpoint: [`UNWRITTEN_BYTES_MAX`].
    pub(crate) fn is_behind(&self) -> bool {
        self.unwritten_bytes() > UNWRITTEN_BYTES_MAX
    }

    /// Whether large writes are slowed for the checkpoint: [`UNWRITTEN_BYTES_THROTTLED`].
    pub(crate) fn is_throttled(&self) -> bool {
        self.unwritten_bytes() > UNWRITTEN_BYTES_THROTTLED
    }

    /// Whether the next delta is overdue, so that a checkpoint rewrite must not pause: [`UNWRITTEN_BYTES_LATE`].
    pub(super) fn is_next_delta_late(&self) -> bool {
        self.unwritten_bytes() > UNWRITTEN_BYTES_LATE
    }

    /// Whether the checkpoint thread may work more slowly, to delay requests less: few changes wait for
    /// it, and no disk is short of space.
    pub(super) fn has_time_to_spare(&self) -> bool {
        self.unwritten_bytes() < UNWRITTEN_BYTES_LOW && !self.is_tight()
    }

    /// Sets whether the checkpoint waits for space. Returns the previous value.
    pub(super) fn set_checkpoint_waits(&self, waits: bool) -> bool {
        self.checkpoint_waits.swap(waits, Ordering::AcqRel)
    }
}

/// Maximum disk space for a write of this size: one copy in the log and one in the checkpoint.
pub(super) fn on_disk_bytes(bytes: u64) -> u64 {
    bytes.saturating_mul(1 + STORE_BYTES_PER_BYTE)
}

fn mebibytes(bytes: u64) -> String {
    let tenths = bytes / ((1 << 20) / 10);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

/// Free bytes on a directory's disk. `None` when the disk does not report them, which does not
/// count as a shortage.
pub(crate) fn free_bytes(directory: &Path) -> Option<u64> {
    DiskSpace::of(directory).map(|space| space.free_bytes)
}

/// The free space that new writes must leave on a disk of this size, in addition to the space
/// needed for accepted writes, if the member holds `data_bytes` of data.
pub(crate) fn reserve_bytes(disk_bytes: u64, data_bytes: u64) -> u64 {
    // The reserve grows with the data, because a checkpoint rewrite needs space for a second copy.
    (2 * RESERVE_BYTES_MIN)
        .saturating_add(data_bytes)
        .min(disk_bytes / RESERVE_PART_OF_DISK)
        .clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)
}

/// The reserve on a directory's disk. Returns the maximum reserve if there is no directory, or its disk does not report
/// its size. That value has no effect, because the free space is unknown too.
pub(crate) fn reserve_bytes_at(directory: Option<&Path>, data_bytes: u64) -> u64 {
    let space = directory.and_then(DiskSpace::of);
    space.map_or(RESERVE_BYTES_MAX, |space| reserve_bytes(space.total_bytes, data_bytes))
}

/// The free space that a checkpoint write needs beyond its records: `STORE_SPARE_BYTES`, but at most half the reserve.
pub(super) fn store_spare_bytes(reserve_bytes: u64) -> u64 {
    STORE_SPARE_BYTES.min(reserve_bytes / 2)
}

/// The free space that a new checkpoint must leave for the log: `LOG_SPARE_BYTES`, but at most half the reserve.
pub(super) fn log_spare_bytes(reserve_bytes: u64) -> u64 {
    LOG_SPARE_BYTES.min(reserve_bytes / 2)
}

/// The free space that is required to begin a new checkpoint of about this size.
pub(super) fn new_checkpoint_bytes(checkpoint_bytes: u64, reserve_bytes: u64) -> u64 {
    checkpoint_bytes
        .saturating_add(store_spare_bytes(reserve_bytes) + log_spare_bytes(reserve_bytes))
}

/// Whether a directory's disk has the space that a snapshot needs, and some for the log. Also `true` if the
/// disk does not report its size.
pub fn has_room_for_snapshot(directory: &Path, needed: SpaceNeeded) -> bool {
    // The bytes for the version file count once. Records in sled can take a multiple of their size.
    DiskSpace::of(directory).is_none_or(|space| {
        let bytes =
            needed.versions_bytes.saturating_add(needed.records_bytes * STORE_BYTES_PER_BYTE);
        space.free_bytes
            >= new_checkpoint_bytes(bytes, reserve_bytes(space.total_bytes, needed.data_bytes))
    })
}

/// The minimum size for a checkpoint rewrite: [`REWRITE_FLOOR_BYTES`], or less on a small disk.
pub(crate) fn rewrite_floor_bytes(directory: Option<&Path>) -> u64 {
    let disk_bytes = directory.and_then(DiskSpace::of).map_or(u64::MAX, |space| space.total_bytes);
    floor_bytes().min((disk_bytes / REWRITE_PART_OF_DISK).max(RESERVE_BYTES_MIN))
}

/// Whether a rewrite would free enough space: the checkpoint's size, `on_disk_bytes`, exceeds both `floor_bytes`
/// ([`rewrite_floor_bytes`]) and `REWRITE_PERCENT` percent of the size that a rewrite would leave.
///
/// A rewrite would leave `kept_bytes`, here the records that compaction has not removed, and `overhead_bytes`, the size
/// of the checkpoint's other data after the last rewrite.
pub(crate) fn is_rewrite_due(
    on_disk_bytes: u64,
    kept_bytes: u64,
    overhead_bytes: u64,
    floor_bytes: u64,
) -> bool {
    let left_bytes = kept_bytes.saturating_add(overhead_bytes);
    on_disk_bytes > floor_bytes.max((left_bytes / 100).saturating_mul(REWRITE_PERCENT))
}

#[cfg(not(test))]
fn floor_bytes() -> u64 {
    REWRITE_FLOOR_BYTES
}

#[cfg(test)]
thread_local! {
    /// Less than [`REWRITE_FLOOR_BYTES`], so that tests can rewrite small checkpoints.
    pub(crate) static FLOOR_BYTES: std::cell::Cell<u64> =
        const { std::cell::Cell::new(REWRITE_FLOOR_BYTES) };
}

#[cfg(test)]
fn floor_bytes() -> u64 {
    FLOOR_BYTES.get()
}

/// Estimates the size of a rewritten checkpoint as the size of its records plus an eighth.
pub(crate) fn rewritten_bytes(records_bytes: u64) -> u64 {
    records_bytes.saturating_add(records_bytes / 8)
}

impl Shortage {
    /// Records a free-space check: recomputes the budget for new writes, and starts or ends a shortage.
    /// `fullest_disk` has the least available space, and is `None` if no disk reports its size.
    pub(super) fn record_check(
        &self,
        fullest_disk: Option<(DiskSpace, &PathBuf)>,
        data_bytes: u64,
        owed_bytes: u64,
        in_flight_bytes: u64,
    ) {
        let was_low = self.disk_is_low.load(Ordering::Acquire);
        let Some((space, directory)) = fullest_disk else {
            self.room_bytes.store(u64::MAX, Ordering::Relaxed);
            self.log_bytes_max.store(usize::MAX, Ordering::Relaxed);
            *self.sample.lock() = None;
            self.disk_is_low.store(false, Ordering::Release);
            return;
        };
        let free_bytes = space.free_bytes;
        let reserve_bytes = reserve_bytes(space.total_bytes, data_bytes);
        let kept_bytes = reserve_bytes.saturating_add(owed_bytes);
        let room_bytes = free_bytes.saturating_sub(kept_bytes);
        // A shortage starts when only the reserve is free. Owed space does not start one: the checkpoint takes it
        // within a moment, the log is truncated afterwards, and writers wait for that.
        // A shortage ends only when the room exceeds a quarter of `kept_bytes`. This hysteresis keeps the state from
        // changing with every write.
        let is_low =
            if was_low { room_bytes <= kept_bytes / 4 } else { free_bytes <= reserve_bytes };
        *self.sample.lock() =
            Some(DiskSample { directory: directory.clone(), free_bytes, kept_bytes });
        // `admit` hands out `left_bytes` until the next check. Writes in flight reduce this budget, so that others
        // wait. They do not start a shortage, because they may still be refused.
        let left_bytes = if is_low { 0 } else { room_bytes.saturating_sub(in_flight_bytes) };
        self.room_bytes.store(left_bytes, Ordering::Relaxed);
        // When little room is left, the log is truncated after this many bytes. `usize::MAX` means no limit.
        let log_bytes_max = if room_bytes < reserve_bytes {
            usize::try_from(reserve_bytes / LOG_PART_OF_RESERVE).unwrap_or(usize::MAX)
        } else {
            usize::MAX
        };
        self.log_bytes_max.store(log_bytes_max, Ordering::Relaxed);
        if is_low {
            self.start_refusing_writes();
        } else if self.disk_is_low.swap(false, Ordering::AcqRel) {
            tracing::info!(
                directory = %directory.display(),
                free_bytes,
                "the disk has enough space again, accepting writes"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn waiting_changes_or_a_full_disk_leave_no_time_to_spare() {
        let shortage = Shortage::default();
        shortage.set_dirty_bytes(UNWRITTEN_BYTES_LOW - 1);
        assert!(shortage.has_time_to_spare());
        shortage.set_delta_bytes(1);
        assert!(!shortage.has_time_to_spare());
        shortage.set_dirty_bytes(0);
        shortage.log_bytes_max.store(1 << 20, Ordering::Relaxed);
        assert!(!shortage.has_time_to_spare());
    }

    #[test]
    fn a_checkpoint_is_written_anew_when_much_of_it_is_not_needed() {
        let due = |on_disk_mib, records_mib| {
            is_rewrite_due(on_disk_mib * MIB, records_mib * MIB, 0, REWRITE_FLOOR_BYTES)
        };
        assert!(!due(32, 0), "a small one is left alone");
        assert!(due(33, 0) && due(65, 46));
        assert!(!due(65, 47));
        assert!(!due(1433, 1024));
        assert!(due(1434, 1024));
        assert!(!is_rewrite_due(u64::MAX / 2, u64::MAX / 2, u64::MAX, REWRITE_FLOOR_BYTES));
    }

    #[test]
    fn a_checkpoint_written_anew_is_not_due_again() {
        for records_mib in [0, 1, 33, 1024, 1 << 20] {
            let records_bytes = records_mib * MIB;
            let on_disk_bytes = rewritten_bytes(records_bytes);
            assert!(!is_rewrite_due(on_disk_bytes, records_bytes, 0, REWRITE_FLOOR_BYTES));
        }
    }

    #[test]
    fn the_reserve_suits_the_disk_and_the_data() {
        for (disk_mib, data_mib, reserve_mib) in [
            (4, 0, 2),
            (16, 0, 4),
            (50, 0, 4),
            (50, 40, 12),
            (100 << 10, 0, 4),
            (100 << 10, 10, 14),
            (100 << 10, 8 << 10, 96),
        ] {
            let reserve_bytes = reserve_bytes(disk_mib * MIB, data_mib * MIB);
            assert_eq!(reserve_bytes / MIB, reserve_mib, "{data_mib} of {disk_mib} MiB");
        }
    }

    fn note(shortage: &Shortage, free_mib: u64, owed_mib: u64) {
        let space = DiskSpace { total_bytes: 64 * MIB, free_bytes: free_mib * MIB };
        let directory = PathBuf::from("/var/lib/etcd");
        shortage.record_check(Some((space, &directory)), 0, owed_mib * MIB, 0);
    }

    #[test]
    fn the_log_for_other_members_is_limited_by_the_data_and_the_free_space() {
        let shortage = Shortage::default();
        assert_eq!(shortage.kept_log_bytes_max(100 * MIB), 712 * MIB);
        for (free_mib, kept_mib) in [(5000, 712), (300, 200), (100, 0), (1, 0)] {
            note(&shortage, free_mib, 0);
            assert_eq!(shortage.kept_log_bytes_max(100 * MIB), kept_mib * MIB);
        }
    }

    #[test]
    fn no_more_is_admitted_than_there_is_room_for() {
        let shortage = Shortage::default();
        assert!(shortage.admit(u64::MAX), "nobody has looked, as in memory");
        // The reserve is 4 MiB, 2 MiB are owed, and each byte takes three.
        note(&shortage, 12, 2);
        assert!(shortage.admit(MIB) && shortage.admit(MIB));
        assert!(!shortage.admit(1));
        assert!(!shortage.is_present(), "the next look may find more");
        note(&shortage, 12, 2);
        assert!(shortage.admit(MIB) && !shortage.admit(2 * MIB));
        let space = DiskSpace { total_bytes: 64 * MIB, free_bytes: 12 * MIB };
        shortage.record_check(Some((space, &PathBuf::new())), 0, 2 * MIB, 6 * MIB);
        assert!(!shortage.admit(1) && !shortage.is_present(), "all of it is under way");
        note(&shortage, 12, 20);
        assert!(!shortage.admit(1) && !shortage.is_present(), "a checkpoint is about to make room");
        assert!(shortage.is_log_too_long(MIB as usize), "and the log is made shorter after it");
        shortage.record_check(None, 0, 0, 0);
        assert!(shortage.admit(u64::MAX), "an unknown size is not a full disk");
    }

    #[test]
    fn a_large_write_is_refused_alone_while_small_ones_fit() {
        let shortage = Shortage::default();
        assert_eq!(shortage.reason_if_too_large(u64::MAX / 4), None, "nobody has looked");
        note(&shortage, 8, 0);
        assert_eq!(shortage.reason_if_too_large(MIB), None);
        let reason = shortage.reason_if_too_large(2 * MIB).unwrap();
        assert!(reason.contains("may take 6.0 MiB, and 4.0 MiB are free"), "{reason}");
        assert!(shortage.admit(MIB));
        // The remaining space is not enough even for small writes.
        note(&shortage, 4, 0);
        assert_eq!(shortage.reason_if_too_large(2 * MIB), None);
    }

    #[test]
    fn writes_are_refused_until_there_is_more_space_than_when_it_began() {
        let shortage = Shortage::default();
        for (free_mib, is_present) in [(5, false), (4, true), (5, true), (6, false), (5, false)] {
            note(&shortage, free_mib, 0);
            assert_eq!(shortage.is_present(), is_present, "{free_mib} MiB free");
            assert_eq!(shortage.admit(1), !is_present);
        }
        note(&shortage, 4, 0);
        let reason = shortage.reason();
        assert!(
            reason.contains("/var/lib/etcd") && reason.contains("4.0 MiB are free"),
            "{reason}"
        );
        shortage.record_check(None, 0, 0, 0);
        assert!(!shortage.is_present());
    }
}
