//! The states of a watched range.

use crate::testing::model::tests::{assessed, wait};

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
