//! Ends streams when the server stops.
//!
//! Clients keep streams open to renew leases or to watch the server's health. A stopping server
//! would wait for these streams forever. They are therefore ended with an error that makes etcd's
//! clients reconnect to another member.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use tokio::sync::watch;
use tokio_stream::Stream;
use tonic::Status;

/// A stream that ends when the server stops.
pub(crate) struct UntilStopped<S> {
    stream: S,
    /// Empty once the stream has ended. Each poll of its one future takes a lock that all streams share, and the
    /// set polls it only after a change.
    stopping: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl<S> UntilStopped<S> {
    /// `stopping` becomes true when the server begins to stop.
    pub(crate) fn new(stream: S, mut stopping: watch::Receiver<bool>) -> UntilStopped<S> {
        let stopping: BoxFuture<'static, ()> = Box::pin(async move {
            // An error means that the sender was dropped, so the server has stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        });
        UntilStopped { stream, stopping: FuturesUnordered::from_iter([stopping]) }
    }
}

impl<T, S: Stream<Item = Result<T, Status>> + Unpin> Stream for UntilStopped<S> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match Pin::new(&mut self.stopping).poll_next(context) {
            Poll::Ready(stop) => Poll::Ready(stop.map(|()| Err(status(Error::Stopped)))),
            Poll::Pending => Pin::new(&mut self.stream).poll_next(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn a_stream_ends_when_it_does_or_when_the_server_stops() {
        let (stop, stopping) = watch::channel(false);
        let items = tokio_stream::iter([Ok(1), Ok(2)]);
        let mut stream = UntilStopped::new(items, stopping.clone());
        assert!(matches!(stream.next().await, Some(Ok(1))));
        assert!(matches!(stream.next().await, Some(Ok(2))));
        assert!(stream.next().await.is_none());

        let never = tokio_stream::pending::<Result<u8, Status>>();
        let mut stream = UntilStopped::new(never, stopping);
        let (end, ()) = tokio::join!(stream.next(), async {
            tokio::task::yield_now().await;
            stop.send_replace(true);
        });
        assert_eq!(end.unwrap().unwrap_err().code(), tonic::Code::Unavailable);
        assert!(stream.next().await.is_none());
    }
}
