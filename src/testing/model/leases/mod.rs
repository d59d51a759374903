//! The leases of one client, with their keys. A key is *registered* if the client renews its lease.
//!
//! A lease with a short TTL can end before a correct client has noticed a fault and connected again. Then the client
//! must only write its keys again.
//!
//! | Module | Follows |
//! |---|---|
//! | `lease` | a lease until it ends |
//! | `missing` | its registered keys afterwards |
//! | `of_holder` | the keys that may end with a lock |
//! | `dead` | the requests that still use it |

mod dead;
mod lease;
mod missing;
mod of_holder;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;

use self::dead::DeadLeases;
use self::lease::{Lease, LeaseEnd, LeaseState, LeasedKey};
use self::missing::{Absence, KeysOfLease, MissingKeys};
use self::of_holder::HolderKeys;
use super::context::{Assessment, Change, Context, Effects, FOLLOWED_MAX, Holding};
use super::evidence::MissingEvidence;
use super::locks::{Locks, lock_name};
use super::symptom::{Problem, Symptom};
use crate::trace::seen::{CallError, Put, Seen, stem};
use crate::trace::{Event, UNNAMED};

/// The most keys of one lease that are followed.
const KEYS_MAX: usize = 100;
/// A replacement of a key is looked for among this many similar keys.
const NEIGHBOURS_MAX: usize = 100;
/// An assessment looks at this many leases that have not been renewed since the faults.
const UNRENEWED_MAX: usize = 100;

#[derive(Debug, Clone, Default)]
pub(crate) struct Leases {
    live: BTreeMap<i64, Lease>,
    /// The lease of each key of these.
    lease_of_key: BTreeMap<Bytes, i64>,
    dead: DeadLeases,
    missing: MissingKeys,
    of_holder: HolderKeys,
    last_grant: Duration,
    /// Whether the client has granted a lease since the first fault.
    has_new_lease: bool,
    /// The last lease that has expired although the client had the time to renew it.
    avoidable_loss: Option<Problem>,
}

/// What is known about a key that a client writes again.
struct EarlierKey {
    created: Duration,
    was_registered: bool,
}

