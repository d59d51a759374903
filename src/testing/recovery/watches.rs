//! The rules about one client's watchers. A watcher on a lost member gets no events, even if nobody writes now.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;
use std::time::Duration;

use bytes::Bytes;

use super::{Context, FOLLOWED_MAX, Members, Symptom};
use crate::testing::trace::seen::{Interruption, Range, Seen, overlap, stem};

/// A read so soon after the creation of a watcher belongs to its start. A later one shows that the client polls.
const START_TIME: Duration = Duration::from_secs(1);
/// So many ranges that a client has read are remembered.
const READS_MAX: usize = 100;

#[derive(Debug, Clone, Default)]
pub(super) struct Watches {
    open: BTreeMap<u64, Watcher>,
    /// Those that a fault has ended, until the client watches or reads their keys again.
    ended: BTreeMap<Range, (Duration, usize, Interruption)>,
    /// The first ranges that it has read. It probably keeps their values.
    read: BTreeSet<Range>,
    /// The watchers of such keys that it has created again after a compaction, until it reads the keys.
    gaps: BTreeMap<Range, Duration>,
}

#[derive(Debug, Clone)]
struct Watcher {
    member: usize,
    range: Range,
    created: Duration,
    /// Whether the client gets its keys in another way, although its member is lost.
    has_substitute: bool,
}

/// Whether a read gives a client the keys of a watcher. One key does not replace a range. The waiter for a lock reads
/// its own key.
fn replaces(read: &Range, watched: &Range) -> bool {
    match (watched.1.is_empty(), read.1.is_empty()) {
        (true, true) => stem(&watched.0) == stem(&read.0),
        (false, true) => false,
        (_, false) => overlap(from_ref(watched), from_ref(read)),
    }
}

impl Watches {
    pub(super) fn record(&mut self, context: &mut Context<'_>, seen: &Seen) {
        let (now, member, cluster) = (context.now, context.member, context.cluster);
        match seen {
            Seen::Watching { number, range, .. } => {
                if !context.is_lost() {
                    if let Some((.., Interruption::Compacted)) = self.ended.get(range)
                        && self.read.iter().any(|read| replaces(read, range))
                        && self.gaps.len() < FOLLOWED_MAX
                    {
                        self.gaps.insert(range.clone(), now);
                    }
                    self.repair(
                        context,
                        |ended| stem(&ended.0) == stem(&range.0),
                        |one| one.range == *range,
                    );
                }
                if self.open.len() < FOLLOWED_MAX {
                    let watcher = Watcher {
                        member,
                        range: range.clone(),
                        created: now,
                        has_substitute: false,
                    };
                    self.open.insert(*number, watcher);
                }
            }
            Seen::WatchEnded { number, interruption, .. } => {
                let is_fault =
                    |why: &Interruption| *why != Interruption::Closed || context.is_broken();
                let why =
                    interruption.clone().filter(|why| cluster.began.is_some() && is_fault(why));
                if let Some((one, why)) = self.open.remove(number).zip(why)
                    && !one.has_substitute
                    && !self.is_watched(cluster, &one.range)
                    && self.ended.len() < FOLLOWED_MAX
                {
                    self.ended.insert(one.range, (now, member, why));
                }
            }
            Seen::Call { request, error: None, .. } if !context.is_lost() => {
                for read in &request.read {
                    if self.read.len() < READS_MAX && !self.read.contains(read) {
                        self.read.insert((
                            Bytes::copy_from_slice(&read.0),
                            Bytes::copy_from_slice(&read.1),
                        ));
                    }
                    let replaces = |watched: &Range| replaces(read, watched);
                    self.gaps.retain(|watched, _| !replaces(watched));
                    self.repair(context, replaces, |one| {
                        one.created + START_TIME < now && replaces(&one.range)
                    });
                }
            }
            _ => {}
        }
    }

    /// Forgets these watchers that have ended, and those on lost members.
    fn repair(
        &mut self,
        context: &mut Context<'_>,
        ended: impl Fn(&Range) -> bool,
        open: impl Fn(&Watcher) -> bool,
    ) {
        let before = self.ended.len();
        self.ended.retain(|range, _| !ended(range));
        let mut has_repaired = self.ended.len() < before;
        if !context.cluster.lost.is_empty() {
            for one in self
                .open
                .values_mut()
                .filter(|one| context.cluster.lost.contains_key(&one.member) && open(one))
            {
                has_repaired |= !std::mem::replace(&mut one.has_substitute, true);
            }
        }
        if has_repaired {
            context.note_trouble();
        }
    }

    fn is_watched(&self, cluster: &Members, range: &Range) -> bool {
        self.open.values().any(|one| one.range == *range && !cluster.lost.contains_key(&one.member))
    }

    pub(super) fn problem(&self, cluster: &Members) -> Option<(Duration, Symptom)> {
        let stays = self.open.values().find(|one| {
            cluster.lost.contains_key(&one.member)
                && !one.has_substitute
                && !self.is_watched(cluster, &one.range)
        });
        let stays = stays.map(|one| {
            (one.created, Symptom::WatchStays { key: one.range.0.clone(), member: one.member })
        });
        let gap = self
            .gaps
            .first_key_value()
            .map(|((key, _), at)| (*at, Symptom::WatchGap { key: key.clone() }));
        stays.or(gap).or_else(|| {
            let ((key, _), (at, member, why)) =
                self.ended.iter().min_by_key(|(_, (at, ..))| *at)?;
            Some((*at, Symptom::WatchEnded { key: key.clone(), member: *member, why: why.clone() }))
        })
    }

    pub(super) fn forget_faults(&mut self) {
        self.ended.clear();
        self.gaps.clear();
        self.open.values_mut().for_each(|one| one.has_substitute = false);
    }

    pub(super) fn are_on(&self, member: usize) -> bool {
        self.open.values().any(|one| one.member == member)
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }
}
