//! The *marks* of a saved state: the later revisions at which keys have their saved values again.
//!
//! Without them, each reset would read the values that all earlier ones have restored. The command keeps them in a file
//! beside the state, if there are many. They only save time, so a file that is missing or damaged is ignored.

use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use parking_lot::Mutex;
use prost::Message;

use super::{BYTES_MAX, SavedState};
use crate::pb::mvccpb::KeyValue;

const HEAD: &[u8] = b"kvorum marks 1\n";
/// The file is written after so many new marks.
const NEW_MIN: usize = 200;

/// A revision, and the checksum of the value and the lease.
type Mark = (i64, u32);

/// The mark of each key, and how many are new.
#[derive(Default)]
pub(super) struct Marks(Mutex<(HashMap<Bytes, Mark>, usize)>);

/// The content of the file. `version` is the checksum.
#[derive(Message)]
struct Stored {
    #[prost(message, repeated, tag = "1")]
    kvs: Vec<KeyValue>,
}

/// A copy may get another store.
impl Clone for Marks {
    fn clone(&self) -> Marks {
        Marks::default()
    }
}

impl Marks {
    pub(super) fn has(&self, saved: &KeyValue, revision: i64) -> bool {
        let mark = self.0.lock().0.get(&saved.key).copied();
        mark.is_some_and(|(at, value)| at == revision && value == checksum(saved))
    }

    pub(super) fn add(&self, saved: &KeyValue, revision: i64) {
        let (all, new) = &mut *self.0.lock();
        all.insert(saved.key.clone(), (revision, checksum(saved)));
        *new += 1;
    }

    pub(super) fn clear(&self) {
        self.0.lock().0.clear();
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
        self.marks.0.lock().0.extend(marks);
    }

    /// Writes the marks of the state in this file, if many are new. Replaces no other data.
    #[doc(hidden)]
    pub fn write_marks(&self, state: &Path) {
        let ((all, new), path) = (&*self.marks.0.lock(), path(state));
        if *new >= NEW_MIN
            && state.is_file()
            && (fs::symlink_metadata(&path).is_err() || remove(state))
        {
            let kv = |(key, &(mod_revision, value)): (&Bytes, &Mark)| KeyValue {
                key: key.clone(),
                mod_revision,
                version: value.into(),
                ..KeyValue::default()
            };
            let stored = Stored { kvs: all.iter().map(kv).collect() };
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
