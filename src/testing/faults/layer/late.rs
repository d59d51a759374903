//! Requests that reach their member late. Each has a task of its own, so it takes effect even if its client gives up.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use kvorum_member::os::task;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Passing;
use super::call::Call;
use super::points::Held;
use crate::trace::seen::overlap;

/// A write of `late-write` waits at most so long for another one.
const LATE_MAX: Duration = Duration::from_secs(5);

/// A write that waits for another one to its keys. The same request again does not count.
pub(super) struct Late {
    ranges: Vec<(Bytes, Bytes)>,
    checksum: u32,
    release: oneshot::Sender<Held>,
}

/// Sends a request after this time. `None` if the cluster has ended.
pub(super) async fn delay(passing: &Passing, request: Request, by: Duration) -> Option<Response> {
    send_after(passing, request, by, pending::<()>()).await.await.ok()
}

/// Sends a write after the next other one to its keys.
pub(super) async fn postpone(passing: &Passing, call: &Call, request: Request) {
    let (release, released) = oneshot::channel();
    let (ranges, checksum) = (call.described.ranges.clone(), call.described.checksum);
    passing.layer.late.lock().push(Late { ranges, checksum, release });
    drop(send_after(passing, request, LATE_MAX, released).await);
}

/// Applies the late writes that wait for this request, which has had its effect.
pub(super) async fn follow(passing: &Passing, Call { described, .. }: &Call) {
    let is_due = |late: &mut Late| {
        late.release.is_closed()
            || described.is_write
                && late.checksum != described.checksum
                && overlap(&late.ranges, &described.ranges)
    };
    let due: Vec<Late> = passing.layer.late.lock().extract_if(.., is_due).collect();
    for late in due {
        let (held, applied) = oneshot::channel();
        drop(late.release.send(held));
        let _ = applied.await;
    }
}

/// Sends a request after a time, an event or `quiet`. The result of the event is dropped after the response.
async fn send_after(
    passing: &Passing,
    mut request: Request,
    time: Duration,
    event: impl Future<Output: Send> + Send + 'static,
) -> JoinHandle<Response> {
    request.headers_mut().remove("grpc-timeout");
    let (passing, mut quiet) = (passing.clone(), passing.layer.quiets.subscribe());
    let delayed = Arc::clone(&passing.layer.delayed).read_owned().await;
    task::spawn(async move {
        let _delayed = delayed;
        let _event = tokio::select! {
            event = event => Some(event),
            _ = quiet.changed() => None,
            () = sleep(time) => None,
        };
        passing.send(request).await
    })
}
