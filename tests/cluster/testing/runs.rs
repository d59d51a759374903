//! Runs of schedules: when their actions happen, and when they end.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kvorum::Error;
use kvorum::testing::{Cluster, Schedule, State};
use tokio::time::{sleep, timeout};

use super::SILENCE;
use super::wait::soon;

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

/// Nothing can get better, so the run does not wait 5 seconds for a recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_ends_with_its_schedule_if_no_majority_runs() {
    let is_down = |cluster: &Cluster| cluster.members().iter().all(|one| one.state == State::Down);
    let active = active_time("at 100ms: kill all; end at 1500ms", is_down).await;
    assert!(active < Duration::from_secs(4), "{active:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_ends_although_requests_hang() {
    let active = active_time("at 100ms: delay-disk all 1h; end at 1500ms", |_| true).await;
    assert!(active < Duration::from_secs(9), "{active:?}");
}

/// Runs a schedule that ends at 1500 ms. Returns for how long the run has sent requests while `counts` was true.
///
/// This counts the intervals between requests, and reads no clock. A run does not make up the requests that it has
/// missed, so a stall of the machine adds nothing.
async fn active_time(text: &str, counts: fn(&Cluster) -> bool) -> Duration {
    const INTERVAL: Duration = Duration::from_millis(50);
    let cluster = Cluster::start(3).await.unwrap();
    let schedule: Schedule = text.parse().unwrap();
    let intervals = AtomicU32::new(0);
    let count = || async {
        if counts(&cluster) {
            intervals.fetch_add(1, Ordering::Relaxed);
        }
        Ok::<(), Error>(())
    };
    let run = cluster.run(&schedule).every(INTERVAL).requests("count", count);
    let length = soon("the end of the run", run.into_future()).await.unwrap().length();
    assert!(length >= Duration::from_millis(1500), "{text}: {length:?}");
    INTERVAL * intervals.into_inner()
}
