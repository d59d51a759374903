//! Each request of the clients, and each value that they have written. This module has no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;

use super::seen::{Interruption, Range, Seen, overlap, quoted};

/// A trace ends after so many calls, or so many bytes of keys and values.
pub(crate) const CALLS_MAX: usize = 50_000;
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// A write is compared with the ranges of so many watchers, and with the TTLs of so many leases.
const COMPARED_MAX: usize = 100;

/// The method of the calls that stand for the begin and the interruption of a watcher.
pub(crate) const WATCH: &str = "watch";

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Trace {
    /// In the order of their ends.
    pub(crate) calls: Vec<Call>,
    pub(crate) written: Vec<Entry>,
    bytes: usize,
    watchers: BTreeMap<u64, Range>,
    /// The TTLs of the leases that were not revoked.
    leases: BTreeMap<i64, Duration>,
    /// The checksums of the calls in progress whose comparisons have failed.
    compared: BTreeSet<u32>,
}

/// A key with a value.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) has_lease: bool,
}

/// A request that has ended.
#[derive(Debug, Clone, Default)]
pub(crate) struct Call {
    pub(crate) client: String,
    pub(crate) sent: Duration,
    pub(crate) ended: Duration,
    pub(crate) method: &'static str,
    /// The first key that it writes, or else reads. It may be empty.
    pub(crate) key: Bytes,
    pub(crate) ranges: Vec<Range>,
    /// The first value that it puts.
    pub(crate) value: Option<Bytes>,
    pub(crate) checksum: u32,
    pub(crate) is_write: bool,
    /// Whether it is a read that needs no leader.
    pub(crate) is_local: bool,
    /// Whether it puts a key with a lease.
    pub(crate) has_lease: bool,
    /// Whether a comparison has kept it from writing.
    pub(crate) has_failed_comparison: bool,
    pub(crate) error: Option<String>,
    /// The first key of a watcher for the keys that it writes.
    pub(crate) watched: Option<Bytes>,
    /// The shortest TTL of the leases at its end.
    pub(crate) ttl: Option<Duration>,
}

impl Trace {
    /// Whether calls may be missing.
    pub(crate) fn is_full(&self) -> bool {
        self.calls.len() >= CALLS_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) fn record(&mut self, client: &str, now: Duration, seen: &Seen<'_>) {
        if self.is_full() {
            return;
        }
        let call = || Call { client: client.to_owned(), sent: now, ended: now, ..Call::default() };
        let watch = |range: &Range| Call { method: WATCH, key: range.0.clone(), ..call() };
        match *seen {
            Seen::Call { request, took, error } => {
                let keys = request.ranges.iter().map(|(key, end)| key.len() + end.len());
                self.bytes +=
                    keys.chain(request.put.iter().map(|put| put.value.len())).sum::<usize>();
                let mut watchers =
                    self.watchers.values().rev().take(COMPARED_MAX).filter(|_| request.is_write);
                let watched =
                    watchers.find(|range| overlap(std::slice::from_ref(range), &request.ranges));
                self.calls.push(Call {
                    sent: now.saturating_sub(took),
                    method: request.method,
                    key: request.key().cloned().unwrap_or_default(),
                    ranges: request.ranges.clone(),
                    value: request.put.first().map(|put| put.value.clone()),
                    checksum: request.checksum,
                    is_write: request.is_write,
                    is_local: request.is_serializable && !request.is_write,
                    has_lease: request.put.iter().any(|put| put.lease != 0),
                    has_failed_comparison: self.compared.remove(&request.checksum),
                    error: error.map(|(error, _)| error.to_owned()),
                    watched: watched.map(|(key, _)| key.clone()),
                    ttl: self.leases.values().rev().take(COMPARED_MAX).min().copied(),
                    ..call()
                });
            }
            Seen::Wrote { request, succeeded, .. } => {
                self.compared
                    .extend((!succeeded && !request.writes_otherwise).then_some(request.checksum));
                for put in request.put.iter().filter(|put| put.branch == Some(succeeded)) {
                    self.written.push(Entry {
                        key: put.key.clone(),
                        value: put.value.clone(),
                        has_lease: put.lease != 0,
                    });
                }
            }
            Seen::Granted { lease, ttl } => drop(self.leases.insert(lease, ttl)),
            Seen::Revoked(lease) => drop(self.leases.remove(&lease)),
            Seen::Watching { number, range, .. } => {
                self.watchers.insert(number, range.clone());
                self.calls.push(watch(range));
            }
            Seen::WatchEnded { number, range, interruption, .. } => {
                self.watchers.remove(&number);
                let error = interruption
                    .filter(|how| *how != Interruption::Closed)
                    .map(|how| how.to_string());
                self.calls.extend(error.is_some().then(|| Call { error, ..watch(range) }));
            }
            Seen::Renewed { .. } | Seen::Locked { .. } | Seen::Other => {}
        }
    }
}

impl Call {
    /// Whether it only removes keys or a lease, as the end of a test does.
    pub(crate) fn is_removal(&self) -> bool {
        self.is_write && self.value.is_none() && !["lease-grant", "proclaim"].contains(&self.method)
    }
}

/// `put "a" = "1": ok`
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.method)?;
        if !self.key.is_empty() {
            write!(f, " {}", quoted(&self.key))?;
        }
        if let Some(value) = self.value.as_ref().filter(|value| !value.is_empty()) {
            write!(f, " = {}", quoted(value))?;
        }
        let result = if self.has_failed_comparison { "the comparison failed" } else { "ok" };
        write!(f, ": {}", self.error.as_deref().unwrap_or(result))
    }
}
