//! A model of a disk, which knows the writes and names that a power cut could lose. What existed before the first
//! operation counts as durable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::journal::{Kind, Operation};

/// What a power cut can undo at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Content,
    NewName,
    Removal,
}

#[derive(Debug, Default)]
pub(super) struct File {
    inode: u64,
    /// All operations that have changed the file, oldest first.
    pub(super) writes: Vec<Operation>,
    synced_count: usize,
}

impl File {
    pub(super) fn synced(&self) -> &[Operation] {
        &self.writes[..self.synced_count]
    }

    pub(super) fn unsynced(&self) -> &[Operation] {
        &self.writes[self.synced_count..]
    }
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    /// The files that were written.
    pub(super) files: BTreeMap<PathBuf, File>,
    /// The names that were added or removed since the last sync of their directory.
    pub(super) unsynced_names: BTreeMap<PathBuf, Change>,
}

impl Disk {
    pub(super) fn apply(&mut self, operation: &Operation) {
        let path = &operation.path;
        match operation.kind {
            Kind::Create => self.add_name(path),
            // The content of a file without a name does not matter.
            Kind::Write | Kind::Truncate if operation.inode == 0 => {}
            Kind::Write | Kind::Truncate => self.write(operation),
            Kind::Sync => self.sync(operation),
            Kind::Rename => self.rename(&operation.source, path),
            Kind::Link => {
                self.add_name(path);
                // A file stores the number of its names, so it needs a sync too.
                self.write(operation);
            }
            Kind::Remove => self.remove(path),
        }
    }

    /// Whether the name of a file, and those of the directories above it, are durable.
    pub(super) fn is_reachable(&self, path: &Path) -> bool {
        path.ancestors().all(|name| !self.unsynced_names.contains_key(name))
    }

    fn add_name(&mut self, path: &Path) {
        self.files.remove(path);
        self.unsynced_names.insert(path.to_owned(), Change::NewName);
    }

    fn write(&mut self, operation: &Operation) {
        let file = self.files.entry(operation.path.clone()).or_default();
        file.inode = operation.inode;
        file.writes.push(operation.clone());
    }

    fn sync(&mut self, operation: &Operation) {
        for file in self.files.values_mut().filter(|file| file.inode == operation.inode) {
            file.synced_count = file.writes.len();
        }
        self.unsynced_names.retain(|path, _| path.parent() != Some(&operation.path));
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        self.remove_name(from);
        self.add_name(to);
        let removal = self.unsynced_names.remove_entry(from);
        move_keys(&mut self.files, from, to);
        move_keys(&mut self.unsynced_names, from, to);
        self.unsynced_names.extend(removal);
    }

    fn remove(&mut self, removed: &Path) {
        self.files.retain(|path, _| !path.starts_with(removed));
        self.unsynced_names.retain(|path, _| path == removed || !path.starts_with(removed));
        self.remove_name(removed);
    }

    fn remove_name(&mut self, path: &Path) {
        // A name that was never synced is a temporary one, whose removal nothing relies on.
        if self.unsynced_names.remove(path) != Some(Change::NewName) {
            self.unsynced_names.insert(path.to_owned(), Change::Removal);
        }
    }
}

/// Moves the entries at and below `from`.
fn move_keys<T>(map: &mut BTreeMap<PathBuf, T>, from: &Path, to: &Path) {
    for (path, value) in std::mem::take(map) {
        let moved = match path.strip_prefix(from) {
            Ok(rest) => to.components().chain(rest.components()).collect(),
            Err(_) => path,
        };
        map.insert(moved, value);
    }
}
