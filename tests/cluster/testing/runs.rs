//! Runs of schedules: when their actions happen, and when they end.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvorum::Error;
use kvorum::testing::{Cluster, Schedule};
use tokio::time::{sleep, timeout};

use super::SILENCE;
use super::wait::soon;

/// The end of the schedules that [`check_end`] runs.
const SCHEDULE_END: Duration = Duration::from_millis(1500);
/// For so long, a run goes on after its last action.
const SETTLE: Duration = Duration::from_secs(1);
/// For so long, a run waits for a cluster that is unavailable after the schedule.
const RECOVER: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_follows_the_end_of_the_one_before() {
    let schedules = [
        "at 100ms: delay-disk m1 1h; then: restart m1; after 400ms: heal",
        "at 100ms: delay-disk m1 1h, then restart m1, after 400ms heal",
        "at 0s: delay-disk m1 1h; every 100ms for 100ms: restart m1, after 400ms heal",
    ];
    soon("the runs", join_all(schedules.map(check_pause_after_slow_restart))).await;
}

async fn check_pause_after_slow_restart(text: &str) {
    let cluster = Cluster::start(1).await.unwrap();
    let client = cluster.client(0);
    let mut watcher = client.watch("other").await.unwrap();
    // The restart waits for the sync of this write.
    cluster.delay_disk(0, Duration::from_secs(3600)).await.unwrap();
    let mut put = Box::pin(client.put("key", "").into_future());
    assert!(timeout(SILENCE / 4, &mut put).await.is_err());
    let release_disk = async {
        assert_eq!(watcher.recv().await, Err(Error::Stopped), "the restart has begun");
        sleep(SILENCE).await;
        cluster.delay_disk(0, Duration::ZERO).await.unwrap();
    };
    let schedule: Schedule = text.parse().unwrap();
    let (timeline, ()) = tokio::join!(cluster.run(&schedule).into_future(), release_disk);

    let timeline = timeline.unwrap();
    let [_, restart, heal] = timeline.actions() else { panic!("{timeline}") };
    assert!(restart.error.is_none() && restart.took >= SILENCE, "{timeline}");
    let pause = heal.at.saturating_sub(restart.at + restart.took);
    assert!(pause >= Duration::from_millis(400), "{text}: {pause:?}");
}

/// Nothing can get better, so the run does not wait for a recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_ends_with_its_schedule_if_no_majority_runs() {
    check_end("at 100ms: kill all; end at 1500ms", Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_ends_although_requests_hang() {
    check_end("at 100ms: delay-disk all 1h; end at 1500ms", RECOVER).await;
}

/// Runs a schedule with one action, and checks that the run ends `extra` after the schedule.
///
/// A stall of the machine can delay the end, but the run sends no requests during a stall. So this limits the
/// requests after the expected end, and not the length of the run.
async fn check_end(text: &str, extra: Duration) {
    const INTERVAL: Duration = Duration::from_millis(50);
    /// A run that goes on for [`RECOVER`] sends a hundred.
    const LATE_REQUESTS_MAX: usize = 5;
    let cluster = Cluster::start(3).await.unwrap();
    let schedule: Schedule = text.parse().unwrap();
    let sent = Mutex::new(Vec::new());
    let note = || async {
        sent.lock().unwrap().push(Instant::now());
        Ok::<(), Error>(())
    };
    let run = cluster.run(&schedule).every(INTERVAL).requests("note", note);
    let timeline = soon("the end of the run", run.into_future()).await.unwrap();
    assert!(timeline.length() >= SCHEDULE_END + extra, "{timeline}");

    let [action] = timeline.actions() else { panic!("{timeline}") };
    let effect = action.at + action.took;
    let end = (effect.max(SCHEDULE_END) + extra).max(effect + SETTLE);
    let sent = sent.lock().unwrap();
    let first = *sent.first().expect("the run has sent no request");
    let late = sent.iter().filter(|at| **at > first + end).count();
    assert!(late <= LATE_REQUESTS_MAX, "{late} requests after {end:?}: {timeline}");
}
