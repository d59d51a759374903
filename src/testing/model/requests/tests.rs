//! The requests that a lost member has got.

use crate::model::tests::{assessed, wait};

#[test]
fn a_request_must_be_repeated_or_its_member_avoided() {
    let (long, avoids) = (wait(8), "put 2 *, ".repeat(20));
    let keeps_losing = "lose 1 *, put 2 *, ".repeat(20);
    for (steps, expected) in [
        ("pause 1, lose 1 5, list 2".to_owned(), "(Retry)"),
        ("pause 1, lose 1 5, put 2 5".to_owned(), ""),
        (format!("pause 1, lose 1 5, {long}list 2"), ""),
        (format!("pause 1, {keeps_losing}list 2"), "Requests"),
        (format!("pause 1, {keeps_losing}{avoids}list 2"), ""),
        (format!("pause 1, hang 1 5, {long}list 2"), "Requests (Retry)"),
        (format!("pause 1, hang 1 5, {long}put 2 5"), ""),
        ("pause 1, storm, storm".to_owned(), "Storm"),
    ] {
        assert_eq!(assessed(&steps), expected, "{}", steps.replace("wait, ", ""));
    }
}
