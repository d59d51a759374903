//! Computes the state of a log from its records.
//!
//! A *record* is one atomic change of the log. It can have a hard state, entries, and a new *start*: the entry before
//! the first one that the log keeps. A record that `resets` the log installs a snapshot, and discards all entries.
//!
//! The log on disk keeps only [`Bounds`], the part that is needed to check the next record. The in-memory
//! log uses a [`Replay`] as its disk.

use super::format::{Record, SegmentHeader};
use super::{Entry, HardState, LogError, LogId};

/// The state of the log without its entries, which are those after `start` and before `next_index`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Bounds {
    pub(super) hard_state: HardState,
    pub(super) start: LogId,
    pub(super) next_index: u64,
}

impl Bounds {
    /// The bounds of a log that was never written to.
    pub(super) const EMPTY: Bounds = Bounds {
        hard_state: HardState { term: 0, vote: 0, commit: 0 },
        start: LogId { index: 0, term: 0 },
        next_index: 1,
    };

    /// The bounds before the first record of the segment with this `header`.
    pub(super) fn of_header(header: &SegmentHeader) -> Bounds {
        Bounds { hard_state: header.hard_state, start: header.start, next_index: header.next_index }
    }

    /// Index of the last entry, or of the start if there is none.
    pub(super) fn last_index(&self) -> u64 {
        self.next_index.saturating_sub(1)
    }

    /// Checks that `entries` can be appended: consecutive, after the start, without a gap.
    pub(super) fn check_append(&self, entries: &[Entry]) -> Result<(), LogError> {
        let Some(first) = entries.first() else { return Ok(()) };
        let last_index = self.last_index();
        if first.index <= self.start.index || first.index > self.next_index {
            return Err(LogError::Misuse(format!(
                "cannot append entries from index {} to a log that starts after {} and ends at \
                 {last_index}",
                first.index, self.start.index
            )));
        }
        let contiguous = entries
            .iter()
            .zip(entries.iter().skip(1))
            .all(|(one, next)| one.index.checked_add(1) == Some(next.index));
        // The largest index is refused too, because `next_index` could not follow it.
        if !contiguous || entries.last().is_some_and(|last| last.index == u64::MAX) {
            return Err(LogError::Misuse(format!(
                "entries from index {} are not consecutive",
                first.index
            )));
        }
        Ok(())
    }

    /// Checks that the log can be truncated up to `to`. Returns `false` if `to` is not after the
    /// start, so that there is nothing to remove.
    pub(super) fn check_truncate(&self, to: LogId) -> Result<bool, LogError> {
        if to.index > self.last_index() {
            return Err(LogError::Misuse(format!(
                "cannot truncate the log up to index {}: it ends at {}",
                to.index,
                self.last_index()
            )));
        }
        Ok(to.index > self.start.index)
    }

    /// Checks that a snapshot at `start` can replace the log.
    pub(super) fn check_install(&self, start: LogId) -> Result<(), LogError> {
        // `u64::MAX` would leave no index for the next entry.
        if start.index < self.start.index || start.index == u64::MAX {
            return Err(LogError::Misuse(format!(
                "cannot install a snapshot at index {} in a log that starts after {}",
                start.index, self.start.index
            )));
        }
        Ok(())
    }

    /// Updates the bounds with a record. Returns an error if it cannot follow the earlier ones.
    pub(super) fn check_and_advance(&mut self, record: &Record) -> Result<(), LogError> {
        let Record { hard_state, start, resets, ref entries } = *record;
        match start {
            Some(start) if resets => self.check_install(start)?,
            Some(start) => drop(self.check_truncate(start)?),
            None => {}
        }
        // The start moves first, because the entries must fit the log as it is after the truncation or reset.
        self.advance(hard_state, start, resets, &[]);
        self.check_append(entries)?;
        self.advance(None, None, false, entries);
        Ok(())
    }

    /// Updates the bounds with a record that passed the checks above.
    pub(super) fn advance(
        &mut self,
        hard_state: Option<HardState>,
        start: Option<LogId>,
        resets: bool,
        entries: &[Entry],
    ) {
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        self.start = start.unwrap_or(self.start);
        if resets {
            self.next_index = self.start.index.saturating_add(1);
        }
        if let Some(last) = entries.last() {
            self.next_index = last.index.saturating_add(1);
        }
    }
}

/// The complete state: [`Bounds`] and the entries.
#[derive(Debug, Clone)]
pub(super) struct Replay {
    pub(super) bounds: Bounds,
    /// All entries after the start.
    pub(super) entries: Vec<Entry>,
}

impl Replay {
    /// The state before the first record of a log.
    pub(super) const EMPTY: Replay = Replay { bounds: Bounds::EMPTY, entries: Vec::new() };

    /// Applies one record. Returns an error if it cannot follow the earlier ones.
    pub(super) fn apply(&mut self, record: Record) -> Result<(), LogError> {
        self.bounds.check_and_advance(&record)?;
        if record.resets {
            self.entries.clear();
        }
        // Drop the entries up to the start, and then the tail that the record overwrites.
        let count_before =
            |entries: &[Entry], index| entries.partition_point(|entry| entry.index < index);
        self.entries
            .drain(..count_before(&self.entries, self.bounds.start.index.saturating_add(1)));
        if let Some(first) = record.entries.first() {
            self.entries.truncate(count_before(&self.entries, first.index));
        }
        self.entries.extend(record.entries);
        Ok(())
    }

    /// The entry at `index`, if it exists.
    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        let position = usize::try_from(index.checked_sub(self.bounds.start.index + 1)?).ok()?;
        self.entries.get(position)
    }
}
