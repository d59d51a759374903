//! Each request of the clients, and each value that they have written.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::Error;

use super::facts::{FIELDS_MAX, Facts};
use crate::actions::method::Method;
use crate::trace::seen::{
    CallError, Interruption, Range, Request, Seen, contains, overlap, quoted,
};

/// The list ends after this many calls, or this many bytes of keys and values.
pub(crate) const CALLS_MAX: usize = 50_000;
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// A write is compared with the ranges of this many watchers, and with the TTLs of this many leases.
const COMPARED_MAX: usize = 100;
/// This much of a value is kept.
const VALUE_BYTES_MAX: usize = 80;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Calls {
    /// In the order of their ends.
    pub(crate) calls: Vec<Call>,
    /// All that was put without a lease, and with one.
    pub(crate) written: Facts,
    pub(crate) leased: Facts,
    /// Whether JSON values are split into their fields.
    pub(crate) has_fields: bool,
    /// The leases with which keys were put.
    pub(crate) used_leases: BTreeSet<i64>,

    bytes: usize,
    /// The checksums of the keys that were put, also during the set-up.
    keys: BTreeSet<u32>,
    /// The calls in progress, by their numbers, with their clients and their beginnings.
    open: BTreeMap<u64, (Arc<str>, Duration, Arc<Request>)>,
    watchers: BTreeMap<u64, Range>,
    /// The TTLs of the leases that were not revoked.
    leases: BTreeMap<i64, Duration>,
    /// The checksums of the calls in progress whose comparisons have failed.
    compared: BTreeSet<u32>,
}

/// A request that has ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Call {
    pub(crate) client: String,
    pub(crate) sent: Duration,
    pub(crate) ended: Duration,
    /// `None` stands for the begin or the interruption of a watcher.
    pub(crate) method: Option<Method>,
    /// The lowest key that it puts, or else deletes, or else reads. It may be empty.
    pub(crate) key: Bytes,
    pub(crate) ranges: Vec<Range>,
    /// The beginning of the value that it puts there.
    pub(crate) value: Option<Bytes>,
    pub(crate) checksum: u32,
    pub(crate) is_write: bool,
    pub(crate) has_comparison: bool,
    pub(crate) deadline: Option<Duration>,
    /// Whether it is a read that needs no leader.
    pub(crate) is_local: bool,
    /// Whether it reads a key that was put before.
    pub(crate) reads_value: bool,
    /// Whether it puts a key with a lease.
    pub(crate) has_lease: bool,
    /// Whether a comparison has kept it from writing.
    pub(crate) has_failed_comparison: bool,
    pub(crate) error: Option<CallError>,
    /// The first key of a watcher for the keys that it writes.
    pub(crate) watched: Option<Bytes>,
    /// The shortest TTL of the leases at its end.
    pub(crate) ttl: Option<Duration>,
}

impl Calls {
    /// Whether calls may be missing.
    pub(crate) fn is_full(&self) -> bool {
        let has_many_fields =
            self.has_fields && self.written.len() + self.leased.len() > 2 * FIELDS_MAX;
        self.calls.len() > CALLS_MAX || self.bytes > BYTES_MAX || has_many_fields
    }

    /// The set-up of the test has ended. Its watchers and leases stay.
    pub(crate) fn begin(&mut self) {
        self.open.clear();
        self.calls.retain(Call::is_watch);
        (self.written, self.leased, self.bytes) = Default::default();
    }

    /// Ends the calls that have waited since before this time. A member can notice late that their clients have given up.
    pub(crate) fn give_up(&mut self, before: Duration, now: Duration) {
        for (client, sent, request) in
            self.open.clone().into_values().filter(|(_, sent, _)| *sent <= before)
        {
            let (took, error) = (now.saturating_sub(sent), Some(CallError::GaveUp));
            self.record(&client, now, &Seen::Call { request, took, error, is_ambiguous: true });
        }
    }

