//! The locks of all clients, and what a client does after its lock has expired.
//!
//! A lock is one key, or a queue of keys that end with the IDs of their leases. The oldest key of a queue holds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{
    AFTERMATH, Assessment, CALM, Change, Context, Effects, FOLLOWED_MAX, Holding, Moment, Symptom,
    Unseen,
};
use crate::testing::trace::seen::{Put, Range, Request, Seen, contains, stem};
use crate::testing::trace::{Event, Routine, UNNAMED};

/// The most keys of locks that are followed for one client.
const KEYS_MAX: usize = 1000;
/// The pause that is assumed if a holder writes too rarely for the run without faults to show it.
const RARE_WORK: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Default)]
pub(crate) struct Locks {
    clients: BTreeMap<Arc<str>, Client>,
    /// For the name of each lock, its keys with their revisions and clients.
    queues: BTreeMap<Bytes, BTreeMap<Bytes, (i64, Arc<str>)>>,
    /// The stems of the keys that named clients have written without holding a lock, each with the first time.
    free_work: BTreeMap<Bytes, Duration>,
}

#[derive(Debug, Clone, Default)]
struct Client {
    /// The keys of the locks that it has or waits for, with their leases.
    keys: BTreeMap<Bytes, i64>,
    /// The stems of the keys that it has written without a comparison, and whether it always had a key of a lock then.
    written: BTreeMap<Bytes, bool>,
    /// The stems of the keys that it has written as a holder.
    work: BTreeSet<Bytes>,
    /// The last lease whose renewal was refused.
    refused: Option<i64>,
    former: Option<Former>,
}

/// A lock that has expired, until its client holds one again.
#[derive(Debug, Clone, Default)]
struct Former {
    since: Moment,
    name: Bytes,
    was_holder: bool,
    /// Whether a response has told the client, and whether it has done something that shows that it knows.
    is_told: bool,
    has_noticed: bool,
    /// Whether it has unlocked, or has been reported for a write without the lock.
    is_settled: bool,
    /// When it was first answered after the faults.
    returned: Option<Duration>,
    /// The first and the last time at which it did its work while another client had the lock.
    overlap: Option<(Duration, Duration)>,
    /// When it last wrote a key that it has also written as the holder.
    worked: Option<Duration>,
}

/// The name of the lock that has this key with this lease.
pub(super) fn lock_name(key: &[u8], lease: i64) -> &[u8] {
    key.strip_suffix(format!("/{lease:x}").as_bytes()).unwrap_or(key)
}

