//! Finds the changes of one client that are applied twice. It follows the last write whose response was lost.
//!
//! A program that reads, changes and writes again after an error looks like one that goes on with its next change.
//! So a problem needs a repeated request, or a repeated value.
//!
//! | After a lost response, the client | Result |
//! |---|---|
//! | sends the same compare-and-swap, which fails, and then swaps the key to another value | `SwappedTwice` |
//! | writes the same value to a similar key, although its values are otherwise unique | `WroteTwice` |
//! | writes a similar key in any other way | the lost write is forgotten |

use bytes::Bytes;

use super::context::{Context, Effects};
use super::faults::Moment;
use super::symptom::Symptom;
use crate::trace::seen::{Put, Request, Seen, stem};

/// The values of a client count as unique after this many writes of similar keys.
const SERIES_MIN: usize = 3;

#[derive(Debug, Clone, Default)]
pub(super) struct Writes {
    lost: Option<LostWrite>,
    last: Option<Write>,
    /// How many writes in a row had similar keys.
    series_length: usize,
    /// Whether it has ever written a value to two keys in a row.
    has_copied: bool,
}

#[derive(Debug, Clone)]
struct Write {
    key: Bytes,
    /// The checksum of the value, unless that is empty.
    value: Option<u32>,
}

#[derive(Debug, Clone)]
struct LostWrite {
    cause: Moment,
    write: Write,
    /// See [`Request::swap`].
    swap: Option<u32>,
    /// Whether it is one of a series of similar keys, each with a value of its own.
    is_unique: bool,
    /// Whether the same transaction came again, and its comparison failed.
    had_conflict: bool,
}

impl Writes {
    pub(super) fn record(&mut self, context: Context<'_>, seen: &Seen, effects: &mut Effects<'_>) {
        let Seen::Wrote { ref request, succeeded, is_lost, .. } = *seen else { return };
        if let Some(lost) = &mut self.lost
            && lost.swap.is_some()
            && lost.swap == request.swap
        {
            lost.had_conflict = !succeeded;
            return;
        }
        // Writes with leases are registrations and locks, which clients repeat on purpose.
        let Some(put) = seen.applied().find(|put| put.lease == 0) else { return };
        let write = Write::of(put);
        self.check_repetition(context, request, &write, effects);
        self.extend_series(&write);
        if is_lost && write.value.is_some() {
            self.lost = Some(LostWrite {
                cause: context.moment(),
                write: write.clone(),
                swap: request.swap,
                is_unique: self.series_length >= SERIES_MIN && !self.has_copied,
                had_conflict: false,
            });
        }
        self.last = Some(write);
    }

    /// Reports this write if it repeats the lost one.
    fn check_repetition(
        &mut self,
        context: Context<'_>,
        request: &Request,
        write: &Write,
        effects: &mut Effects<'_>,
    ) {
        let Some(lost) = self.lost.take_if(|lost| lost.write.is_similar_to(write)) else { return };
        let has_same_key = write.key == lost.write.key;
        let has_same_value = write.value == lost.write.value;
        match (has_same_key, has_same_value) {
            (true, false) if lost.had_conflict && request.swap.is_some() => {
                effects.report(context.problem(&lost.cause, &write.key, Symptom::SwappedTwice));
            }
            (false, true) if lost.is_unique => {
                let symptom = Symptom::WroteTwice { second: write.key.clone() };
                effects.report(context.problem(&lost.cause, &lost.write.key, symptom));
            }
            _ => {}
        }
    }

    fn extend_series(&mut self, write: &Write) {
        match &self.last {
            Some(last) if last.is_similar_to(write) => {
                self.series_length += 1;
                if last.key != write.key && last.value == write.value {
                    self.has_copied = true;
                }
            }
            _ => self.series_length = 0,
        }
    }
}

impl Write {
    fn of(put: &Put) -> Write {
        let value = if put.value.is_empty() { None } else { Some(crc32c::crc32c(&put.value)) };
        Write { key: Bytes::copy_from_slice(&put.key), value }
    }

    fn is_similar_to(&self, other: &Write) -> bool {
        stem(&self.key) == stem(&other.key)
    }
}
