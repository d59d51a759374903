//! The leases that no longer exist, and the requests of a client that still use them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::model::context::{Assessment, Context};
use crate::model::faults::Moment;
use crate::model::refusals::Refusals;
use crate::model::symptom::Symptom;

/// The most leases that are followed.
const LEASES_MAX: usize = 1000;

#[derive(Debug, Clone, Default)]
pub(super) struct DeadLeases(BTreeMap<i64, DeadLease>);

#[derive(Debug, Clone, Default)]
struct DeadLease {
    /// A key that names it in a report.
    key: Option<Bytes>,
    /// `None` if it was revoked, or has never existed.
    expiry: Option<Moment>,
    refusals: Option<Refusals>,
}

impl DeadLeases {
    /// A lease with this ID exists again.
    pub(super) fn forget(&mut self, id: i64) {
        self.0.remove(&id);
    }

    pub(super) fn note_expiry(&mut self, context: Context<'_>, id: i64, key: Option<Bytes>) {
        let lease = self.entry(id);
        lease.key = key;
        lease.expiry = Some(context.moment());
    }

    /// Notes that the client was told that a lease does not exist. Returns whether it ignores these refusals.
    pub(super) fn note_refusal(
        &mut self,
        context: Context<'_>,
        id: i64,
        key: Option<&Bytes>,
        last_grant: Duration,
    ) -> bool {
        let lease = self.entry(id);
        if let Some(key) = key {
            lease.key = Some(Bytes::copy_from_slice(key));
        }
        // A late refusal does not continue a series that a new lease has ended.
        if let Some(refusals) = &lease.refusals
            && refusals.are_ignored()
            && refusals.last < last_grant
        {
            lease.refusals = None;
        }
        Refusals::add(&mut lease.refusals, context).are_ignored()
    }

    fn entry(&mut self, id: i64) -> &mut DeadLease {
        if self.0.len() >= LEASES_MAX && !self.0.contains_key(&id) {
            self.0.pop_first();
        }
        self.0.entry(id).or_default()
    }

    pub(super) fn assess(
        &self,
        context: Context<'_>,
        last_grant: Duration,
        assessment: &mut Assessment,
    ) {
        for (id, lease) in &self.0 {
            let Some(refusals) = &lease.refusals else { continue };
            // A client that has granted a lease since the last refusal has understood it.
            if !refusals.are_ignored() || refusals.last <= last_grant {
                continue;
            }
            let key = lease.key.clone().unwrap_or_else(|| format!("{id:x}").into());
            let since = lease.expiry.as_ref().unwrap_or(&refusals.first);
            let symptom = Symptom::DeadLeaseUsed { told: refusals.first.at, last: refusals.last };
            assessment.problems.push(context.problem(since, &key, symptom));
        }
    }
}
