//! Starts tokio tasks, with little code for each caller.
//!
//! tokio compiles about 200 functions for each type of future, and 100 for each blocking closure. Every
//! build checks and links them again. Boxed, all tasks with the same output share them.
//!
//! Each crate that awaits an `async fn` also compiles it again, with everything that it awaits. So large futures
//! that the program, tests or users reach are returned in a box, from a function that is neither `async` nor generic.

use std::any::Any;

use futures_util::future::{BoxFuture, Either};
use tokio::task::{JoinError, JoinHandle};

/// The argument for `spawn` of a `JoinSet` or a `Handle`.
pub fn boxed<T>(task: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    Box::pin(task)
}

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(boxed(task))
}

/// Like [`tokio::task::spawn_blocking`]: the work begins at once, and continues if the future is dropped. A thread
/// outside of a runtime may block, so it does the work itself.
#[expect(clippy::expect_used, reason = "the box has the result of `work`")]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let running = match tokio::runtime::Handle::try_current() {
        Ok(runtime) => Either::Left(runtime.spawn_blocking(work)),
        Err(_) => Either::Right(std::future::ready(Ok(work()))),
    };
    async { Ok(*running.await?.downcast().expect("the result has its type")) }
}
