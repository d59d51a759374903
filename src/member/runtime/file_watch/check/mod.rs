//! Compares the files of a member with what they were at the last check.
//!
//! | File | The member's own changes |
//! |---|---|
//! | the member's directory, the log's directory | none |
//! | segments of the log | they grow, and leave the [list](OpenSegments) before they are recycled |
//! | `CURRENT` | it names a later checkpoint before the old one is removed |
//! | the checkpoint's `conf` and `synced` | they do not get shorter |
//! | the checkpoint's `db` | sled trims free segments, but never the first one. Versions in sled are then verified |
//! | the checkpoint's version file | it grows. The tail that a crash or a full disk has left is trimmed |
//!
//! A start needs no other file, so none is checked.
//!
//! A write after a truncation restores a file's length, and leaves a hole of zeros. So a check also reads a
//! *probe*: a few bytes that were not all zero before.
//!
//! Inode numbers are compared only for files that the member has open: FUSE may renumber the others. Link counts
//! are not used, because FUSE and NFS rename an open file instead of removing it. An I/O error other than a missing
//! file proves no loss, and is ignored.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::log::{OpenSegment, OpenSegments};
use crate::storage::{DiskGenerations, SledStorage};

/// The number of bytes that a check reads from a file.
const PROBE_BYTES: u64 = 64;
/// An index without a record is not larger than this.
const EMPTY_INDEX_BYTES_MAX: u64 = 32;
/// sled's file may get shorter, but not shorter than this, which is less than its first segment.
const SLED_BYTES_KEPT: u64 = 1 << 20;

/// A destructive change that another program made to a file or directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Loss {
    #[error("{} was removed or moved", .0.display())]
    Removed(PathBuf),
    #[error("{} was replaced", .0.display())]
    Replaced(PathBuf),
    #[error("{} was truncated", .0.display())]
    Truncated(PathBuf),
}

/// The properties that a file must have at the next check.
#[derive(Debug, Clone, Copy, Default)]
struct ExpectedFile {
    /// The device and inode numbers.
    id: Option<(u64, u64)>,
    bytes_min: u64,
    /// The offset of bytes that are not all zero.
    probe: Option<u64>,
}

/// The files of a member.
pub(super) struct Files {
    pub(super) member_dir: PathBuf,
    pub(super) segments: OpenSegments,
    /// The content of `CURRENT`; empty before the first check.
    current: String,
    expected: BTreeMap<PathBuf, ExpectedFile>,
    /// The store's revision and the version file's size, recorded at startup or on a full disk, and cleared once
    /// the member has written to that file. The first write trims the tail that a crash or a failed write has left,
    /// so the file may shrink legitimately.
    untrimmed_version_file: Option<(i64, u64)>,
    /// The length of sled's file, and its number of blocks.
    sled_size: (u64, u64),
}

impl Files {
    pub(super) fn new(member_dir: &Path, segments: OpenSegments) -> Files {
        let member_dir = member_dir.to_owned();
        Files {
            member_dir,
            segments,
            current: String::new(),
            expected: BTreeMap::new(),
            untrimmed_version_file: None,
            sled_size: (0, 0),
        }
    }

    /// The directory of the log.
    pub(super) fn log_dir(&self) -> Option<PathBuf> {
        Some(self.segments.lock().first()?.path.parent()?.to_owned())
    }

