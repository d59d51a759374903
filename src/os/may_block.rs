//! Reads from disk in async tasks.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work`, which may wait for the disk. If this is a task of a runtime with several threads, the
/// other tasks of this thread continue on another one.
pub(crate) fn may_block<T>(work: impl FnOnce() -> T) -> T {
    let is_shared = Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_shared { tokio::task::block_in_place(work) } else { work() }
}
