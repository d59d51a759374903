//! What must be durable before each file operation of a member or a command.
//!
//! No rule depends on time, or on how threads interleave. A rule that fails shows an order in which a power cut
//! can lose data.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::disk::{Change, Disk};
use super::exceptions::{is_dispensable, is_excepted};
use super::formats::{self, SEGMENT};
use super::journal::{Kind, Operation, matches};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// A file, or all that is in a directory, is durable before it is renamed.
    SyncBeforeRename,
    /// A thread syncs its rename, or its removals in one directory, before it changes anything else. A sync by
    /// another thread would be luck.
    SyncBeforeNextChange,
    /// A checkpoint is durable before `CURRENT` names it. The first `CURRENT` also needs a durable log.
    CheckpointBeforeCurrent,
    /// A checkpoint is removed only after a durable `CURRENT` names another one.
    CurrentBeforeRemoval,
    /// The files of a checkpoint are durable before its counter says so.
    CheckpointBeforeCounter,
    /// A batch of sled relies on all that precedes it in sled's file, and on the version file.
    SyncBeforeBatch,
    /// sled writes on several threads, so an unsynced page that precedes a batch can also be written after it.
    NoPageAfterBatch,
    /// A record is written only to a segment that a start would find.
    NamesBeforeRecord,
    /// What a record of the log declares as synced is synced.
    SyncBeforeClaim,
    /// The log drops only entries that the durable checkpoint has.
    CheckpointBeforeTruncation,
    /// A compressed copy is durable before the original is removed.
    CopyBeforeRemoval,
}

/// Applies the rules to the operations below a directory that has at most one member.
#[derive(Debug, Default)]
pub(super) struct Checker {
    disk: Disk,
    /// For each thread, the rename or removal that it has yet to sync.
    pending: BTreeMap<u64, Operation>,
    /// The checkpoint that a start would use after a power cut.
    durable_checkpoint: Option<PathBuf>,
    /// How often each rule was applied.
    pub(super) applied: BTreeMap<Rule, usize>,
}

/// What a rule has found, and is not durable.
type Missing = Vec<String>;

impl Checker {
    /// Checks the next operation. Returns the rules that it breaks, with what is not durable for each.
    pub(super) fn check(&mut self, operation: &Operation) -> Vec<(Rule, Missing)> {
        // A function returns `None` if its rule does not apply to the operation.
        let results = [
            (Rule::SyncBeforeRename, self.sync_before_rename(operation)),
            (Rule::SyncBeforeNextChange, self.sync_before_next_change(operation)),
            (Rule::CheckpointBeforeCurrent, self.checkpoint_before_current(operation)),
            (Rule::CurrentBeforeRemoval, self.current_before_removal(operation)),
            (Rule::CheckpointBeforeCounter, self.checkpoint_before_counter(operation)),
            (Rule::SyncBeforeBatch, self.sync_before_batch(operation)),
            (Rule::NoPageAfterBatch, self.no_page_after_batch(operation)),
            (Rule::NamesBeforeRecord, self.names_before_record(operation)),
            (Rule::SyncBeforeClaim, self.sync_before_claim(operation)),
            (Rule::CheckpointBeforeTruncation, self.checkpoint_before_truncation(operation)),
            (Rule::CopyBeforeRemoval, self.copy_before_removal(operation)),
        ];
        let mut broken = Vec::new();
        for (rule, result) in results {
            let Some(missing) = result else { continue };
            *self.applied.entry(rule).or_default() += 1;
            if !missing.is_empty() {
                broken.push((rule, missing));
            }
        }
        self.apply(operation);
        broken
    }

    /// Notes that the process was killed. Its changes stay unsynced until another process syncs them.
    pub(super) fn note_kill(&mut self) {
        self.pending.clear();
    }

