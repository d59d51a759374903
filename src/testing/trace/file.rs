//! A trace in a file. Each line is JSON: the time in seconds, and the event. The format can change in any version.

use std::fs::{self, File};
use std::io::{self, BufWriter, Seek as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use kvorum_member::os::atomic_file::PRIVATE;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::ser::Formatter;

use super::{Event, Reader};
use crate::actions::Action;

/// A file gets no more events when it has this size.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The most traces in a directory.
const FILES_MAX: usize = 100_000;

/// Writes the events that it reads. `None` after an error.
pub(crate) struct TraceFile(Option<BufWriter<File>>);

impl TraceFile {
    /// Creates the first of `1.jsonl`, `2.jsonl`, … that the directory does not have.
    pub(crate) fn create(directory: &Path) -> io::Result<TraceFile> {
        fs::create_dir_all(directory)?;
        for number in 1..=FILES_MAX {
            // A trace has keys and the output of the program.
            let path = directory.join(format!("{number}.jsonl"));
            match File::options().write(true).create_new(true).mode(PRIVATE).open(path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                file => return Ok(TraceFile(Some(BufWriter::new(file?)))),
            }
        }
        Err(io::Error::other(format!("its directory has {FILES_MAX} traces")))
    }
}

impl Reader for TraceFile {
    fn read(&mut self, now: Duration, event: &Event) {
        let Some(file) = &mut self.0 else { return };
        let mut write = || {
            let mut json = serde_json::Serializer::with_formatter(&mut *file, KeysAsText);
            (now.as_micros() as f64 / 1e6, event).serialize(&mut json)?;
            file.write_all(b"\n")?;
            // This also empties the buffer, so a killed process leaves all its events.
            match file.stream_position()? {
                ..FILE_BYTES_MAX => Ok(()),
                _ => Err(io::Error::from(io::ErrorKind::FileTooLarge)),
            }
        };
        if let Err(error) = write() {
            tracing::error!(%error, "the saved trace ends here; use a shorter run, or check the free space");
            self.0 = None;
        }
    }
}

/// Writes bytes as a string if they are UTF-8, and otherwise as numbers.
struct KeysAsText;

impl Formatter for KeysAsText {
    fn write_byte_array<W: Write + ?Sized>(&mut self, to: &mut W, bytes: &[u8]) -> io::Result<()> {
        Ok(match str::from_utf8(bytes) {
            Ok(text) => serde_json::to_writer(to, text),
            Err(_) => serde_json::to_writer(to, bytes),
        }?)
    }
}

/// As in a schedule.
impl Serialize for Action {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Action {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Action, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

/// An error of etcd as its text.
pub(super) mod error_text {
    use kvorum_member::error::Error;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(error: &Error, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(error)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Error, D::Error> {
        let text = String::deserialize(from)?;
        Ok(Error::from_text(&text).unwrap_or(Error::Other(text)))
    }
}

/// Passes the events of a saved trace to a reader.
#[cfg(test)]
pub(crate) fn replay(trace: &str, reader: &mut impl Reader) {
    for line in trace.lines() {
        let (seconds, event): (f64, Event) =
            serde_json::from_str(line).unwrap_or_else(|error| panic!("{line}: {error}"));
        reader.read(Duration::from_secs_f64(seconds), &event);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn only_its_owner_can_read_a_saved_trace() {
        let directory = tempfile::tempdir().unwrap();
        TraceFile::create(directory.path()).unwrap();
        assert_eq!(fs::metadata(directory.path().join("1.jsonl")).unwrap().mode() & 0o777, 0o600);
    }
}
