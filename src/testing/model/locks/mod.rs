//! The locks of all clients, and the keys that their holders write.
//!
//! | A client's key of a lock | Event | Afterwards |
//! |---|---|---|
//! | none | it creates a key with a lease, if that is missing | it waits or holds, as `queues` tells |
//! | waits or holds | it deletes the key, or the lease is revoked | none |
//! | waits or holds | the lease expires | an [`ExpiredLock`], whose module has the further states |
//! | expired | it holds a lock again | it holds |

mod expired;
mod queues;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::expired::{ExpiredLock, ExpiryState};
use self::queues::Queues;
pub(super) use self::queues::lock_name;
use super::context::{Assessment, Change, Context, Effects, FOLLOWED_MAX, Holding};
use super::faults::Period;
use super::symptom::Symptom;
use crate::trace::seen::{Put, Range, Request, Seen, stem};
use crate::trace::{Event, UNNAMED};

/// The most keys of locks, and the most written stems and watched ranges, that are followed for one client.
const KEYS_MAX: usize = 1000;
/// The next holder can begin its work this long before the cluster records the expiry.
const EXPIRY_RECORDING_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(crate) struct Locks {
    contenders: BTreeMap<Arc<str>, Contender>,
    queues: Queues,
    /// The stems of the keys that named clients have written without holding a lock, each with the first time.
    unlocked_writes: BTreeMap<Bytes, Duration>,
    /// The stems of the keys that they have tried to write in that way with a comparison that failed, before the faults.
    unlocked_attempts: BTreeSet<Bytes>,
    /// The ranges that named clients have begun to watch before the faults, without holding a lock.
    unlocked_watches: BTreeSet<Range>,
}

/// The part that one client has in all locks.
#[derive(Debug, Clone, Default)]
struct Contender {
    /// The keys of the locks that it has or waits for, with their leases.
    keys: BTreeMap<Bytes, i64>,
    /// The stems of the keys that it has written without a comparison.
    plain_writes: BTreeMap<Bytes, Protection>,
    /// The stems of the keys that it has written as a holder.
    work: BTreeSet<Bytes>,
    /// The ranges that it has begun to watch as a holder.
    watches: BTreeSet<Range>,
    /// The last keys whose end has given it a lock, with the times. The newest comes first.
    predecessors: VecDeque<(Bytes, Duration)>,
    /// The last lease whose renewal was refused.
    refused_lease: Option<i64>,
    expired: Option<ExpiredLock>,
}

/// Whether a client had the key of a lock when it wrote some keys.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Protection {
    AlwaysLocked,
    SometimesUnlocked,
}

impl Locks {
    /// Handles what this client has done.
    pub(super) fn record(&mut self, context: Context<'_>, seen: &Seen, effects: &mut Effects<'_>) {
        let contender = self.contender(context);
        if let Some(expired) = &mut contender.expired {
            expired.record(context, seen);
        }
        match seen {
            Seen::Renewed { lease, exists: false } => contender.refused_lease = Some(*lease),
            Seen::Locked { key, lease } => self.enqueue(context, key, *lease, effects),
            Seen::Watching { range, .. } => self.note_watch(context, range),
            Seen::Wrote { request, revision, succeeded, .. } => {
                let is_refused =
                    |put: &&Put| !succeeded && put.branch == Some(true) && put.lease == 0;
                for put in request.put.iter().filter(is_refused) {
                    self.note_refused_work(context, &put.key);
                }
                for put in seen.applied() {
                    match put.lease {
                        0 => self.note_work(context, &put.key, effects),
                        _ => self.note_leased_put(context, put, *revision, effects),
                    }
                }
            }
            Seen::Call { request, took, error, is_ambiguous } => {
                if *is_ambiguous {
                    contender.note_ambiguous(request);
                }
                if error.is_none() {
                    let sent = context.now.saturating_sub(*took);
                    contender.check_plain_write(context, request, sent, effects);
                }
                for key in &request.deleted {
                    self.dequeue(context, key, None, effects);
                }
            }
            _ => {}
        }
    }

    /// Handles the events that concern all clients.
    pub(super) fn observe(
        &mut self,
        context: Context<'_>,
        event: &Event,
        effects: &mut Effects<'_>,
    ) {
        let Some(contender) = self.contenders.get_mut(context.client) else { return };
        match *event {
            Event::Expired(lease) => {
                for key in contender.keys_with(lease) {
                    self.expire(context, &key, lease, effects);
                }
            }
            Event::Client { seen: Seen::Revoked(lease), .. } => {
                for key in contender.keys_with(lease) {
                    self.dequeue(context, &key, None, effects);
                }
            }
            // An exit is a way to step down.
            Event::Ended { .. } => {
                if let Some(expired) = &mut contender.expired {
                    expired.has_reacted = true;
                }
            }
            _ => {}
        }
    }

