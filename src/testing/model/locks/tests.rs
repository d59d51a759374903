//! What a holder must do after its lock has expired.

use crate::model::tests::{assessed, wait};

#[test]
fn a_former_holder_must_stop_its_work() {
    let deposed = "grant 1 7 5, lock 1 7, work 1, kill 1, expire 1 7, b: grant 2 8 5, b: lock 2 8";
    let (overlap, quiet) = (wait(2), wait(20));
    for (steps, expected) in [
        (format!("{deposed}, put 2"), "(StepDown)"),
        (format!("{deposed}, put 2, {quiet}wait"), ""),
        (format!("{deposed}, work 2, {quiet}wait"), "WroteWithoutLock"),
        (format!("{deposed}, work 2, {overlap}work 2"), "WroteWithoutLock TwoHolders (StepDown)"),
        (format!("{deposed}, fenced 2, {quiet}wait"), ""),
        (format!("{deposed}, fenced 2, {quiet}fenced 2"), "(EndOfWork)"),
        (
            format!("grant 1 7 5, lock 1 7, work 1, kill 1, expire 1 7, put 2, {quiet}fenced 2"),
            "(EndOfWork)",
        ),
        // Each instance sends the write, and the comparison decides.
        (format!("b: fenced 2, {deposed}, fenced 2, {quiet}fenced 2"), ""),
        ("grant 1 7 5, lock 1 7, kill 1, expire 1 7, put 2".to_owned(), "(StepDown)"),
        ("grant 1 7 5, lock 1 7, kill 1, expire 1 7, put 2, grant 2 9 5".to_owned(), ""),
    ] {
        assert_eq!(assessed(&steps), expected, "{}", steps.replace("wait, ", ""));
    }
}

#[test]
fn the_names_of_clients_do_not_decide_who_has_held_a_lock() {
    for next in ["a", "z"] {
        let steps = format!(
            "grant 1 7 5, queue 1 7, work 1, kill 1, {next}: grant 2 8 5, {next}: queue 2 8, expire 1 7, put 2, {next}: put 2"
        );
        assert_eq!(assessed(&steps), "(StepDown)", "{next}");
    }
}
