//! The leases of one client, with their keys. A key is *registered* if the client renews its lease.
//!
//! A lease with a short TTL can end before a correct client has noticed a fault and connected again. Then the client
//! must only write its keys again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::locks::{Locks, lock_name};
use super::{
    Assessment, Change, Context, Effects, FOLLOWED_MAX, Holding, Moment, Problem, Refusals,
    Symptom, Unseen,
};
use crate::error::Error;
use crate::testing::state::State;
use crate::testing::trace::seen::{CallError, Put, Seen, stem};
use crate::testing::trace::{Event, UNNAMED};

/// The time that a client needs to renew a lease after its connection broke: a request can wait 7 seconds for the old
/// leader. If the connection stays open, gRPC's keepalive needs 10 seconds and its timeout first.
const AFTER_BREAK: Duration = Duration::from_secs(12);
const AFTER_SILENCE: Duration = Duration::from_secs(25);
/// The most keys of one lease, and the most ended leases, that are followed.
const KEYS_MAX: usize = 100;
const ENDED_MAX: usize = 1000;

#[derive(Debug, Clone, Default)]
pub(crate) struct Leases {
    live: BTreeMap<i64, Lease>,
    /// The lease of each key of these.
    owners: BTreeMap<Bytes, i64>,
    ended: BTreeMap<i64, Ended>,
    /// The ended leases whose registered keys nobody has written since.
    missing: Vec<Missing>,
    /// The stems of these keys and of their locks, so that other puts need no search.
    missing_stems: BTreeSet<Bytes>,
    last_grant: Duration,
    lost: Option<Problem>,
    repaired: Duration,
}

#[derive(Debug, Clone, Default)]
struct Lease {
    ttl: Duration,
    /// The time and the member of its grant or its last renewal.
    at: Duration,
    member: usize,
    is_renewed: bool,
    /// Whether the client wants to keep it.
    is_kept: bool,
    /// Whether a process has exited since its last renewal. It may have been that of this lease.
    may_be_orphan: bool,
    had_lock: bool,
    keys: Vec<Key>,
}

#[derive(Debug, Clone)]
struct Key {
    name: Bytes,
    /// When the client first wrote it, with any lease.
    created: Duration,
}

/// A lease that does not exist, and the refusals of requests that use it.
#[derive(Debug, Clone, Default)]
struct Ended {
    key: Option<Bytes>,
    end: Option<Moment>,
    refusals: Option<Refusals>,
}

#[derive(Debug, Clone)]
struct Missing {
    id: i64,
    lease: Lease,
    since: Moment,
    /// Whether the client has revoked it, or has stopped its renewals without a fault.
    is_given_up: bool,
    /// See [`Problem::is_certain`].
    is_certain: bool,
}

