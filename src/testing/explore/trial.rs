//! One run of the test on a new cluster, and what it leaves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::oneshot;

use super::calls::{Call, Calls};
use super::data::Facts;
use crate::invariant::Must as _;
use crate::os::task;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::mvccpb::KeyValue;
use crate::testing::cluster::Cluster;
use crate::testing::cluster::builder::Builder;
use crate::testing::error::Error;
use crate::testing::schedule::Schedule;
use crate::testing::timeline::Timeline;
use crate::testing::trace::{Entry, Event, Reader};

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

/// Reads the trace of a run. What happens after the end of the test counts only for its data.
#[derive(Default)]
pub(super) struct TrialReader {
    timeline: Timeline,
    calls: Calls,
    began: Option<Duration>,
    ended: Option<(Duration, End)>,
    data: Option<Facts>,
}

impl Reader for TrialReader {
    fn read(&mut self, now: Duration, event: &Event) {
        match event {
            Event::Stored(entries) => self.data = Some(Facts::new(entries.iter())),
            _ if self.ended.is_some() => return,
            Event::Started => self.began = self.began.or(Some(now)),
            Event::Ended { code, output } => {
                self.ended = Some((now, End { code: *code, output: output.clone() }))
            }
            Event::Client { name, seen, .. } => self.calls.record(name, now, seen),
            _ => {}
        }
        self.timeline.read(now, event);
    }
}

impl TrialReader {
    pub(super) fn finish(self) -> Trial {
        let TrialReader { mut timeline, mut calls, began, ended, data } = self;
        let (now, end) = ended.must("the trace has the end of the test");
        timeline.finish(now);
        let length = now.saturating_sub(began.unwrap_or_default());
        let written = |has_lease| {
            Facts::new(calls.written.iter().filter(|entry| entry.has_lease == has_lease))
        };
        let (is_too_long, written, leased) = (calls.is_full(), written(false), written(true));
        let keys: BTreeSet<&Bytes> =
            calls.written.iter().filter(|one| !one.has_lease).map(|one| &one.key).collect();
        let is_single = |call: &&Call| {
            call.ranges.iter().all(|(_, end)| end.is_empty()) && keys.contains(&call.key)
        };
        let deleted = calls
            .calls
            .iter()
            .filter(|call| call.is_removal() && !call.has_failed_comparison)
            .filter(is_single);
        let deleted = deleted.map(|call| Entry {
            key: call.key.clone(),
            value: Bytes::new(),
            has_lease: false,
        });
        let deleted = Facts::new(deleted.collect::<Vec<_>>().iter());
        calls.calls.sort_by_key(|call| call.sent);
        Trial {
            end,
            length,
            timeline,
            calls: calls.calls,
            is_too_long,
            data,
            written,
            leased,
            deleted,
        }
    }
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
    let timeline = Timeline::new(cluster.program(), String::new(), 1);
    let recording = cluster.journal.record(TrialReader { timeline, ..TrialReader::default() });
    let (over, is_over) = oneshot::channel::<()>();
    let faults = async {
        if let Some(schedule) = schedule {
            // The trace has the result.
            let _ = cluster
                .run(schedule)
                .without_keys()
                .every(PROBE_INTERVAL)
                .until(is_over.map(drop))
                .await;
        }
    };
    cluster.journal.started();
    // The schedule is polled first, so it counts the first request.
    let ((), end) = tokio::join!(faults, subject(&cluster, limit).inspect(|_| drop(over)));
    let End { code, output } = end?;
    cluster.journal.ended(code, output);
    if code == Some(0)
        && let Ok(Some(entries)) = tokio::time::timeout(DATA_TIME_MAX, data(&cluster)).await
    {
        cluster.journal.write(&Event::Stored(entries));
    }
    let failure = cluster.failure();
    // Its end takes time, in which other runs must go on.
    let _ = task::spawn_blocking(move || drop(cluster)).await;
    failure.map_or(Ok(()), Err)?;
    let reader = std::mem::take(&mut *recording.reader());
    Ok(reader.finish())
}

/// The keys without leases, after late writes have had their effect.
async fn data(cluster: &Cluster) -> Option<Vec<Entry>> {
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
            return Some(entries);
        }
    }
    None
}
