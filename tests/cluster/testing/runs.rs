//! Runs of schedules: when their actions happen, and when they end.

use std::time::Duration;

use kvorum::testing::{Cluster, Schedule, Timeline};

async fn run(members: usize, schedule: &str) -> Timeline {
    let cluster = Cluster::start(members).await.unwrap();
    let schedule: Schedule = schedule.parse().unwrap();
    cluster.run(&schedule).await.unwrap()
}

/// The restart is slow only if a write of the run waits for the disk when the member stops. So each schedule
/// runs until that has happened.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_follows_the_end_of_the_one_before() {
    for schedule in [
        "at 100ms: delay-disk m1 700ms; then: restart m1; after 400ms: heal",
        "at 100ms: delay-disk m1 700ms, then restart m1, after 400ms heal",
        "at 0s: delay-disk m1 700ms; every 100ms for 100ms: restart m1, after 400ms heal",
    ] {
        for attempt in 1.. {
            let timeline = run(1, schedule).await;
            let [_, restart, heal] = timeline.actions() else { panic!("{timeline}") };
            assert!(restart.error.is_none(), "{timeline}");
            let pause = heal.at.saturating_sub(restart.at + restart.took);
            assert!(pause >= Duration::from_millis(400), "{schedule}: {pause:?}");
            if restart.took > Duration::from_millis(300) {
                break;
            }
            assert!(attempt < 20, "no restart was slow: {timeline}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_ends_although_requests_hang() {
    let end = Duration::from_millis(1500);
    for (schedule, longest) in [
        // No majority runs, so nothing can get better.
        ("at 100ms: kill all; end at 1500ms", Duration::from_secs(4)),
        ("at 100ms: delay-disk all 1h; end at 1500ms", Duration::from_secs(9)),
    ] {
        let length = run(3, schedule).await.length();
        assert!(length >= end && length < longest, "{schedule}: {length:?}");
    }
}
