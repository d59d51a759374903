//! Moves the clients of a member that drains to the other members, with the means of HTTP/2.
//!
//! 1. When the drain begins, each connection gets a GOAWAY. A client with several endpoints then uses the others,
//!    and connects again.
//! 2. A new connection is answered only after [`HANDSHAKE_DELAY`]. The client sends it no calls meanwhile.
//! 3. That connection serves the calls that the member can serve. The first other call gets a GOAWAY, and then
//!    `REFUSED_STREAM`, which gRPC libraries retry.
//!
//! The libraries retry only once. Without the GOAWAY and the delay, the retry of one of several concurrent calls would
//! often meet this member again. The delay also keeps a client from spinning while no member has a leader.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use tokio::sync::{Notify, watch};

/// Longer than the half second after which Go's client opens its stream of renewals again, and shorter than the
/// second that a probe of Kubernetes waits by default.
const HANDSHAKE_DELAY: Duration = Duration::from_millis(750);

/// An extension of a response, by which a service sends the client to another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Redirect {
    /// The call has had no effect. The client gets a GOAWAY, and `REFUSED_STREAM` instead of the response.
    ThisCall,
    /// The client gets a GOAWAY and the response.
    LaterCalls,
}

/// The drain, as one HTTP/2 connection sees it.
#[derive(Clone)]
pub(super) struct Drain {
    /// Notified when a response has a [`Redirect`].
    redirected: Arc<Notify>,
}

impl Drain {
    /// Delays a new connection while the member drains. The returned future completes when the connection must get
    /// a GOAWAY.
    pub(super) async fn admit(
        mut draining: Option<watch::Receiver<bool>>,
    ) -> (Drain, impl Future<Output = ()>) {
        if let Some(draining) = &mut draining {
            // This also marks the current value as seen, so that only a later drain closes the connection.
            let ended = draining.wait_for(|is_draining| !*is_draining);
            let _ = tokio::time::timeout(HANDSHAKE_DELAY, ended).await;
        }
        let drain = Drain { redirected: Arc::default() };
        let redirected = Arc::clone(&drain.redirected);
        let must_close = async move {
            tokio::select! {
                () = redirected.notified() => {}
                () = next_drain(draining) => {}
            }
        };
        (drain, must_close)
    }

    /// Carries out the [`Redirect`] of a response. hyper resets the stream with the reason of the error.
    pub(super) fn redirect(&self, response: Response) -> Result<Response, h2::Error> {
        let Some(redirect) = response.extensions().get::<Redirect>() else { return Ok(response) };
        self.redirected.notify_one();
        match redirect {
            Redirect::ThisCall => Err(h2::Reason::REFUSED_STREAM.into()),
            Redirect::LaterCalls => Ok(response),
        }
    }
}

/// Waits for the beginning of a drain that the receiver has not seen yet.
async fn next_drain(draining: Option<watch::Receiver<bool>>) {
    if let Some(mut draining) = draining {
        while draining.changed().await.is_ok() {
            if *draining.borrow_and_update() {
                return;
            }
        }
    }
    pending().await
}
