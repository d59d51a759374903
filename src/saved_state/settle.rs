//! Saves and resets a store whose controllers can write seconds after what has caused it.

use std::time::{Duration, Instant};

use super::store::Store;
use super::{Reset, SavedState, Selection, StateError};

/// The time between two looks at a store that should stay as it is.
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);
/// A save or a reset fails if keys still change after this time. The controller of a deleted ReplicaSet can go on
/// to create 500 pods, 20 in a second.
const UNSETTLED_MAX: Duration = Duration::from_secs(90);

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
        Ok(saved)
    }

    /// Repeats [`reset`](SavedState::reset) until nothing has differed for this time.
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
        loop {
            let mut last = Reset::default();
            match self.reset_into(store, &mut last).await {
                Ok(()) | Err(StateError::KeepsChanging(_)) => {}
                Err(error) => return Err(error),
            }
            let Reset { deleted, restored, passes } = last;
            if passes == 0 && since.elapsed() >= time {
                return Ok(all);
            }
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
}
