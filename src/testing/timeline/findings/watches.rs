//! The rules about one client's watches. They report only watches that have missed a change.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Cause, Context, FOLLOWED_MAX, Kind, REPAIR_TIME, Repeats};
use crate::testing::actions::method::Method;
use crate::testing::trace::seen::{Interruption, Range, Seen, contains};

pub(super) const ABANDONED: Kind = (
    "watch-abandoned",
    "When a watch ends, create it again after its last event. If it was compacted, read the keys again first",
);
pub(super) const GAP: Kind = (
    "watch-gap",
    "Resume after the revision of the last event, not after that of a header. After a compaction, read the keys again",
);
pub(super) const COMPACTED: Kind = (
    "compacted-watch-repeated",
    "After a compaction, read the keys again, and watch from the revision of that read",
);

/// A key is looked for in so many ranges that begin before it.
const NEIGHBOURS_MAX: usize = 32;
/// A client may read the keys this long after it has created its watch.
const READ_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Default)]
pub(super) struct Watches {
    /// The number of open watchers of each range, and when the last one was created.
    open: BTreeMap<Range, (usize, Duration)>,
    /// The ranges that it has neither read since, nor watched without a gap.
    interrupted: BTreeMap<Range, Interrupted>,
    /// The revision up to which the watchers of a range got all events, while another one is open.
    reached: BTreeMap<Range, i64>,
    /// The watchers that a compaction has ended, with their revisions.
    compacted: BTreeMap<Range, (i64, Option<Repeats>)>,
}

#[derive(Debug, Clone)]
struct Interrupted {
    cause: Cause,
    /// It has all events up to this revision.
    seen: i64,
    /// The revision of the first event that it lacks.
    lacks: Option<i64>,
    /// When it was resumed after that event.
    skipped: Option<Duration>,
}

impl Watches {
    pub(super) fn record(&mut self, context: &mut Context<'_>, seen: &Seen) {
        match *seen {
            Seen::Watching { ref range, after, .. } => {
                let (count, created) = self.open.entry(range.clone()).or_default();
                (*count, *created) = (*count + 1, context.now);
                match self.interrupted.get_mut(range) {
                    Some(one) if one.lacks.is_some_and(|lacks| lacks <= after) => {
                        one.skipped.get_or_insert(context.now);
                    }
                    _ => drop(self.interrupted.remove(range)),
                }
            }
            Seen::WatchEnded { ref range, seen, lacks, ref interruption, .. } => {
                self.end(context, range, seen, lacks, interruption.as_ref());
            }
            Seen::Call { ref request, error: None, .. } => {
                // A client knows the keys that it has deleted too.
                let known = if request.method == Method::DeleteRange {
                    &request.ranges
                } else {
                    &request.read
                };
                known.iter().for_each(|range| self.note_read(range));
            }
            _ => {}
        }
    }

    /// Any client has put a key.
    pub(super) fn note_change(&mut self, key: &Bytes, revision: i64) {
        for range in overlapping(&self.interrupted, &(key.clone(), Bytes::new())) {
            let one = self.interrupted.get_mut(&range).filter(|one| one.seen < revision);
            one.into_iter().for_each(|one| one.lacks = one.lacks.or(Some(revision)));
        }
    }

    pub(super) fn check(&mut self, context: &mut Context<'_>, is_end: bool) {
        self.interrupted.retain(|(key, _), one| {
            let (kind, text) = match one.skipped {
                // A program often ends as soon as it notices the gap.
                Some(at) if is_end || context.has_had(READ_TIME, &Cause { at, fault: None }) => {
                    (GAP, "resumed its watch of KEY after a gap, and did not read the keys again. It has missed events")
                }
                None if one.lacks.is_some() && context.has_had(REPAIR_TIME, &one.cause) => {
                    (ABANDONED, "did not resume its watch of KEY, and did not read the keys again. It has missed events")
                }
                _ => return true,
            };
            context.report(kind, &one.cause, key, text);
            false
        });
    }

    fn end(
        &mut self,
        context: &mut Context<'_>,
        range: &Range,
        seen: Option<i64>,
        mut lacks: Option<i64>,
        interruption: Option<&Interruption>,
    ) {
        let reached = self.reached.remove(range).max(seen);
        if let Some((count, _)) = self.open.get_mut(range).filter(|(count, _)| *count > 1) {
            *count -= 1;
            return self.reached.extend(reached.map(|reached| (range.clone(), reached)));
        }
        let (_, created) = self.open.remove(range).unwrap_or_default();
        let Some(reached) =
            reached.filter(|_| seen.is_some() && self.interrupted.len() < FOLLOWED_MAX)
        else {
            return;
        };
        match interruption {
            None => return,
            Some(Interruption::Closed) if !context.has_broken(created) => {
                return;
            }
            Some(Interruption::Compacted) => {
                lacks = lacks.or(Some(reached + 1));
                if self.compacted.len() >= FOLLOWED_MAX {
                    self.compacted.pop_first();
                }
                let (at, repeats) = self.compacted.entry(range.clone()).or_default();
                if std::mem::replace(at, reached) != reached {
                    *repeats = None;
                }
                if let Some(first) = context.repeat(repeats) {
                    context.report(
                        COMPACTED,
                        &first,
                        &range.0,
                        "created its watch of KEY at a compacted revision again and again",
                    );
                }
            }
            Some(_) => {}
        }
        let lacks = lacks.filter(|lacks| *lacks > reached);
        let new = Interrupted { cause: context.cause(), seen: reached, lacks, skipped: None };
        self.interrupted.entry(range.clone()).or_insert(new);
    }

    fn note_read(&mut self, read: &Range) {
        // One key does not replace the watch of a range.
        let is_enough = |watched: &Range| !read.1.is_empty() || watched.1.is_empty();
        for range in overlapping(&self.interrupted, read).into_iter().filter(is_enough) {
            self.interrupted.remove(&range);
        }
        for range in overlapping(&self.compacted, read).into_iter().filter(is_enough) {
            self.compacted.remove(&range);
        }
    }
}

/// The ranges of a map that have a key of this one.
fn overlapping<T>(map: &BTreeMap<Range, T>, range: &Range) -> Vec<Range> {
    let start = (range.0.clone(), Bytes::new());
    let before = map
        .range(..&start)
        .rev()
        .take(NEIGHBOURS_MAX)
        .filter(|(other, _)| contains(other, &range.0));
    let within = map.range(&start..).take_while(|(other, _)| contains(range, &other.0));
    before.chain(within).map(|(range, _)| range.clone()).collect()
}
