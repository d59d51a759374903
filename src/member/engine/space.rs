//! Decides whether there is space for a write: in the quota and on the disk.
//!
//! The *cost* of a write is its estimated size in bytes. `shortage` tracks the free disk space, and the backlog of data
//! that the checkpoint has yet to write. A shortage is *present* while the member refuses all writes that need space.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Engine;
use crate::error::Error;
use crate::pb::etcdserverpb::AlarmType;

/// Interval at which a write that waits for space, or for the checkpoint to catch up, checks again.
/// Free space is measured only from time to time.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A write that the disk has no space for is refused after this time.
const DISK_SPACE_TIMEOUT: Duration = Duration::from_millis(500);

impl Engine {
    /// Checks that a write of this cost fits on the disk and into the quota. If it exceeds the quota, raises this
    /// member's NOSPACE alarm and refuses the write, as etcd does. The write may first be delayed if the checkpoint is
    /// far behind.
    pub(super) async fn reserve_space(&self, cost: u64) -> Result<(), Error> {
        if self.parts.shared.shortage.is_throttled() {
            // This rare path is boxed to keep the caller's future small.
            Box::pin(self.wait_for_checkpoint(cost)).await?;
        }
        // A negative quota means no limit.
        let quota = u64::try_from(self.parts.limits.quota_bytes).unwrap_or(u64::MAX);
        let size = self.parts.shared.published.size_bytes().saturating_add(cost);
        if size <= quota {
            // The first write beyond half of the quota may cause a warning.
            if size > quota / 2 && !self.parts.has_reached_half_of_quota.load(Ordering::Relaxed) {
                Box::pin(self.warn_if_never_compacted(quota)).await;
            }
            let reserved = self.reserve_disk_space(cost).await;
            // A client would not retry the error of a full disk on another member.
            if let (Err(_), Some(call)) = (&reserved, &self.call) {
                call.refuse_if_draining();
            }
            return reserved;
        }
        let this = self.member_id();
        if !self.is_alarm_active(AlarmType::Nospace, this) {
            tracing::warn!(
                quota,
                "database space exceeded: raising the NOSPACE alarm. Delete and compact data, or \
                 raise --quota-backend-bytes, then disarm the alarm (etcdctl alarm disarm)"
            );
            self.raise_alarm(AlarmType::Nospace, this).await?;
        }
        Err(Error::NoSpace)
    }

    /// Warns once if the store has never been compacted. Authors of embedding programs seldom know that the store
    /// keeps all old versions, and would otherwise find out from rejected writes.
    async fn warn_if_never_compacted(&self, quota: u64) {
        // Several writes can cross the limit at once.
        if self.parts.has_reached_half_of_quota.swap(true, Ordering::Relaxed) {
            return;
        }
        let compact_revision =
            self.parts.shared.read(|state| Ok(state.store().compact_revision())).await;
        if compact_revision.is_ok_and(|revision| revision <= 0) {
            tracing::warn!(
                quota,
                "half of the quota is used, and the store has never been compacted, so it keeps each old version \
                 of each key. Compact it, and set or shorten --auto-compaction-retention (Config::auto_compaction_retention)"
            );
        }
    }

    /// Delays a write of this cost while the checkpoint is far behind. Fails only if the checkpoint stays
    /// beyond its hard limit.
    async fn wait_for_checkpoint(&self, cost: u64) -> Result<(), Error> {
        let shortage = &self.parts.shared.shortage;
        let now = Instant::now();
        // Above the backlog's soft limit, large writes share a fixed rate. `turn` is when this one may begin.
        let turn = self.parts.throttle.take_turn(cost, now);
        while shortage.is_throttled() && Instant::now() < turn {
            tokio::time::sleep(POLL_INTERVAL.min(turn.saturating_duration_since(Instant::now())))
                .await;
        }
        let deadline = now + self.request_timeout();
        // Above the hard limit, writes of any size wait until the backlog shrinks.
        while shortage.is_behind() {
            if Instant::now() >= deadline {
                return Err(Error::TooManyRequests);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reserves the disk space for a write of this cost. Waits up to [`DISK_SPACE_TIMEOUT`] for it.
    async fn reserve_disk_space(&self, cost: u64) -> Result<(), Error> {
        let shortage = &self.parts.shared.shortage;
        let deadline = Instant::now() + DISK_SPACE_TIMEOUT;
        while !shortage.is_present() {
            if shortage.admit(cost) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                // If small writes still fit, reject only this write. Otherwise declare a shortage, which ends the
                // loop and rejects all writes that need space.
                if let Some(reason) = shortage.reason_if_too_large(cost) {
                    return Err(Error::DiskFull(reason));
                }
                shortage.start_refusing_writes();
            } else {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Err(Error::DiskFull(shortage.reason()))
    }

    /// The reason why this member refuses writes for lack of disk space, if it does. This is not an
    /// alarm: it ends by itself when space is free again, and other members may still have space.
    pub fn disk_shortage(&self) -> Option<String> {
        let shortage = &self.parts.shared.shortage;
        if shortage.is_present() { Some(shortage.reason()) } else { None }
    }
}
