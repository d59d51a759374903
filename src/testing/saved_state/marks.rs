//! The *marks* of a saved state: the later revisions at which keys have their saved values again.
//!
//! Without them, each reset would read the values that all earlier ones have restored. The command keeps them in a file
//! beside the state, if there are many. They only save time, so a file that is missing or damaged is ignored.
//!
//! The same file says when the store was last found [at rest](Rest).

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use kvorum_member::pb::mvccpb::KeyValue;
use parking_lot::Mutex;
use prost::Message;

use super::{BYTES_MAX, SavedState};

const HEAD: &[u8] = b"kvorum marks 1\n";
/// The file is written after this many new marks.
const NEW_MIN: usize = 200;

/// A revision, and the checksum of the value and the lease.
type Mark = (i64, u32);

#[derive(Default)]
pub(super) struct Marks(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The mark of each key, and how many are new.
    all: HashMap<Bytes, Mark>,
    new_count: usize,
    rest: Rest,
    is_rest_new: bool,
}

/// A revision at which the store had the saved state, and for how long nothing had differed from that.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Rest {
    pub(super) revision: i64,
    pub(super) length: Duration,
}

/// The content of the file. `version` is the checksum.
#[derive(Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    kvs: Vec<KeyValue>,
    #[prost(int64, tag = "2")]
    rest_revision: i64,
    #[prost(uint64, tag = "3")]
    rest_ms: u64,
}

/// A copy may get another store.
impl Clone for Marks {
    fn clone(&self) -> Marks {
        Marks::default()
    }
}

impl Marks {
    pub(super) fn has(&self, saved: &KeyValue, revision: i64) -> bool {
        let mark = self.0.lock().all.get(&saved.key).copied();
        mark.is_some_and(|(at, value)| at == revision && value == checksum(saved))
    }

    pub(super) fn add(&self, saved: &KeyValue, revision: i64) {
        let mut known = self.0.lock();
        known.all.insert(saved.key.clone(), (revision, checksum(saved)));
        known.new_count += 1;
    }

    pub(super) fn rest(&self) -> Rest {
        self.0.lock().rest
    }

    pub(super) fn set_rest(&self, rest: Rest) {
        let mut known = self.0.lock();
        known.is_rest_new |= known.rest != rest;
        known.rest = rest;
    }

    pub(super) fn clear(&self) {
        let mut known = self.0.lock();
        known.all.clear();
        known.rest = Rest::default();
    }
}

fn checksum(kv: &KeyValue) -> u32 {
    crc32c_append(crc32c(&kv.value), &kv.lease.to_be_bytes())
}

impl SavedState {
    /// Reads the marks of the state in this file.
    #[doc(hidden)]
    pub fn read_marks(&self, state: &Path) {
        let stored =
            read(&path(state)).and_then(|bytes| Stored::decode(bytes).ok()).unwrap_or_default();
        let marks = stored.kvs.into_iter().map(|kv| (kv.key, (kv.mod_revision, kv.version as u32)));
        let mut known = self.marks.0.lock();
        known.all.extend(marks);
        known.rest =
            Rest { revision: stored.rest_revision, length: Duration::from_millis(stored.rest_ms) };
    }

    /// Writes the marks of the state in this file, if many are new or a reset has settled. Replaces no other data.
    #[doc(hidden)]
    pub fn write_marks(&self, state: &Path) {
        let Known { all, new_count, rest, is_rest_new } = &*self.marks.0.lock();
        let path = path(state);
        if (*new_count >= NEW_MIN || *is_rest_new)
            && state.is_file()
            && (fs::symlink_metadata(&path).is_err() || remove(state))
        {
            let kv = |(key, &(mod_revision, value)): (&Bytes, &Mark)| KeyValue {
                key: key.clone(),
                mod_revision,
                version: value.into(),
                ..KeyValue::default()
            };
            let stored = Stored {
                kvs: all.iter().map(kv).collect(),
                rest_revision: rest.revision,
                rest_ms: rest.length.as_millis() as u64,
            };
            let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
            let _ =
                file.and_then(|mut file| file.write_all(&[HEAD, &stored.encode_to_vec()].concat()));
        }
    }
}

/// Removes the marks of the state in this file. Returns whether there were some.
pub(super) fn remove(state: &Path) -> bool {
    read(&path(state)).is_some() && fs::remove_file(path(state)).is_ok()
}

/// What follows the head of a file of marks.
fn read(path: &Path) -> Option<Bytes> {
    fs::metadata(path).ok().filter(|found| found.is_file() && found.len() <= BYTES_MAX as u64)?;
    let bytes = Bytes::from(fs::read(path).ok()?);
    Some(bytes.slice_ref(bytes.strip_prefix(HEAD)?))
}

fn path(state: &Path) -> PathBuf {
    let mut path = state.as_os_str().to_owned();
    path.push(".marks");
    path.into()
}
