//! The threads, tasks and sockets of a server, and their clean shutdown.
//!
//! Shutdown order:
//! 1. The member transfers leadership.
//! 2. The client listeners stop accepting connections, streams end, and calls in progress get a
//!    short time to finish. Peers can still reach the member meanwhile.
//! 3. The peer listeners stop.
//! 4. The raft thread stops, then the log thread (after an fsync), the apply thread and the
//!    checkpoint thread, which first writes the last changes.

use std::sync::Arc;

use kvorum_member::engine::Engine;
use kvorum_member::os::runtime::Runtime;
use kvorum_member::os::{paused_clock, task};
use kvorum_member::runtime::messages::CheckpointTask;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::events::Closing;
use super::stop::Stop;

/// Dropping it stops the server, but does not wait.
pub(super) struct Running {
    pub(super) stop: Stop,
    pub(super) listeners: Vec<JoinHandle<()>>,
    /// Stops the peer listeners.
    pub(super) peers_stop: watch::Sender<bool>,
    pub(super) peer_listeners: Vec<JoinHandle<()>>,
    pub(super) closing: Closing,
    /// Keeps a busy program from delaying heartbeats.
    pub(super) peer_runtime: Option<Runtime>,
}

/// Does nothing if a test has killed the server.
pub(super) async fn shut_down(running: Arc<Mutex<Option<Running>>>, engine: Engine) {
    let running = running.lock().take();
    if let Some(running) = running {
        running.shut_down(&engine).await;
    }
}

impl Running {
    async fn shut_down(mut self, engine: &Engine) {
        let _slow = paused_clock::slow_down();
        self.closing.log("closing etcd server");
        engine.transfer_leadership().await;
        self.stop.begin();
        for listener in self.listeners.drain(..) {
            // An error means that the listener's task panicked, so it has ended too.
            let _ = listener.await;
        }
        // Client calls in progress needed the peers until now.
        self.peers_stop.send_replace(true);
        for listener in self.peer_listeners.drain(..) {
            let _ = listener.await;
        }
        self.stop.finish_with(CheckpointTask::WriteLast).await;
        engine.disconnect();
        end(self.peer_runtime).await;
        self.closing.log("closed etcd server");
    }
}

/// Returns when its sockets are closed.
pub(super) async fn end(peer_runtime: Option<Runtime>) {
    if let Some(mut runtime) = peer_runtime {
        // After an error it was dropped, which ends it too.
        let _ = task::spawn_blocking(move || runtime.end()).await;
    }
}
