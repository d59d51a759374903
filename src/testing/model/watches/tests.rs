//! The states of a watched range.

use crate::model::tests::{assessed, wait};

#[test]
fn each_state_has_its_problem_or_lacks_its_evidence() {
    let broken = "watch 1 1, kill 1, closed 1 1";
    let pause = wait(2);
    for (steps, expected) in [
        ("watch 2 1, pause 1".to_owned(), ""),
        ("watch 1 1, watch 2 2, pause 1".to_owned(), ""),
        ("watch 1 1, pause 1".to_owned(), "WatchOnLostMember (Answer)"),
        ("watch 1 1, pause 1, watch 2 2".to_owned(), ""),
        ("watch 1 1, pause 1, cancel 1 1".to_owned(), "WatchDropped? (Answer)"),
        ("watch 2 1, pause 1, cancel 2 1, list 2".to_owned(), ""),
        (broken.to_owned(), "WatchEnded? (Answer)"),
        (format!("{broken}, change 2"), "WatchEnded"),
        (format!("{broken}, list 2"), "WatchDropped?"),
        (format!("{broken}, list 2, {pause}list 2"), ""),
        (format!("{broken}, change 2, watch 2 2 1"), ""),
        (format!("{broken}, change 2, watch 2 2 9"), "WatchGap"),
        (format!("{broken}, change 2, watch 2 2 9, list 2"), ""),
        (format!("{broken}, watch-present 2 2"), "WatchGap?"),
        (format!("list 2, {broken}, watch-present 2 2"), "WatchGap?"),
    ] {
        assert_eq!(assessed(&steps), expected, "{}", steps.replace("wait, ", ""));
    }
}

#[test]
fn a_client_that_keeps_timing_out_on_held_events_must_not_skip_them() {
    let stalled = |id| format!("watch 1 {id} 1, {}time-out 1 {id}", wait(2));
    let (first, second) = (stalled(1), stalled(2));
    for (steps, expected) in [
        (format!("{first}, {second}, watch 1 3 9"), "WatchGap"),
        (format!("{first}, {second}, watch-present 1 3"), "WatchGap"),
        (format!("{first}, {second}, watch 1 3 1"), ""),
        (format!("{first}, {second}, list 1, watch 1 3 9"), ""),
        (format!("{first}, {second}, watch 1 3 9, list 1"), ""),
        // The member can see the next read before the end of the stream.
        (format!("{first}, watch 1 2 1, {}list 1, time-out 1 2, watch 1 3 9", wait(2)), ""),
        // These can be the watches of different tests.
        (format!("{first}, watch 1 2 9"), ""),
        (format!("{first}, watch 1 2 1, time-out 1 2, watch 1 3 9"), ""),
    ] {
        assert_eq!(
            assessed(&format!("list 1, hold, {steps}")),
            expected,
            "{}",
            steps.replace("wait, ", "")
        );
    }
    // A health check never reads the keys, and waits only for its own next write.
    assert_eq!(assessed(&format!("hold, {first}, {second}, watch 1 3 9")), "");
}

#[test]
fn a_waiter_may_close_its_watch_only_when_the_key_before_its_own_is_gone() {
    let waiting =
        "a: grant 2 7 60, a: queue 2 7, grant 2 8 60, queue 2 8, watch 2 1 of lock/7, pause 1";
    let close = "cancel 2 1 of lock/7";
    let behind_holder = format!("b: grant 2 6 60, b: queue 2 6, {waiting}");
    for (steps, is_dropped) in [
        (format!("{waiting}, expire 2 7, list 2 of lock/8, {close}"), false),
        (format!("{waiting}, a: revoke 2 7, {close}"), false),
        // The cluster records an expiry a moment after its event.
        (format!("{waiting}, {close}, expire 2 7"), false),
        (format!("{waiting}, {close}"), true),
        // Another client has the lock, so this one must go on watching.
        (format!("{behind_holder}, expire 2 7, {close}"), true),
        (format!("{behind_holder}, expire 2 7, watch 2 2 of lock/6, {close}"), false),
        (format!("{waiting}, {close}, {}expire 2 7", wait(2)), true),
    ] {
        let found = assessed(&steps);
        assert_eq!(found.contains("WatchDropped"), is_dropped, "{steps}: {found}");
    }
}

#[test]
fn the_holder_of_a_lock_may_not_close_a_watch_outside_its_queue() {
    let found = assessed(
        "grant 2 8 60, queue 2 8 of app/v1/lock, watch 2 1 of app/v1/config, pause 1, \
         watch 2 2 of app/v1/jobs, cancel 2 1 of app/v1/config",
    );
    assert!(found.contains("WatchDropped"), "{found}");
}
