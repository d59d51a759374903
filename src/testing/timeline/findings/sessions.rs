//! The rules about one client's leases, locks and tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Cause, Context, FOLLOWED_MAX, Kind, REPAIR_TIME, Repeats};
use crate::error::Error;
use crate::testing::actions::method::Method;
use crate::testing::trace::seen::{CallError, Request, Seen, quoted, stem};

const NEW_LEASE: &str = "When a lease is not found or a renewal has the TTL 0, grant a new lease and write its keys again";
pub(super) const USED: Kind = ("dead-lease-used", NEW_LEASE);
const USED_TEXT: &str =
    "kept using the lease of KEY, although it was told that the lease had ended";
pub(super) const NOT_REPLACED: Kind = ("dead-lease-not-replaced", NEW_LEASE);
pub(super) const FORMER_HOLDER: Kind =
    ("former-lock-holder", "Compare the lock's key in the transaction of each write");
pub(super) const TOKEN: Kind =
    ("refused-token-used", "After \"invalid auth token\", log in again and repeat the request");

/// The most dead leases that are followed. The lowest IDs go first.
const DEAD_MAX: usize = 1000;

#[derive(Debug, Clone, Default)]
pub(super) struct Sessions {
    leases: BTreeMap<i64, Lease>,
    last_grant: Duration,
    dead: BTreeMap<i64, Dead>,
    /// The key of a dead lease that it keeps using, until it grants a new one.
    used: Option<(Cause, Bytes)>,
    /// A key that a lease has taken with it, and the lease's TTL.
    missing: Option<(Cause, Bytes, Duration)>,
    /// The locks that it has or waits for, with their leases.
    locks: BTreeMap<Bytes, i64>,
    lost_lock: Option<LostLock>,
    /// The stems of the keys that it has written, and whether it always had a lock then.
    written: BTreeMap<Bytes, bool>,
    refused_token: Option<Repeats>,
}

#[derive(Debug, Clone, Default)]
struct Lease {
    ttl: Duration,
    renewed: Option<Duration>,
    /// The last of its keys, and whether one was a lock.
    key: Option<Bytes>,
    had_lock: bool,
}

/// A lease that does not exist.
#[derive(Debug, Clone, Default)]
struct Dead {
    key: Option<Bytes>,
    end: Option<Cause>,
    /// When the client was first told so.
    told: Option<Cause>,
    repeats: Option<Repeats>,
}

#[derive(Debug, Clone)]
struct LostLock {
    cause: Cause,
    key: Bytes,
    lease: i64,
    /// Whether the client has done something that shows that it knows.
    is_noticed: bool,
}

impl Sessions {
    pub(super) fn record(&mut self, context: &mut Context<'_>, seen: &Seen) {
        match *seen {
            Seen::Granted { lease, ttl } => {
                (self.last_grant, self.missing, self.used) = (context.now, None, None);
                self.dead.remove(&lease);
                self.notice();
                if self.leases.len() < FOLLOWED_MAX {
                    self.leases.insert(lease, Lease { ttl, ..Lease::default() });
                }
            }
            Seen::Renewed { lease, exists: true } => {
                self.leases.entry(lease).and_modify(|lease| lease.renewed = Some(context.now));
            }
            Seen::Renewed { lease, exists: false } => self.refused(context, lease, None),
            Seen::Revoked(_) => self.notice(),
            Seen::Locked { ref key, lease } => {
                self.lost_lock = None;
                self.leases.entry(lease).and_modify(|lease| lease.had_lock = true);
                if self.locks.len() < FOLLOWED_MAX {
                    self.locks.insert(Bytes::copy_from_slice(key), lease);
                }
            }
            Seen::Wrote { ref request, succeeded, .. } => {
                for put in request.put.iter().filter(|put| put.branch == Some(succeeded)) {
                    self.missing.take_if(|(_, key, _)| *key == put.key);
                    self.leases
                        .entry(put.lease)
                        .and_modify(|one| one.key = Some(Bytes::copy_from_slice(&put.key)));
                }
            }
            Seen::Call { ref request, took, ref error, .. } => {
                for key in &request.deleted {
                    self.locks.remove(key);
                    self.lost_lock.take_if(|lost| lost.key == key);
                }
                self.refused_token.take_if(|_| request.method == Method::Authenticate);
                match error {
                    None => self.succeeded(context, request, context.now.saturating_sub(took)),
                    Some(CallError::Answer(error)) => self.failed(context, request, error),
                    Some(CallError::GaveUp) => {}
                }
            }
            _ => {}
        }
    }

    /// A client has revoked the lease.
    pub(super) fn forget(&mut self, lease: i64) {
        self.leases.remove(&lease);
        self.locks.retain(|_, of| *of != lease);
    }

