//! Tells clients on sockets that the server's tokio runtime has ended.
//!
//! Tests that share a server often start it in the runtime of the first test. Its listeners end with that
//! test. A refused connection would not name the cause, so a thread answers on their sockets instead.

use axum::Router;
use axum::extract::Request;
use axum::response::IntoResponse as _;
use http::StatusCode;
use kvorum_member::error::Error;
use kvorum_member::error::advice::LASTING_RUNTIME;
use kvorum_member::error::status::status;
use tokio::sync::watch;

use crate::transport::listener::{self, Listener, ServeOptions, Spare};

/// Starts that thread if it is dropped before the server stops.
struct Guard {
    spare: Option<Spare>,
    stops: watch::Receiver<bool>,
}

/// Completes when the server stops. The task of `listener` must own it.
pub(super) fn stopped(
    listener: &Listener,
    stops: watch::Receiver<bool>,
) -> impl Future<Output = ()> + Send + use<> {
    let mut guard = Guard { spare: listener.spare(), stops };
    async move {
        // An error means that the sender was dropped, which also means stop.
        let _ = guard.stops.wait_for(|stops| *stops).await;
        drop(guard);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let Some(spare) = self.spare.take().filter(|_| !*self.stops.borrow()) else { return };
        let stops = self.stops.clone();
        // After an error the socket is closed.
        let _ = std::thread::Builder::new().name("kvorum-refuse".to_owned()).spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(refuse(spare, stops))
        });
    }
}

async fn refuse(spare: Spare, mut stops: watch::Receiver<bool>) -> std::io::Result<()> {
    let router = Router::new().fallback(|request: Request| async move {
        let error = Error::RuntimeEnded(LASTING_RUNTIME);
        match listener::is_grpc(&request) {
            true => status(error).into_http(),
            false => (StatusCode::PRECONDITION_FAILED, error.to_string()).into_response(),
        }
    });
    let stopped = async move { _ = stops.wait_for(|stops| *stops).await };
    listener::run(spare.listen()?, router.into(), ServeOptions::default(), stopped).await;
    Ok(())
}
