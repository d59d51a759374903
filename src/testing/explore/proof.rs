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
            _ if self.is_changed_twice(fault) => true,
            _ if !call.is_write => self.is_read_ignored(),
            Fault::Fail | Fault::Outage => is_put && self.is_write_ignored(),
            Fault::Lose | Fault::Silence | Fault::Kill | Fault::Late | Fault::Restart => {
                is_put && self.is_created_twice() || self.is_deleted_twice()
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
        let call = self.met.call;
        has_more_keys && next.is_some_and(|next| !next.is_like(call) && words(next).eq(words(call)))
    }

    /// The delete was applied, and the client has repeated it with the next key.
    fn is_deleted_twice(&self) -> bool {
        let (call, Difference { key, change, .. }) = (self.met.call, self.difference);
        let next = self.later().find(|one| one.is_write);
        let is_repeated = next.is_some_and(|next| {
            next.is_removal() && next.key != call.key && self.has_similar_key(next)
        });
        call.is_removal() && is_repeated && *change == Change::More && self.run.deleted.has_key(key)
    }

    /// A put was applied, and after the error the client has read its result and changed it in the same way. That put can
    /// be an earlier one, if the client repeats a whole operation.
    fn is_changed_twice(&self, fault: Fault) -> bool {
        let (Met { call, later }, Difference { key, is_step, .. }) = (self.met, self.difference);
        let is_own = fault != Fault::Fail && call.value.is_some() && self.has_similar_key(call);
        let mut earlier = self.run.calls.iter().rev().skip(later.len() + 1);
        let is_earlier = earlier.any(|one| one.has_put() && one.has_key(key))
            && self.clean.runs.iter().all(|clean| self.puts(clean) < self.puts(self.run));
        let key = if is_own && !call.has_key(key) { &call.key } else { key };
        let mut next = self.later().filter(|one| one.has_key(key) && one.error.is_none());
        *is_step
            && (is_own || is_earlier)
            && next.next().is_some_and(Call::has_read)
            && next.any(Call::has_put)
    }

    fn puts(&self, run: &Trial) -> usize {
        run.calls.iter().filter(|one| one.has_put() && self.has_similar_key(one)).count()
    }

    /// The put has failed, and the client has gone on without it, and without another one in its place.
    fn is_write_ignored(&self) -> bool {
        let Case { clean, run, met, difference } = self;
        let (done, is_repeated) = (self.puts(run), clean.is_repeated(Fault::Fail, run, *met));
        let is_recorded = self.later().find(|one| one.has_put()).is_some_and(|next| {
            let (family, mut usual) = (
                clean.mask.family(&next.key),
                clean.runs.iter().take(1).flat_map(|run| &run.calls),
            );
            !usual.any(|one| one.has_put() && clean.mask.family(&one.key) == family)
        });
        let has_gone_on = run.code == Some(0) || clean.has_gone_on(met.call, met.later);
        !difference.missing.is_empty()
            && has_gone_on
            && !is_repeated
            && !is_recorded
            && clean.runs.iter().all(|clean| done < self.puts(clean))
    }

    /// The read has failed, and the client has overwritten the value that it has not seen.
    fn is_read_ignored(&self) -> bool {
        let Difference { key, is_of_keys, extra, .. } = self.difference;
        let next = self.later().find(|one| one.has_key(key) && one.error.is_none());
        let is_overwritten = next.is_some_and(|next| next.has_put() && !next.has_comparison);
        self.met.call.reads_value
            && self.met.call.has_key(key)
            && !is_of_keys
            && !extra.is_empty()
            && is_overwritten
    }
}

/// The words of the value of a put, without those that can be IDs or times.
fn words(put: &Call) -> impl Iterator<Item = &[u8]> {
    let all = put.value.as_deref().unwrap_or_default().split(|byte| !byte.is_ascii_alphanumeric());
    all.filter(|word| {
        !word.iter().any(u8::is_ascii_digit) && !word.iter().all(u8::is_ascii_hexdigit)
    })
}