    pub(super) fn note_expiry(&mut self, context: &Context<'_>, id: i64) {
        if let Some((key, _)) = self.locks.iter().find(|(_, of)| **of == id) {
            let is_noticed = self.dead.contains_key(&id);
            self.lost_lock =
                Some(LostLock { cause: context.cause(), key: key.clone(), lease: id, is_noticed });
        }
        if let Some(Lease { ttl, renewed, key, had_lock }) = self.leases.get(&id).cloned() {
            // Otherwise the client has let it expire on purpose, or has replaced it already.
            let fault = context.situation.fault.as_ref().map(|fault| fault.at);
            let is_needed =
                renewed.is_some_and(|renewed| self.last_grant <= renewed && Some(renewed) <= fault);
            // The holder of a lock may stop for good.
            if let Some(key) = key.clone().filter(|_| is_needed && !had_lock) {
                self.missing = Some((context.cause(), key, ttl));
            }
            let dead = self.dead(id);
            (dead.key, dead.end) = (key, Some(context.cause()));
        }
        self.forget(id);
    }

    pub(super) fn check(&mut self, context: &mut Context<'_>, is_end: bool) {
        if let Some((cause, key)) = self.used.take_if(|_| is_end) {
            context.report(USED, &cause, &key, USED_TEXT);
        }
        // A client can take a TTL to notice the end.
        let is_late = |(cause, _, ttl): &mut (Cause, Bytes, Duration)| {
            context.has_had(REPAIR_TIME.saturating_add(*ttl), cause)
        };
        if let Some((cause, key, _)) = self.missing.take_if(is_late) {
            context.report(
                NOT_REPLACED,
                &cause,
                &key,
                "went on without KEY after its lease had expired, and granted no new lease",
            );
        }
    }

    fn notice(&mut self) {
        self.lost_lock.iter_mut().for_each(|lost| lost.is_noticed = true);
    }

    fn dead(&mut self, lease: i64) -> &mut Dead {
        if self.dead.len() >= DEAD_MAX && !self.dead.contains_key(&lease) {
            self.dead.pop_first();
        }
        self.dead.entry(lease).or_default()
    }

    /// The client has learned that a lease does not exist.
    fn refused(&mut self, context: &mut Context<'_>, lease: i64, key: Option<&Bytes>) {
        self.notice();
        let dead = self.dead(lease);
        let told = dead.told.get_or_insert_with(|| context.cause()).clone();
        if context.repeat(&mut dead.repeats).is_some() {
            let name = key
                .or(dead.key.as_ref())
                .map_or_else(|| format!("{lease:x}").into(), |key| Bytes::copy_from_slice(key));
            let cause = dead.end.clone().unwrap_or_else(|| told.clone());
            self.missing = None;
            // Some libraries replace a lease only at its next renewal, so a client gets twice the usual time.
            self.used = Some((cause, name));
            if let Some((cause, key)) =
                self.used.take_if(|_| context.has_had(2 * REPAIR_TIME, &told))
            {
                context.report(USED, &cause, &key, USED_TEXT);
            }
        }
    }

    fn failed(&mut self, context: &mut Context<'_>, request: &Request, error: &Error) {
        match (error, request.put.iter().find(|put| put.lease != 0)) {
            (Error::LeaseNotFound, Some(put)) => self.refused(context, put.lease, Some(&put.key)),
            (Error::InvalidAuthToken, _) => {
                if let Some(first) = context.repeat(&mut self.refused_token) {
                    let text = "kept using a token that was refused, for example for KEY, and did not log in again";
                    context.report(
                        TOKEN,
                        &first,
                        request.key().map_or(request.method.name().as_bytes(), |key| key),
                        text,
                    );
                }
            }
            _ => {}
        }
    }

    fn succeeded(&mut self, context: &mut Context<'_>, request: &Request, sent: Duration) {
        let Some(put) = request.put.first().filter(|put| put.lease == 0 && !request.has_comparison)
        else {
            return;
        };
        let is_guarded = self.written.get(stem(&put.key)).copied();
        let Some(lost) = self.lost_lock.as_ref().filter(|_| self.locks.is_empty()) else {
            if is_guarded.is_some() || self.written.len() < FOLLOWED_MAX {
                let is_guarded = is_guarded.unwrap_or(true) && !self.locks.is_empty();
                self.written.insert(Bytes::copy_from_slice(stem(&put.key)), is_guarded);
            }
            return;
        };
        // A write that a fault has delayed may have been sent in time.
        if is_guarded.unwrap_or(!lost.is_noticed)
            && lost.cause.at <= sent
            && !context.situation.is_disturbed(sent)
        {
            // The key of a lock ends with its lease, which differs each time.
            let name =
                lost.key.strip_suffix(format!("/{:x}", lost.lease).as_bytes()).unwrap_or(&lost.key);
            let text = format!(
                "wrote KEY without a comparison after its lock {} had expired",
                quoted(name)
            );
            context.report(FORMER_HOLDER, &lost.cause, &put.key, &text);
            self.lost_lock = None;
        }
    }
}
