//! Whether a server is ready, and who leads its cluster.

use kvorum_member::engine::Engine;
use kvorum_member::raft::Role;
use kvorum_member::runtime::fatal::{Fatal, FatalCell};
use tokio::sync::watch;

/// What a member knows now: see [`Server::status`](super::Server::status).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// Whether it has been [ready](super::Server::ready) since its start. It stays so without a leader.
    pub is_ready: bool,
    /// Whether it takes itself for the leader. An isolated member does so for up to two election timeouts
    /// too long. To choose one worker, use an [`Election`](crate::client::Election).
    pub is_leader: bool,
    /// The leader's member ID, if it knows a leader.
    pub leader_id: Option<u64>,
    /// The leader's name, if it knows that too.
    pub leader_name: Option<String>,
    /// The raft term.
    pub term: u64,
    /// Whether it has failed, was removed, or has ended with its runtime. It is then not ready, and knows no leader.
    pub is_stopped: bool,
}

/// The result of [`Server::status_changes`](super::Server::status_changes).
#[derive(Debug, Clone)]
pub struct StatusChanges {
    engine: Engine,
    role: watch::Receiver<Role>,
    is_ready: watch::Receiver<bool>,
    reported: Option<Status>,
}

impl StatusChanges {
    pub(super) fn new(engine: &Engine, is_ready: watch::Receiver<bool>) -> StatusChanges {
        let role = engine.shared().published.role.subscribe();
        StatusChanges { engine: engine.clone(), role, is_ready, reported: None }
    }

    /// Returns the current status at the first call. Later calls wait until it differs from the last result,
    /// so a slow caller skips some. Returns `None` when the server stops. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Status> {
        tokio::task::coop::consume_budget().await;
        let mut stopping = self.engine.stopping();
        let mut members = self.engine.shared().published.members.subscribe();
        while !*stopping.borrow_and_update() {
            let status = Some(self.current()).filter(|status| !status.is_stopped)?;
            if self.reported.as_ref() != Some(&status) {
                self.reported = Some(status.clone());
                return Some(status);
            }
            tokio::select! {
                changed = stopping.changed() => changed.ok()?,
                Ok(()) = self.role.changed() => {}
                Ok(()) = self.is_ready.changed() => {}
                Ok(()) = members.changed() => {}
            }
        }
        None
    }

    pub(super) fn current(&self) -> Status {
        let Role { leader, is_leader, term } = *self.role.borrow();
        if self.engine.has_stopped() {
            return Status {
                is_ready: false,
                is_leader: false,
                leader_id: None,
                leader_name: None,
                term,
                is_stopped: true,
            };
        }
        let is_ready = *self.is_ready.borrow();
        let state = self.engine.shared().state.outline();
        let name = state.members.get(leader).map(|member| member.name.clone());
        Status {
            is_ready,
            is_leader,
            leader_id: Some(leader).filter(|leader| *leader != 0),
            leader_name: name.filter(|name| !name.is_empty()),
            term,
            is_stopped: false,
        }
    }

    pub(super) async fn ready(mut self, fatal: FatalCell) -> Result<(), Fatal> {
        let stopped = || Fatal::new("the server was stopped before it was ready");
        let ready = self.is_ready.wait_for(|is_ready| *is_ready).await;
        ready.map(drop).map_err(|_| fatal.get().unwrap_or_else(stopped))
    }
}