    pub(crate) fn record(&mut self, client: &Arc<str>, now: Duration, seen: &Seen) {
        if self.is_full() {
            return;
        }
        let call = || Call { client: client.to_string(), sent: now, ended: now, ..Call::default() };
        let watch = |range: &Range| Call { key: range.0.clone(), ..call() };
        match *seen {
            Seen::Sent(ref request) if self.open.len() < CALLS_MAX => {
                self.open.insert(request.number, (Arc::clone(client), now, Arc::clone(request)));
            }
            Seen::Call { ref request, ref error, .. } => {
                let Some((_, sent, _)) = self.open.remove(&request.number) else { return };
                let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
                let keys = request.ranges.iter().map(|(key, end)| key.len() + end.len());
                self.bytes +=
                    keys.chain(request.put.iter().map(|put| put.value.len())).sum::<usize>();
                let mut watchers =
                    self.watchers.values().rev().take(COMPARED_MAX).filter(|_| request.is_write);
                let watched =
                    watchers.find(|range| overlap(std::slice::from_ref(range), &request.ranges));
                // Go's STM sends its puts in a random order.
                let put = request.put.iter().min_by_key(|put| &put.key);
                let keys = if request.deleted.is_empty() {
                    request.read.iter().map(|(key, _)| key).min()
                } else {
                    request.deleted.iter().min()
                };
                self.calls.push(Call {
                    sent,
                    method: Some(request.method),
                    key: put.map(|put| &put.key).or(keys).map(copy).unwrap_or_default(),
                    ranges: request
                        .ranges
                        .iter()
                        .map(|(key, end)| (copy(key), copy(end)))
                        .collect(),
                    value: put
                        .map(|put| copy(&put.value.slice(..put.value.len().min(VALUE_BYTES_MAX)))),
                    has_comparison: request.has_comparison,
                    deadline: request.deadline,
                    checksum: request.checksum,
                    is_write: request.is_write,
                    is_local: request.is_serializable && !request.is_write,
                    reads_value: request
                        .read
                        .iter()
                        .any(|(key, _)| self.keys.contains(&crc32c::crc32c(key))),
                    has_lease: request.put.iter().any(|put| put.lease != 0),
                    has_failed_comparison: self.compared.remove(&request.checksum),
                    error: error.clone(),
                    watched: watched.map(|(key, _)| key.clone()),
                    ttl: self.leases.values().rev().take(COMPARED_MAX).min().copied(),
                    ..call()
                });
            }
            Seen::Wrote { ref request, succeeded, .. } => {
                if !succeeded && !request.writes_otherwise {
                    self.compared.insert(request.checksum);
                }
                for put in request.put.iter().filter(|put| put.branch == Some(succeeded)) {
                    let facts = if put.lease == 0 { &mut self.written } else { &mut self.leased };
                    facts.add(&put.key, &put.value, self.has_fields);
                    self.used_leases.insert(put.lease);
                    self.keys.insert(crc32c::crc32c(&put.key));
                }
            }
            Seen::Granted { lease, ttl } => drop(self.leases.insert(lease, ttl)),
            Seen::Locked { lease, .. } => drop(self.used_leases.insert(lease)),
            Seen::Revoked(lease) => drop(self.leases.remove(&lease)),
            Seen::Watching { number, ref range, .. } => {
                self.watchers.insert(number, range.clone());
                self.calls.push(watch(range));
            }
            Seen::WatchEnded { number, ref range, ref interruption, .. } => {
                self.watchers.remove(&number);
                let error = match interruption {
                    Some(Interruption::Compacted) => Some(CallError::Answer(Error::Compacted)),
                    Some(Interruption::Failed(error)) => Some(CallError::Answer(error.clone())),
                    Some(Interruption::Closed) | None => None,
                };
                if error.is_some() {
                    self.calls.push(Call { error, ..watch(range) });
                }
            }
            _ => {}
        }
    }
}

impl Call {
    /// Whether it only removes keys or a lease, as the end of a test does.
    pub(crate) fn is_removal(&self) -> bool {
        self.is_write
            && self.value.is_none()
            && !matches!(self.method, Some(Method::LeaseGrant | Method::Proclaim))
    }

    /// Whether its client knows that it has put a value.
    pub(crate) fn has_put(&self) -> bool {
        self.value.is_some() && self.error.is_none() && !self.has_failed_comparison
    }

    /// Whether its client has learned the state of its keys.
    pub(crate) fn has_read(&self) -> bool {
        self.error.is_none() && (!self.is_write || self.has_failed_comparison)
    }

    pub(crate) fn has_key(&self, key: &Bytes) -> bool {
        self.ranges.iter().any(|range| contains(range, key))
    }

    /// Whether it is the same request of the same client.
    pub(crate) fn is_like(&self, other: &Call) -> bool {
        (&self.client, self.method, self.checksum) == (&other.client, other.method, other.checksum)
    }

    pub(crate) fn is_watch(&self) -> bool {
        self.method.is_none()
    }

    pub(crate) fn has_error(&self, errors: &[Error]) -> bool {
        matches!(&self.error, Some(CallError::Answer(error)) if errors.contains(error))
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.error == Some(CallError::GaveUp) || self.has_error(&[Error::DeadlineExceeded])
    }

    /// The name of its method.
    pub(crate) fn name(&self) -> &'static str {
        self.method.map_or("watch", Method::name)
    }
}

/// `put "a" = "1": ok`
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        if !self.key.is_empty() {
            write!(f, " {}", quoted(&self.key))?;
        }
        if let Some(value) = self.value.as_ref().filter(|value| !value.is_empty()) {
            write!(f, " = {}", quoted(value))?;
        }
        match &self.error {
            Some(error) => write!(f, ": {error}"),
            None if self.has_failed_comparison => f.write_str(": the comparison failed"),
            None => f.write_str(": ok"),
        }
    }
}
