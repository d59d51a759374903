//! Lets a unit test fail the operations that its own thread does on real files. In other builds,
//! [`reach`] does nothing.

use std::io;

/// A kind of operation on a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Open,
    Write,
    Sync,
    Remove,
}

/// Returns the error with which an operation fails, if any.
#[cfg(test)]
pub(crate) type Plan = Box<dyn FnMut(Operation) -> Option<io::ErrorKind>>;

#[cfg(test)]
thread_local! {
    pub(crate) static PLAN: std::cell::RefCell<Option<Plan>> = const { std::cell::RefCell::new(None) };
}

/// Called before an operation. Fails in its place if a test has planned that.
#[cfg(test)]
pub(super) fn reach(operation: Operation) -> io::Result<()> {
    let kind = PLAN.with_borrow_mut(|plan| plan.as_mut()?(operation));
    kind.map_or(Ok(()), |kind| Err(io::Error::new(kind, "fault injected by a test")))
}

#[cfg(not(test))]
pub(super) fn reach(_operation: Operation) -> io::Result<()> {
    Ok(())
}
