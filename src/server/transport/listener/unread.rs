//! Reads the rest of an HTTP/2 request that was answered without its body.
//!
//! Otherwise the stream is reset after the response. RFC 9113 allows that, but some versions of curl
//! then report an error instead of the status.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use kvorum_member::os::task;
use tokio::runtime::Handle;

/// Limits for the rest of a request. Beyond them, the stream is reset.
pub(super) const UNREAD_FOR: Duration = Duration::from_secs(1);
/// Bytes of an answered request that are read and discarded. Beyond them, the stream is reset.
const UNREAD_BYTES_MAX: usize = 4 << 20;

/// A request body whose rest is read and discarded when it is dropped.
pub(super) struct ReadToEnd(Option<Incoming>);

impl ReadToEnd {
    pub(super) fn new(body: Incoming) -> ReadToEnd {
        ReadToEnd(Some(body))
    }
}

impl Body for ReadToEnd {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for ReadToEnd {
    fn drop(&mut self) {
        if let Some(body) = self.0.take().filter(|body| !body.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            let mut rest = Limited::new(body, UNREAD_BYTES_MAX);
            let discard = async move { while let Some(Ok(_)) = rest.frame().await {} };
            runtime
                .spawn(task::boxed(async move { tokio::time::timeout(UNREAD_FOR, discard).await }));
        }
    }
}
