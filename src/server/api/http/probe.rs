//! Implements [`HealthSource`] for the engine.

use kvorum_member::engine::Engine;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::AlarmMember;

use super::{HealthSource, Versions};

impl HealthSource for Engine {
    async fn read(&self, serializable: bool) -> Result<(), Error> {
        self.serializable_check()?;
        if serializable { Ok(()) } else { self.health_barrier().await }
    }

    fn has_leader(&self) -> bool {
        Engine::has_leader(self)
    }

    fn alarms(&self) -> Vec<AlarmMember> {
        Engine::alarms(self)
    }

    fn disk_shortage(&self) -> Option<String> {
        Engine::disk_shortage(self)
    }

    fn is_draining(&self) -> bool {
        self.drain_signals().is_some_and(|drain| *drain.is_on.borrow())
    }

    fn is_learner(&self) -> bool {
        Engine::is_learner(self)
    }

    fn versions(&self) -> Versions {
        Versions {
            server: Engine::versions(self).server.to_owned(),
            cluster: Some(self.cluster_version()),
            storage: Some(self.storage_version()),
        }
    }

    fn raft_status(&self) -> serde_json::Value {
        let status = self.raft_status();
        serde_json::json!({
            "id": format!("{:x}", self.member_id()),
            "term": status.term,
            "commit": status.committed,
            "applied": status.applied,
            "lead": format!("{:x}", status.leader),
            "raftState": if status.is_leader { "StateLeader" } else { "StateFollower" },
        })
    }

    fn refresh_metrics(&self) {
        Engine::refresh_metrics(self);
    }
}
