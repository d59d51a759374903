//! One run of the test on a new cluster, and what it leaves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::oneshot;

use super::calls::{Call, Calls};
use super::crash::crashes;
use super::data::{FIELDS_MAX, Facts};
use super::output::Output;
use super::plan::{Fault, Plan};
use crate::error::Error as Refusal;
use crate::invariant::Must as _;
use crate::os::task;
use crate::pb::etcdserverpb::RangeRequest;
use crate::pb::mvccpb::KeyValue;
use crate::testing::actions::Action;
use crate::testing::cluster::Cluster;
use crate::testing::cluster::builder::Builder;
use crate::testing::error::Error;
use crate::testing::schedule::Schedule;
use crate::testing::timeline::Timeline;
use crate::testing::timeline::clients::Held;
use crate::testing::trace::{Entry, Event, Exception, Raised, Reader};

/// Time for the cluster to recover after the test, and to list its keys.
const DATA_TIME_MAX: Duration = Duration::from_secs(30);
/// The keys in one response, and the most responses.
const PAGE_KEYS: i64 = 500;
const PAGES_MAX: usize = 1000;
/// A shorter delay is within the usual variation of the length of a run.
const DELAY_MIN: Duration = Duration::from_millis(500);
/// Nobody reads the results of the probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(3600);

/// A test that is set up on a cluster. It writes its output to the journal of that cluster.
pub trait Test {
    /// Runs the part that gets faults. Returns its exit code, or `None` if it still runs after this time.
    fn run(&mut self, limit: Duration) -> impl Future<Output = Result<Option<u8>, Error>>;

    /// Ends it, after the faults.
    fn clean_up(self) -> impl Future<Output = ()>;
}

/// How to run a test.
#[derive(Clone, Copy)]
pub(super) struct Settings<'a> {
    pub(super) builder: &'a Builder,
    pub(super) schedule: Option<&'a Schedule>,
    /// Whether the test begins at a later revision than usual.
    pub(super) advances: bool,
    /// Whether JSON values are split into their fields.
    pub(super) has_fields: bool,
    pub(super) limit: Duration,
}

/// A run that has ended.
#[derive(Default)]
pub(super) struct Trial {
    /// `None` if it hangs.
    pub(super) code: Option<u8>,
    pub(super) output: Output,
    /// Whether a test framework has told how it ended, and with which exception.
    pub(super) has_framework: bool,
    pub(super) exception: Option<Exception>,
    /// The output of a check that has failed.
    pub(super) check: Option<String>,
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
    /// When a lease with keys first expired after the fault.
    pub(super) expiry: Option<Duration>,
}

/// Where a fault has met a run.
#[derive(Clone, Copy)]
pub(super) struct Met<'a> {
    pub(super) call: &'a Call,
    /// The calls that began later, or were in progress.
    pub(super) later: &'a [Call],
}

impl Met<'_> {
    /// For how long the request and its failed repetitions have delayed the test, unless that is negligible.
    pub(super) fn delay(self) -> Option<Duration> {
        let Met { call, later } = self;
        let failures =
            later.iter().filter(|one| one.is_like(call)).take_while(|one| one.error.is_some());
        Some(failures.last().unwrap_or(call).ended.saturating_sub(call.sent))
            .filter(|time| *time >= DELAY_MIN)
    }
}

impl Trial {
    /// A test framework's output is not the answer of the test.
    pub(super) fn answer(&self) -> BTreeSet<String> {
        if self.has_framework { BTreeSet::new() } else { self.output.answer() }
    }

    /// The text of its exception, if that is of this kind.
    pub(super) fn raised(&self, kind: Raised) -> Option<&str> {
        self.exception.as_ref().filter(|it| it.raised == kind).map(|it| &*it.text)
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.raised(Raised::Crash).is_some() || !crashes(self.code, self.output.text()).is_empty()
    }

    /// The number of calls whose client has not waited for their response.
    pub(super) fn given_up(&self) -> usize {
        self.calls.iter().filter(|call| call.has_given_up()).count()
    }

    /// `None` if the fault has met nothing.
    pub(super) fn met(&self, plan: &Plan) -> Option<Met<'_>> {
        let Trial { timeline, calls, .. } = self;
        let action = timeline.actions().iter().find(|action| action.is_scheduled)?;
        let mut spans = timeline.clients().iter().flat_map(|client| &client.spans);
        let has_met = match plan.fault {
            Fault::Cancel => timeline.has_met_clients(),
            Fault::Compact => {
                calls.iter().any(|call| call.is_watch() && call.has_error(&[Refusal::Compacted]))
            }
            Fault::Expire => spans.any(|span| {
                span.kind == Held::Session && span.lost.is_some() && span.to > Some(action.at)
            }),
            _ => true,
        };
        let is_it = |call: &Call| {
            let has_failed =
                call.has_error(&[Refusal::Timeout, Refusal::LeaderChanged]) || call.has_given_up();
            (call.sent..=call.ended).contains(&action.at)
                && plan.point.requests.concerns(&call.client, &call.ranges)
                && (has_failed
                    || [Fault::Cancel, Fault::Compact, Fault::Expire].contains(&plan.fault))
        };
        let (call, later) = calls.split_at(calls.iter().position(is_it)?).1.split_first()?;
        (has_met && timeline.failed_step().is_none()).then_some(Met { call, later })
    }
}

