//! The index from log entries to their locations in the segments.
//!
//! Startup does not keep the entries that it checks. It keeps one [`Span`] for about every [`SPAN_BYTES`], and reads a
//! span again when it needs its entries. An open log adds the spans of its writes.
//!
//! A *span* locates consecutive entries of one term in one segment file. A *record* is one atomic write in that file,
//! and can have many entries.

use std::collections::VecDeque;

use super::format::Record;
use super::replay::Bounds;
use super::{Entry, LogId};

/// A span is no longer extended once it has this [weight](Span::weight).
const SPAN_BYTES: usize = 1 << 20;
/// The memory that an entry needs beside its bytes, approximately.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// Consecutive entries of one term, in consecutive records of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Index of the first entry.
    pub(crate) first_index: u64,
    /// The last entry.
    pub(crate) last: LogId,
    /// Size of the entries' data. It includes entries of the span that were removed from the log.
    pub(crate) bytes: usize,
    /// The sequence number of the segment.
    pub(super) sequence: u64,
    /// The offset of the first record. It may begin with earlier entries.
    pub(super) offset: u64,
}

impl Span {
    /// The spans of a record with these entries: one for each term.
    pub(super) fn of(entries: &[Entry], sequence: u64, offset: u64) -> impl Iterator<Item = Span> {
        entries.chunk_by(|one, next| one.term == next.term).filter_map(move |entries| {
            let first_index = entries.first()?.index;
            let &Entry { index, term, .. } = entries.last()?;
            let bytes = entries.iter().map(|entry| entry.data.len() + entry.context.len()).sum();
            Some(Span { first_index, last: LogId { index, term }, bytes, sequence, offset })
        })
    }

    /// The memory for the entries after they are read, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let count = usize::try_from(self.last.index - self.first_index + 1).unwrap_or(usize::MAX);
        self.bytes.saturating_add(count.saturating_mul(ENTRY_OVERHEAD_BYTES))
    }
}

/// The spans of the records that were read or written so far, oldest first.
#[derive(Debug, Default)]
pub(super) struct Spans {
    spans: VecDeque<Span>,
    /// Whether the next entries can continue the last span. They cannot if a part of it was replaced.
    can_extend_last: bool,
}

impl Spans {
    pub(super) fn new(spans: Vec<Span>) -> Spans {
        Spans { spans: spans.into(), can_extend_last: false }
    }

    /// Adds the record at `offset` in the segment `sequence`. The log has `bounds` after that record.
    pub(super) fn add(&mut self, record: &Record, sequence: u64, offset: u64, bounds: &Bounds) {
        // The record of an installed snapshot discards all earlier entries.
        if record.resets {
            self.spans.clear();
        }
        self.remove_up_to(bounds.start.index);
        Span::of(&record.entries, sequence, offset).for_each(|span| self.push(span));
    }

    /// Removes the entries up to and including `start`. A span that loses only some entries keeps its file offset,
    /// because a read skips the entries before `first_index`.
    pub(super) fn remove_up_to(&mut self, start: u64) {
        while self.spans.front().is_some_and(|span| span.last.index <= start) {
            self.spans.pop_front();
        }
        if let Some(span) = self.spans.front_mut() {
            span.first_index = span.first_index.max(start + 1);
        }
    }

    /// Adds a span of the next record, which replaces all entries from its first index on. Merges it into the last span
    /// if possible.
    pub(super) fn push(&mut self, new: Span) {
        self.remove_from(new.first_index);
        if self.can_extend_last
            && let Some(span) = self.spans.back_mut()
            && span.sequence == new.sequence
            && span.last.term == new.last.term
            && span.weight() < SPAN_BYTES
        {
            span.last = new.last;
            span.bytes += new.bytes;
        } else {
            self.spans.push_back(new);
        }
        self.can_extend_last = true;
    }

    /// The part of a span from the entry at `index` on.
    pub(super) fn at(&self, index: u64) -> Option<Span> {
        let span = self.spans.get(self.spans.partition_point(|span| span.last.index < index))?;
        if index < span.first_index {
            return None;
        }
        Some(Span { first_index: index, ..*span })
    }

    /// Removes the entries from `index` on.
    fn remove_from(&mut self, index: u64) {
        while let Some(span) = self.spans.back_mut().filter(|span| span.last.index >= index) {
            // The removed entries stay in the file. A span that continued past them would read them instead of their
            // replacements.
            self.can_extend_last = false;
            if span.first_index < index {
                span.last.index = index - 1;
            } else {
                self.spans.pop_back();
            }
        }
    }

    /// The spans of all entries of a log with these bounds. `None` if there is a gap between the log's start and the
    /// first span, which means that an old segment is missing.
    pub(super) fn complete(self, bounds: &Bounds) -> Option<Vec<Span>> {
        let first = self.spans.front().map_or(bounds.next_index, |span| span.first_index);
        if first > bounds.start.index.saturating_add(1) {
            return None;
        }
        Some(self.spans.into())
    }
}