impl Locks {
    pub(super) fn record(&mut self, context: Context<'_>, seen: &Seen, effects: &mut Effects<'_>) {
        let client = self.clients.entry(Arc::clone(context.client)).or_default();
        if let Some(former) = &mut client.former {
            former.record(context, seen);
        }
        match seen {
            Seen::Renewed { lease, exists: false } => client.refused = Some(*lease),
            Seen::Locked { key, lease } => self.take(context, key, *lease, effects),
            Seen::Wrote { revision, .. } => {
                seen.applied().for_each(|put| self.put(context, put, *revision, effects))
            }
            Seen::Call { request, took, error, is_ambiguous } => {
                // It may have its lock again.
                let may_lock = *is_ambiguous && request.has_comparison;
                client.former.take_if(|former| {
                    may_lock && request.put.iter().any(|put| former.is_taken_by(put))
                });
                if error.is_none() {
                    client.check_write(
                        context,
                        request,
                        context.now.saturating_sub(*took),
                        effects,
                    );
                }
                request
                    .deleted
                    .iter()
                    .for_each(|key| self.release(context.client, key, None, effects));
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
        let Some(client) = self.clients.get_mut(context.client) else { return };
        let (lease, has_expired) = match event {
            Event::Expired(lease) => (*lease, true),
            Event::Client { seen: Seen::Revoked(lease), .. } => (*lease, false),
            Event::Ended { .. } => {
                return client.former.iter_mut().for_each(|former| former.has_noticed = true);
            }
            _ => return,
        };
        let keys = Vec::from_iter(
            client.keys.iter().filter(|(_, own)| **own == lease).map(|(key, _)| key.clone()),
        );
        for key in keys {
            let name = Bytes::copy_from_slice(lock_name(&key, lease));
            // The next holder of a single key can be seen before the expiry.
            let was_holder = name == key || self.holder(&name) == Some(context.client);
            self.release(context.client, &key, has_expired.then_some("the lease expired"), effects);
            let is_former = has_expired && !self.is_holder(context.client);
            if let Some(client) = self.clients.get_mut(context.client).filter(|_| is_former) {
                let (is_told, has_noticed) =
                    (client.refused == Some(lease), !client.keys.is_empty());
                client.former = Some(Former {
                    since: context.moment(),
                    name,
                    was_holder,
                    is_told,
                    has_noticed,
                    ..Former::default()
                });
            }
        }
    }

    fn take(&mut self, context: Context<'_>, key: &[u8], lease: i64, effects: &mut Effects<'_>) {
        self.release(context.client, key, None, effects);
        let client = self.clients.entry(Arc::clone(context.client)).or_default();
        client
            .former
            .iter_mut()
            .for_each(|former| (former.has_noticed, former.is_settled) = (true, true));
        if client.keys.len() < KEYS_MAX {
            let (name, key) =
                (Bytes::copy_from_slice(lock_name(key, lease)), Bytes::copy_from_slice(key));
            effects.change(context.client, Change::Began(Holding::Lock(key.clone())));
            client.keys.insert(key.clone(), lease);
            // The write that follows has its revision.
            self.queues
                .entry(name)
                .or_default()
                .insert(key, (i64::MAX, Arc::clone(context.client)));
        }
    }

    fn release(
        &mut self,
        client: &Arc<str>,
        key: &[u8],
        why: Option<&str>,
        effects: &mut Effects<'_>,
    ) {
        let Some((key, lease)) =
            self.clients.get_mut(client).and_then(|client| client.keys.remove_entry(key))
        else {
            return;
        };
        let name = lock_name(&key, lease);
        if let Some(queue) = self.queues.get_mut(name) {
            queue.retain(|queued, (_, owner)| (queued, &*owner) != (&key, client));
            if queue.is_empty() {
                self.queues.remove(name);
            }
        }
        effects.change(client, Change::Ended(Holding::Lock(key), why.map(str::to_owned)));
    }

    fn put(&mut self, context: Context<'_>, put: &Put, revision: i64, effects: &mut Effects<'_>) {
        if put.lease == 0 {
            return self.work(context, &put.key, effects);
        }
        // Some clients take over a lock, or move it to a new lease, with a plain put.
        let own = self.clients.get(context.client).and_then(|client| client.keys.get(&put.key));
        let was_lock = self
            .clients
            .values()
            .flat_map(|client| &client.former)
            .any(|former| former.is_taken_by(put));
        if own.map_or(was_lock, |lease| *lease != put.lease) {
            self.take(context, &put.key, put.lease, effects);
        }
        let queue = self.queues.get_mut(lock_name(&put.key, put.lease));
        if let Some((created, _)) = queue.and_then(|queue| queue.get_mut(&put.key)) {
            *created = revision.min(*created);
        }
        if self.is_holder(context.client) {
            self.clients.entry(Arc::clone(context.client)).or_default().former = None;
        }
    }

    /// The client has written a key without a lease.
    fn work(&mut self, context: Context<'_>, key: &[u8], effects: &mut Effects<'_>) {
        let (is_holder, rival) =
            (self.is_holder(context.client), self.rival(context.client, stem(key)));
        let client = self.clients.entry(Arc::clone(context.client)).or_default();
        if let Some(former) = client.former.as_mut().filter(|_| client.work.contains(stem(key))) {
            former.worked = Some(context.now);
        }
        if is_holder {
            client.former = None;
            client
                .work
                .extend((client.work.len() < KEYS_MAX).then(|| Bytes::copy_from_slice(stem(key))));
        } else if let Some((former, holder)) = client.former.as_mut().zip(rival) {
            let (first, last) = former.overlap.unwrap_or((context.now, context.now));
            former.overlap = Some((first, context.now));
            // Nearly every client finishes the write that was under way. Going on is the bug.
            if (last..context.now).contains(&(first + CALM)) {
                effects.report(context.problem(
                    &former.since,
                    key,
                    Symptom::TwoHolders { lock: former.name.clone(), holder },
                ));
            }
        } else if **context.client != *UNNAMED && self.free_work.len() < KEYS_MAX {
            self.free_work.entry(Bytes::copy_from_slice(stem(key))).or_insert(context.now);
        }
    }

    /// The client that has the lock of this former holder, if only holders write keys with this stem.
    fn rival(&self, name: &str, stem: &[u8]) -> Option<Arc<str>> {
        let client = self.clients.get(name).filter(|client| client.work.contains(stem))?;
        let former = client.former.as_ref()?;
        let holder = self.holder(&former.name)?;
        // The next holder can begin its work before the expiry is seen.
        let was_free = |first: &Duration| *first + AFTERMATH < former.since.at;
        if self.free_work.get(stem).is_some_and(was_free) {
            return None;
        }
        // If waiting instances write too, this may be a key that each one has for itself.
        let is_shared = self.clients.get(holder).is_some_and(|holder| holder.work.contains(stem));
        (is_shared || !self.free_work.values().any(was_free)).then(|| Arc::clone(holder))
    }

    pub(super) fn assess(&self, context: Context<'_>, found: &mut Assessment) {
        let Some(client) =
            self.clients.get(context.client).filter(|_| !self.is_holder(context.client))
        else {
            return;
        };
        let Some(former) = client.former.as_ref().filter(|former| former.was_holder) else {
            return;
        };
        // If its work is not in the store, only its requests can show that it has stopped.
        let has_stopped = if client.work.is_empty() {
            former.has_noticed
        } else {
            former.is_quiet(context, &client.work)
        };
        if !has_stopped {
            found.lacks(context, Unseen::Resignation(former.name.clone()));
        }
    }

    pub(super) fn holder(&self, name: &[u8]) -> Option<&Arc<str>> {
        self.queues.get(name)?.values().min().map(|(_, client)| client)
    }

    pub(crate) fn is_holder(&self, name: &Arc<str>) -> bool {
        let mut keys = self.clients.get(name).into_iter().flat_map(|client| &client.keys);
        keys.any(|(key, lease)| self.holder(lock_name(key, *lease)) == Some(name))
    }

    /// Whether the client has, or waits for, a lock with a similar key.
    pub(super) fn has_similar(&self, name: &str, key: &[u8]) -> bool {
        self.clients
            .get(name)
            .is_some_and(|client| client.keys.keys().any(|own| stem(own) == stem(key)))
    }

    /// The number of locks that have a holder.
    pub(crate) fn count(&self) -> usize {
        self.queues.len()
    }

    /// Whether a client has lost a lock that it held.
    pub(crate) fn has_former_holder(&self) -> bool {
        self.clients.values().flat_map(|client| &client.former).any(|former| former.was_holder)
    }
}

impl Client {
    /// Reports the first write without a comparison after the expiry of a lock.
    fn check_write(
        &mut self,
        context: Context<'_>,
        request: &Request,
        sent: Duration,
        effects: &mut Effects<'_>,
    ) {
        let Some(put) = request.put.first().filter(|put| put.lease == 0 && !request.has_comparison)
        else {
            return;
        };
        let is_guarded = self.written.get(stem(&put.key)).copied();
        let Some(former) =
            self.former.as_mut().filter(|former| !former.is_settled && self.keys.is_empty())
        else {
            if is_guarded.is_some() || self.written.len() < FOLLOWED_MAX {
                let is_guarded = is_guarded.unwrap_or(true) && !self.keys.is_empty();
                self.written.insert(Bytes::copy_from_slice(stem(&put.key)), is_guarded);
            }
            return;
        };
        // A write that a fault has delayed may have been sent in time.
        let is_late = former.since.at <= sent && !context.cluster.is_disturbed(sent);
        if is_late && is_guarded.unwrap_or(!former.is_told) {
            former.is_settled = true;
            effects.report(context.problem(
                &former.since,
                &put.key,
                Symptom::WroteWithoutLock { lock: former.name.clone() },
            ));
        }
    }
}

impl Former {
    fn record(&mut self, context: Context<'_>, seen: &Seen) {
        let is_of_lock =
            |range: &Range| range.0.starts_with(&self.name) || contains(range, &self.name);
        match seen {
            Seen::Granted { .. } | Seen::Revoked(_) => {
                (self.is_told, self.has_noticed) = (true, true)
            }
            Seen::Renewed { exists: false, .. } => self.is_told = true,
            Seen::Watching { range, .. } => self.has_noticed |= is_of_lock(range),
            Seen::Sent(request) | Seen::Call { request, .. } => {
                self.has_noticed |= request.ranges.iter().any(is_of_lock);
                self.is_settled |= request.deleted.iter().any(|key| key.starts_with(&self.name));
            }
            _ => {}
        }
        if seen.is_answer() && context.cluster.is_after_faults(context.now) {
            self.returned.get_or_insert(context.now);
        }
    }

    fn is_taken_by(&self, put: &Put) -> bool {
        put.lease != 0 && self.name == lock_name(&put.key, put.lease)
    }

    /// Whether it has left out two of the usual writes of a holder, although it could write.
    fn is_quiet(&self, context: Context<'_>, work: &BTreeSet<Bytes>) -> bool {
        let usual =
            context.usual.routines.iter().filter(
                |(routine, _)| matches!(routine, Routine::Writes(stem) if work.contains(stem)),
            );
        let pause = usual.map(|(_, pause)| *pause).max().unwrap_or(RARE_WORK);
        // Other instances write some of these keys too, so they count only while nothing shows that it knows.
        let worked =
            if self.has_noticed { self.overlap.map(|(_, last)| last) } else { self.worked };
        let last = worked.max(self.returned).max(context.cluster.works_since);
        last.is_some_and(|last| last.max(self.since.at) + 2 * pause + CALM <= context.now)
    }
}
