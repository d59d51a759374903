//! The file of a saved state.
//!
//! ```text
//! "kvorum state 1\n"   the contents, as a protobuf message   CRC-32C of both, big-endian
//! ```
//!
//! The number is the version of the format. The file appears complete, and only its owner can read it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use bytes::Bytes;
use kvorum_member::os::atomic_file::{self, Syncs};
use prost::Message as _;

use super::{BYTES_MAX, Contents, SavedState, StateError};

const MAGIC: &[u8] = b"kvorum state ";
const HEAD: &[u8] = b"kvorum state 1\n";

const DAMAGED: &str =
    "is damaged or incomplete: save the state again, or copy the file in binary mode";

impl SavedState {
    /// Writes the state to a file that only its owner can read. Replaces an earlier saved state,
    /// but no other data. Blocks.
    ///
    /// # Errors
    /// [`StateError::Io`], [`StateError::TooLarge`]. An existing file is unchanged then.
    pub fn write(&self, path: impl AsRef<Path>) -> Result<(), StateError> {
        let path = path.as_ref();
        let mut bytes = HEAD.to_vec();
        self.contents.encode(&mut bytes).map_err(|_| StateError::TooLarge)?;
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        if bytes.len() > BYTES_MAX {
            return Err(StateError::TooLarge);
        }
        super::marks::remove(path);
        replace(path, &bytes).map_err(|error| StateError::Io {
            action: "write",
            path: path.to_owned(),
            error,
        })
    }

    /// Reads a file of [`write`](SavedState::write) or `kvorum state save`. Blocks.
    ///
    /// # Errors
    /// [`StateError::Io`], [`StateError::File`].
    pub fn read(path: impl AsRef<Path>) -> Result<SavedState, StateError> {
        let path = path.as_ref();
        let failed = |error| StateError::Io { action: "read", path: path.to_owned(), error };
        let refused = |problem| StateError::File { path: path.to_owned(), problem };
        let mut file = File::open(path).map_err(failed)?;
        let mut bytes = Vec::new();
        (&mut file).take(HEAD.len() as u64).read_to_end(&mut bytes).map_err(failed)?;
        let size_bytes = usize::try_from(file.metadata().map_err(failed)?.len());
        let size_bytes = size_bytes.unwrap_or(usize::MAX);
        match bytes.strip_prefix(MAGIC) {
            _ if bytes == HEAD && size_bytes <= BYTES_MAX => bytes.reserve(size_bytes),
            Some([b'2'..=b'9', b'\n']) => {
                return Err(refused("has a newer format: use the kvorum that saved it"));
            }
            None if !MAGIC.starts_with(&bytes) => {
                return Err(refused(
                    "is not a file of `kvorum state save`. For a snapshot file, use --initial-snapshot \
                     or `kvorum snapshot restore`",
                ));
            }
            _ => return Err(refused(DAMAGED)),
        }
        file.take(BYTES_MAX as u64).read_to_end(&mut bytes).map_err(failed)?;
        let contents = decode(&bytes.into()).ok_or_else(|| refused(DAMAGED))?;
        Ok(SavedState::new(contents))
    }
}

fn decode(bytes: &Bytes) -> Option<Contents> {
    let (checked, checksum) = bytes.split_last_chunk()?;
    let message = checked.strip_prefix(HEAD)?;
    let is_intact = crc32c::crc32c(checked) == u32::from_be_bytes(*checksum);
    is_intact.then(|| Contents::decode(bytes.slice_ref(message)).ok())?
}

/// Writes a file under another name, and renames it durably.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it is not a regular file"));
    }
    if let Ok(found) = File::open(path) {
        let mut head = Vec::new();
        found.take(MAGIC.len() as u64).read_to_end(&mut head)?;
        if !MAGIC.starts_with(&head) {
            return Err(io::Error::other("it exists, and is not a saved state"));
        }
    }
    // A symbolic link, such as /dev/stdout, must stay one.
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let mut part = path.clone().into_os_string();
    part.push(format!(".{:x}.part", getrandom::u64().map_err(io::Error::other)?));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
    let written = file.write_all(bytes).and_then(|()| {
        atomic_file::commit(&file, part.as_ref(), &path, Syncs::ContentAndNameIfPossible)
    });
    written.inspect_err(|_| drop(fs::remove_file(&part)))
}