    /// What is not durable, although it must be when a member is idle or a process has exited.
    pub(super) fn unsynced(&self) -> Missing {
        let mut missing = self.unsynced_where(|_, _| true);
        missing.extend(self.pending.values().map(Operation::to_string));
        missing
    }

    /// Whether the log would have these bytes after a power cut.
    pub(super) fn has_logged(&self, bytes: &[u8]) -> bool {
        let mut segments = self.disk.files.iter().filter(|(path, _)| matches(SEGMENT, path));
        let has_bytes = |write: &Operation| write.bytes.windows(bytes.len()).any(|it| it == bytes);
        segments.any(|(path, file)| {
            self.disk.is_reachable(path) && file.synced().iter().rev().any(has_bytes)
        })
    }

    fn apply(&mut self, operation: &Operation) {
        self.disk.apply(operation);
        let Operation { kind, thread, path, .. } = operation;
        if matches!(kind, Kind::Rename | Kind::Remove)
            && let Some(change) = self.disk.unsynced_names.get(path)
            && !is_excepted(path, *change)
        {
            self.pending.insert(*thread, operation.clone());
        }
        if *kind != Kind::Sync {
            return;
        }
        if self.pending.get(thread).is_some_and(|pending| pending.path.parent() == Some(path)) {
            self.pending.remove(thread);
        }
        if let Some(current) = self.current().filter(|current| self.disk.is_reachable(current)) {
            let name = formats::checkpoint_name(&self.disk.files[current]);
            self.durable_checkpoint = Some(current.with_file_name(name));
        }
    }

    /// The member's file `CURRENT`, durable or not.
    fn current(&self) -> Option<&PathBuf> {
        self.disk.files.keys().find(|path| path.ends_with("member/CURRENT"))
    }

    /// Describes the unsynced changes that `is_needed` selects, without the exceptions.
    fn unsynced_where(&self, is_needed: impl Fn(&Path, Change) -> bool) -> Missing {
        let mut changes = Vec::new();
        for (path, file) in &self.disk.files {
            if file.unsynced().iter().any(|write| !is_dispensable(write, file)) {
                changes.push((path, Change::Content));
            }
        }
        changes.extend(self.disk.unsynced_names.iter().map(|(path, change)| (path, *change)));
        changes.retain(|(path, change)| is_needed(path, *change) && !is_excepted(path, *change));
        changes.iter().map(|(path, change)| format!("{change:?} of {}", path.display())).collect()
    }

    /// Describes the unsynced writes to a file that begin before `offset`, without any exception.
    fn unsynced_before(&self, path: &Path, offset: u64) -> Missing {
        let writes = self.disk.files.get(path).map(|file| file.unsynced()).unwrap_or_default();
        writes.iter().filter(|write| write.offset < offset).map(Operation::to_string).collect()
    }

    fn sync_before_rename(&self, operation: &Operation) -> Option<Missing> {
        if operation.kind != Kind::Rename || is_excepted(&operation.path, Change::Content) {
            return None;
        }
        let source = &operation.source;
        Some(self.unsynced_where(|path, change| {
            if path == source { change == Change::Content } else { path.starts_with(source) }
        }))
    }

    fn sync_before_next_change(&self, operation: &Operation) -> Option<Missing> {
        let pending = self.pending.get(&operation.thread)?;
        if operation.kind == Kind::Sync || is_excepted(&operation.path, Change::Content) {
            return Some(Vec::new());
        }
        let are_removals = pending.kind == Kind::Remove && operation.kind == Kind::Remove;
        if are_removals && pending.path.parent() == operation.path.parent() {
            return Some(Vec::new());
        }
        Some(vec![pending.to_string()])
    }

    fn checkpoint_before_current(&self, operation: &Operation) -> Option<Missing> {
        if !operation.is(Kind::Rename, "*/CURRENT") {
            return None;
        }
        let name = formats::checkpoint_name(&self.disk.files[&operation.source]);
        let checkpoint = operation.path.with_file_name(name);
        let is_first = !self.disk.files.contains_key(&operation.path);
        Some(self.unsynced_where(|path, _| {
            path.starts_with(&checkpoint) || (is_first && matches(SEGMENT, path))
        }))
    }

