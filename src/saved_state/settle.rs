//! Saves and resets a store whose controllers can write seconds after what has caused it.

use std::time::{Duration, Instant};

use super::reset::PASSES_MAX;
use super::store::Store;
use super::{Reset, SavedState, Selection, StateError};

/// The time between two looks at a store that should stay as it is.
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);
/// A save fails if keys still change after this time.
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
        let (mut all, mut since, mut repeated) = (self.reset(store).await?, Instant::now(), 0);
        while since.elapsed() < time {
            tokio::time::sleep(SETTLE_INTERVAL.min(time)).await;
            let Reset { deleted, restored, passes } = self.reset(store).await?;
            if passes > 0 {
                (since, repeated) = (Instant::now(), repeated + 1);
            }
            if repeated > PASSES_MAX {
                return Err(StateError::KeepsChanging(
                    deleted.into_iter().chain(restored).collect(),
                ));
            }
            all.deleted.extend(deleted);
            all.restored.extend(restored);
            all.passes += passes;
        }
        Ok(all)
    }
}
