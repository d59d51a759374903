//! Decides whether the versions of a checkpoint are in sled or in the version file.
//!
//! ```text
//!                 above the limit                 the next rewrite
//! Layout::Sled ──────────────────▶ overflowed ──────────────────▶ Layout::File
//!      ▲                                                               │
//!      └──────── a start or a rewrite finds less than half of it ──────┘
//! ```
//!
//! Versions in sled stay in memory, and can take several times their size on disk. So versions that would exceed the
//! limit go to the version file at once. Usually a rewrite moves all versions at that moment. Without space for it,
//! only the new ones go there.
//!
//! Because the versions in sled stay in memory, no request takes sled's lock, which all servers of a process share.

use std::path::Path;

use crate::os::disk_space::DiskSpace;
use crate::os::memory;

/// The limit for the records in sled, in [counted bytes](counted_bytes). A control plane with kube-prometheus-stack
/// and 1,000 pods takes half of it. A higher limit costs memory, and makes starts slower.
const SLED_BYTES_MAX: u64 = 32 << 20;
/// What a record counts beside its key and value. sled's cost for a small record is mostly fixed.
pub(super) const RECORD_BYTES: u64 = 128;
/// The limit is at most this fraction of the memory.
const PART_OF_MEMORY: u64 = 16;
/// It is also at most this fraction of the free disk space beyond [`DISK_SPARE_BYTES`]. So writes are refused, and
/// space is reserved, only by the needs of the version file.
const PART_OF_DISK: u64 = 8;
/// sled reuses its file in segments, and several of them can be almost empty.
const DISK_SPARE_BYTES: u64 = 64 << 20;

/// Where a checkpoint keeps its versions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Layout {
    /// In sled, until it [overflows](super::Storage::overflow).
    Sled,
    /// In the version file.
    #[default]
    File,
}

/// What a checkpoint has, for a [`SledLimit`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// The layout with which it was created.
    pub(crate) layout: Layout,
    /// Whether its later versions are in the version file, despite [`Layout::Sled`].
    pub(crate) has_overflowed: bool,
    /// The [`counted_bytes`] of its records in both places, including compacted versions.
    pub(crate) counted_bytes: u64,
}

/// What so many records with this size of keys and values count for the limit.
pub(crate) fn counted_bytes(count: u64, bytes: u64) -> u64 {
    bytes.saturating_add(count.saturating_mul(RECORD_BYTES))
}

/// How much a checkpoint may have in sled, in [`counted_bytes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SledLimit(u64);

impl Default for SledLimit {
    /// The limit for the memory of this machine or container.
    fn default() -> SledLimit {
        let of_memory = memory::limit_bytes().map_or(u64::MAX, |bytes| bytes / PART_OF_MEMORY);
        SledLimit(SLED_BYTES_MAX.min(of_memory))
    }
}

impl SledLimit {
    /// A limit that does not depend on this machine.
    pub const fn of_bytes(bytes: u64) -> SledLimit {
        SledLimit(bytes)
    }

    /// Lowers the limit to this size.
    pub fn at_most(self, bytes: u64) -> SledLimit {
        SledLimit(self.0.min(bytes))
    }

    /// Lowers the limit to what the disk of this directory has room for now.
    pub(crate) fn on_disk(self, dir: Option<&Path>) -> SledLimit {
        let room = |space: DiskSpace| space.free_bytes.saturating_sub(DISK_SPARE_BYTES);
        self.at_most(dir.and_then(DiskSpace::of).map_or(u64::MAX, |it| room(it) / PART_OF_DISK))
    }

    /// The layout for a new checkpoint with so many [`counted_bytes`].
    pub(crate) fn layout_for(self, counted_bytes: u64) -> Layout {
        if counted_bytes < self.0 { Layout::Sled } else { Layout::File }
    }

    /// Whether a checkpoint must overflow before it gets so many more [`counted_bytes`].
    pub(crate) fn is_exceeded(self, usage: Usage, more_bytes: u64) -> bool {
        usage.layout == Layout::Sled
            && self.layout_for(usage.counted_bytes.saturating_add(more_bytes)) == Layout::File
    }

    /// The layout for the checkpoint that replaces one with this usage. A store returns to sled only below half of
    /// the limit, so that it does not move back and forth.
    pub(crate) fn layout_after(self, usage: Usage) -> Layout {
        match usage.layout {
            Layout::Sled if usage.has_overflowed => Layout::File,
            Layout::Sled => self.layout_for(usage.counted_bytes),
            Layout::File => self.layout_for(usage.counted_bytes.saturating_mul(2)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Layout::{File, Sled};
    use super::*;

    #[test]
    fn a_store_near_the_limit_stays_where_it_is() {
        for (layout, has_overflowed, counted_bytes, expected) in [
            (Sled, false, 99, Sled),
            (Sled, false, 100, File),
            (Sled, true, 10, File),
            (File, false, 99, File),
            (File, false, 50, File),
            (File, false, 49, Sled),
        ] {
            let usage = Usage { layout, has_overflowed, counted_bytes };
            assert_eq!(SledLimit(100).layout_after(usage), expected, "{usage:?}");
        }
        assert_eq!(SledLimit(0).layout_for(0), File);
    }
}
