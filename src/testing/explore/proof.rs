//! Tells whether the requests of a run prove that a difference of its data is a bug. This module has no clock.
//!
//! After an error, a correct program can store other data: it records the failure, counts its attempts, or chooses
//! another way. So a difference needs a cause at the request of the fault.

use super::baseline::Baseline;
use super::calls::Call;
use super::data::{Change, Difference};
use super::plan::Fault;
use super::trial::{Met, Trial};

/// A difference of a run with a fault.
pub(super) struct Case<'a> {
    pub(super) clean: &'a Baseline,
    pub(super) run: &'a Trial,
    pub(super) met: Met<'a>,
    pub(super) difference: &'a Difference,
}

impl Case<'_> {
    pub(super) fn is_proven(&self, fault: Fault) -> bool {
        let call = self.met.call;
        let is_put = call.value.is_some() && self.has_similar_key(call);
        match fault {
            Fault::Cancel | Fault::Compact | Fault::Expire => false,
            _ if !call.is_write => self.is_read_ignored(),
            Fault::Fail | Fault::Outage => is_put && self.is_write_ignored(),
            Fault::Lose | Fault::Silence | Fault::Kill | Fault::Late | Fault::Restart => {
                is_put && (self.is_created_twice() || self.is_changed_twice())
            }
        }
    }

    /// The later calls of the same client.
    fn later(&self) -> impl Iterator<Item = &Call> {
        self.met.later.iter().filter(|one| one.client == self.met.call.client)
    }

    fn has_similar_key(&self, call: &Call) -> bool {
        let family = self.clean.mask.family(&self.difference.key);
        call.ranges.iter().any(|(key, _)| self.clean.mask.family(key) == family)
    }

    /// The put was applied, and the client has repeated it under another name.
    fn is_created_twice(&self) -> bool {
        let has_more_keys = self.difference.is_of_keys && self.difference.change == Change::More;
        let next = self.later().find(|one| one.has_put() && self.has_similar_key(one));
        has_more_keys && next.is_some_and(|next| !next.is_like(self.met.call))
    }

    /// The put was applied, and the client has read its result and made the same step from there.
    fn is_changed_twice(&self) -> bool {
        let Difference { key, is_step, .. } = self.difference;
        let key = if self.met.call.has_key(key) { key } else { &self.met.call.key };
        let mut next = self.later().filter(|one| one.has_key(key) && one.error.is_none());
        *is_step && next.next().is_some_and(Call::has_read) && next.any(Call::has_put)
    }

    /// The put has failed, and the client has gone on without it, and without another one in its place.
    fn is_write_ignored(&self) -> bool {
        let Case { clean, run, met, difference } = self;
        let puts = |run: &Trial| {
            run.calls.iter().filter(|one| one.has_put() && self.has_similar_key(one)).count()
        };
        let (done, is_repeated) = (puts(run), clean.is_repeated(Fault::Fail, run, *met));
        let has_gone_on = run.code == Some(0) || clean.has_gone_on(met.call, met.later);
        !difference.missing.is_empty()
            && has_gone_on
            && !is_repeated
            && clean.runs.iter().all(|clean| done < puts(clean))
    }

    /// The read has failed, and the client has overwritten the value that it has not seen.
    fn is_read_ignored(&self) -> bool {
        let Difference { key, is_of_keys, extra, .. } = self.difference;
        let next = self.later().find(|one| one.has_key(key) && one.error.is_none());
        let is_overwritten = next.is_some_and(|next| next.has_put() && !next.has_comparison);
        self.met.call.has_key(key) && !is_of_keys && !extra.is_empty() && is_overwritten
    }
}
