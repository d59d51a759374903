//! [`Client::engine`] cannot return an error. So a client of other processes gets an engine whose calls do.

use std::sync::LazyLock;

use kvorum_member::engine::Engine;
use kvorum_member::invariant::Must as _;

use super::{Server, StartError};
use crate::client::Client;
use crate::config::Config;

/// Only a server can create an engine. The thread is needed because the caller can be in a runtime.
static ABSENT: LazyLock<Engine> = LazyLock::new(|| {
    let stopped = std::thread::spawn(stopped_engine).join().ok().and_then(Result::ok);
    stopped.must("a server in memory starts").as_absent()
});

fn stopped_engine() -> Result<Engine, StartError> {
    let _silent = tracing::subscriber::set_default(tracing::subscriber::NoSubscriber::new());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(StartError::Thread)?.block_on(async {
        let server = Server::start(Config::in_memory().without_sockets()).await?;
        let engine = server.engine().clone();
        server.shutdown().await?;
        Ok(engine)
    })
}

impl Client {
    /// The engine, which takes and returns etcd's messages.
    ///
    /// If the server is in another process, all requests to the result fail, and its other methods describe an empty store
    /// that has stopped. Code that can get either kind of client should use [`Client::try_engine`].
    ///
    /// # Panics
    /// If the server is in another process, and this process can create no more threads or descriptors.
    pub fn engine(&self) -> &Engine {
        self.try_engine().unwrap_or_else(|_| &ABSENT)
    }
}