    fn current_before_removal(&self, operation: &Operation) -> Option<Missing> {
        if !operation.is(Kind::Remove, "*/ckpt-*/db") {
            return None;
        }
        if operation.path.parent() == self.durable_checkpoint.as_deref() {
            return Some(vec!["a CURRENT that names another checkpoint".to_owned()]);
        }
        Some(Vec::new())
    }

    fn checkpoint_before_counter(&self, operation: &Operation) -> Option<Missing> {
        let counter = &operation.path;
        // The first write to the counter says that nothing is synced yet.
        if !operation.is(Kind::Write, "*/synced") || !self.disk.files.contains_key(counter) {
            return None;
        }
        let checkpoint = counter.parent()?;
        Some(self.unsynced_where(|path, change| {
            path.starts_with(checkpoint) && (path != counter || change != Change::Content)
        }))
    }

    fn sync_before_batch(&self, operation: &Operation) -> Option<Missing> {
        formats::batch_end(operation)?;
        // The first batch only marks an empty checkpoint, which is discarded after a crash.
        formats::last_batch_end(self.disk.files.get(&operation.path)?)?;
        let version_file = ["frozen", "index"].map(|name| operation.path.with_file_name(name));
        let mut missing = self.unsynced_before(&operation.path, operation.offset);
        missing.extend(self.unsynced_where(|path, _| version_file.iter().any(|it| it == path)));
        Some(missing)
    }

    fn no_page_after_batch(&self, operation: &Operation) -> Option<Missing> {
        if !formats::is_write_to_sled(operation) {
            return None;
        }
        let file = self.disk.files.get(&operation.path)?;
        // As above, the first batch does not count.
        file.synced().iter().find_map(formats::batch_end)?;
        let mut batches = file.unsynced().iter().filter(|it| formats::batch_end(it).is_some());
        if batches.any(|batch| batch.offset > operation.offset) {
            return Some(vec!["this page, which a batch already relies on".to_owned()]);
        }
        Some(Vec::new())
    }

    fn names_before_record(&self, operation: &Operation) -> Option<Missing> {
        formats::records(operation).first()?;
        // A later `CURRENT` is written while the log continues, and an earlier one is still durable then.
        let first_current = self.current().filter(|_| self.durable_checkpoint.is_none());
        Some(self.unsynced_where(|path, change| {
            let is_needed = operation.path.starts_with(path)
                || first_current.is_some_and(|current| current.starts_with(path));
            is_needed && change == Change::NewName
        }))
    }

    fn sync_before_claim(&self, operation: &Operation) -> Option<Missing> {
        let claimed = formats::records(operation).first()?.claims_synced;
        Some(self.unsynced_before(&operation.path, claimed))
    }

    fn checkpoint_before_truncation(&self, operation: &Operation) -> Option<Missing> {
        let index = formats::records(operation).iter().filter_map(|it| it.truncates_to).max()?;
        // The log of a new member gets its start before there is a checkpoint.
        let checkpoint = self.durable_checkpoint.as_ref()?;
        let sled = self.disk.files.get(&checkpoint.join("db"));
        let synced = sled.map(|file| file.synced()).unwrap_or_default();
        if synced.iter().rev().any(|write| formats::applied_index(write) >= Some(index)) {
            return Some(Vec::new());
        }
        Some(vec![format!("entry {index} in {}", checkpoint.display())])
    }

    fn copy_before_removal(&self, operation: &Operation) -> Option<Missing> {
        let copy = PathBuf::from(format!("{}.gz", operation.path.display()));
        if operation.kind != Kind::Remove || !self.disk.files.contains_key(&copy) {
            return None;
        }
        Some(self.unsynced_where(|path, _| path == copy))
    }
}
