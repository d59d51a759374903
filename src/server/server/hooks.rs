//! What a test cluster does to a server that programs cannot do.

use std::sync::Arc;

use kvorum_member::os::faults::{Faults, Gate};
use kvorum_member::runtime::fatal::FatalCell;
use kvorum_member::runtime::mailbox::Mailbox;
use kvorum_member::runtime::messages::RaftInput;
use kvorum_member::runtime::policies::Policies;
use tokio::sync::oneshot;

use super::Server;
use super::running::Running;
use crate::transport::connector::Wire;
use crate::transport::in_process::Restartable;
use crate::transport::listener::Grpc;

/// How a test cluster reaches into a server that it starts.
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub struct Hooks {
    /// The member's policies, instead of the default ones.
    pub policies: Arc<Policies>,
    /// Faults of the member's disk and threads.
    pub faults: Faults,
    /// Faults of its connections to peers.
    pub wire: Wire,
    /// Faults of the requests of its clients.
    pub layer: Wrap,
}

/// Puts a layer in front of the gRPC services.
pub(crate) type Wrap = Arc<dyn Fn(Grpc) -> Grpc + Send + Sync>;

impl Server {
    /// Ends the server as the end of its process would: nothing is handed over, and connections
    /// break. When this returns, its threads have ended and its files are closed.
    #[doc(hidden)]
    pub async fn kill(self) {
        let Some(mut running) = self.running.lock().take() else { return };
        for listener in self.take_listeners(&mut running) {
            // An error means that the task was aborted.
            let _ = listener.await;
        }
        running.stop.finish().await;
    }

    /// Like [`Server::kill`], but blocks the calling thread, and needs no runtime.
    #[doc(hidden)]
    pub fn kill_blocking(self) {
        let Some(mut running) = self.running.lock().take() else { return };
        drop(self.take_listeners(&mut running));
        running.stop.finish_blocking();
    }

    /// Aborts the listeners with their connections, and closes the connections to peers.
    fn take_listeners(&self, running: &mut Running) -> Vec<tokio::task::JoinHandle<()>> {
        let listeners: Vec<_> =
            running.listeners.drain(..).chain(running.peer_listeners.drain(..)).collect();
        listeners.iter().for_each(tokio::task::JoinHandle::abort);
        self.engine.disconnect();
        listeners
    }

    fn raft_thread(&self) -> Option<Mailbox<RaftInput>> {
        Some(self.running.lock().as_ref()?.stop.threads.as_ref()?.raft.clone())
    }

    /// Lets the raft thread wait while the gate is held, and returns when it does.
    #[doc(hidden)]
    pub async fn wait_at(&self, gate: Gate) {
        let (arrived, there) = oneshot::channel();
        if let Some(raft) = self.raft_thread() {
            // An error means that the thread has ended. Then there is nothing to wait for.
            let _ = raft.send(RaftInput::Wait { gate: gate.clone(), arrived });
            tokio::select! {
                _ = there => {}
                // The raft thread of a member that is alone writes the log, and may wait there.
                () = gate.blocks_a_thread(|| self.engine.is_lone_leader()) => {}
            }
        }
    }

    /// Lets the channels of `clients` connect to this server.
    #[doc(hidden)]
    pub fn serve_in_process(&self, clients: &Restartable, gate: Gate) {
        clients.serve(self.router.clone(), gate);
    }

    /// Where a fatal error is reported.
    #[doc(hidden)]
    pub fn fatal(&self) -> &FatalCell {
        &self.fatal
    }
}