    /// Tells which keys have reached the head of their queues since the last call.
    pub(super) fn announce_holders(&mut self, effects: &mut Effects<'_>) {
        for (client, key) in self.queues.take_new_holders() {
            effects.change(&client, Change::Acquired(Holding::Lock(key)));
        }
    }

    fn note_watch(&mut self, context: Context<'_>, range: &Range) {
        let ranges = if self.is_holder(context.client) {
            &mut self.contender(context).watches
        } else if context.faults.first_action.is_none() && **context.client != *UNNAMED {
            &mut self.unlocked_watches
        } else {
            return;
        };
        if ranges.len() < KEYS_MAX {
            ranges.insert(range.clone());
        }
    }

    /// Whether only holders watch this range, and the client is no longer one. In most controllers, only the leader watches.
    pub(super) fn has_ended_with_lock(&self, client: &Arc<str>, range: &Range) -> bool {
        let Some(contender) = self.contenders.get(client) else { return false };
        contender.watches.contains(range)
            && !self.unlocked_watches.contains(range)
            && !self.is_holder(client)
    }

    /// Whether the end of this key has given the client a lock in this period. If that end was an expiry, it can be
    /// recorded a moment later.
    pub(super) fn got_lock_from(&self, client: &str, key: &[u8], period: Period) -> bool {
        let Some(contender) = self.contenders.get(client) else { return false };
        let times = period.first..=period.last + EXPIRY_RECORDING_DELAY;
        contender.predecessors.iter().any(|(ended, at)| ended == key && times.contains(at))
    }

    fn contender(&mut self, context: Context<'_>) -> &mut Contender {
        self.contenders.entry(Arc::clone(context.client)).or_default()
    }

    fn enqueue(&mut self, context: Context<'_>, key: &[u8], lease: i64, effects: &mut Effects<'_>) {
        self.dequeue(context, key, None, effects);
        let contender = self.contender(context);
        if let Some(expired) = &mut contender.expired {
            expired.has_reacted = true;
            expired.state = ExpiryState::Closed;
        }
        if contender.keys.len() < KEYS_MAX {
            let key = Bytes::copy_from_slice(key);
            effects.change(context.client, Change::Began(Holding::Lock(key.clone())));
            contender.keys.insert(key.clone(), lease);
            self.queues.add(key, lease, context.client);
        }
    }

    /// `reason` is `None` if the client has ended its key itself.
    fn dequeue(
        &mut self,
        context: Context<'_>,
        key: &[u8],
        reason: Option<&str>,
        effects: &mut Effects<'_>,
    ) {
        let Some((key, lease)) = self.contender(context).keys.remove_entry(key) else { return };
        let name = lock_name(&key, lease);
        let was_holder = self.queues.holder(name) == Some(context.client);
        self.queues.remove(&key, lease, context.client);
        // A lock that is a single key has no queue. Its next holder creates the same key again.
        if was_holder
            && name != key
            && let Some(holder) = self.queues.holder(name)
            && let Some(Contender { predecessors, .. }) = self.contenders.get_mut(holder)
        {
            predecessors.push_front((key.clone(), context.now));
            predecessors.truncate(KEYS_MAX);
        }
        // The watches that a client keeps after a normal unlock do not depend on the lock. It may have guarded only its start.
        if reason.is_none()
            && context.faults.first_action.is_none()
            && !self.is_holder(context.client)
        {
            self.contender(context).watches.clear();
        }
        effects
            .change(context.client, Change::Ended(Holding::Lock(key), reason.map(str::to_owned)));
    }

    fn expire(&mut self, context: Context<'_>, key: &Bytes, lease: i64, effects: &mut Effects<'_>) {
        let name = key.slice_ref(lock_name(key, lease));
        // A lock of a single key has no waiters, and its next holder can be recorded before the expiry.
        let was_holder = name == key || self.holder(&name) == Some(context.client);
        self.dequeue(context, key, Some("the lease expired"), effects);
        // Its writes may belong to another lock that it holds.
        if self.is_holder(context.client) {
            return;
        }
        let contender = self.contender(context);
        let was_refused = contender.refused_lease == Some(lease);
        contender.expired = Some(ExpiredLock {
            state: if was_refused { ExpiryState::Informed } else { ExpiryState::Uninformed },
            since: context.moment(),
            name,
            was_holder,
            // It may be waiting again already, with a new lease.
            has_reacted: !contender.keys.is_empty(),
            first_answer: None,
            overlap: None,
            last_work: None,
            refused_work: None,
        });
    }

