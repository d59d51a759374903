//! One run of the test on a new cluster, and what it leaves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::oneshot;

use super::data::Facts;
use crate::os::task;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::mvccpb::KeyValue;
use crate::testing::cluster::Cluster;
use crate::testing::cluster::builder::Builder;
use crate::testing::error::Error;
use crate::testing::schedule::Schedule;
use crate::testing::timeline::Timeline;
use crate::testing::timeline::trace::{Call, Entry, Trace};

/// Time for the cluster to recover after the test, and to list its keys.
const DATA_TIME_MAX: Duration = Duration::from_secs(30);
/// The keys in one response, and the most responses.
const PAGE_KEYS: i64 = 500;
const PAGES_MAX: usize = 1000;
/// Nobody reads the results of the probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(3600);

/// How a test has ended.
#[derive(Debug, Default)]
pub struct End {
    /// `None` if it hangs.
    pub code: Option<u8>,
    /// The end of what it has printed.
    pub output: String,
}

/// Runs a test for at most this time.
pub(super) trait Subject: AsyncFn(&Arc<Cluster>, Duration) -> Result<End, Error> {}

impl<F: AsyncFn(&Arc<Cluster>, Duration) -> Result<End, Error>> Subject for F {}

/// A run that has ended.
#[derive(Default)]
pub(super) struct Trial {
    pub(super) end: End,
    pub(super) length: Duration,
    pub(super) timeline: Timeline,
    /// In the order in which they were sent.
    pub(super) calls: Vec<Call>,
    /// Whether calls may be missing.
    pub(super) is_too_long: bool,
    /// The keys without leases after a success, if the cluster may read them.
    pub(super) data: Option<Facts>,
    /// All that it has put without a lease, and with one.
    pub(super) written: Facts,
    pub(super) leased: Facts,
    /// The keys without leases that it has deleted one by one.
    pub(super) deleted: Facts,
}

/// `advances`: the test begins at a later revision than usual.
pub(super) async fn run(
    builder: &Builder,
    subject: &impl Subject,
    schedule: Option<&Schedule>,
    advances: bool,
    limit: Duration,
) -> Result<Trial, Error> {
    let cluster = Arc::new(builder.clone().start().await?);
    if advances {
        cluster.advance_revision().await?;
    }
    cluster.journal.each(|timeline, _| timeline.trace = Some(Trace::default()));
    let (over, is_over) = oneshot::channel::<()>();
    let faults = async {
        if let Some(schedule) = schedule {
            // The cluster's own timeline has the result.
            let _ = cluster
                .run(schedule)
                .without_keys()
                .every(PROBE_INTERVAL)
                .until(is_over.map(drop))
                .await;
        }
    };
    let began = Instant::now();
    // The schedule is polled first, so it counts the first request.
    let ((), end) = tokio::join!(faults, subject(&cluster, limit).inspect(|_| drop(over)));
    let (end, length, mut trace) = (end?, began.elapsed(), Trace::default());
    cluster
        .journal
        .each(|timeline, _| timeline.trace.take().into_iter().for_each(|own| trace = own));
    let timeline = cluster.report();
    let data = match end.code {
        Some(0) => tokio::time::timeout(DATA_TIME_MAX, data(&cluster)).await.ok().flatten(),
        _ => None,
    };
    let failure = cluster.failure();
    // Its end takes time, in which other runs must go on.
    let _ = task::spawn_blocking(move || drop(cluster)).await;
    failure.map_or(Ok(()), Err)?;
    let written =
        |has_lease| Facts::new(trace.written.iter().filter(|entry| entry.has_lease == has_lease));
    let (is_too_long, written, leased) = (trace.is_full(), written(false), written(true));
    let keys: BTreeSet<&Bytes> =
        trace.written.iter().filter(|one| !one.has_lease).map(|one| &one.key).collect();
    let is_single = |call: &&Call| {
        call.ranges.iter().all(|(_, end)| end.is_empty()) && keys.contains(&call.key)
    };
    let deleted = trace
        .calls
        .iter()
        .filter(|call| call.is_removal() && !call.has_failed_comparison)
        .filter(is_single);
    let deleted =
        deleted.map(|call| Entry { key: call.key.clone(), value: Bytes::new(), has_lease: false });
    let deleted = Facts::new(deleted.collect::<Vec<_>>().iter());
    trace.calls.sort_by_key(|call| call.sent);
    Ok(Trial {
        end,
        length,
        timeline,
        calls: trace.calls,
        is_too_long,
        data,
        written,
        leased,
        deleted,
    })
}

/// The keys without leases, after late writes have had their effect.
async fn data(cluster: &Cluster) -> Option<Facts> {
    cluster.quiet().await.ok()?;
    let (admin, mut entries) = (cluster.admin().await.ok()?, Vec::new());
    let mut request = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        limit: PAGE_KEYS,
        ..Default::default()
    };
    for _ in 0..PAGES_MAX {
        let page = admin.range(request.clone()).await.ok()?;
        for kv in page.kvs {
            let KeyValue { key, value, lease, .. } = KeyValue::decode(kv).ok()?;
            request.key = Bytes::from([&key[..], b"\0"].concat());
            entries.extend((lease == 0).then_some(Entry { key, value, has_lease: false }));
        }
        if !page.more {
            return Some(Facts::new(entries.iter()));
        }
    }
    None
}