/// Reads the trace of a run. The requests of its set-up and of its clean-up do not count.
#[derive(Default)]
pub(super) struct TrialReader {
    trial: Trial,
    calls: Calls,
    had_fault: bool,
    began: Option<Duration>,
    ended: Option<Duration>,
}

impl Reader for TrialReader {
    fn read(&mut self, now: Duration, event: &Event) {
        let trial = &mut self.trial;
        match event {
            Event::Output(text) => trial.output.add(text, false),
            Event::Answer(text) => trial.output.add(text, true),
            Event::CheckFailed(output) => trial.check = Some(output.clone()),
            Event::Stored(entries) => {
                let data = trial.data.insert(Facts::default());
                for one in entries {
                    trial.is_too_long |= self.calls.has_fields && data.len() > 2 * FIELDS_MAX;
                    if !trial.is_too_long {
                        data.add(&one.key, &one.value, self.calls.has_fields);
                    }
                }
            }
            _ if self.ended.is_some() => return,
            Event::Started if self.began.is_none() => {
                self.began = Some(now);
                self.calls.begin();
            }
            Event::Action { is_scheduled: true, .. } => {
                self.had_fault = true;
                trial.output.note_fault();
            }
            Event::TestEnded(exception) => {
                (trial.has_framework, trial.exception) = (true, exception.clone())
            }
            Event::Ended { code, .. } => (self.ended, trial.code) = (Some(now), *code),
            Event::Expired(lease) if self.had_fault && self.calls.used_leases.contains(lease) => {
                trial.expiry.get_or_insert(now);
            }
            Event::Client { name, seen, .. } => self.calls.record(name, now, seen),
            _ => {}
        }
        if self.ended.is_none() {
            trial.timeline.read(now, event);
        }
    }
}

impl TrialReader {
    pub(super) fn new(program: &str, has_fields: bool) -> TrialReader {
        let mut reader = TrialReader::default();
        reader.trial.timeline = Timeline::new(program, String::new(), 1);
        reader.calls.has_fields = has_fields;
        reader
    }

    pub(super) fn finish(self) -> Trial {
        let TrialReader { mut trial, mut calls, began, ended, .. } = self;
        let now = ended.must("the trace has the end of the test");
        trial.timeline.finish(now);
        for silence in trial
            .timeline
            .actions()
            .iter()
            .filter(|one| matches!(one.typed, Action::HoldResponse(_)))
        {
            calls.give_up(silence.at, now);
        }
        let (length, is_too_long) =
            (now.saturating_sub(began.unwrap_or_default()), calls.is_full() || trial.is_too_long);
        let Calls { mut calls, written, leased, .. } = calls;
        for call in calls.iter().filter(|call| call.is_removal() && !call.has_failed_comparison) {
            if call.ranges.iter().all(|(_, end)| end.is_empty()) && written.has_key(&call.key) {
                trial.deleted.add(&call.key, b"", false);
            }
        }
        calls.sort_by_key(|call| call.sent);
        Trial { length, calls, is_too_long, written, leased, ..trial }
    }
}

pub(super) async fn run<T: Test>(
    set_up: &impl AsyncFn(&Arc<Cluster>) -> Result<T, Error>,
    Settings { builder, schedule, advances, has_fields, limit }: Settings<'_>,
) -> Result<Trial, Error> {
    let cluster = Arc::new(builder.clone().start().await?);
    if advances {
        cluster.advance_revision().await?;
    }
    let recording = cluster.journal.record(TrialReader::new(cluster.program(), has_fields));
    let mut test = set_up(&cluster).await?;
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
    let ((), code) = tokio::join!(faults, test.run(limit).inspect(|_| drop(over)));
    let code = code?;
    cluster.journal.ended(code, String::new());
    let stored = async {
        cluster.quiet().await.ok()?;
        if code == Some(0) { data(&cluster).await } else { None }
    };
    if let Ok(Some(entries)) = tokio::time::timeout(DATA_TIME_MAX, stored).await {
        cluster.journal.write(&Event::Stored(entries));
    }
    test.clean_up().await;
    let failure = cluster.failure();
    // Its end takes time, in which other runs must go on.
    let _ = task::spawn_blocking(move || drop(cluster)).await;
    failure.map_or(Ok(()), Err)?;
    let reader = std::mem::take(&mut *recording.reader());
    Ok(reader.finish())
}

/// The keys without leases.
async fn data(cluster: &Cluster) -> Option<Vec<Entry>> {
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
            entries.extend((lease == 0).then_some(Entry { key, value }));
        }
        if !page.more {
            return Some(entries);
        }
    }
    None
}
