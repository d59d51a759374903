//! The old files of a log that is rotated (`--enable-log-rotation`): their names, and which are kept.
//!
//! `kvorum.log` becomes `kvorum-2026-01-02T15-04-05.123.log`, and with `"compress": true` then
//! `kvorum-2026-01-02T15-04-05.123.log.gz`. These are the names that etcd gives them, so the files
//! of an etcd that wrote to the same log count, too.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use kvorum::config::LogRotation;
use time::{Duration, OffsetDateTime, UtcOffset};

/// The form of the time in a name, with 0 for a digit. Such texts are in the order of their times.
const STAMP: &str = "0000-00-00T00-00-00.000";
const COMPRESSED: &str = ".gz";
const DAY_SECS: i64 = 24 * 60 * 60;

/// The old files of one log.
#[derive(Clone)]
pub(super) struct Backups {
    directory: PathBuf,
    /// The log's name up to its extension, and a dash.
    prefix: String,
    /// The log's extension with its dot, or nothing.
    extension: String,
    settings: LogRotation,
}

impl Backups {
    pub(super) fn new(log: &Path, settings: LogRotation) -> Backups {
        let name = log.file_name().unwrap_or_default().to_string_lossy();
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        Backups {
            // "." if the log is in the working directory.
            directory: log.with_file_name("."),
            prefix: format!("{stem}-"),
            extension: extension.to_owned(),
            settings,
        }
    }

    /// Returns where a log that is rotated now goes.
    pub(super) fn next(&self) -> PathBuf {
        let stamp = stamp(self.now());
        self.directory.join(format!("{}{stamp}{}", self.prefix, self.extension))
    }

    /// Removes the files that are too many or too old, and compresses the others.
    ///
    /// # Errors
    /// The first error. The other files are still treated.
    pub(super) fn tidy(&self) -> io::Result<()> {
        // A time has two files if its compression was interrupted.
        let mut backups: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            if let Some(stamp) = self.stamp_of(&entry.file_name().to_string_lossy()) {
                backups.entry(stamp.to_owned()).or_default().push(entry.path());
            }
        }
        let kept = match usize::try_from(self.settings.max_backups) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(kept) => kept,
        };
        let oldest = self.oldest().unwrap_or_default();
        let mut result = Ok(());
        for (place, (stamp, files)) in backups.into_iter().rev().enumerate() {
            for file in files {
                let is_compressed = file.to_string_lossy().ends_with(COMPRESSED);
                let done = if place >= kept || stamp < oldest {
                    fs::remove_file(file)
                } else if self.settings.compress && !is_compressed {
                    compress(&file)
                } else {
                    Ok(())
                };
                result = result.and(done);
            }
        }
        result
    }

    fn now(&self) -> OffsetDateTime {
        let now = OffsetDateTime::now_utc();
        let offset = self.settings.local_time.then(|| UtcOffset::local_offset_at(now).ok());
        now.to_offset(offset.flatten().unwrap_or(UtcOffset::UTC))
    }

    /// Returns the time of the oldest file to keep, or `None` if age does not matter.
    fn oldest(&self) -> Option<String> {
        let days = i64::try_from(self.settings.max_age_days).ok().filter(|days| *days > 0)?;
        let age = Duration::seconds(days.checked_mul(DAY_SECS)?);
        self.now().checked_sub(age).map(stamp)
    }

    /// Returns the time in the name of an old file, or `None` for any other file.
    fn stamp_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_prefix(&self.prefix)?;
        let stamp =
            |rest: &'a str| rest.strip_suffix(&self.extension).filter(|text| is_stamp(text));
        stamp(rest).or_else(|| stamp(rest.strip_suffix(COMPRESSED)?))
    }
}

fn stamp(time: OffsetDateTime) -> String {
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second, millis) = time.to_hms_milli();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}-{minute:02}-{second:02}.{millis:03}")
}

fn is_stamp(text: &str) -> bool {
    let fits = |(found, form): (u8, u8)| match form {
        b'0' => found.is_ascii_digit(),
        _ => found == form,
    };
    text.len() == STAMP.len() && text.bytes().zip(STAMP.bytes()).all(fits)
}

/// Replaces a file by its compressed form, with the same mode and owner.
fn compress(path: &Path) -> io::Result<()> {
    let mut target = path.as_os_str().to_owned();
    target.push(COMPRESSED);
    let write = || -> io::Result<()> {
        let mut plain = File::open(path)?;
        let old = plain.metadata()?;
        // An interrupted compression may have left the target.
        let file = OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .mode(old.mode())
            .open(&target)?;
        // Only root may do this, and otherwise the server's user is the right owner.
        let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
        let mut encoder = GzEncoder::new(file, Compression::default());
        io::copy(&mut plain, &mut encoder)?;
        encoder.finish()?.sync_all()?;
        // The new name should be on disk before the plain file is removed. Not every file system can sync a
        // directory, and that must not prevent compression.
        let _ = File::open(path.with_file_name(".")).and_then(|directory| directory.sync_all());
        Ok(())
    };
    match write() {
        Ok(()) => fs::remove_file(path),
        Err(error) => {
            // The disk may be full.
            let _ = fs::remove_file(&target);
            Err(error)
        }
    }
}
