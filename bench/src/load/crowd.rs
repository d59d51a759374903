//! Clients on a thread of their own, so that what they do delays nothing that is measured.
//!
//! ```text
//! Crowd::gather ─ prepare: open connections ─▶ waiting ─┬─ go() ─ act ─▶ its result
//!                                                       └─ drop ─▶ the connections close
//! ```

use std::time::Duration;

use kvorum::pb::health::HealthCheckRequest;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use crate::error::Failure;
use crate::load::client::{Connection, frame};

/// How long a crowd may take to gather.
const PATIENCE: Duration = Duration::from_secs(120);

/// Clients that are connected, and do nothing yet.
pub struct Crowd<T> {
    go: oneshot::Sender<()>,
    result: oneshot::Receiver<T>,
}

impl<T: Send + 'static> Crowd<T> {
    /// Starts a thread, and waits until it has run `prepare`.
    pub async fn gather<P>(
        prepare: impl AsyncFnOnce() -> Result<P, Failure> + Send + 'static,
        act: impl AsyncFnOnce(P) -> T + Send + 'static,
    ) -> Result<Crowd<T>, Failure> {
        let (ready, prepared) = oneshot::channel();
        let (go, told_to_go) = oneshot::channel();
        let (sender, result) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("crowd".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                match prepare().await {
                    Ok(clients) => {
                        // If nobody waits any more, nobody says "go" either.
                        let _gone = ready.send(Ok(()));
                        if told_to_go.await.is_ok() {
                            let _gone = sender.send(act(clients).await);
                        }
                    }
                    Err(error) => drop(ready.send(Err(error.to_string()))),
                }
            });
        })?;
        let prepared = tokio::time::timeout(PATIENCE, prepared).await;
        prepared.map_err(|_| format!("the clients are not connected after {PATIENCE:?}"))???;
        Ok(Crowd { go, result })
    }

    /// Lets the clients act, and waits until they have.
    pub async fn go(self) -> Result<T, Failure> {
        let _ended = self.go.send(());
        Ok(self.result.await?)
    }
}

/// So many connections, each of which the server has answered. No user is needed for that.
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
    async fn a_crowd_acts_when_it_is_told_to_and_ends_when_it_is_not() {
        let crowd = Crowd::gather(async || Ok(20), async |number| number + 1).await;
        assert_eq!(crowd.expect("a crowd").go().await.expect("a result"), 21);
        let (held, ended) = oneshot::channel::<()>();
        let crowd = Crowd::gather(async || Ok(held), async |_| ()).await.expect("a crowd");
        drop(crowd);
        assert!(ended.await.is_err(), "what was prepared is dropped");
        let failed = Crowd::gather(async || Err::<(), _>("no".into()), async |()| ()).await;
        assert_eq!(failed.err().expect("an error").to_string(), "no");
    }
}
