//! A cache of the default roles and priority classes, which each API server would otherwise create one by one.
//!
//! ```text
//! kvorum/default-objects/HASH      `Contents` as protobuf, and its CRC-32C
//! ```
//!
//! The name is a hash of the API server's program and flags. A file appears complete, and one that is damaged or cannot
//! be read is replaced. The API server still checks each object before it is ready.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use futures_util::future::try_join_all;
use kvorum::pb::mvccpb::KeyValue;
use kvorum_member::os::input::read_file;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::programs::cache_root;

const PREFIXES: [&str; 5] = [
    "/registry/clusterrolebindings/",
    "/registry/clusterroles/",
    "/registry/priorityclasses/",
    "/registry/rolebindings/",
    "/registry/roles/",
];
/// With other flags of the user there is no cache. They can name a file whose content counts, such as a key for
/// encryption, or move the objects to other keys.
const KNOWN_FLAGS: [&str; 8] = [
    "bind-address",
    "disable-admission-plugins",
    "emulated-version",
    "enable-admission-plugins",
    "feature-gates",
    "runtime-config",
    "secure-port",
    "v",
];
/// The oldest files beyond this number are deleted. Each has about 150 KiB.
const FILES_MAX: usize = 32;
const FILE_BYTES_MAX: u64 = 16 << 20;

#[derive(prost::Message)]
struct Contents {
    #[prost(message, repeated, tag = "1")]
    kvs: Vec<KeyValue>,
}

/// The cache's file for one API server.
pub(super) struct DefaultObjects {
    directory: PathBuf,
    name: String,
}

impl DefaultObjects {
    /// `own_flags` are those of kvorum that are equal in each start. Returns `None` if the objects cannot be cached.
    pub(super) fn of(
        program: &Path,
        own_flags: &[OsString],
        user_flags: &[String],
    ) -> Option<DefaultObjects> {
        let mut flags = user_flags.iter().filter(|word| word.starts_with('-'));
        let is_known = |word: &String| {
            word.trim_start_matches('-')
                .split('=')
                .next()
                .is_some_and(|name| KNOWN_FLAGS.contains(&name))
        };
        if !flags.all(is_known) {
            return None;
        }
        let key = format!("{} {own_flags:?} {user_flags:?}", identity(program)?);
        let directory = cache_root().ok()?.join("default-objects");
        Some(DefaultObjects { directory, name: format!("{:x}", Sha256::digest(key)) })
    }

    /// Puts the objects into an empty store. Returns whether the cache has them.
    pub(super) async fn restore(&self, store: &kvorum::Client) -> Result<bool, kvorum::Error> {
        let Some(objects) = self.read() else { return Ok(false) };
        let puts = objects.into_iter().map(|kv| store.put(kv.key, kv.value).into_future());
        try_join_all(puts).await.map(|_| true)
    }

    /// Call it when the API server is ready, and before another client changes these objects.
    pub(super) async fn save(&self, store: &kvorum::Client) -> Result<(), kvorum::Error> {
        let mut objects = Vec::new();
        for prefix in PREFIXES {
            objects.extend(store.get_prefix(prefix).await?.kvs);
        }
        // Without the cache, as in a home directory that is read-only, the next start is only slower.
        let _ = self.write(objects).and_then(|()| self.delete_oldest());
        Ok(())
    }

    fn read(&self) -> Option<Vec<KeyValue>> {
        let bytes = read_file(self.directory.join(&self.name), FILE_BYTES_MAX).ok()?;
        let (message, checksum) = bytes.split_last_chunk()?;
        if self.checksum(message) != *checksum {
            return None;
        }
        Some(Contents::decode(message).ok()?.kvs)
    }

    fn write(&self, kvs: Vec<KeyValue>) -> io::Result<()> {
        let mut bytes = Contents { kvs }.encode_to_vec();
        bytes.extend(self.checksum(&bytes));
        fs::create_dir_all(&self.directory)?;
        let mut file = tempfile::NamedTempFile::new_in(&self.directory)?;
        file.write_all(&bytes)?;
        file.persist(self.directory.join(&self.name))?;
        Ok(())
    }

    /// It covers the name, so that neither the file of another API server nor one of zeros is valid.
    fn checksum(&self, message: &[u8]) -> [u8; 4] {
        crc32c::crc32c_append(crc32c::crc32c(self.name.as_bytes()), message).to_be_bytes()
    }

    fn delete_oldest(&self) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            files.push((entry.metadata()?.modified()?, entry.path()));
        }
        files.sort_unstable();
        files.iter().rev().skip(FILES_MAX).try_for_each(|(_, path)| fs::remove_file(path))
    }
}

/// A text that changes when the program is replaced. A script or a version manager has none, because it can start
/// another API server each time.
fn identity(program: &Path) -> Option<String> {
    let path = fs::canonicalize(program).ok()?;
    let mut file = File::open(&path).ok()?;
    let mut head = [0; 2];
    file.read_exact(&mut head).ok()?;
    if head == *b"#!" || !path.file_name()?.to_str()?.starts_with("kube-apiserver") {
        return None;
    }
    let about = file.metadata().ok()?;
    let changed = (about.ctime(), about.ctime_nsec());
    Some(format!("{} {} {} {changed:?}", path.display(), about.ino(), about.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache(directory: &Path, name: &str) -> DefaultObjects {
        DefaultObjects { directory: directory.to_owned(), name: name.to_owned() }
    }

    fn objects() -> Vec<KeyValue> {
        vec![KeyValue { key: "role".into(), value: "rules".into(), ..KeyValue::default() }]
    }

    #[test]
    fn a_damaged_file_and_that_of_another_api_server_are_not_used() {
        let directory = tempfile::tempdir().unwrap();
        let (cache, other) = (cache(directory.path(), "a"), cache(directory.path(), "b"));
        cache.write(objects()).unwrap();
        assert_eq!(cache.read(), Some(objects()));
        let path = directory.path().join("a");
        let intact = fs::read(&path).unwrap();
        fs::write(directory.path().join("b"), &intact).unwrap();
        assert_eq!(other.read(), None);
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            for damaged in [&changed[..], &intact[..at], &vec![0; at]] {
                fs::write(&path, damaged).unwrap();
                assert_eq!(cache.read(), None, "{damaged:?}");
            }
        }
    }

    #[test]
    fn the_number_of_files_is_limited() {
        let directory = tempfile::tempdir().unwrap();
        for number in 0..FILES_MAX + 3 {
            cache(directory.path(), &number.to_string()).write(objects()).unwrap();
        }
        cache(directory.path(), "").delete_oldest().unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), FILES_MAX);
    }

    #[test]
    fn each_program_has_an_identity_and_a_script_or_a_link_to_another_program_has_none() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("kube-apiserver");
        fs::write(&program, "first").unwrap();
        let first = identity(&program).unwrap();
        fs::write(&program, "second").unwrap();
        assert_ne!(identity(&program).unwrap(), first);

        fs::rename(&program, directory.path().join("mise")).unwrap();
        std::os::unix::fs::symlink("mise", &program).unwrap();
        assert_eq!(identity(&program), None);
        fs::remove_file(&program).unwrap();
        fs::write(&program, "#!/bin/sh").unwrap();
        assert_eq!(identity(&program), None);
    }
}
