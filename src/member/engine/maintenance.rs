//! etcd's Maintenance service: alarms, the member's status, checksums and defragmentation. Snapshot
//! files are in [`super::snapshot`], and the transfer of leadership is in [`super::leader`].
//!
//! The *outline* is a copy of the state without keys and leases, which is read without the state's lock. A `HashJob`
//! hashes the keys in steps, and pins the history that it reads against compaction.
//!
//! `consume_budget` makes a caller's loop yield to other tasks, even if none of its requests has to wait.

use std::time::Instant;

use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;

use super::Engine;
use super::commit::response;
use crate::error::Error;
use crate::os::task;
use crate::pb::etcdserverpb::{alarm_request::AlarmAction, *};
use crate::pb::kvorumpb::command::Request;
use crate::runtime::messages::CheckpointTask;
use crate::snapshot::hashes::{HashJob, KeyValueHash, work_out};
use crate::state::Access;

impl Engine {
    /// Lists, raises or disarms alarms.
    ///
    /// # Errors
    /// No response from the cluster.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Error> {
        let is_get = request.action == AlarmAction::Get as i32;
        let identity = self.authorize(if is_get { Access::User } else { Access::Root })?;
        response!(Alarm, self.commit(identity, Request::Alarm(request)).await?)
    }

    /// The active alarms that this member knows.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.outline().alarms.clone()
    }

    /// Whether the alarm is active for this member id.
    pub(super) fn is_alarm_active(&self, alarm: AlarmType, member_id: u64) -> bool {
        self.outline().alarms.contains(&AlarmMember { member_id, alarm: alarm as i32 })
    }

    /// Raises an alarm on this member's own behalf, without a permission check.
    pub(super) async fn raise_alarm(&self, alarm: AlarmType, member_id: u64) -> Result<(), Error> {
        let action = AlarmAction::Activate as i32;
        let request = AlarmRequest { action, member_id, alarm: alarm as i32 };
        self.parts.proposer.propose(Request::Alarm(request)).await.map(drop)
    }

    /// The status of this member. Never waits for the cluster.
    ///
    /// # Errors
    /// None for a program that embeds the server.
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        consume_budget().await;
        self.authorize(Access::User)?;
        let role = *self.parts.shared.published.role.borrow();
        let outline = self.outline();
        let target = outline.downgrade_target.clone();
        let mut errors: Vec<String> = Vec::new();
        if !role.has_leader() {
            errors.push(Error::NoLeader.to_string());
        }
        errors.extend(outline.alarms.iter().map(alarm_text));
        errors.extend(self.disk_shortage().map(|reason| format!("kvorum: {reason}")));
        // `db_size` is the checkpoint's size without compression, but never less than the data that is in use.
        let in_use = i64::try_from(outline.size_in_use_bytes).unwrap_or(i64::MAX);
        let checkpoint_bytes = *self.parts.shared.published.checkpoint_bytes.borrow();
        let checkpoint_bytes = i64::try_from(checkpoint_bytes).unwrap_or(i64::MAX);
        Ok(StatusResponse {
            header: Some(self.header_at(outline.revision)),
            version: self.parts.versions.server.to_owned(),
            // Never 0, because etcdctl divides by it.
            db_size: checkpoint_bytes.max(in_use).max(1),
            leader: role.leader,
            raft_index: self.parts.shared.published.committed(),
            raft_term: role.term,
            raft_applied_index: outline.applied.index,
            errors,
            db_size_in_use: in_use.max(1),
            is_learner: self.is_learner(),
            storage_version: self.storage_version(),
            db_size_quota: self.parts.limits.quota_bytes,
            downgrade_info: Some(DowngradeInfo {
                enabled: target.is_some(),
                target_version: target.unwrap_or_default(),
            }),
        })
    }

    /// A checksum over everything that must be equal on all members, at one point in time. The keys
    /// are hashed in steps, and writes continue between them.
    ///
    /// # Errors
    /// [`Error::Compacted`] if a snapshot with a higher compact revision replaced the state
    /// meanwhile.
    pub async fn hash(&self) -> Result<HashResponse, Error> {
        consume_budget().await;
        self.authorize(Access::Root)?;
        let begun = self.parts.shared.read(|state| {
            let hash = state.store().hash_kv_begin(state.store().revision());
            Ok((HashJob::new(hash, &self.parts.shared.pins), state.hash_of_rest()))
        });
        // `rest` is the checksum of everything except the keys. `after` combines it with that of the keys.
        let (job, rest) = begun.await?;
        let keys = self.compute_hash(job).await?;
        Ok(HashResponse {
            header: Some(self.header_at(keys.revision)),
            hash: rest.after(keys.hash),
        })
    }

    /// etcd's checksum of the keys at a revision; 0 means the current revision. As in etcd, the header has the
    /// revision that was current when the hash began.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`].
    pub async fn hash_kv(&self, request: HashKvRequest) -> Result<HashKvResponse, Error> {
        consume_budget().await;
        self.authorize(Access::Root)?;
        let began = Instant::now();
        // The hashes of recent compactions are stored, so their revisions need no scan.
        let cached = self.parts.hashes.get(request.revision).await;
        let (KeyValueHash { hash, compact_revision, revision }, current_revision) = match cached {
            Some(cached) => (cached, self.revision()),
            None => self.hash_keys(request.revision).await?,
        };
        let durations = &self.parts.shared.metrics.mvcc_hash_rev_duration_seconds;
        durations.observe(began.elapsed().as_secs_f64());
        Ok(HashKvResponse {
            header: Some(self.header_at(current_revision)),
            hash,
            compact_revision,
            hash_revision: revision,
        })
    }

    /// Computes the hash of the keys at `revision`; 0 means the current revision. Also returns the revision that
    /// was current at the beginning.
    async fn hash_keys(&self, revision: i64) -> Result<(KeyValueHash, i64), Error> {
        let begun = self.parts.shared.read(|state| {
            let store = state.store();
            let at = if revision == 0 { store.revision() } else { revision };
            // etcd accepts a negative revision and hashes nothing.
            if at > 0 && at < store.reported_compact_revision() {
                return Err(Error::Compacted);
            }
            if at > store.revision() {
                return Err(Error::FutureRevision);
            }
            Ok((HashJob::new(store.hash_kv_begin(at), &self.parts.shared.pins), store.revision()))
        });
        let (job, current_revision) = begun.await?;
        Ok((self.compute_hash(job).await?, current_revision))
    }

    /// Computes a hash on a thread that may block. A version that cannot be read from disk stops the member.
    async fn compute_hash(&self, job: HashJob) -> Result<KeyValueHash, Error> {
        let engine = self.clone();
        let hashing = task::spawn_blocking(move || work_out(&engine.parts.shared.state, job));
        let hashed = hashing.await.map_err(|_| Error::Stopped)?;
        hashed.inspect_err(|error| self.stop_if_unreadable(error))
    }

    /// Rewrites the checkpoint to return the space of deleted and compacted data to the filesystem.
    /// Reads and writes continue meanwhile. Dropping the future cancels the wait, and also the
    /// rewrite if it has not started. Calls that arrive during a rewrite share the next one.
    ///
    /// # Errors
    /// [`Error::DiskFull`] if the disk has no space for a second checkpoint (the old one stays in
    /// use); [`Error::Stopped`].
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        consume_budget().await;
        self.authorize(Access::Root)?;
        let (done, written) = oneshot::channel();
        let sent = self.parts.checkpoint.send(CheckpointTask::Rewrite(done));
        sent.map_err(|_| Error::Stopped)?;
        written.await.unwrap_or(Err(Error::Stopped))?;
        Ok(DefragmentResponse::default())
    }
}

/// Formats an alarm as etcd does in `Status.errors`.
fn alarm_text(alarm: &AlarmMember) -> String {
    // As in etcd, an unknown alarm type is shown as its number.
    let number = alarm.alarm;
    let name = AlarmType::try_from(number)
        .map_or_else(|_| number.to_string(), |alarm| alarm.as_str_name().to_owned());
    format!("memberID:{} alarm:{name} ", alarm.member_id)
}
