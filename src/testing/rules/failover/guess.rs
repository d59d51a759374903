//! Tells the facts about a service from the guesses. Only a fact fails a scenario.

use crate::model::{Problem, ServiceModel, Symptom};

/// Whether it depends on the purpose of the program that this problem does harm. Only a probe can tell that.
pub(super) fn is_guess(service: &ServiceModel, problem: &Problem) -> bool {
    match &problem.symptom {
        // The program may empty its cache, or use events only to wake up. But a gap has mattered if a probe has failed
        // after a write in it, and the program still lacks that value.
        Symptom::WatchGap { unseen_writes, .. } => {
            !unseen_writes.iter().any(|write| service.probes.has_failed_at(*write))
        }
        // The program may no longer need the watch or the key.
        Symptom::WatchDropped { .. } | Symptom::HolderKeyMissing => true,
        // A retry need not be the same request.
        Symptom::WritePerhapsLost { .. } => true,

        Symptom::WatchOnLostMember(_)
        | Symptom::WatchEnded(..)
        | Symptom::CompactedWatch
        | Symptom::Requests { .. }
        | Symptom::NoRequests
        | Symptom::Storm { .. }
        | Symptom::RefusedToken
        | Symptom::LeaseLost(_)
        | Symptom::KeyMissing { .. }
        | Symptom::DeadLeaseUsed { .. }
        | Symptom::WroteWithoutLock { .. }
        | Symptom::TwoHolders { .. }
        | Symptom::SwappedTwice
        | Symptom::WroteTwice { .. } => false,
    }
}
