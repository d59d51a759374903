//! Measures what fills the store and who calls it, for `kvorum top`.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::Engine;
use super::read::KEYS_PER_STEP;
use crate::engine::tally::{INTERVAL_MAX, NAME_BYTES_MAX, ROWS_MAX, Tally, load_of, prefixes};
use crate::error::Error;
use crate::mvcc::KeyRange;
use crate::os::task;
use crate::pb::kvorumpb::{ClientUsage, KeysUsage, UsageRequest, UsageResponse};
use crate::state::Access;

/// Maximum number of concurrent measurements.
const MEASUREMENTS_MAX: usize = 8;
/// Maximum number of separate client rows in a measurement. Further clients share the row "others".
const CLIENTS_MAX: usize = 4096;

/// The traffic of one measurement, by IP address, user and key prefix.
type Clients = HashMap<(Option<IpAddr>, String, Bytes), ClientUsage>;

/// Counts calls while a measurement runs.
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub struct Traffic {
    slots: Semaphore,
    /// The length of `counts`, so that each call can check it without the lock.
    running: AtomicUsize,
    /// One table for each running measurement.
    counts: Mutex<Vec<Arc<Mutex<Clients>>>>,
}

impl Default for Traffic {
    fn default() -> Traffic {
        let slots = Semaphore::new(MEASUREMENTS_MAX);
        Traffic { slots, running: AtomicUsize::new(0), counts: Mutex::default() }
    }
}

impl Traffic {
    /// Whether somebody measures the requests now.
    pub fn is_counting(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 0
    }

    /// Adds a call to all running measurements. `bytes` has the sizes of its request and its response. Calls are
    /// grouped into rows by IP address, user, and the shortest prefix of `key`, such as `/registry/`.
    pub fn count(&self, remote: Option<SocketAddr>, user: &str, key: &[u8], bytes: [u64; 2]) {
        let key = key.get(..NAME_BYTES_MAX).unwrap_or(key);
        let prefix = Bytes::copy_from_slice(prefixes(key).next().unwrap_or(key));
        for clients in self.counts.lock().iter() {
            let mut clients = clients.lock();
            let mut id = (remote.map(|remote| remote.ip()), user.to_owned(), prefix.clone());
            let mut address =
                remote.map_or_else(|| "local".to_owned(), |remote| remote.to_string());
            // In a full table, all further clients share the row with the empty id.
            if clients.len() >= CLIENTS_MAX && !clients.contains_key(&id) {
                id = Default::default();
                address = "others".to_owned();
            }
            let client = clients.entry(id).or_default();
            // A row covers all ports of an IP address, and shows the address of the latest call.
            client.address = address;
            client.requests += 1;
            client.request_bytes += bytes[0];
            client.response_bytes += bytes[1];
        }
    }

    /// Changes the list of running measurements, and keeps `running` equal to its length.
    fn change(&self, change: impl FnOnce(&mut Vec<Arc<Mutex<Clients>>>)) {
        let mut counts = self.counts.lock();
        change(&mut counts);
        self.running.store(counts.len(), Ordering::Relaxed);
    }
}

/// Unregisters a measurement when dropped, so that counting also ends if the call is cancelled.
struct CountingGuard<'a>(&'a Traffic, Arc<Mutex<Clients>>);

impl Drop for CountingGuard<'_> {
    fn drop(&mut self) {
        self.0.change(|counts| counts.retain(|clients| !Arc::ptr_eq(clients, &self.1)));
    }
}

impl Engine {
    #[doc(hidden)]
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.parts.traffic
    }

    /// Counts calls and writes during the requested interval, then sums the keys. Never waits for the cluster.
    #[doc(hidden)]
    pub async fn measure(&self, request: UsageRequest) -> Result<UsageResponse, Error> {
        self.serializable_check()?;
        self.authorize(Access::Root)?;
        let traffic = self.traffic();
        let _slot = traffic.slots.try_acquire().map_err(|_| Error::TooManyRequests)?;
        // Calls are counted in this guard's table from its registration until the guard is dropped.
        let counting = CountingGuard(traffic, Arc::default());
        traffic.change(|counts| counts.push(Arc::clone(&counting.1)));
        let began = Instant::now();
        let revision_before = self.revision();
        let mut stopping = self.stopping();
        let interval = Duration::from_millis(request.interval_ms).min(INTERVAL_MAX);
        // Sleep for the interval, unless the server stops first.
        if tokio::time::timeout(interval, stopping.wait_for(|stops| *stops)).await.is_ok() {
            return Err(Error::Stopped);
        }
        let interval_ms = began.elapsed().as_millis() as u64;
        // These are the revisions that were written during the interval.
        let written = revision_before + 1..=self.revision();
        let clients = std::mem::take(&mut *counting.1.lock());
        drop(counting);
        let limit = (request.limit as usize).min(ROWS_MAX);
        let mut clients: Vec<ClientUsage> = clients
            .into_iter()
            .map(|((_, user, prefix), client)| ClientUsage { user, prefix, ..client })
            .collect();
        clients.sort_by_key(|client| std::cmp::Reverse(load_of(client)));
        clients.truncate(limit);
        // An empty key asks for no statistics of keys.
        let keys = if request.key.is_empty() {
            None
        } else {
            let range = KeyRange::from_wire(request.key, request.range_end);
            Some(self.count_keys(range, written, limit).await?)
        };
        // The permission may have been revoked meanwhile.
        self.authorize(Access::Root)?;
        let parts = Arc::clone(&self.parts);
        let measuring = task::spawn_blocking(move || parts.gauges.measure_directories());
        let disk_used_bytes = measuring.await.map_err(|_| Error::Stopped)?;
        let followers = self.parts.shared.published.lags.borrow().clone();
        Ok(UsageResponse { interval_ms, keys, clients, disk_used_bytes, followers })
    }

    /// Sums the keys of `range` by prefix, with their writes in the revisions `written`. Reads no values. Writes
    /// continue between the steps, so the sums are not those of one revision.
    async fn count_keys(
        &self,
        mut range: KeyRange,
        written: std::ops::RangeInclusive<i64>,
        limit: usize,
    ) -> Result<KeysUsage, Error> {
        let mut tally = Tally::new(limit);
        loop {
            // Each step tallies about `KEYS_PER_STEP` versions, and returns the key at which to continue.
            let next = self.parts.shared.read(|state| {
                let add = &mut |key: &[u8], usage: &_| tally.add(key, usage);
                Ok(state.store().usage(&range, &written, KEYS_PER_STEP, add))
            });
            let Some(next) = next.await? else { return Ok(tally.finish()) };
            range.start = next;
            tokio::task::yield_now().await;
        }
    }
}
