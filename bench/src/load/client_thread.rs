//! Clients on their own thread, so that their work does not delay the measured clients.
//!
//! ```text
//! ClientThread::start ─ prepare ─▶ waiting ─┬─ go() ─ act ─▶ its result
//!                                           └─ drop ─▶ the connections close
//! ```

use std::time::Duration;

use kvorum::pb::health::HealthCheckRequest;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use crate::error::Failure;
use crate::load::client::{Connection, frame};

/// Time limit for the preparation.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Clients that are connected and wait for [`ClientThread::go`].
pub struct ClientThread<T> {
    go: oneshot::Sender<()>,
    result: oneshot::Receiver<T>,
}

impl<T: Send + 'static> ClientThread<T> {
    /// Starts a thread, and waits until it has run `prepare`.
    pub async fn start<P>(
        prepare: impl AsyncFnOnce() -> Result<P, Failure> + Send + 'static,
        act: impl AsyncFnOnce(P) -> T + Send + 'static,
    ) -> Result<ClientThread<T>, Failure> {
        let (ready, prepared) = oneshot::channel();
        let (go, released) = oneshot::channel();
        let (sender, result) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("clients".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                match prepare().await {
                    Ok(clients) => {
                        // If the receiver was dropped, so was the sender of `go`.
                        let _gone = ready.send(Ok(()));
                        if released.await.is_ok() {
                            let _gone = sender.send(act(clients).await);
                        }
                    }
                    Err(error) => drop(ready.send(Err(error.to_string()))),
                }
            });
        })?;
        let prepared = tokio::time::timeout(TIMEOUT, prepared).await;
        prepared.map_err(|_| format!("the clients are not connected after {TIMEOUT:?}"))???;
        Ok(ClientThread { go, result })
    }

    /// Lets the clients act, and waits until they have.
    pub async fn go(self) -> Result<T, Failure> {
        let _ended = self.go.send(());
        Ok(self.result.await?)
    }
}

/// Opens `count` connections, and makes a health check on each. That needs no user.
pub async fn connect(endpoint: &str, count: usize) -> Result<Vec<Connection>, Failure> {
    let mut connections = Vec::with_capacity(count);
    for number in 1..=count {
        let connection = async {
            let mut connection = Connection::open_usual(endpoint).await?;
            let path = connection.path("grpc.health.v1.Health/Check")?;
            connection.unary(&path, frame(&HealthCheckRequest::default())).await?;
            Ok(connection)
        };
        let connection: Result<Connection, Failure> = connection.await;
        let connection = connection.map_err(|error| format!("connection {number}: {error}"))?;
        connections.push(connection);
    }
    Ok(connections)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_thread_acts_after_go_and_ends_when_it_is_dropped() {
        let thread = ClientThread::start(async || Ok(20), async |number| number + 1).await;
        assert_eq!(thread.expect("a thread").go().await.expect("a result"), 21);
        let (held, ended) = oneshot::channel::<()>();
        let thread = ClientThread::start(async || Ok(held), async |_| ()).await.expect("a thread");
        drop(thread);
        assert!(ended.await.is_err(), "what was prepared is dropped");
        let failed = ClientThread::start(async || Err::<(), _>("no".into()), async |()| ()).await;
        assert_eq!(failed.err().expect("an error").to_string(), "no");
    }
}
