//! The rule about one client's changes that are applied twice. It follows the last write whose response was lost.
//!
//! A program that reads, changes and writes again after an error looks like one that goes on with its next change.
//! So the rule needs a repeated request, or a repeated value.

use bytes::Bytes;

use super::{Context, Effects, Moment, Symptom};
use crate::testing::trace::seen::{Seen, stem};

/// The values of a client count as unique after so many writes.
const SERIES_MIN: usize = 3;

#[derive(Debug, Clone, Default)]
pub(super) struct Writes {
    lost: Option<Lost>,
    /// The key and the checksum of the value of the last write.
    last: Option<(Bytes, Option<u32>)>,
    /// How many writes in a row had similar keys.
    similar: usize,
    /// Whether it has ever written a value to two keys in a row.
    has_copies: bool,
}

#[derive(Debug, Clone)]
struct Lost {
    cause: Moment,
    key: Bytes,
    value: u32,
    swap: Option<u32>,
    /// Whether it is one of a series of similar keys, each with a value of its own.
    is_unique: bool,
    /// Whether the same transaction came again, and its comparison failed.
    is_repeated: bool,
}

impl Writes {
    pub(super) fn record(&mut self, context: Context<'_>, seen: &Seen, effects: &mut Effects<'_>) {
        let Seen::Wrote { ref request, succeeded, is_lost, .. } = *seen else { return };
        if let Some(lost) =
            self.lost.as_mut().filter(|lost| lost.swap.is_some() && lost.swap == request.swap)
        {
            lost.is_repeated = !succeeded;
            return;
        }
        // Writes with leases are registrations and locks, which clients repeat on purpose.
        let Some(put) =
            request.put.iter().find(|put| put.branch == Some(succeeded) && put.lease == 0)
        else {
            return;
        };
        let value = (!put.value.is_empty()).then(|| crc32c::crc32c(&put.value));
        let is_similar = |key: &Bytes| stem(key) == stem(&put.key);
        if let Some(lost) = self.lost.take_if(|lost| is_similar(&lost.key)) {
            let (has_key, has_value) = (put.key == lost.key, value == Some(lost.value));
            if lost.is_repeated && has_key && !has_value && request.swap.is_some() {
                effects.report(context.problem(&lost.cause, &put.key, Symptom::SwappedTwice));
            } else if lost.is_unique && has_value && !has_key {
                let symptom = Symptom::WroteTwice { second: Bytes::copy_from_slice(&put.key) };
                effects.report(context.problem(&lost.cause, &lost.key, symptom));
            }
        }
        let key = Bytes::copy_from_slice(&put.key);
        let last = self.last.as_ref().filter(|(key, _)| is_similar(key));
        self.similar = last.map_or(0, |_| self.similar + 1);
        self.has_copies |= last.is_some_and(|(key, last)| *key != put.key && *last == value);
        if let Some(value) = value.filter(|_| is_lost) {
            let is_unique = self.similar >= SERIES_MIN && !self.has_copies;
            let (cause, key, swap) = (context.moment(), key.clone(), request.swap);
            self.lost = Some(Lost { cause, key, value, swap, is_unique, is_repeated: false });
        }
        self.last = Some((key, value));
    }
}