    fn note_leased_put(
        &mut self,
        context: Context<'_>,
        put: &Put,
        revision: i64,
        effects: &mut Effects<'_>,
    ) {
        // Some clients move a lock to a new lease, or take an expired one over, with a plain put.
        let takes_lock = match self.contender(context).keys.get(&put.key) {
            Some(lease) => *lease != put.lease,
            None => self.expired_locks().any(|expired| expired.is_taken_by(put)),
        };
        if takes_lock {
            self.enqueue(context, &put.key, put.lease, effects);
        }
        self.queues.note_write(&put.key, put.lease, revision);
        if self.is_holder(context.client) {
            self.contender(context).expired = None;
        }
    }

    /// The client has written a key without a lease.
    fn note_work(&mut self, context: Context<'_>, key: &[u8], effects: &mut Effects<'_>) {
        let stem = Bytes::copy_from_slice(stem(key));
        if self.is_holder(context.client) {
            let contender = self.contender(context);
            contender.expired = None;
            if contender.work.len() < KEYS_MAX {
                contender.work.insert(stem);
            }
            return;
        }
        let successor = self.successor(context.client, &stem);
        let contender = self.contender(context);
        if let Some(expired) = &mut contender.expired {
            if contender.work.contains(&stem) {
                expired.last_work = Some(context.now);
            }
            if let Some(holder) = successor {
                if expired.exceeds_overlap(context.now) {
                    let symptom = Symptom::TwoHolders { lock: expired.name.clone(), holder };
                    effects.report(context.problem(&expired.since, key, symptom));
                }
                return;
            }
        }
        if **context.client != *UNNAMED && self.unlocked_writes.len() < KEYS_MAX {
            self.unlocked_writes.entry(stem).or_insert(context.now);
        }
    }

    /// The client has tried to write a key without a lease, and the comparison has failed.
    fn note_refused_work(&mut self, context: Context<'_>, key: &[u8]) {
        if self.is_holder(context.client) || **context.client == *UNNAMED {
            return;
        }
        let stem = stem(key);
        let is_before_faults = context.faults.first_action.is_none();
        if is_before_faults && self.unlocked_attempts.len() < KEYS_MAX {
            self.unlocked_attempts.insert(Bytes::copy_from_slice(stem));
        }
        // In some services, all instances send the write, and only its comparison decides who leads.
        if self.unlocked_attempts.contains(stem) {
            return;
        }
        let first_unlocked = self.unlocked_writes.get(stem).copied();
        let contender = self.contender(context);
        if let Some(expired) = &mut contender.expired
            && contender.work.contains(stem)
            && first_unlocked.is_none_or(|first| first + EXPIRY_RECORDING_DELAY >= expired.since.at)
        {
            expired.refused_work = Some((context.now, Bytes::copy_from_slice(key)));
        }
    }

    /// The client that now has the expired lock of this one, if only holders write keys with this stem.
    fn successor(&self, client: &str, stem: &[u8]) -> Option<Arc<str>> {
        let contender = self.contenders.get(client)?;
        let expired = contender.expired.as_ref()?;
        let holder = self.holder(&expired.name)?;
        if !contender.work.contains(stem) {
            return None;
        }
        let is_before_expiry =
            |first: &Duration| *first + EXPIRY_RECORDING_DELAY < expired.since.at;
        // Clients also wrote these keys without the lock.
        if self.unlocked_writes.get(stem).is_some_and(is_before_expiry) {
            return None;
        }
        // If waiting instances write other keys, this may be a key that each one has for itself.
        let do_waiters_write = self.unlocked_writes.values().any(is_before_expiry);
        let is_shared =
            self.contenders.get(holder).is_some_and(|holder| holder.work.contains(stem));
        if do_waiters_write && !is_shared {
            return None;
        }
        Some(Arc::clone(holder))
    }

