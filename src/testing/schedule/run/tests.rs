use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::wait::until;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn the_requests_of_long_runs_fit_into_a_timeline() {
    assert_eq!(interval_of(Duration::from_secs(60), 6), INTERVAL);
    let day = Duration::from_secs(24 * 3600);
    let requests = 14 * (day.as_nanos() / interval_of(day, 14).as_nanos());
    assert!(requests <= MAX_REQUESTS as u128 && requests > MAX_REQUESTS as u128 / 4, "{requests}");
}

/// The leader is killed and restarted, while the program sends requests too.
#[tokio::test(flavor = "multi_thread")]
async fn the_timeline_shows_what_a_leader_failure_does() {
    let cluster = Cluster::start(3).await.unwrap();
    // A put of the test triggers the restart, so that a slow election cannot come too late.
    let schedule = "at 500ms: kill leader; at the 1st put below restart: restart all";
    let schedule = schedule.parse().unwrap();
    let count = AtomicUsize::new(0);
    let own = || async {
        let number = count.fetch_add(1, Ordering::Relaxed);
        if number == 3 { Err("sold out") } else { Ok(()) }
    };
    // The run sends the program's request and its own ones in the same round.
    let some_rounds = async || {
        let enough = count.load(Ordering::Relaxed) + 5;
        until(WAIT_TIMEOUT, || (count.load(Ordering::Relaxed) >= enough).then_some(()))
            .await
            .unwrap();
    };
    let trigger_restart = async {
        let down = || cluster.members().iter().position(|member| member.state == State::Down);
        let killed = until(WAIT_TIMEOUT, down).await.unwrap();
        let client = cluster.connect(cluster.wait_for_leader_other_than(killed).await.unwrap());
        client.put("elected", "").await.unwrap();
        some_rounds().await;
        tokio::time::sleep(ms(900)).await;
        some_rounds().await;
        client.put("restart", "").await.unwrap();
    };
    let run = cluster.run(&schedule).requests("orders", own).into_future();
    let (timeline, ()) = tokio::join!(run, trigger_restart);
    let timeline = timeline.unwrap();

    let actions = timeline.actions();
    assert_eq!(actions.len(), 2, "{timeline}");
    assert_eq!((&*actions[0].action, &actions[0].error), ("kill leader", &None));
    assert_eq!((&*actions[1].action, &actions[1].error), ("restart all", &None));
    // The killed member was unavailable until its restart, and the others elected a leader.
    let killed = actions[0].member.clone().unwrap();
    let errors = timeline.disturbances();
    for kind in [WRITES, READS] {
        let failed = errors
            .iter()
            .filter(|one| one.requests == kind && one.member.as_ref() == Some(&killed));
        let (from, to) = failed
            .fold((Duration::MAX, ms(0)), |(from, to), one| (one.from.min(from), one.to.max(to)));
        assert!(to.saturating_sub(from) >= ms(900), "{errors:?}");
    }
    for unavailable in timeline.unavailable(0).iter().take(2) {
        // On a busy machine, its outage begins before the action, and does not belong to it.
        let of_killed = unavailable.members.iter().find(|(member, _)| *member == killed);
        assert!(of_killed.is_none_or(|(_, time)| unavailable.cluster < *time), "{unavailable:?}");
    }
    let leader = timeline.leader_after(0).unwrap_or_else(|| panic!("no new leader: {timeline}"));
    assert_ne!(leader.member, killed);
    // The program's own requests are in the report.
    assert!(timeline.kinds().any(|kind| kind == "orders"));
    assert!(errors.iter().any(|one| one.error.as_deref() == Some("sold out")), "{errors:?}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_can_end_early() {
    let cluster = Cluster::start(1).await.unwrap();
    let schedule = "at 1h: kill m1".parse().unwrap();
    let timeline = cluster.run(&schedule).until(tokio::time::sleep(ms(50))).await.unwrap();
    assert!(timeline.actions().is_empty() && timeline.length() < Duration::from_secs(60));
    let unknown = "at 1s: kill m2".parse().unwrap();
    let error = cluster.run(&unknown).await.unwrap_err();
    assert!(error.to_string().contains("there is no m2"), "{error}");
    cluster.shutdown().await.unwrap();
}

/// For a moment, a leader that was cut off still takes itself for the leader.
#[tokio::test(flavor = "multi_thread")]
async fn the_timeline_names_no_other_member_than_the_one_that_was_meant() {
    let cluster = Cluster::start(3).await.unwrap();
    let schedule = "at 100ms: isolate leader, then kill leader".parse().unwrap();
    let timeline = cluster.run(&schedule).await.unwrap();
    let [isolate, kill] = timeline.actions() else { panic!("{timeline}") };
    let members = cluster.members();
    let killed = members.iter().find(|member| member.state == State::Down).unwrap();
    assert!(isolate.member.is_some() && isolate.member.as_ref() != Some(&killed.name));
    // It has no name in the timeline if the action had to wait for an election.
    assert!(kill.member.is_none() || kill.member.as_ref() == Some(&killed.name), "{timeline}");
}
