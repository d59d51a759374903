//! Downloads one file, resumes after a broken connection, and verifies the checksum.

use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use sha2::Digest;

use super::mirror::{Mirror, Remainder};
use super::retry::{DownloadError, Retries};
use crate::program::terminal::{progress, say};

/// A file with a wrong checksum is downloaded this often in all. If a response has no length, only the checksum shows
/// that its connection was cut.
const DOWNLOADS_MAX: usize = 2;
/// The largest program. That of 1.34 has less than a tenth of this.
const PROGRAM_BYTES_MAX: u64 = 2 << 30;
const BUFFER_BYTES: usize = 256 << 10;
/// The time between two lines about the progress on a terminal, where each replaces the last, and in a log.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Writes a file of the mirror to disk, and syncs it. `expected` is its checksum in lower-case hexadecimal digits.
/// After an error, the caller must remove the file.
pub(super) fn save<Hash: Digest>(
    mirror: &Mirror,
    path: &str,
    expected: &str,
    to: &Path,
) -> Result<(), String> {
    let mut found = String::new();
    for _ in 0..DOWNLOADS_MAX {
        say(&format!("downloading {}", mirror.describe(path)));
        let mut partial = PartialFile::<Hash>::create(to)?;
        let mut retries = Retries::default();
        while let Err(error) = partial.receive_rest(mirror, path) {
            retries.wait(error, partial.len)?;
        }
        found = partial.hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
        if found == expected {
            return partial.file.sync_all().map_err(|error| unwritable(to, &error));
        }
        say("the downloaded file has a wrong checksum");
    }
    Err(mirror.invalid(path, &format!("its checksum is {found}, and not {expected}")))
}

pub(super) fn unwritable(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot write to {}: {error}; check the free space and the permissions, or choose another directory with \
         $XDG_CACHE_HOME",
        path.display()
    )
}

/// The bytes that have arrived so far.
struct PartialFile<'a, Hash> {
    path: &'a Path,
    file: File,
    len: u64,
    hash: Hash,
}

impl<'a, Hash: Digest> PartialFile<'a, Hash> {
    fn create(path: &'a Path) -> Result<Self, String> {
        let file = File::create(path).map_err(|error| unwritable(path, &error))?;
        Ok(PartialFile { path, file, len: 0, hash: Hash::new() })
    }

    fn receive_rest(&mut self, mirror: &Mirror, path: &str) -> Result<(), DownloadError> {
        let Remainder { offset, body } = mirror.open(path, self.len)?;
        if offset != self.len {
            // The server sends the whole file again.
            *self = PartialFile::create(self.path).map_err(DownloadError::Permanent)?;
        }
        let total_bytes = body.content_length().map(|rest| rest.saturating_add(offset));
        let mut progress = Progress::new(offset, total_bytes);
        let mut reader = body.into_reader();
        let mut buffer = vec![0; BUFFER_BYTES];
        while self.len <= PROGRAM_BYTES_MAX {
            let bytes = match reader.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => buffer.split_at(count).0,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(mirror.interrupted(path, &error)),
            };
            let written = self.file.write_all_at(bytes, self.len);
            written.map_err(|error| DownloadError::Permanent(unwritable(self.path, &error)))?;
            self.hash.update(bytes);
            self.len += bytes.len() as u64;
            progress.add(bytes.len());
        }
        let cause = format!("it is larger than {} GiB", PROGRAM_BYTES_MAX >> 30);
        Err(DownloadError::Permanent(mirror.invalid(path, &cause)))
    }
}

/// Reads a checksum in hexadecimal digits. A file name may follow it.
pub(super) fn checksum_in<Hash: Digest>(text: &str) -> Option<String> {
    let word = text.trim_start_matches('\u{feff}').split_whitespace().next()?;
    let is_checksum = word.len() == 2 * <Hash as Digest>::output_size()
        && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_checksum.then(|| word.to_ascii_lowercase())
}

struct Progress {
    done_bytes: u64,
    total_bytes: Option<u64>,
    interval: Duration,
    last_line: Instant,
}

impl Progress {
    fn new(done_bytes: u64, total_bytes: Option<u64>) -> Progress {
        let interval = if io::stderr().is_terminal() { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        Progress { done_bytes, total_bytes, interval, last_line: Instant::now() }
    }

    fn add(&mut self, bytes: usize) {
        self.done_bytes += bytes as u64;
        if self.last_line.elapsed() < self.interval {
            return;
        }
        self.last_line = Instant::now();
        let done_mib = self.done_bytes >> 20;
        progress(&match self.total_bytes {
            Some(total) => format!("downloaded {done_mib} of {} MiB", total >> 20),
            None => format!("downloaded {done_mib} MiB"),
        });
    }
}