    /// Returns all losses, directories first. A concurrent change by the member itself can cause a false positive.
    /// `is_disk_full` relaxes the checks, because the member may then close and reopen the checkpoint.
    /// `revision` returns the store's current revision, which tells whether the member may have written new versions.
    pub(super) fn check(&mut self, revision: &dyn Fn() -> i64, is_disk_full: bool) -> Vec<Loss> {
        // `expected` is rebuilt, so that it forgets the files that the member no longer uses.
        let mut before = std::mem::take(&mut self.expected);
        let mut losses = Vec::new();
        let is_first = self.current.is_empty();
        // `CURRENT` is read first, because it names the checkpoint's directory. Its loss is reported last.
        let current_result = self.check_current();
        let log_dir = self.log_dir();
        let Files { member_dir, segments, expected, untrimmed_version_file, sled_size, .. } = self;
        // Runs the check of one path, collects its loss, and stores the expectation for the next call.
        let mut check = |path: &Path, verify: &mut dyn FnMut(&mut ExpectedFile) -> CheckResult| {
            let mut of_file = before.remove(path).unwrap_or_default();
            losses.extend(loss_of(path, verify(&mut of_file)));
            expected.insert(path.to_owned(), of_file);
        };
        for dir in std::iter::once(&*member_dir).chain(&log_dir) {
            check(dir, &mut |expected| expected.check_id(&fs::metadata(dir)?));
        }
        let segments = segments.lock().clone();
        for segment in &segments {
            check(&segment.path, &mut |expected| expected.check_segment(segment));
        }
        // The first line of `CURRENT` names the checkpoint's directory. Its files must keep their length, counted only
        // up to `bytes_max`. So `db` may shrink to `SLED_BYTES_KEPT`, and the other two may not shrink at all.
        let dir = member_dir.join(self.current.lines().next().unwrap_or_default());
        for (name, bytes_max) in [("db", SLED_BYTES_KEPT), ("synced", u64::MAX), ("conf", u64::MAX)]
        {
            let path = dir.join(name);
            check(&path, &mut |expected| {
                let (file, metadata) = open(&path)?;
                // The inode number is stable only while the member keeps the file open. That is not the case for
                // `conf`, or while a full disk has closed the checkpoint.
                if is_disk_full || name == "conf" {
                    expected.id = None;
                }
                // sled fills its free segments with zeros when it is opened again.
                if is_disk_full && name == "db" {
                    expected.probe = None;
                }
                expected.check_id(&metadata)?;
                expected.check_content(&file, metadata.len().min(bytes_max), 0)?;
                if name == "db" && !is_disk_full {
                    check_sled_size(&dir, &metadata, sled_size)
                } else {
                    Ok(())
                }
            });
        }
        // The version file.
        let path = dir.join("frozen");
        check(&path, &mut |expected| {
            // The file is created for the first version, before the index gets a record. So its absence is no loss if
            // no check has seen it yet and the index is still empty.
            let has_index = fs::metadata(dir.join("index"))
                .is_ok_and(|index| index.len() > EMPTY_INDEX_BYTES_MAX);
            if expected.id.is_none() && !has_index && !path.exists() {
                return Ok(());
            }
            let (file, metadata) = open(&path)?;
            expected.check_id(&metadata)?;
            let bytes = metadata.len();
            // A crash or a failed write may have left a tail, which the member's next write trims.
            if is_first || is_disk_full {
                *untrimmed_version_file = Some((revision(), bytes));
            }
            expected.check_version_file(
                &file,
                bytes,
                untrimmed_version_file,
                revision,
                is_disk_full,
            )
        });
        losses.extend(loss_of(&DiskGenerations::current(member_dir), current_result));
        losses
    }

    /// Follows `CURRENT` to a later checkpoint. Any other change of that file is a loss.
    fn check_current(&mut self) -> CheckResult {
        let text = fs::read(DiskGenerations::current(&self.member_dir))?;
        let text = String::from_utf8_lossy(&text);
        let number = |text: &str| text.lines().next()?.strip_prefix("ckpt-")?.parse::<u64>().ok();
        // `None` is less than any number, so the first check accepts any checkpoint, and invalid text is never later.
        if number(&text) > number(&self.current) {
            self.current = text.into_owned();
            // These baselines belong to the files of the old checkpoint.
            self.untrimmed_version_file = None;
            self.sled_size = (0, 0);
        } else if text != self.current {
            return Err(Failure::Lost(Loss::Replaced));
        }
        Ok(())
    }
}

type CheckResult = Result<(), Failure>;

/// Why the check of a file did not succeed.
enum Failure {
    /// The file is lost. Holds the constructor of the [`Loss`].
    Lost(fn(PathBuf) -> Loss),
    /// An I/O error that proves no loss.
    Unknown,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory => Failure::Lost(Loss::Removed),
            _ => Failure::Unknown,
        }
    }
}

/// Verifies the content of sled's file if the file has shrunk. Allocated blocks are compared too, because a write
/// after a truncation restores only the length.
/// `bytes` and `blocks` hold the size at the last check, and are updated unless data is lost.
fn check_sled_size(dir: &Path, file: &Metadata, (bytes, blocks): &mut (u64, u64)) -> CheckResult {
    let has_shrunk = file.len() < *bytes || file.blocks() < *blocks;
    if has_shrunk && SledStorage::has_lost_data(dir) {
        return Err(Failure::Lost(Loss::Truncated));
    }
    *bytes = file.len();
    *blocks = file.blocks();
    Ok(())
}

