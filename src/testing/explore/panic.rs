//! Tells a failed assertion of a test in Rust from a panic that only passes an error on.
//!
//! Both have the same type, and the library installs no panic hook. So the fixed forms of the standard library's
//! messages decide. A message that `Result::expect` could have written counts as an error, because a test may fail
//! with the error of its client.

use std::any::Any;

use kvorum_member::error::Error;

use crate::trace::{Exception, Raised};

/// The longest message in a report's summary. The output has the rest.
const MESSAGE_CHARS_MAX: usize = 300;

/// How `assert!` without a message, `assert_eq!`, `assert_ne!` and `unwrap_err` begin their messages.
const ASSERTIONS: [&str; 3] =
    ["assertion failed: ", "assertion `left ", "called `Result::unwrap_err()`"];
const UNWRAPPED_ERROR: &str = "called `Result::unwrap()`";
/// How values begin that are no errors.
const CONTAINERS: [&str; 4] = ["[", "{", "Some(", "Ok("];
const CONSTANTS: [&str; 3] = ["None", "true", "false"];
/// The error of a task that has panicked. It quotes the message of that panic.
const PANIC_OF_TASK: &str = "JoinError::Panic(";

/// The errors that faults cause in kvorum's client.
const CLIENT_ERRORS: [Error; 8] = [
    Error::Timeout,
    Error::DeadlineExceeded,
    Error::LeaderChanged,
    Error::NoLeader,
    Error::Stopped,
    Error::Compacted,
    Error::LeaseNotFound,
    Error::SessionLost,
];

/// The message of a panic. It is empty if the payload is no text.
pub(super) fn message(payload: &(dyn Any + Send)) -> &str {
    match payload.downcast_ref::<String>() {
        Some(formatted) => formatted,
        None => payload.downcast_ref::<&str>().copied().unwrap_or_default(),
    }
}

/// `None` if the panic may only pass an error on.
pub(super) fn failed_assertion(payload: &(dyn Any + Send)) -> Option<Exception> {
    let message = message(payload);
    if only_asserts_success(message) {
        return None;
    }
    // A literal cannot contain an error.
    if !payload.is::<&str>() && (message.is_empty() || may_report_error(message)) {
        return None;
    }
    let line = Vec::from_iter(message.split_whitespace()).join(" ");
    let line: String = line.chars().take(MESSAGE_CHARS_MAX).collect();
    Some(Exception { raised: Raised::Panic, text: format!("the panic \"{line}\"") })
}

/// `assert!(result.is_ok())`, and a comparison of a result with `Ok`, are other ways to unwrap it.
fn only_asserts_success(message: &str) -> bool {
    if let Some(condition) = message.strip_prefix("assertion failed: ") {
        let has_operator = ["&&", "||", "==", "!"].iter().any(|it| condition.contains(it));
        return condition.ends_with(".is_ok()") && !has_operator;
    }
    let has_client_error = CLIENT_ERRORS.iter().any(|it| message.contains(&format!("Err({it:?})")));
    message.starts_with("assertion `left == right`") && has_client_error && message.contains("Ok(")
}

fn may_report_error(message: &str) -> bool {
    let message = message_of_task(message).unwrap_or(message);
    if ASSERTIONS.iter().any(|form| message.starts_with(form)) {
        return false;
    }
    message.starts_with(UNWRAPPED_ERROR) || has_form_of_expect(message) || names_error(message)
}

/// The message of the panic that a `JoinError` quotes, with the few characters that follow it.
fn message_of_task(message: &str) -> Option<&str> {
    let (_, error) = message.rsplit_once(PANIC_OF_TASK)?;
    Some(error.split_once('"')?.1)
}

/// `expect` writes a colon and the error after its text.
fn has_form_of_expect(message: &str) -> bool {
    for rest in message.split(": ").skip(1) {
        // The colons of its fields belong to such a value.
        if CONTAINERS.iter().any(|start| rest.starts_with(start)) {
            return false;
        }
        let is_number = rest.starts_with(|first: char| first.is_ascii_digit() || first == '-');
        if !is_number && !CONSTANTS.iter().any(|constant| rest.starts_with(constant)) {
            return true;
        }
    }
    false
}

fn names_error(message: &str) -> bool {
    CLIENT_ERRORS.iter().any(|error| {
        message.contains(&error.to_string()) || message.contains(&format!("{error:?}"))
    })
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::panic::catch_unwind;

    use super::*;

    fn is_assertion(test: fn()) -> bool {
        failed_assertion(&*catch_unwind(test).unwrap_err()).is_some()
    }

    fn failure<E>(error: E) -> Result<(), E> {
        black_box(Err(error))
    }

    fn in_task(test: fn()) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(runtime.spawn(async move { test() })).unwrap();
    }

    #[test]
    fn each_form_of_an_assertion_is_recognized() {
        let tests: [fn(); 12] = [
            || assert!(black_box(false)),
            || assert!(black_box(false), "order: lost"),
            || assert!(black_box(false), "there are {} orders", black_box(2)),
            || assert!(black_box(false), "orders: {:?}", black_box([1, 2])),
            || assert!(black_box(false), "the order: {:?}", black_box(Some("id: lost"))),
            || assert!(black_box(false), "stored: {:?}, paid: {}", None::<u8>, black_box(true)),
            || assert_eq!(black_box(1), 2, "the order: {}", black_box("book")),
            || assert!(black_box(true) && failure(1).is_ok()),
            || assert_ne!(black_box(1), 1),
            || black_box(None::<()>).expect("the order exists"),
            || black_box(Ok::<(), ()>(())).unwrap_err(),
            || in_task(|| assert_eq!(black_box(1), 2)),
        ];
        for (index, test) in tests.into_iter().enumerate() {
            assert!(is_assertion(test), "{index}");
        }
    }

    #[test]
    fn no_way_to_pass_an_error_on_is_an_assertion() {
        let tests: [fn(); 11] = [
            || failure(Error::Timeout).unwrap(),
            || assert!(failure(Error::Timeout).is_ok()),
            || assert_eq!(failure(Error::Timeout), Ok(())),
            || failure(14).unwrap(),
            || failure(Error::Timeout).expect("the put"),
            || failure(std::io::Error::other("no store")).expect("the put"),
            || failure(format_args!("the store is unavailable")).expect("the checkout"),
            || panic!("{}", Error::DeadlineExceeded),
            || panic!("the put failed with {:?}", Error::LeaderChanged),
            || std::panic::panic_any(Error::Timeout),
            || in_task(|| failure(Error::Timeout).unwrap()),
        ];
        for (index, test) in tests.into_iter().enumerate() {
            assert!(!is_assertion(test), "{index}");
        }
    }
}
