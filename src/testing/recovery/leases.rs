//! The rules about the leases that one client renews. A lease with a short TTL can end before a correct client has
//! noticed the fault and connected again. Then the client must only replace it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Context, FOLLOWED_MAX, Members, Symptom};
use crate::testing::state::State;
use crate::testing::trace::seen::Seen;

/// The time that a client needs to renew a lease after its connection broke: a request can wait 7 seconds for the old
/// leader. If the connection stays open, gRPC's keepalive needs 10 seconds and its timeout first.
const AFTER_BREAK: Duration = Duration::from_secs(12);
const AFTER_SILENCE: Duration = Duration::from_secs(25);
/// The next renewal is awaited up to this TTL, and up to the longer one if the last one went to a lost member.
const AWAITED_TTL: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(60));

#[derive(Debug, Clone, Default)]
pub(super) struct Leases {
    all: BTreeMap<i64, Lease>,
    lost: Option<Symptom>,
    /// An expired lease that is not replaced.
    missing: Option<(Duration, Lease)>,
}

#[derive(Debug, Clone)]
struct Lease {
    ttl: Duration,
    /// Whether the client wants to keep it.
    is_kept: bool,
    /// The time and the member of its grant or its last renewal.
    at: Duration,
    member: usize,
    /// Its last key, or else its ID.
    name: Bytes,
    has_lock: bool,
}

impl Leases {
    pub(super) fn record(
        &mut self,
        context: &mut Context<'_>,
        seen: &Seen,
        renewed_ttl: Option<Duration>,
    ) {
        let (at, member) = (context.now, context.member);
        match *seen {
            Seen::Granted { lease, ttl } => {
                if self.missing.take().is_some() {
                    context.note_trouble();
                }
                // It may replace one that the client has given up. A lock stays, and blocks others.
                if let Some(since) = context.cluster.began {
                    let old = self.all.values_mut().filter(|one| one.at < since && !one.has_lock);
                    old.for_each(|one| one.is_kept = false);
                }
                let (is_kept, name) = (renewed_ttl == Some(ttl), format!("{lease:x}").into());
                if self.all.len() < FOLLOWED_MAX {
                    self.all
                        .insert(lease, Lease { ttl, is_kept, at, member, name, has_lock: false });
                }
            }
            Seen::Renewed { lease, exists: true } if !context.is_lost() => {
                if let Some(one) = self.all.get_mut(&lease) {
                    if one.is_kept
                        && one.at + one.ttl / 2 < at
                        && context.cluster.lost.contains_key(&one.member)
                    {
                        context.note_trouble();
                    }
                    (one.is_kept, one.at, one.member) = (true, at, member);
                }
            }
            Seen::Revoked(lease) => self.forget(lease),
            Seen::Locked { lease, .. } => {
                _ = self.all.entry(lease).and_modify(|one| one.has_lock = true)
            }
            Seen::Wrote { ref request, .. } => {
                for put in &request.put {
                    self.all
                        .entry(put.lease)
                        .and_modify(|one| one.name = Bytes::copy_from_slice(&put.key));
                }
            }
            // A former holder of a lock may only look at it from now on.
            Seen::Call { error: None, .. } | Seen::Watching { .. } if !context.is_lost() => {
                self.missing
                    .take_if(|(_, lease)| lease.has_lock)
                    .iter()
                    .for_each(|_| context.note_trouble());
            }
            _ => {}
        }
    }

    pub(super) fn forget(&mut self, id: i64) {
        self.all.remove(&id);
    }

    pub(super) fn forget_faults(&mut self) {
        (self.lost, self.missing) = (None, None);
    }

    pub(super) fn note_expiry(&mut self, cluster: &Members, now: Duration, id: i64) {
        let Some((lease, began)) = self.all.remove(&id).zip(cluster.began) else { return };
        // A client that had stopped its renewals before the fault, or has renewed since, lets it expire on purpose.
        let is_renewed = cluster.works_since.is_some_and(|since| since < lease.at);
        if !lease.is_kept || lease.at + lease.ttl / 2 < began || is_renewed {
            return;
        }
        let is_silent = cluster.lost.values().any(|state| *state != State::Down);
        let time = now.saturating_sub(cluster.works_since.unwrap_or(now));
        if time >= if is_silent { AFTER_SILENCE } else { AFTER_BREAK } {
            self.lost = Some(Symptom::LeaseLost { key: lease.name, time });
        } else if self.all.values().all(|other| other.at <= lease.at) {
            self.missing = Some((now, lease));
        }
    }

    pub(super) fn problem(&self) -> Option<(Duration, Symptom)> {
        let missing = self
            .missing
            .as_ref()
            .map(|(at, lease)| (*at, Symptom::LeaseNotReplaced { key: lease.name.clone() }));
        self.lost.clone().map(|lost| (Duration::ZERO, lost)).or(missing)
    }

    pub(super) fn is_awaited(&self, cluster: &Members) -> bool {
        self.all.values().any(|one| {
            let is_hit = cluster.lost.is_empty() || cluster.lost.contains_key(&one.member);
            let longest = if is_hit { AWAITED_TTL.1 } else { AWAITED_TTL.0 };
            one.is_kept
                && one.ttl <= longest
                && cluster.works_since.is_none_or(|since| one.at < since)
        })
    }

    pub(super) fn are_on(&self, member: usize) -> bool {
        self.all.values().any(|one| one.is_kept && one.member == member)
    }
}