fn loss_of(path: &Path, outcome: CheckResult) -> Option<Loss> {
    let Err(Failure::Lost(loss)) = outcome else { return None };
    Some(loss(path.to_owned()))
}

fn open(path: &Path) -> io::Result<(File, Metadata)> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    Ok((file, metadata))
}

impl ExpectedFile {
    /// Checks that the inode is unchanged. The first call records it.
    fn check_id(&mut self, metadata: &Metadata) -> CheckResult {
        let id = (metadata.dev(), metadata.ino());
        if *self.id.get_or_insert(id) == id { Ok(()) } else { Err(Failure::Lost(Loss::Replaced)) }
    }

    /// Checks that a file of length `bytes` has not shrunk, and that the last probe still finds data. Then records
    /// `bytes` and the offset `probe` for the next check.
    fn check_content(&mut self, file: &File, bytes: u64, probe: u64) -> CheckResult {
        let has_data = |offset| -> io::Result<bool> {
            let mut read = [0; PROBE_BYTES as usize];
            file.read_at(&mut read, offset)?;
            Ok(read.iter().any(|byte| *byte != 0))
        };
        if bytes < self.bytes_min {
            return Err(Failure::Lost(Loss::Truncated));
        }
        if let Some(offset) = self.probe
            && !has_data(offset)?
        {
            return Err(Failure::Lost(Loss::Truncated));
        }
        self.bytes_min = bytes;
        // The probe moves only to bytes that are not all zero, because zeros could not reveal a later hole.
        if self.probe != Some(probe) && has_data(probe)? {
            self.probe = Some(probe);
        }
        Ok(())
    }

    /// Checks that no other program has truncated the version file, whose length is `bytes`.
    ///
    /// The file normally only grows. But a crash or a full disk can leave an uncommitted tail, which the member's
    /// next write trims. While such a tail may exist, `untrimmed` holds the store's revision and the file's length as
    /// of the start or the full disk. `revision` returns the store's current revision.
    fn check_version_file(
        &mut self,
        file: &File,
        bytes: u64,
        untrimmed: &mut Option<(i64, u64)>,
        revision: &dyn Fn() -> i64,
        is_disk_full: bool,
    ) -> CheckResult {
        // A higher revision means that the member has new versions to write, so it may trim the tail at any time.
        let may_be_trimmed =
            is_disk_full || untrimmed.is_some_and(|(old_revision, _)| revision() > old_revision);
        if !may_be_trimmed {
            // The strict check rejects any shrinking, and sets the next probe to the last bytes of the file.
            return self.check_content(file, bytes, bytes.saturating_sub(PROBE_BYTES));
        }
        if let Some((old_revision, old_bytes)) = *untrimmed
            && revision() > old_revision
            && old_bytes != bytes
        {
            // The member has written to the file, so the next check is strict again.
            *untrimmed = None;
        }
        // The tail may be gone, so the file only has to keep its beginning: the required length drops to at most one
        // byte, and the probe moves to offset 0.
        self.bytes_min = self.bytes_min.min(1);
        if self.probe.is_some() {
            self.probe = Some(0);
        }
        self.check_content(file, bytes.min(1), 0)
    }

    /// Checks a log segment. The content is checked before the path, so a segment that is reported as removed is
    /// still complete, and can be restored from the open file.
    fn check_segment(&mut self, segment: &OpenSegment) -> CheckResult {
        // FUSE may not tell the size of a file that was removed.
        if let Ok(open) = segment.file.metadata() {
            // The expectations come from the log itself: the file has at least the length that the log has recorded,
            // begins with a header that is not all zero, and its path must lead to the open inode.
            self.bytes_min = self.bytes_min.max(segment.bytes);
            self.probe = Some(0);
            self.id = Some((open.dev(), open.ino()));
            self.check_content(&segment.file, open.len(), 0)?;
        }
        self.check_id(&fs::metadata(&segment.path)?)
    }
}

#[cfg(test)]
mod tests;