    pub(super) fn assess(&self, context: Context<'_>, assessment: &mut Assessment) {
        let Some(Contender { expired: Some(expired), work, .. }) =
            self.contenders.get(context.client)
        else {
            return;
        };
        if !expired.was_holder || self.is_holder(context.client) {
            return;
        }
        if let Some(evidence) = expired.missing_evidence(context, work) {
            assessment.lacks(context, evidence);
        }
    }

    pub(super) fn holder(&self, name: &[u8]) -> Option<&Arc<str>> {
        self.queues.holder(name)
    }

    /// Whether the client holds any lock.
    pub(crate) fn is_holder(&self, client: &Arc<str>) -> bool {
        let Some(contender) = self.contenders.get(client) else { return false };
        contender
            .keys
            .iter()
            .any(|(key, lease)| self.holder(lock_name(key, *lease)) == Some(client))
    }

    /// Whether both keys belong to the queue of a lock that the client has or waits for.
    pub(super) fn are_in_own_queue(&self, client: &str, keys: [&[u8]; 2]) -> bool {
        let Some(contender) = self.contenders.get(client) else { return false };
        let mut names = contender.keys.iter().map(|(own, lease)| lock_name(own, *lease));
        names.any(|name| {
            keys.iter().all(|key| key.strip_prefix(name).is_some_and(|rest| rest.starts_with(b"/")))
        })
    }

    /// Whether the client has, or waits for, a lock with a similar key.
    pub(super) fn has_similar_key(&self, client: &str, key: &[u8]) -> bool {
        let Some(contender) = self.contenders.get(client) else { return false };
        contender.keys.keys().any(|own| stem(own) == stem(key))
    }

    /// The number of locks that have a holder.
    pub(crate) fn count(&self) -> usize {
        self.queues.count()
    }

    /// Whether a client has lost a lock under which it wrote keys. Only then can the store show that it has stopped.
    pub(crate) fn has_former_holder_with_work(&self) -> bool {
        let mut workers = self.contenders.values().filter(|contender| !contender.work.is_empty());
        workers
            .any(|contender| contender.expired.as_ref().is_some_and(|expired| expired.was_holder))
    }

    fn expired_locks(&self) -> impl Iterator<Item = &ExpiredLock> {
        self.contenders.values().filter_map(|contender| contender.expired.as_ref())
    }
}

impl Contender {
    fn keys_with(&self, lease: i64) -> Vec<Bytes> {
        self.keys.iter().filter(|(_, own)| **own == lease).map(|(key, _)| key.clone()).collect()
    }

    /// After a request for the lock with an unknown result, the client may have it again.
    fn note_ambiguous(&mut self, request: &Request) {
        let Some(expired) = &self.expired else { return };
        if request.has_comparison && request.put.iter().any(|put| expired.is_taken_by(put)) {
            self.expired = None;
        }
    }

    /// Reports the first write without a comparison after the expiry of a lock.
    fn check_plain_write(
        &mut self,
        context: Context<'_>,
        request: &Request,
        sent: Duration,
        effects: &mut Effects<'_>,
    ) {
        let Some(put) = request.put.first() else { return };
        if put.lease != 0 || request.has_comparison {
            return;
        }
        let expired = match &mut self.expired {
            Some(expired) if expired.state != ExpiryState::Closed && self.keys.is_empty() => {
                expired
            }
            _ => return self.learn_protection(stem(&put.key)),
        };
        // A write that a fault has delayed may have been sent in time.
        if sent < expired.since.at || context.faults.is_disturbed(sent) {
            return;
        }
        let needs_lock = match self.plain_writes.get(stem(&put.key)) {
            Some(protection) => *protection == Protection::AlwaysLocked,
            // A client that knows of the expiry writes a new key on purpose, for example to record the failure.
            None => expired.state == ExpiryState::Uninformed,
        };
        if needs_lock {
            expired.state = ExpiryState::Closed;
            let symptom = Symptom::WroteWithoutLock { lock: expired.name.clone() };
            effects.report(context.problem(&expired.since, &put.key, symptom));
        }
    }

    /// Notes whether the client has the key of a lock while it writes a key with this stem.
    fn learn_protection(&mut self, stem: &[u8]) {
        if self.plain_writes.len() >= FOLLOWED_MAX && !self.plain_writes.contains_key(stem) {
            return;
        }
        let protection = self
            .plain_writes
            .entry(Bytes::copy_from_slice(stem))
            .or_insert(Protection::AlwaysLocked);
        if self.keys.is_empty() {
            *protection = Protection::SometimesUnlocked;
        }
    }
}
