//! One run of the test on a new cluster, and what it leaves.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use kvorum_member::error::Error as Refusal;
use kvorum_member::invariant::Must as _;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::RangeRequest;
use kvorum_member::pb::mvccpb::KeyValue;
use prost::Message as _;
use tokio::sync::oneshot;

use super::plan::Plan;
use crate::actions::Action;
use crate::cluster::Cluster;
use crate::cluster::builder::Builder;
use crate::comparison::calls::Calls;
use crate::comparison::facts::{FIELDS_MAX, Facts};
use crate::comparison::fault::PlannedFault;
use crate::comparison::test_run::{ClientBug, FaultSite, TestRun};
use crate::error::Error;
use crate::schedule::Schedule;
use crate::timeline::clients::Held;
use crate::timeline::{Finding, Timeline};
use crate::trace::{Entry, Event, Reader};

/// Time for the cluster to recover after the test, and to list its keys.
const DATA_TIME_MAX: Duration = Duration::from_secs(30);
/// The keys in one response, and the most responses.
const PAGE_KEYS: i64 = 500;
const PAGES_MAX: usize = 1000;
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

/// A run that has ended, with all that has happened on its cluster.
#[derive(Default)]
pub(super) struct Trial {
    pub(super) run: TestRun,
    pub(super) timeline: Timeline,
}

impl Trial {
    /// `None` if the fault has affected nothing.
    pub(super) fn fault_site(&self, plan: &Plan) -> Option<FaultSite<'_>> {
        let fault_time = self.timeline.actions().iter().find(|action| action.is_scheduled)?.at;
        if self.timeline.failed_step().is_some() || !self.has_had_effect(plan.fault, fault_time) {
            return None;
        }
        let lets_request_fail =
            !plan.fault.is_of_watch() && plan.fault != PlannedFault::ExpireLease;
        let position = self.run.calls.iter().position(|call| {
            let has_failed =
                call.has_error(&[Refusal::Timeout, Refusal::LeaderChanged]) || call.has_given_up();
            (call.sent..=call.ended).contains(&fault_time)
                && plan.point.requests.concerns(&call.client, &call.ranges)
                && (has_failed || !lets_request_fail)
        })?;
        let (call, later) = self.run.calls.get(position..)?.split_first()?;
        Some(FaultSite { call, later })
    }

    /// The fault of a watch or a lease can come when the test no longer has one.
    fn has_had_effect(&self, fault: PlannedFault, fault_time: Duration) -> bool {
        match fault {
            PlannedFault::CancelWatch => self.timeline.has_met_clients(),
            PlannedFault::Compact => {
                let mut watches = self.run.calls.iter().filter(|call| call.is_watch());
                watches.any(|watch| watch.has_error(&[Refusal::Compacted]))
            }
            PlannedFault::ExpireLease => {
                let mut spans = self.timeline.clients().iter().flat_map(|client| &client.spans);
                spans.any(|span| {
                    span.kind == Held::Session && span.lost.is_some() && span.to > Some(fault_time)
                })
            }
            _ => true,
        }
    }
}

/// Reads the trace of a run. The requests of its set-up and of its clean-up do not count.
#[derive(Default)]
pub(super) struct TrialReader {
    run: TestRun,
    timeline: Timeline,
    calls: Calls,
    had_fault: bool,
    began: Option<Duration>,
    ended: Option<Duration>,
}

impl Reader for TrialReader {
    fn read(&mut self, now: Duration, event: &Event) {
        let run = &mut self.run;
        match event {
            Event::Output(text) => run.output.add(text, false),
            Event::Answer(text) => run.output.add(text, true),
            Event::CheckFailed(output) => run.failed_check = Some(output.clone()),
            Event::Stored(entries) => {
                let data = run.data.insert(Facts::default());
                for one in entries {
                    run.is_too_long |= self.calls.has_fields && data.len() > 2 * FIELDS_MAX;
                    if !run.is_too_long {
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
                run.output.note_fault();
            }
            Event::TestEnded(exception) => {
                run.has_framework = true;
                run.exception = exception.clone();
            }
            Event::Ended { code, .. } => {
                self.ended = Some(now);
                run.code = *code;
            }
            Event::Expired(lease) if self.had_fault && self.calls.used_leases.contains(lease) => {
                run.expiry.get_or_insert(now);
            }
            Event::Client { name, seen, .. } => self.calls.record(name, now, seen),
            _ => {}
        }
        if self.ended.is_none() {
            self.timeline.read(now, event);
        }
    }
}

impl TrialReader {
    pub(super) fn new(program: &str, has_fields: bool) -> TrialReader {
        let timeline = Timeline::new(program, String::new(), 1);
        let mut reader = TrialReader { timeline, ..TrialReader::default() };
        reader.calls.has_fields = has_fields;
        reader
    }

    pub(super) fn finish(self) -> Trial {
        let TrialReader { mut run, mut timeline, mut calls, began, ended, .. } = self;
        let now = ended.must("the trace has the end of the test");
        timeline.finish(now);
        for action in timeline.actions() {
            if matches!(action.typed, Action::HoldResponse(_)) {
                calls.give_up(action.at, now);
            }
        }
        run.length = now.saturating_sub(began.unwrap_or_default());
        run.is_too_long |= calls.is_full();
        run.refused_user = timeline.refused_user();
        run.client_bugs = timeline.findings().into_iter().map(client_bug).collect();
        let Calls { mut calls, written, leased, .. } = calls;
        for call in calls.iter().filter(|call| call.is_removal() && !call.has_failed_comparison) {
            if call.ranges.iter().all(|(_, end)| end.is_empty()) && written.has_key(&call.key) {
                run.deleted.add(&call.key, b"", false);
            }
        }
        calls.sort_by_key(|call| call.sent);
        Trial { run: TestRun { calls, written, leased, ..run }, timeline }
    }
}

fn client_bug(finding: &Finding) -> ClientBug {
    ClientBug {
        symptom: finding.symptom.clone(),
        key: finding.key.trim_matches('"').to_owned(),
        text: format!("The client {}. {}.", finding.text, finding.fix),
    }
}

pub(super) async fn run<T: Test>(
    set_up: &impl AsyncFn(&Arc<Cluster>) -> Result<T, Error>,
    Settings { builder, schedule, advances, has_fields, limit }: Settings<'_>,
) -> Result<Trial, Error> {
    let cluster = Arc::new(builder.clone().allow_faults_without_effect().start().await?);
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
            if lease == 0 {
                entries.push(Entry { key, value });
            }
        }
        if !page.more {
            return Some(entries);
        }
    }
    None
}
