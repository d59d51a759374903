//! Writes what happens on a test cluster to its timelines: one for its whole life, and one for each run.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use super::Timeline;
use super::met::Kind;

/// See the module documentation. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Journal {
    recordings: Arc<Mutex<Vec<Weak<Recording>>>>,
}

/// A timeline that is written until this value is dropped.
pub(crate) struct Recording {
    begin: Instant,
    timeline: Mutex<Timeline>,
}

/// An action that has begun, with its index in each timeline.
pub(crate) struct Begun(Vec<(Arc<Recording>, usize)>);

impl Journal {
    /// Writes to this timeline too, from now on.
    pub(crate) fn record(&self, mut timeline: Timeline) -> Arc<Recording> {
        timeline.began = Some(SystemTime::now());
        let recording = Arc::new(Recording { begin: Instant::now(), timeline: timeline.into() });
        let mut recordings = self.recordings.lock();
        recordings.retain(|recording| recording.strong_count() > 0);
        recordings.push(Arc::downgrade(&recording));
        recording
    }

    /// Calls `write` with each timeline and the time since its begin.
    pub(crate) fn each(&self, mut write: impl FnMut(&mut Timeline, Duration)) {
        for recording in self.recordings.lock().iter().filter_map(Weak::upgrade) {
            write(&mut recording.timeline.lock(), recording.elapsed());
        }
    }

    /// Records that an action begins. `member` is the one that `leader` or `follower` means.
    pub(crate) fn begin_action(&self, action: &str, member: Option<&str>, kind: Kind<'_>) -> Begun {
        let recordings = self.recordings.lock();
        let begin = |recording: Arc<Recording>| {
            let (action, member) = (action.to_owned(), member.map(str::to_owned));
            let mut timeline = recording.timeline.lock();
            let index = timeline.record_action(recording.elapsed(), action, member);
            timeline.record_kind(index, kind);
            drop(timeline);
            (recording, index)
        };
        Begun(recordings.iter().filter_map(Weak::upgrade).map(begin).collect())
    }
}

impl Begun {
    /// Records that the action had its effect, or failed.
    pub(crate) fn end(self, result: &Result<(), String>) {
        for (recording, index) in self.0 {
            recording.timeline.lock().record_effect(index, recording.elapsed(), result.clone());
        }
    }
}

impl Recording {
    pub(crate) fn elapsed(&self) -> Duration {
        self.begin.elapsed()
    }

    /// Reads the unfinished timeline.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Timeline) -> T) -> T {
        read(&self.timeline.lock())
    }

    /// What has happened until now.
    pub(crate) fn timeline(&self) -> Timeline {
        let mut timeline = self.timeline.lock().clone();
        timeline.finish(self.elapsed());
        timeline
    }
}
