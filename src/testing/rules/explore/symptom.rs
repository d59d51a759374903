//! The result of a rule.

use std::collections::BTreeSet;

use crate::rules::kind::Kind;

/// What a run with a fault shows, and the clean runs do not.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TestSymptom {
    /// `crash`, `failed-assertion`, `wrong-answer`, `hang`, `failed-check`, `late-failure`, `other-data`, or the kind
    /// of a [finding](crate::timeline::Finding).
    pub kind: &'static str,
    /// The keys and the field, or the request, without what varies: `jobs/* .owner`, `put jobs/*`.
    pub subject: String,
    /// What it is, in sentences.
    pub text: String,
    pub(crate) typed_kind: Kind,
    /// The place of a crash in the program. It can be empty.
    pub(crate) origin: String,
    /// Whether it is a bug by itself. Otherwise its run is undecided.
    pub(crate) is_certain: bool,
}

impl TestSymptom {
    /// A certain one.
    pub(crate) fn new(kind: Kind, subject: String, text: String) -> TestSymptom {
        TestSymptom {
            kind: kind.name(),
            subject,
            text,
            typed_kind: kind,
            origin: String::new(),
            is_certain: true,
        }
    }

    pub(crate) fn title(&self) -> String {
        format!("{} {}", self.kind, self.subject)
    }

    pub(crate) fn has_origin_of(&self, other: &TestSymptom) -> bool {
        !self.origin.is_empty() && self.origin == other.origin
    }

    pub(crate) fn is_like(&self, other: &TestSymptom) -> bool {
        self.typed_kind == other.typed_kind && self.subject == other.subject
    }

    /// Lower for a kind that is more surely a bug.
    pub(crate) fn rank(&self) -> Option<usize> {
        Kind::OF_EXPLORE.iter().position(|kind| *kind == self.typed_kind)
    }
}

/// Puts the surest first, and keeps the first of each kind and subject.
pub(crate) fn ordered(mut symptoms: Vec<TestSymptom>) -> Vec<TestSymptom> {
    symptoms.sort_by_key(|one| (!one.is_certain, one.rank()));
    let mut seen = BTreeSet::new();
    symptoms.retain(|one| seen.insert(one.title()));
    symptoms
}
