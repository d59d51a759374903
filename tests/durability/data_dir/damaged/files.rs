//! A data directory in memory, and the damage that it can get.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kvorum_member::random::Rng;
use tempfile::TempDir;
use test_common::last_used;
use test_support::scratch::scratch;

use crate::data_dir::rig::files_below;

pub(super) const CURRENT: &str = "member/CURRENT";
pub(super) const LOG: &str = "member/wal";
const PAGE_BYTES: usize = 4096;

#[derive(Clone)]
pub(super) struct File {
    /// Without the zeros at its end.
    pub(super) bytes: Vec<u8>,
    len: u64,
}

/// The files, by their paths below the data directory.
#[derive(Clone)]
pub(super) struct Files(BTreeMap<PathBuf, File>);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Damage {
    FlippedBit {
        at: usize,
        bit: usize,
    },
    Noise {
        at: usize,
        count: usize,
    },
    Zeros {
        at: usize,
        count: usize,
    },
    Cut {
        at: usize,
    },
    Missing,
    /// The file of another program, or the name of a checkpoint that does not exist.
    Replaced(&'static str),
    /// An intact log or checkpoint of another member.
    OfAnotherMember,
    /// A later format, with a correct checksum.
    LaterFormat,
}

impl File {
    fn of(bytes: Vec<u8>) -> File {
        let used = last_used(&bytes).map_or(0, |last| last + 1);
        File { bytes: bytes[..used].to_vec(), len: bytes.len() as u64 }
    }

    fn overwrite(&mut self, at: usize, new: &[u8]) {
        self.bytes.resize(self.bytes.len().max(at + new.len()), 0);
        self.bytes[at..][..new.len()].copy_from_slice(new);
        self.len = self.len.max(self.bytes.len() as u64);
    }
}

impl Files {
    pub(super) fn read(data_dir: &Path) -> Files {
        let file = |path: PathBuf| {
            (path.strip_prefix(data_dir).unwrap().to_owned(), File::of(fs::read(&path).unwrap()))
        };
        Files(files_below(data_dir).into_iter().map(file).collect())
    }

    pub(super) fn write(&self) -> TempDir {
        let directory = scratch();
        for (name, file) in &self.0 {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, &file.bytes).unwrap();
            fs::File::options().write(true).open(path).unwrap().set_len(file.len).unwrap();
        }
        directory
    }

    /// The directory of the checkpoint in use.
    pub(super) fn checkpoint(&self) -> PathBuf {
        let current = str::from_utf8(&self.0[Path::new(CURRENT)].bytes).unwrap();
        Path::new("member").join(current.lines().next().unwrap())
    }

    pub(super) fn file(&mut self, name: &Path) -> &mut File {
        self.0.get_mut(name).unwrap_or_else(|| panic!("there is no {}", name.display()))
    }

    /// The file or directory that a seed damages, and its damage.
    pub(super) fn choose(&self, seed: u64, rng: &mut Rng) -> (PathBuf, Damage) {
        let names: Vec<&PathBuf> = self.0.keys().collect();
        let segments: Vec<&PathBuf> =
            names.iter().copied().filter(|name| is_segment(name)).collect();
        let (segment, current) = (rng.pick(&segments).clone(), PathBuf::from(CURRENT));
        let directory = if rng.chance(50) { self.checkpoint() } else { LOG.into() };
        match rng.weighted(&[2, 1, 1, 1, 25]) {
            0 => return (directory, Damage::OfAnotherMember),
            1 => return (directory, Damage::Missing),
            2 => return (segment, Damage::LaterFormat),
            3 => return (current, Damage::LaterFormat),
            _ => {}
        }
        // Every other seed takes the next file. The others take one that the data depends on.
        let name = if seed.is_multiple_of(2) {
            names[seed as usize / 2 % names.len()].clone()
        } else {
            let [db, frozen, synced] =
                ["db", "frozen", "synced"].map(|name| self.checkpoint().join(name));
            let versions = if self.0.contains_key(&frozen) { frozen } else { db.clone() };
            [segment, db, versions, synced, current][rng.weighted(&[4, 2, 3, 3, 2])].clone()
        };
        let used = self.0[&name].bytes.len().max(1);
        // Headers are at the beginning, and the latest write is at the end.
        let (near, anywhere) = (rng.below(used.min(32)), rng.below(used));
        let at = rng.pick(&[near, used - 1 - near, anywhere, anywhere, anywhere]);
        let count = rng.pick(&[1, 8, 512, 4096]);
        let damage = match rng.weighted(&[8, 2, 1, 2, 2, 1, 2]) {
            0 => Damage::FlippedBit { at, bit: rng.below(8) },
            1 => Damage::Noise { at, count },
            2 => Damage::Noise { at: used + near, count },
            3 => Damage::Zeros { at, count },
            4 => Damage::Cut { at },
            5 => Damage::Missing,
            _ => Damage::Replaced(rng.pick(&["", "SQLite format 3\0", "{}\n", "ckpt-9\n"])),
        };
        (name, damage)
    }

    pub(super) fn damage(&mut self, name: &Path, damage: Damage, other: &Files, rng: &mut Rng) {
        match damage {
            Damage::FlippedBit { at, bit } => {
                let file = self.file(name);
                let byte = file.bytes.get(at).copied().unwrap_or_default();
                file.overwrite(at, &[byte ^ 1 << bit]);
            }
            Damage::Noise { at, count } => self.file(name).overwrite(at, &rng.noise(count)),
            Damage::Zeros { at, count } => self.file(name).overwrite(at, &vec![0; count]),
            Damage::Cut { at } => {
                let file = self.file(name);
                file.bytes.truncate(at);
                file.len = at as u64;
            }
            Damage::Missing => self.0.retain(|path, _| !path.starts_with(name)),
            Damage::Replaced(text) => *self.file(name) = File::of(text.into()),
            Damage::OfAnotherMember => {
                self.0.retain(|path, _| !path.starts_with(name));
                let theirs = if name == Path::new(LOG) { LOG.into() } else { other.checkpoint() };
                for (path, file) in &other.0 {
                    if let Ok(below) = path.strip_prefix(&theirs) {
                        self.0.insert(name.join(below), file.clone());
                    }
                }
            }
            Damage::LaterFormat if is_segment(name) => {
                // The first page has the number of the format, and ends with its checksum.
                let segment = self.file(name);
                segment.overwrite(8, &[2]);
                let checksum = crc32c::crc32c(&segment.bytes[..PAGE_BYTES - 4]);
                segment.overwrite(PAGE_BYTES - 4, &checksum.to_le_bytes());
            }
            Damage::LaterFormat => {
                let text = "ckpt-1\nformat 20\n";
                let checksum = crc32c::crc32c(text.as_bytes());
                *self.file(name) = File::of(format!("{text}crc32c {checksum:08x}\n").into());
            }
        }
    }
}

fn is_segment(name: &Path) -> bool {
    name.extension().is_some_and(|extension| extension == "segment")
}
