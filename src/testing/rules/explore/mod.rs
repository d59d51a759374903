//! Tells whether a run with a fault shows a bug.
//!
//! No rule reads the words of a log. A test may fail after an error, and from outside that can look like a failed
//! assertion. So a failure without other evidence is *undecided*. So is other data without a proof.
//!
//! | Module | Decides |
//! |---|---|
//! | `ending` | whether the run has crashed, hung, or failed in a way that the fault does not explain |
//! | `answer` | whether it has printed a wrong result |
//! | `data` | which differences of its data count |
//! | `proof` | whether such a difference is surely a bug |

mod answer;
mod case;
mod data;
mod ending;
mod proof;
mod symptom;

use std::time::Duration;

pub(crate) use self::case::Case;
pub use self::symptom::TestSymptom;
pub(crate) use self::symptom::ordered;
use super::kind::Kind;
use crate::comparison::difference::Change;
use crate::comparison::fault::PlannedFault;
use crate::comparison::test_run::TestRun;

const LATE_PUT: &str = "A write without a comparison can take effect after later ones, and overwrite them. That needs a cluster \
    of several members whose leader hangs or is partitioned. A comparison of the key's revision prevents it.";
const SKIPPED_ID: &str = "After an error the program stores the same data under other IDs. That is harmless unless \
    the IDs must have no gaps.";
const LEASE_EXPIRED: &str = "A lease expired while the fault delayed the test. ";

/// The trace can have the expiry of a lease this much later.
const EXPIRY_RECORDING_DELAY: Duration = Duration::from_secs(1);

/// What a run shows, and the clean runs do not.
pub(crate) struct Judgement {
    /// The certain ones first, in the order of [`Kind::OF_EXPLORE`].
    pub(crate) symptoms: Vec<TestSymptom>,
    pub(crate) note: Option<Note>,
}

/// A difference that nearly every client has, and that is no bug.
pub(crate) struct Note {
    pub(crate) reason: &'static str,
    pub(crate) example: String,
}

pub(crate) fn judge(case: Case<'_>) -> Judgement {
    let mut symptoms = new_client_bugs(case);
    symptoms.extend(ending::symptoms(case));
    symptoms.extend(answer::wrong_answer(case));
    if has_lease_expired_during_delay(case) {
        for symptom in &mut symptoms {
            symptom.is_certain = false;
            symptom.text.insert_str(0, LEASE_EXPIRED);
        }
    }

    let mut note = None;
    for (difference, text) in data::counted_differences(case) {
        if difference.change == Change::Renamed {
            note.get_or_insert(Note { reason: SKIPPED_ID, example: text });
        } else {
            let is_certain = proof::is_proven(case, &difference);
            let symptom = TestSymptom::new(Kind::OtherData, difference.subject, text);
            symptoms.push(TestSymptom { is_certain, ..symptom });
        }
    }
    // The answer probably has the skipped ID too.
    if note.is_some() {
        symptoms.retain(|symptom| symptom.typed_kind != Kind::WrongAnswer);
    }
    if is_late_plain_write(case) {
        let results = symptoms.extract_if(.., |symptom| symptom.typed_kind.is_wrong_result());
        if let Some(last) = results.last() {
            note = Some(Note { reason: LATE_PUT, example: last.text });
        }
    }
    Judgement { symptoms: ordered(symptoms), note }
}

/// A slow answer of etcd lets the lease of a correct program expire too, so what follows proves nothing.
fn has_lease_expired_during_delay(case: Case<'_>) -> bool {
    if case.fault == PlannedFault::ExpireLease {
        return false;
    }
    let Some(expiry) = case.run.expiry else { return false };
    let Some(delay) = case.site.delay() else { return false };
    expiry <= case.site.call.sent + delay + EXPIRY_RECORDING_DELAY
}

/// A write without a comparison can overwrite later ones in every program, so a wrong result after that is only a note.
fn is_late_plain_write(case: Case<'_>) -> bool {
    case.fault == PlannedFault::LateWrite && !case.site.call.has_comparison
}

/// What a test also does without a fault is meant so. Only the bugs of clients that no clean run has count.
fn new_client_bugs(case: Case<'_>) -> Vec<TestSymptom> {
    let usual: Vec<_> = case.clean.runs.iter().flat_map(|run| client_bugs(case, run)).collect();
    let mut found = client_bugs(case, case.run);
    found.retain(|one| !usual.iter().any(|usual| usual.is_like(one)));
    found
}

fn client_bugs(case: Case<'_>, run: &TestRun) -> Vec<TestSymptom> {
    let mut symptoms = Vec::new();
    for bug in &run.client_bugs {
        let kind = Kind::of(&bug.symptom);
        let subject = case.clean.mask.family(bug.key.as_bytes());
        // A test often has several roles in one client, and writes keys that the lock does not protect.
        let is_certain = kind != Kind::FormerHolder;
        symptoms
            .push(TestSymptom { is_certain, ..TestSymptom::new(kind, subject, bug.text.clone()) });
    }
    symptoms
}
