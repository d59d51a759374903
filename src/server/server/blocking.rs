//! Runs the blocking steps of a start.

use kvorum_member::invariant;
use kvorum_member::os::task;
use kvorum_member::runtime::fatal::Fatal;

/// Runs a disk operation or a long computation on a thread that may block. On a thread of the runtime it
/// would delay other tasks, for example those of other members in this process.
pub(super) async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, Fatal> {
    let ended = task::spawn_blocking(|| invariant::catch(work)).await;
    Ok(ended.map_err(|error| Fatal::new(error.to_string()))??)
}
