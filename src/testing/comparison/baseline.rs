//! What the clean runs have in common.

use std::collections::{BTreeMap, BTreeSet};

use super::calls::Call;
use super::crash::crashes;
use super::difference::{Difference, differences};
use super::facts::Facts;
use super::mask::{Mask, without_numbers};
use super::test_run::TestRun;
use crate::actions::method::Method;

/// Clean runs differ too much if one lacks more than one in this many of the writes of another.
const LACKING_ONE_IN: usize = 3;
/// They also differ if one has more than this many times the writes of another.
const WRITES_FACTOR_MAX: usize = 3;
/// This many of the last lines tell how a run has ended.
const ENDING_LINES: usize = 3;

/// See the module documentation. All runs have succeeded.
#[derive(Default)]
pub(crate) struct Baseline {
    pub(crate) runs: Vec<TestRun>,
    pub(crate) mask: Mask,
    /// The lines of standard output that all have. `None` before the first.
    pub(crate) answer: Option<BTreeSet<String>>,
    /// The lines that any has printed, without their numbers.
    lines: BTreeSet<String>,
    /// The places of the crashes that they have survived.
    pub(crate) crashes: BTreeSet<String>,
}

/// How one clean run differs from another in its writes. The worst one is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Variation {
    /// Whether the runs cannot be compared.
    pub(crate) is_too_large: bool,
    /// How many of the writes of one run the other lacks.
    pub(crate) lacking: usize,
    pub(crate) writes: usize,
    /// The family of one of their keys.
    pub(crate) example: String,
}

/// The number of writes for each method and family of keys.
type WriteCounts = BTreeMap<(Option<Method>, String), usize>;

impl Baseline {
    pub(crate) fn add(&mut self, run: TestRun) {
        let answer = run.answer();
        self.answer = Some(match &self.answer {
            Some(common) => common & &answer,
            None => answer,
        });
        self.lines.extend(run.output.text().lines().map(without_numbers));
        self.crashes.extend(crashes(run.code, run.output.text()).into_iter().map(|it| it.place));
        self.runs.push(run);
        self.mask = Mask::new(self.runs.iter().map(|run| {
            let facts = run.data.iter().chain([&run.written, &run.leased]);
            run.calls.iter().map(|call| &call.key[..]).chain(facts.flat_map(Facts::names))
        }));
    }

    /// The calls of the first clean run, which stands for all.
    pub(crate) fn usual_calls(&self) -> &[Call] {
        self.runs.first().map_or(&[], |run| &run.calls)
    }

    /// Whether another run without faults has all that these have in common. Otherwise it would hide a part of the result.
    pub(crate) fn agrees_with(&self, run: &TestRun) -> bool {
        let has_answer = self.answer.as_ref().is_none_or(|usual| usual.is_subset(&run.answer()));
        let crashes = crashes(run.code, run.output.text());
        has_answer
            && crashes.iter().all(|crash| self.crashes.contains(&crash.place))
            && self.differences(run, |run| run.data.as_ref()).is_empty()
            && self.differences(run, |run| Some(&run.written)).is_empty()
    }

    /// How these facts of a run differ from those of the clean runs. There is no difference if any run lacks the facts.
    pub(crate) fn differences(
        &self,
        run: &TestRun,
        facts: fn(&TestRun) -> Option<&Facts>,
    ) -> Vec<Difference> {
        let clean: Option<Vec<&Facts>> = self.runs.iter().map(facts).collect();
        match (clean, facts(run)) {
            (Some(clean), Some(other)) if !run.is_too_long => {
                differences(&self.mask, &clean, other)
            }
            _ => Vec::new(),
        }
    }

    /// The largest difference between the writes of two clean runs, if there is one.
    pub(crate) fn variation(&self) -> Option<Variation> {
        let runs: Vec<WriteCounts> = self.runs.iter().map(|run| self.write_counts(run)).collect();
        let mut variations = Vec::new();
        for one in &runs {
            variations.extend(runs.iter().map(|other| Variation::between(one, other)));
        }
        variations.into_iter().max().filter(|worst| worst.lacking > 0)
    }

    fn write_counts(&self, run: &TestRun) -> WriteCounts {
        let mut counts = WriteCounts::new();
        for call in run.calls.iter().filter(|call| call.is_write) {
            *counts.entry((call.method, self.mask.family(&call.key))).or_default() += 1;
        }
        counts
    }

    /// Equal for runs that have failed in the same way.
    pub(crate) fn ending(&self, run: &TestRun) -> Vec<String> {
        if let Some(exception) = &run.exception {
            return vec![without_numbers(&exception.text)];
        }
        let lines = run.output.text().lines().rev().map(without_numbers);
        let new = lines.filter(|line| !line.trim().is_empty() && !self.lines.contains(line));
        new.take(ENDING_LINES).chain([format!("{:?}", run.code)]).collect()
    }
}

impl Variation {
    /// What `other` lacks of `one`.
    fn between(one: &WriteCounts, other: &WriteCounts) -> Variation {
        let only_in_one: Vec<_> =
            one.iter().filter(|(kind, _)| !other.contains_key(kind)).collect();
        let writes: usize = one.values().sum();
        let other_writes: usize = other.values().sum();
        let mut lacking: usize = only_in_one.iter().map(|(_, count)| **count).sum();
        if writes > WRITES_FACTOR_MAX * other_writes {
            lacking = lacking.max(writes - other_writes);
        }
        let example = only_in_one.first().copied().or(one.first_key_value());
        Variation {
            is_too_large: lacking * LACKING_ONE_IN > writes,
            lacking,
            writes,
            example: example.map(|((_, family), _)| family.clone()).unwrap_or_default(),
        }
    }
}
