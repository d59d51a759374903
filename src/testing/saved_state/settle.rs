//! Saves and resets a store whose controllers can write seconds after what has caused it.

use std::time::{Duration, Instant};

use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::RangeRequest;
use kvorum_member::pb::mvccpb::KeyValue;
use prost::Message as _;

use super::marks::Rest;
use super::selection::ranges;
use super::store::Store;
use super::{Reset, SavedState, Selection, StateError, kubernetes};

/// The time between two looks at a store that should stay as it is.
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);
/// A save or a reset fails if keys still change after this time. The controller of a deleted ReplicaSet can go on
/// to create 500 pods, 20 in a second.
const UNSETTLED_MAX: Duration = Duration::from_secs(90);
/// The most writes since the last reset that are examined. An idle API server writes once in ten seconds.
const HEARTBEATS_MAX: i64 = 30;

impl SavedState {
    /// Repeats [`save`](SavedState::save) until nothing has differed for this time. Controllers would undo each
    /// reset to a state in which they have work left.
    ///
    /// # Errors
    /// Those of [`save`](SavedState::save), and [`StateError::Unsettled`].
    pub async fn save_when_settled(
        store: &impl Store,
        selection: Selection,
        time: Duration,
    ) -> Result<SavedState, StateError> {
        let mut saved = SavedState::save(store, selection.clone()).await?;
        let (began, mut since) = (Instant::now(), Instant::now());
        while since.elapsed() < time {
            tokio::time::sleep(SETTLE_INTERVAL.min(time)).await;
            let changed = saved.diff_with(store, |change| change.key).await?;
            if changed.is_empty() {
                continue;
            }
            if began.elapsed() > UNSETTLED_MAX {
                return Err(StateError::Unsettled(changed));
            }
            saved = SavedState::save(store, selection.clone()).await?;
            since = Instant::now();
        }
        if !time.is_zero() {
            saved.marks.set_rest(Rest { revision: saved.contents.revision, length: time });
        }
        Ok(saved)
    }

    /// Repeats [`reset`](SavedState::reset) until nothing has differed for this time. Returns at once if only the
    /// heartbeats of API servers were written since a save or a reset that has waited as long.
    ///
    /// # Errors
    /// Those of [`reset`](SavedState::reset).
    pub async fn reset_until_settled(
        &self,
        store: &impl Store,
        time: Duration,
    ) -> Result<Reset, StateError> {
        if time.is_zero() {
            return self.reset(store).await;
        }
        let (mut all, began, mut since) = (Reset::default(), Instant::now(), Instant::now());
        let mut is_first_look = true;
        loop {
            let revision_before = self.current_revision(store).await?;
            let mut last = Reset::default();
            match self.reset_into(store, &mut last).await {
                Ok(()) | Err(StateError::KeepsChanging(_)) => {}
                Err(error) => return Err(error),
            }
            let Reset { deleted, restored, passes } = last;
            if passes == 0 && since.elapsed() >= time {
                self.marks.set_rest(Rest { revision: revision_before, length: time });
                return Ok(all);
            }
            if is_first_look && passes == 0 && self.has_stayed_at_rest(store, time).await? {
                return Ok(all);
            }
            is_first_look = false;
            if passes > 0 {
                if all.passes > 0 && began.elapsed() > UNSETTLED_MAX {
                    return Err(StateError::KeepsChanging(
                        deleted.into_iter().chain(restored).collect(),
                    ));
                }
                since = Instant::now();
            }
            all.deleted.extend(deleted);
            all.restored.extend(restored);
            all.passes += passes;
            tokio::time::sleep(SETTLE_INTERVAL.min(time)).await;
        }
    }

    async fn current_revision(&self, store: &impl Store) -> Result<i64, StateError> {
        // The user may lack the permission for any other key.
        let first_range = ranges(&self.contents.selections).into_iter().next();
        let (key, _) = first_range.ok_or(StateError::NothingSelected)?;
        let response =
            store.range(RangeRequest { key, count_only: true, ..Default::default() }).await?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Whether no controller can have got work since the store was last at rest for this time. That nothing differs is
    /// not enough: a test may have created and deleted an object, to which a controller has yet to react.
    async fn has_stayed_at_rest(
        &self,
        store: &impl Store,
        time: Duration,
    ) -> Result<bool, StateError> {
        let rest = self.marks.rest();
        if rest.length < time {
            return Ok(false);
        }
        let now = self.current_revision(store).await?;
        if !(0..=HEARTBEATS_MAX).contains(&(now - rest.revision)) {
            return Ok(false);
        }
        for revision in rest.revision + 1..=now {
            if !is_heartbeat(store, revision).await? {
                return Ok(false);
            }
        }
        self.marks.set_rest(Rest { revision: now, ..rest });
        Ok(true)
    }
}

/// Whether this revision has put only keys with which API servers announce themselves.
async fn is_heartbeat(store: &impl Store, revision: i64) -> Result<bool, StateError> {
    let request = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        min_mod_revision: revision,
        keys_only: true,
        ..RangeRequest::default()
    };
    let written = match store.range(request).await {
        Ok(response) => response.kvs,
        Err(Error::Compacted | Error::PermissionDenied) => return Ok(false),
        Err(error) => return Err(error.into()),
    };
    // A revision without a put has deleted something.
    if written.is_empty() {
        return Ok(false);
    }
    let mut decoded = written.into_iter().map(KeyValue::decode);
    Ok(decoded.all(|kv| kv.is_ok_and(|kv| kubernetes::is_left_alone(&kv.key))))
}