impl Leases {
    /// Handles what this client has done at a member.
    pub(super) fn record(
        &mut self,
        context: Context<'_>,
        member: usize,
        seen: &Seen,
        locks: &Locks,
        effects: &mut Effects<'_>,
    ) {
        match *seen {
            Seen::Granted { lease, ttl } if self.live.len() < FOLLOWED_MAX => {
                effects.change(context.client, Change::Began(Holding::Lease(lease)));
                self.grant(context, lease, Lease::granted(ttl, context.now, member));
            }
            Seen::Renewed { lease, exists: true } if !context.faults.is_lost(member) => {
                self.live.entry(lease).and_modify(|lease| lease.renew(context, member));
            }
            Seen::Renewed { lease, exists: false } => self.note_refusal(context, lease, None),
            Seen::Locked { ref key, lease } => {
                self.put(context, key, lease, false);
                self.live.entry(lease).and_modify(|lease| lease.had_lock = true);
            }
            Seen::Wrote { .. } => {
                for put in seen.applied() {
                    self.of_holder.note_put(&put.key, put.lease);
                    let is_by_holder = put.lease != 0 && locks.is_holder(context.client);
                    self.put(context, &put.key, put.lease, is_by_holder);
                }
            }
            Seen::Call { ref request, error: None, .. } => {
                for key in &request.deleted {
                    self.detach(key);
                    self.of_holder.note_delete(key);
                }
            }
            Seen::Call {
                ref request,
                error: Some(CallError::Answer(Error::LeaseNotFound)),
                ..
            } => {
                if let Some(put) = request.put.iter().find(|put| put.lease != 0) {
                    self.note_refusal(context, put.lease, Some(&put.key));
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
        match event {
            Event::Expired(id) => self.expire(context, *id, effects),
            Event::Client { seen: Seen::Revoked(id), .. } => self.revoke(context, *id, effects),
            Event::Client { name, seen, .. } if name != context.client && **name != *UNNAMED => {
                for put in seen.applied() {
                    self.hand_over(context, put);
                }
            }
            Event::Ended { .. } => {
                for lease in self.live.values_mut() {
                    lease.may_be_orphan = true;
                }
            }
            _ => {}
        }
    }

    fn grant(&mut self, context: Context<'_>, id: i64, lease: Lease) {
        // It may replace the others, so their renewals until now prove nothing.
        if context.faults.first_action.is_some() && !self.has_new_lease {
            self.has_new_lease = true;
            for older in self.live.values_mut() {
                older.first_renewal = None;
                older.may_be_replaced = true;
            }
        }
        self.live.insert(id, lease);
        self.dead.forget(id);
        self.last_grant = context.now;
        // The next test of a suite need not write the keys of the last one.
        self.missing.doubt();
    }

    /// Another instance has written a key, such as that of a lock. This client no longer has to.
    fn hand_over(&mut self, context: Context<'_>, put: &Put) {
        self.detach(&put.key);
        self.of_holder.note_put(&put.key, put.lease);
        let name = lock_name(&put.key, put.lease);
        self.missing.take(context.now, name, |key, id| lock_name(key, id) == name);
    }

    /// The client has written a key with the lease `id`, which can be 0.
    fn put(&mut self, context: Context<'_>, name: &[u8], id: i64, is_by_holder: bool) {
        let earlier = self.detach(name).or_else(|| self.take_missing(context.now, name, id));
        let Some(lease) = self.live.get_mut(&id) else { return };
        let is_in_profile = context.profile.registers(stem(name), lease.ttl);
        let is_new = earlier.is_none() && !is_in_profile;
        // What only the holder of a lock adds to its lease may end with the lock.
        if is_new && is_by_holder && lease.had_lock {
            self.of_holder.add(name, id, context.now);
            return;
        }
        if lease.keys.len() >= KEYS_MAX {
            return;
        }
        let was_registered = earlier.as_ref().is_some_and(|key| key.was_registered);
        if lease.state == LeaseState::Granted && (was_registered || is_in_profile) {
            lease.state = LeaseState::Expected;
        }
        let name = Bytes::copy_from_slice(name);
        let created = earlier.map_or(context.now, |key| key.created);
        lease.keys.push(LeasedKey { name: name.clone(), created });
        self.lease_of_key.insert(name, id);
    }

    /// Takes a key from its lease.
    fn detach(&mut self, name: &[u8]) -> Option<EarlierKey> {
        let id = self.lease_of_key.remove(name)?;
        let lease = self.live.get_mut(&id)?;
        let position = lease.keys.iter().position(|key| key.name == name)?;
        let key = lease.keys.remove(position);
        Some(EarlierKey { created: key.created, was_registered: lease.is_kept() })
    }

    /// Takes the missing key that a put with the lease `id` replaces.
    fn take_missing(&mut self, now: Duration, name: &[u8], id: i64) -> Option<EarlierKey> {
        let mut created = self.missing.take(now, name, |key, _| key == name);
        // A key with an ID in its name comes back under a similar name.
        if created.is_none() && id != 0 {
            created = self.missing.take(now, name, |key, _| stem(key) == stem(name));
        }
        Some(EarlierKey { created: created?, was_registered: true })
    }

    fn revoke(&mut self, context: Context<'_>, id: i64, effects: &mut Effects<'_>) {
        let Some(lease) = self.remove(context, id) else { return };
        effects.change(context.client, Change::Ended(Holding::Lease(id), None));
        if context.faults.last_fault.is_some() {
            self.note_missing_keys(context, id, &lease, LeaseEnd::Revoked);
        }
    }

    fn expire(&mut self, context: Context<'_>, id: i64, effects: &mut Effects<'_>) {
        let Some(lease) = self.remove(context, id) else { return };
        let reason = "the lease expired".to_owned();
        effects.change(context.client, Change::Ended(Holding::Lease(id), Some(reason)));
        self.dead.note_expiry(context, id, lease.keys.last().map(|key| key.name.clone()));
        if let Some(fault) = &context.faults.last_fault {
            self.note_missing_keys(
                context,
                id,
                &lease,
                lease.cause_of_expiry(fault.at, context.faults),
            );
        }
    }

    fn remove(&mut self, context: Context<'_>, id: i64) -> Option<Lease> {
        let lease = self.live.remove(&id)?;
        self.of_holder.note_lease_end(context, id);
        for key in &lease.keys {
            self.lease_of_key.remove(&key.name);
        }
        Some(lease)
    }

    /// Follows the keys of an ended lease that the client must write again.
    fn note_missing_keys(&mut self, context: Context<'_>, id: i64, lease: &Lease, end: LeaseEnd) {
        let mut keys: Vec<LeasedKey> = self.needed_keys(id, lease).cloned().collect();
        // A key that is newer than the faults may be meant to end, unless they have interrupted its renewals.
        if !end.is_caused_by_fault() {
            keys.retain(|key| context.faults.is_before_faults(key.created));
        }
        let Some(last_key) = keys.last() else { return };
        if !end.is_intended()
            && let Some(time) = lease.unused_renewal_time(context)
        {
            let symptom = Symptom::LeaseLost(time);
            self.avoidable_loss = Some(context.problem(&context.moment(), &last_key.name, symptom));
        }
        let absence = self.absence_after(lease, end);
        self.missing.add(KeysOfLease {
            id,
            ttl: lease.ttl,
            keys,
            since: context.moment(),
            absence,
        });
    }

    fn absence_after(&self, lease: &Lease, end: LeaseEnd) -> Absence {
        // The client has moved to a new lease, and has left its keys behind.
        if end == LeaseEnd::Abandoned && lease.may_be_replaced && self.renews_empty_lease(lease.ttl)
        {
            return Absence::ProbablyLost;
        }
        if end.is_intended() {
            return Absence::Intended;
        }
        // Only a lease that the client was renewing until the fault is surely meant to last.
        if end != LeaseEnd::ExpiredAfterFault || lease.state != LeaseState::Renewed {
            return Absence::ProbablyLost;
        }
        // The holder of a lock may stop for good, and a newer lease may belong to the next test of a suite.
        if lease.had_lock || self.last_grant > lease.refreshed {
            return Absence::ProbablyLost;
        }
        Absence::Lost
    }

    fn renews_empty_lease(&self, ttl: Duration) -> bool {
        let mut renewed = self.live.values().filter(|lease| lease.state == LeaseState::Renewed);
        renewed.any(|lease| lease.keys.is_empty() && lease.ttl == ttl)
    }

    /// The registered keys of a lease that the client has not replaced.
    fn needed_keys<'a>(&'a self, id: i64, lease: &'a Lease) -> impl Iterator<Item = &'a LeasedKey> {
        let registered = if lease.is_kept() { &lease.keys[..] } else { &[] };
        registered.iter().filter(move |key| !self.is_replaced(id, lease, key))
    }

    /// Whether the client has written a similar key with another lease, after its last use of this one.
    fn is_replaced(&self, id: i64, lease: &Lease, old: &LeasedKey) -> bool {
        let last_use = lease.refreshed.max(old.created);
        let neighbours = self.lease_of_key.range(Bytes::copy_from_slice(stem(&old.name))..);
        let other_ids =
            neighbours.take(NEIGHBOURS_MAX).map(|(_, other)| other).filter(|other| **other != id);
        let mut other_keys =
            other_ids.filter_map(|other| self.live.get(other)).flat_map(|other| &other.keys);
        other_keys.any(|new| new.created > last_use && stem(&new.name) == stem(&old.name))
    }

    /// The client is told that a lease does not exist.
    fn note_refusal(&mut self, context: Context<'_>, id: i64, key: Option<&Bytes>) {
        let is_ignored = self.dead.note_refusal(context, id, key, self.last_grant);
        // The missing keys have the same cause, and one report is enough.
        if is_ignored {
            self.missing.doubt();
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, locks: &Locks, assessment: &mut Assessment) {
        assessment.problems.extend(self.avoidable_loss.clone());
        self.missing.assess(context, locks, assessment);
        self.of_holder.assess(context, assessment);
        self.dead.assess(context, self.last_grant, assessment);

        let faults = context.faults;
        let has_empty_lease = self.live.values().any(|lease| lease.keys.is_empty());
        let unrenewed =
            self.live.iter().filter(|(_, lease)| !lease.is_still_renewed(faults, has_empty_lease));
        for (id, lease) in unrenewed.take(UNRENEWED_MAX) {
            // A key from after the faults has nothing to prove.
            let mut keys = self.needed_keys(*id, lease);
            if let Some(key) = keys.find(|key| !faults.is_after_faults(key.created)) {
                assessment.lacks(context, MissingEvidence::Renewal(key.name.clone(), lease.ttl));
            }
        }
    }

    pub(super) fn forget_faults(&mut self) {
        self.avoidable_loss = None;
        self.has_new_lease = false;
        self.missing.forget_faults();
        self.of_holder.forget_faults();
    }

    fn kept(&self) -> impl Iterator<Item = &Lease> {
        self.live.values().filter(|lease| lease.is_kept())
    }

    pub(super) fn registered_key_count(&self) -> usize {
        self.kept().map(|lease| lease.keys.len()).sum()
    }

    /// The stem of each registered key, with its TTL.
    pub(crate) fn registered(&self) -> impl Iterator<Item = (Bytes, Duration)> {
        self.kept().flat_map(|lease| {
            lease.keys.iter().map(|key| (key.name.slice_ref(stem(&key.name)), lease.ttl))
        })
    }

    /// The longest TTL of the leases that the client wants to keep.
    pub(crate) fn longest_ttl(&self) -> Option<Duration> {
        self.kept().map(|lease| lease.ttl).max()
    }

    pub(super) fn are_renewed_at(&self, member: usize) -> bool {
        self.kept().any(|lease| lease.member == member)
    }

    /// Whether a lease with keys, which was granted before this time, has yet to be renewed.
    pub(crate) fn has_unrenewed(&self, before: Duration) -> bool {
        let mut unrenewed = self.live.values().filter(|lease| lease.state != LeaseState::Renewed);
        unrenewed.any(|lease| !lease.keys.is_empty() && lease.refreshed < before)
    }
}
