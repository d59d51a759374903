//! Invariants: conditions that only a bug in kvorum can violate. They are checked in every build.
//!
//! State one with [`invariant!`], [`Must::must`] or [`violated`]. The text says what must hold, and has no
//! keys or values of users. A violation unwinds to the nearest [`catch`], whose caller stops the member
//! (`FatalCell::guard` for threads and tasks of the member, `StateLock::guard` for reads). The process continues.
//!
//! - Input from clients, peers and files gets an error, and must never reach an invariant. An entry that
//!   violates one would stop every member, at every start.
//! - A `Drop` must not reach an invariant, because a panic in it during the unwinding aborts the process.

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::panic::{self, AssertUnwindSafe, Location};
use std::task::Poll;

/// The message of a violation begins with this.
const PREFIX: &str = "an invariant is violated";

thread_local! {
    /// Whether this thread is inside [`catch`].
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Stops the member unless the condition holds. The text is formatted only then.
macro_rules! invariant {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            $crate::invariant::violated(format_args!($($text)+))
        }
    };
}
pub(crate) use invariant;

/// Stops the member, because `must_hold` does not hold.
#[cold]
#[inline(never)]
#[track_caller]
#[expect(clippy::panic, reason = "without `catch`, only the panic hook prints the message")]
pub fn violated(must_hold: impl fmt::Display) -> ! {
    let at = Location::caller();
    let message = format!(
        "{PREFIX} at {}:{}: {must_hold}. This is a bug in kvorum: please report it with this message, \
         and restart the member",
        at.file(),
        at.line()
    );
    if IS_CAUGHT.get() {
        // This does not call the panic hook, with which a program that embeds kvorum may exit.
        panic::resume_unwind(Box::new(message));
    }
    panic!("{message}")
}

/// A value that only a bug can remove.
pub trait Must<T> {
    /// Returns the value. Without one, stops the member.
    fn must(self, must_hold: &str) -> T;
}

impl<T> Must<T> for Option<T> {
    #[inline]
    #[track_caller]
    fn must(self, must_hold: &str) -> T {
        let Some(value) = self else { violated(must_hold) };
        value
    }
}

impl<T, E: fmt::Display> Must<T> for Result<T, E> {
    #[inline]
    #[track_caller]
    fn must(self, must_hold: &str) -> T {
        match self {
            Ok(value) => value,
            Err(error) => violated(format_args!("{must_hold} ({error})")),
        }
    }
}

/// Why [`catch`] has ended its work.
#[derive(Debug, thiserror::Error)]
pub enum Violation {
    /// The message.
    #[error("{0}")]
    Here(String),
    /// See [`abandon`].
    #[error("the member has stopped in the middle of a change")]
    Elsewhere,
}

/// Ends work that needs data which another thread has left half changed. That thread reports the cause.
#[cold]
pub(crate) fn abandon() -> ! {
    panic::resume_unwind(Box::new(Violation::Elsewhere))
}

/// Runs `work` until it ends or violates an invariant. Other panics continue.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Violation> {
    panic::catch_unwind(AssertUnwindSafe(|| without_hook(work))).map_err(violation)
}

/// Runs `work` for a caller on another thread, which continues its panic inside a [`catch`].
pub(crate) fn without_hook<T>(work: impl FnOnce() -> T) -> T {
    let was_caught = IS_CAUGHT.replace(true);
    let ended = panic::catch_unwind(AssertUnwindSafe(work));
    IS_CAUGHT.set(was_caught);
    ended.unwrap_or_else(|panic| panic::resume_unwind(panic))
}

/// Like [`catch`], for a future.
pub fn catch_future<F: Future>(work: F) -> impl Future<Output = Result<F::Output, Violation>> {
    // Otherwise the future of a start is too large for the stack of a test.
    let mut work = Box::pin(work);
    poll_fn(move |context| match catch(|| work.as_mut().poll(context)) {
        Ok(polled) => polled.map(Ok),
        Err(violation) => Poll::Ready(Err(violation)),
    })
}

fn violation(panic: Box<dyn Any + Send>) -> Violation {
    match panic.downcast_ref::<String>() {
        Some(message) if message.starts_with(PREFIX) => Violation::Here(message.clone()),
        _ if panic.is::<Violation>() => Violation::Elsewhere,
        _ => panic::resume_unwind(panic),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_names_the_invariant_its_place_and_the_next_step() {
        let line = line!();
        let violations = [
            catch(|| invariant!(line == 0, "{} is positive", 7)),
            catch(|| None.must("7 is positive")),
            catch(|| Err("no").must("7 is positive")),
        ];
        for (violation, line) in violations.into_iter().zip(line + 2..) {
            let message = violation.unwrap_err().to_string();
            assert!(message.contains(&format!("invariant.rs:{line}: 7 is positive")), "{message}");
            assert!(message.ends_with("restart the member"), "{message}");
        }
    }

    #[test]
    fn only_a_violation_that_nobody_catches_calls_the_panic_hook() {
        thread_local!(static CALLS: Cell<u32> = const { Cell::new(0) });
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            CALLS.set(CALLS.get() + 1);
            before(info);
        }));
        assert!(catch(|| violated("caught")).is_err());
        assert_eq!(CALLS.get(), 0);
        assert!(panic::catch_unwind(|| violated("not caught")).is_err());
        assert_eq!(CALLS.get(), 1);
    }

    #[test]
    fn other_panics_are_not_caught() {
        assert!(panic::catch_unwind(|| catch(|| panic!("{} on purpose", line!()))).is_err());
        assert!(matches!(catch(|| abandon()), Err(Violation::Elsewhere)));
    }
}