impl Leases {
    pub(super) fn record(
        &mut self,
        context: Context<'_>,
        member: usize,
        seen: &Seen,
        locks: &Locks,
        effects: &mut Effects<'_>,
    ) {
        let at = context.now;
        match *seen {
            Seen::Granted { lease, ttl } if self.live.len() < FOLLOWED_MAX => {
                effects.change(context.client, Change::Began(Holding::Lease(lease)));
                self.live.insert(lease, Lease { ttl, at, member, ..Lease::default() });
                self.ended.remove(&lease);
                self.last_grant = at;
                // The next test of a suite need not write the keys of the last one.
                self.missing.iter_mut().for_each(|missing| missing.is_certain = false);
            }
            Seen::Renewed { lease, exists: true } if !context.cluster.is_lost(member) => {
                if let Some(lease) = self.live.get_mut(&lease) {
                    (lease.at, lease.member) = (at, member);
                    (lease.is_renewed, lease.is_kept, lease.may_be_orphan) = (true, true, false);
                }
            }
            Seen::Renewed { lease, exists: false } => self.refuse(context, lease, None),
            Seen::Locked { ref key, lease } => {
                self.put(context, key, lease, false);
                self.live.entry(lease).and_modify(|lease| lease.had_lock = true);
            }
            Seen::Wrote { .. } => seen.applied().for_each(|put| {
                self.put(
                    context,
                    &put.key,
                    put.lease,
                    put.lease != 0 && locks.is_holder(context.client),
                )
            }),
            Seen::Call { ref request, error: None, .. } => {
                request.deleted.iter().for_each(|key| _ = self.detach(key))
            }
            Seen::Call {
                ref request,
                error: Some(CallError::Answer(Error::LeaseNotFound)),
                ..
            } => {
                if let Some(put) = request.put.iter().find(|put| put.lease != 0) {
                    self.refuse(context, put.lease, Some(&put.key));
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
            Event::Expired(id) => self.end(context, *id, false, effects),
            Event::Client { seen: Seen::Revoked(id), .. } => self.end(context, *id, true, effects),
            Event::Client { name, seen, .. } if name != context.client && **name != *UNNAMED => {
                seen.applied().for_each(|put| self.hand_over(context, put));
            }
            Event::Ended { .. } => {
                self.live.values_mut().for_each(|lease| lease.may_be_orphan = true)
            }
            _ => {}
        }
    }

    /// Another instance has written a key, such as that of a lock.
    fn hand_over(&mut self, context: Context<'_>, put: &Put) {
        self.detach(&put.key);
        let name = lock_name(&put.key, put.lease);
        self.take_missing(context, name, |key, id| {
            key.starts_with(name) && lock_name(key, id) == name
        });
    }

    fn put(&mut self, context: Context<'_>, name: &[u8], id: i64, is_by_holder: bool) {
        // A key with an ID in its name comes back under a similar one.
        let earlier =
            self.detach(name).or_else(|| self.take_missing(context, name, |key, _| key == name));
        let earlier = earlier.or_else(|| {
            self.take_missing(context, name, |key, _| id != 0 && stem(key) == stem(name))
        });
        let Some(lease) = self.live.get_mut(&id) else { return };
        let is_usual = context
            .usual
            .registered
            .iter()
            .any(|(usual, ttl)| usual == stem(name) && *ttl == lease.ttl);
        // What only the holder of a lock adds to its lease may end with the lock.
        let is_of_holder = lease.had_lock && is_by_holder && earlier.is_none() && !is_usual;
        if !is_of_holder && lease.keys.len() < KEYS_MAX {
            let (created, was_kept) = earlier.unwrap_or((context.now, false));
            let name = Bytes::copy_from_slice(name);
            lease.is_kept |= was_kept || is_usual;
            lease.keys.push(Key { name: name.clone(), created });
            self.owners.insert(name, id);
        }
    }

    /// Takes a key from its lease. Returns when it was created, and whether it was registered.
    fn detach(&mut self, name: &[u8]) -> Option<(Duration, bool)> {
        let lease = self.live.get_mut(&self.owners.remove(name)?)?;
        let key = lease.keys.extract_if(.., |key| key.name == name).next()?;
        Some((key.created, lease.is_kept))
    }

    /// The same for the first missing key that matches, given with the ID of its lease. It has the stem of `like`.
    fn take_missing(
        &mut self,
        context: Context<'_>,
        like: &[u8],
        matches: impl Fn(&[u8], i64) -> bool,
    ) -> Option<(Duration, bool)> {
        self.missing_stems.get(stem(like))?;
        let (key, is_given_up) =
            self.missing.iter_mut().find_map(|Missing { id, lease, is_given_up, .. }| {
                Some((
                    lease.keys.extract_if(.., |key| matches(&key.name, *id)).next()?,
                    *is_given_up,
                ))
            })?;
        self.retain_missing(|missing| !missing.lease.keys.is_empty());
        if is_given_up {
            // A client may do that all the time, for example with one lease for each job.
            return Some((context.now, true));
        }
        self.repaired = context.now;
        Some((key.created, true))
    }

    /// The registered keys of a lease, without those that the client has replaced by a similar key with another lease.
    fn needed<'a>(&'a self, id: i64, lease: &'a Lease) -> impl Iterator<Item = &'a Key> {
        let is_replaced = move |old: &Key| {
            let similar =
                self.owners.range(Bytes::copy_from_slice(stem(&old.name))..).take(KEYS_MAX);
            let others = similar
                .filter(|(_, owner)| **owner != id)
                .filter_map(|(_, owner)| self.live.get(owner));
            others.flat_map(|other| &other.keys).any(|new| {
                lease.at.max(old.created) < new.created && stem(&new.name) == stem(&old.name)
            })
        };
        lease.keys.iter().filter(move |key| lease.is_kept && !is_replaced(key))
    }

    fn end(&mut self, context: Context<'_>, id: i64, is_revoked: bool, effects: &mut Effects<'_>) {
        let Some(mut lease) = self.live.remove(&id) else { return };
        let why = (!is_revoked).then(|| "the lease expired".to_owned());
        effects.change(context.client, Change::Ended(Holding::Lease(id), why));
        lease.keys.iter().for_each(|key| _ = self.owners.remove(&key.name));
        if !is_revoked {
            let ended = self.ended(id);
            (ended.key, ended.end) =
                (lease.keys.last().map(|key| key.name.clone()), Some(context.moment()));
        }
        let cluster = context.cluster;
        let Some(fault) = &cluster.fault else { return };
        let is_hit = lease.at <= fault.at;
        let is_interrupted = is_hit || !cluster.is_after_faults(lease.at);
        let is_given_up = is_revoked || lease.is_renewed && !is_interrupted;
        // A key that is newer than the faults may be meant to end, unless they have interrupted its renewals.
        let is_affected =
            |key: &&Key| cluster.is_before_faults(key.created) || is_interrupted && !is_revoked;
        lease.keys = self.needed(id, &lease).filter(is_affected).cloned().collect();
        let Some(key) = lease.keys.last() else { return };
        if let Some(time) = lease.time_to_renew(context).filter(|_| !is_given_up) {
            self.lost =
                Some(context.problem(&context.moment(), &key.name, Symptom::LeaseLost(time)));
        }
        // The holder of a lock may stop for good.
        let is_certain =
            is_hit && lease.is_renewed && !lease.had_lock && self.last_grant <= lease.at;
        if self.missing.len() < ENDED_MAX {
            self.missing_stems.extend(stems(id, &lease));
            self.missing.push(Missing {
                id,
                lease,
                since: context.moment(),
                is_given_up,
                is_certain,
            });
        }
    }

    fn retain_missing(&mut self, keeps: impl Fn(&Missing) -> bool) {
        let before = self.missing.len();
        self.missing.retain(keeps);
        if self.missing.len() < before {
            self.missing_stems =
                self.missing.iter().flat_map(|it| stems(it.id, &it.lease)).collect();
        }
    }

    fn ended(&mut self, id: i64) -> &mut Ended {
        if self.ended.len() >= ENDED_MAX && !self.ended.contains_key(&id) {
            self.ended.pop_first();
        }
        self.ended.entry(id).or_default()
    }

    /// The client is told that a lease does not exist.
    fn refuse(&mut self, context: Context<'_>, id: i64, key: Option<&Bytes>) {
        let last_grant = self.last_grant;
        let ended = self.ended(id);
        ended.key = key.map(|key| Bytes::copy_from_slice(key)).or(ended.key.take());
        // A late refusal does not continue a series that a new lease has ended.
        ended.refusals.take_if(|refusals| refusals.are_ignored() && refusals.last < last_grant);
        if Refusals::add(&mut ended.refusals, context).are_ignored() {
            // One bug is enough.
            self.missing.iter_mut().for_each(|missing| missing.is_certain = false);
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, locks: &Locks, found: &mut Assessment) {
        found.note_repair(self.repaired);
        found.problems.extend(self.lost.clone());
        for Missing { id, lease, since, is_given_up, is_certain } in &self.missing {
            // A client that was waiting for a lock has it now, without another write.
            let Some(key) =
                lease.keys.iter().rfind(|key| locks.holder(lock_name(&key.name, *id)).is_none())
            else {
                continue;
            };
            let problem = context.problem(since, &key.name, Symptom::KeyMissing { ttl: lease.ttl });
            match is_given_up {
                true => found.lacks(context, Unseen::Key(key.name.clone())),
                false => found.problems.push(Problem { is_certain: *is_certain, ..problem }),
            }
        }
        for (id, Ended { key, end, refusals }) in &self.ended {
            let refusals = refusals
                .as_ref()
                .filter(|refusals| refusals.are_ignored() && self.last_grant < refusals.last);
            let Some(Refusals { first, last, .. }) = refusals else { continue };
            let key = key.clone().unwrap_or_else(|| format!("{id:x}").into());
            let symptom = Symptom::DeadLeaseUsed { told: first.at, last: *last };
            found.problems.push(context.problem(end.as_ref().unwrap_or(first), &key, symptom));
        }
        let unproved = self
            .live
            .iter()
            .filter(|(_, lease)| !lease.is_renewed || !context.cluster.is_after_faults(lease.at));
        for (id, lease) in unproved.take(KEYS_MAX) {
            if let Some(key) =
                self.needed(*id, lease).find(|key| !context.cluster.is_after_faults(key.created))
            {
                found.lacks(context, Unseen::Renewal(key.name.clone(), lease.ttl));
            }
        }
    }

    pub(super) fn forget_faults(&mut self) {
        self.lost = None;
        self.retain_missing(|missing| missing.is_certain && !missing.is_given_up);
    }

    fn kept(&self) -> impl Iterator<Item = &Lease> {
        self.live.values().filter(|lease| lease.is_kept)
    }

    pub(super) fn kept_keys(&self) -> usize {
        self.kept().map(|lease| lease.keys.len()).sum()
    }

    /// The stem of each registered key, with its TTL.
    pub(crate) fn registered(&self) -> impl Iterator<Item = (Bytes, Duration)> {
        self.kept().flat_map(|lease| {
            lease.keys.iter().map(|key| (key.name.slice_ref(stem(&key.name)), lease.ttl))
        })
    }

    pub(crate) fn kept_ttls(&self) -> impl Iterator<Item = Duration> {
        self.kept().map(|lease| lease.ttl)
    }

    pub(super) fn are_renewed_at(&self, member: usize) -> bool {
        self.kept().any(|lease| lease.member == member)
    }

    /// Whether a lease with keys, which was granted before this time, has yet to be renewed.
    pub(crate) fn has_unrenewed(&self, before: Duration) -> bool {
        self.live
            .values()
            .any(|lease| !lease.is_renewed && !lease.keys.is_empty() && lease.at < before)
    }
}

impl Lease {
    /// The time for which a majority has worked before this lease expired, if a correct client would have renewed it.
    fn time_to_renew(&self, context: Context<'_>) -> Option<Duration> {
        let (began, since) = context.cluster.began.zip(context.cluster.works_since)?;
        // Its client had stopped the renewals before the fault, or has exited.
        if self.at + self.ttl / 2 < began || self.may_be_orphan {
            return None;
        }
        let is_silent = context.cluster.lost.values().any(|state| *state != State::Down);
        let needed = if is_silent { AFTER_SILENCE } else { AFTER_BREAK };
        Some(context.now.saturating_sub(since.max(self.at))).filter(|time| *time >= needed)
    }
}

fn stems(id: i64, lease: &Lease) -> impl Iterator<Item = Bytes> {
    lease.keys.iter().flat_map(move |Key { name, .. }| {
        [stem(name), stem(lock_name(name, id))].map(|stem| name.slice(..stem.len()))
    })
}
