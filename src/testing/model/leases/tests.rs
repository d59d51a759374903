//! The states of a lease, and of its keys after its end.

use crate::model::tests::{assessed, wait};

#[test]
fn only_the_keys_of_a_renewed_lease_must_come_back() {
    let registered = "grant 1 7 60, register 1 7, renew 1 7, kill 1, list 2";
    let long = wait(15);
    for (steps, expected) in [
        (registered.to_owned(), "(Renewal)"),
        (format!("{registered}, renew 2 7"), ""),
        (format!("{registered}, expire 1 7"), "KeyMissing"),
        (format!("{registered}, {long}expire 1 7"), "LeaseLost KeyMissing"),
        (format!("{registered}, expire 1 7, grant 2 8 60"), "KeyMissing?"),
        (format!("{registered}, expire 1 7, grant 2 8 60, register 2 8"), "(Renewal)"),
        (format!("{registered}, expire 1 7, grant 2 8 60, register 2 8, renew 2 8"), ""),
        (format!("{registered}, expire 1 7, b: register 2 8"), ""),
        (format!("{registered}, revoke 2 7"), "(Key)"),
        (format!("{registered}, renew 2 7, expire 2 7"), "(Key)"),
        ("grant 1 7 60, register 1 7, kill 1, list 2, expire 1 7".to_owned(), ""),
    ] {
        assert_eq!(assessed(&steps), expected, "{}", steps.replace("wait, ", ""));
    }
}
