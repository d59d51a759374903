//! What the clean runs have in common, and how the data and the answer of another run differ. This module has no clock.

use std::collections::{BTreeMap, BTreeSet};

use super::calls::Call;
use super::crash::crashes;
use super::data::{Change, Difference, Facts, differences};
use super::mask::{Mask, numbers, without_numbers};
use super::output::is_changed;
use super::plan::Fault;
use super::trial::{Met, Trial};
use crate::testing::trace::seen::overlap;

/// Clean runs differ too much if another one lacks this part of the writes of one, or has so many times fewer.
const DIFFERENT_PART: usize = 3;
/// So many of the last lines tell how a run has ended.
const ENDING_LINES: usize = 3;
/// The most lines or calls that are compared with each of the others.
const COMPARED_MAX: usize = 1000;

/// See the module documentation. All runs have succeeded.
#[derive(Default)]
pub(super) struct Baseline {
    pub(super) runs: Vec<Trial>,
    pub(super) mask: Mask,
    /// The lines of standard output that all have. `None` before the first.
    answer: Option<BTreeSet<String>>,
    /// The lines that any has printed, without their numbers.
    lines: BTreeSet<String>,
    /// The places of the crashes that they have survived.
    pub(super) crashes: BTreeSet<String>,
}

/// A difference of the data, in a sentence.
pub(super) type Wrong = (Difference, String);

impl Baseline {
    pub(super) fn add(&mut self, run: Trial) {
        let answer = run.answer();
        self.answer = Some(self.answer.take().map_or(answer.clone(), |common| &common & &answer));
        self.lines.extend(run.output.text().lines().map(without_numbers));
        self.crashes.extend(crashes(run.code, run.output.text()).into_iter().map(|it| it.place));
        self.runs.push(run);
        self.mask = Mask::new(self.runs.iter().map(|run| {
            let facts = run.data.iter().chain([&run.written, &run.leased]);
            run.calls.iter().map(|call| &call.key[..]).chain(facts.flat_map(Facts::names))
        }));
    }

    /// Whether another run without faults has all that these have in common. Otherwise it would hide a part of the result.
    pub(super) fn agrees_with(&self, run: &Trial) -> bool {
        let has_answer = self.answer.as_ref().is_none_or(|usual| usual.is_subset(&run.answer()));
        let crashes = crashes(run.code, run.output.text());
        has_answer
            && crashes.iter().all(|crash| self.crashes.contains(&crash.place))
            && self.differences(run, |run| run.data.as_ref()).is_empty()
            && self.differences(run, |run| Some(&run.written)).is_empty()
    }

    /// Says how the runs differ, and whether that is too much for a comparison.
    pub(super) fn variation(&self) -> Option<(String, bool)> {
        let kinds = |run: &Trial| {
            let mut kinds = BTreeMap::<_, usize>::new();
            let writes = run.calls.iter().filter(|call| call.is_write);
            writes.for_each(|call| {
                *kinds.entry((call.method, self.mask.family(&call.key))).or_default() += 1
            });
            kinds
        };
        let runs = Vec::from_iter(self.runs.iter().map(kinds));
        let pairs = runs.iter().flat_map(|one| runs.iter().map(move |other| (one, other)));
        let compared = pairs.map(|(one, other)| {
            let lacking = one.iter().filter(|(kind, _)| !other.contains_key(kind));
            let example =
                lacking.clone().next().or(one.iter().next()).map(|((_, family), _)| family.clone());
            let (all, others) = (one.values().sum::<usize>(), other.values().sum::<usize>());
            let fewer = if all > DIFFERENT_PART * others { all - others } else { 0 };
            let lacks = lacking.map(|(_, count)| count).sum::<usize>().max(fewer);
            (lacks * DIFFERENT_PART > all, lacks, all, example.unwrap_or_default())
        });
        let (is_much, lacks, all, key) = compared.max().filter(|(_, lacks, ..)| *lacks > 0)?;
        Some((
            format!(
                "the runs without faults differ: one lacks {lacks} of the {all} writes of another, such as that of {key:?}"
            ),
            is_much,
        ))
    }

    /// Equal for runs that have failed in the same way.
    pub(super) fn ending(&self, run: &Trial) -> Vec<String> {
        if let Some(exception) = &run.exception {
            return vec![without_numbers(&exception.text)];
        }
        let lines = run.output.text().lines().rev().map(without_numbers);
        let new = lines.filter(|line| !line.trim().is_empty() && !self.lines.contains(line));
        new.take(ENDING_LINES).chain([format!("{:?}", run.code)]).collect()
    }

    /// Whether the request was repeated with success. The next test of a suite can send the same request, so it must
    /// have succeeded as often as in the clean runs.
    pub(super) fn is_repeated(
        &self,
        fault: Fault,
        run: &Trial,
        Met { call, later }: Met<'_>,
    ) -> bool {
        let is_same = |one: &&Call| match fault {
            Fault::Cancel => one.is_watch() && call.watched.as_ref() == Some(&one.key),
            _ => one.is_like(call),
        };
        let successes =
            |calls: &[Call]| calls.iter().filter(is_same).filter(|one| one.error.is_none()).count();
        let usual = self.runs.iter().map(|run| successes(&run.calls)).max().unwrap_or_default();
        // A program that fails often removes its keys once more.
        let is_cleanup = call.is_removal() && !later.first().is_some_and(|next| next.is_like(call));
        match fault {
            Fault::Cancel => successes(&run.calls) > usual,
            _ => successes(later) > 0 && successes(&run.calls) >= usual && !is_cleanup,
        }
    }

    /// Whether the run has taken its usual time, although the fault has held a request up. Such a test works until a
    /// timer ends it, so it has done less.
    fn is_timed(&self, run: &Trial, met: Met<'_>) -> bool {
        let both = met.delay().zip(self.runs.first());
        both.is_some_and(|(lost, clean)| clean.length.abs_diff(run.length) < lost / 2)
    }

    /// A line of the answer that has changed, or else one that is missing after the fault of a read or a watch.
    pub(super) fn other_answer(&self, fault: Fault, run: &Trial, met: Met<'_>) -> Option<String> {
        let is_of_watch = [Fault::Cancel, Fault::Compact].contains(&fault);
        let counts_missing =
            fault == Fault::Cancel || !met.call.is_write && !self.is_repeated(fault, run, met);
        // After a write has failed, a lower number can tell honestly that less was done.
        let is_less = |line: &str, other: &str| {
            let (usual, now) = (
                Vec::from_iter(numbers(line.as_bytes())),
                Vec::from_iter(numbers(other.as_bytes())),
            );
            met.call.is_write && !is_of_watch && now < usual
        };
        let (usual, answer) = (
            self.answer.as_ref().filter(|_| !run.output.is_cut && !self.is_timed(run, met))?,
            run.answer(),
        );
        let mut missing = usual.difference(&answer).take(COMPARED_MAX);
        let added = Vec::from_iter(answer.difference(usual).take(COMPARED_MAX));
        let changed = missing.clone().find_map(|line| {
            let other =
                added.iter().find(|other| is_changed(line, other) && !is_less(line, other))?;
            Some(format!("It printed {other:?}. The clean runs print {line:?}."))
        });
        let first = missing.next().filter(|_| counts_missing);
        changed
            .or(first
                .map(|line| format!("It did not print {line:?}. All clean runs print that line.")))
    }

    fn differences(&self, run: &Trial, facts: fn(&Trial) -> Option<&Facts>) -> Vec<Difference> {
        let clean = self.runs.iter().map(facts).collect::<Option<Vec<_>>>();
        let both = clean.zip(facts(run).filter(|_| !run.is_too_long));
        both.map(|(clean, other)| differences(&self.mask, &clean, other)).unwrap_or_default()
    }

    /// Its wrong data. The data at the end counts only after a success, and none counts after the loss of a lease.
    pub(super) fn other_data(&self, fault: Fault, run: &Trial, met: Met<'_>) -> Vec<Wrong> {
        let all = self.left(fault, run, met.call).into_iter().chain(self.written(fault, run, met));
        let is_timed = self.is_timed(run, met);
        let is_unfinished = |one: &Difference| is_timed && one.extra.is_empty();
        all.filter(|(one, _)| fault != Fault::Expire && !is_unfinished(one)).collect()
    }

    /// How the data at the end differs.
    fn left(&self, fault: Fault, run: &Trial, call: &Call) -> Vec<Wrong> {
        // A test that cleans up rarely checks that.
        let cleans_up =
            self.runs.iter().all(|run| run.data.as_ref().is_none_or(|it| it.len() == 0));
        let is_left_over =
            |one: &Difference| cleans_up || one.change == Change::New && call.is_removal();
        let mut all = self.differences(run, |run| run.data.as_ref());
        all.retain(|one| fault == Fault::Restart || !is_left_over(one));
        told(all, |Difference { name, is_of_keys, missing, extra, .. }| {
            Some(match (is_of_keys, &**missing, &**extra) {
                (true, _, "") => format!("Missing at the end: {missing}."),
                (true, "", _) => format!("Unlike the clean runs, it leaves {extra}."),
                (true, ..) => format!("It leaves {extra} instead of {missing}."),
                (_, "", _) => format!("At the end, {name} has {extra}. No clean run has that."),
                (.., "") => format!("At the end, {name} lacks {missing}."),
                _ => format!("At the end, {name} is {extra}. In the clean runs it is {missing}."),
            })
        })
    }

    /// Whether the client has gone on with its usual writes after this one had failed, and has then looked for its key.
    pub(super) fn has_gone_on(&self, call: &Call, later: &[Call]) -> bool {
        let is_usual = |one: &Call| {
            let mut clean = self.runs.iter().take(1).flat_map(|run| &run.calls);
            one.value.is_some() && one.error.is_none() && clean.any(|usual| usual.is_like(one))
        };
        let next = later.iter().position(|one| overlap(&one.ranges, &call.ranges));
        let (between, rest) = later.split_at(next.unwrap_or_default());
        rest.first().is_some_and(|next| !next.is_write)
            && between.iter().take(COMPARED_MAX).any(is_usual)
    }

    /// How its writes differ, also if it has deleted them afterwards.
    fn written(&self, fault: Fault, run: &Trial, Met { call, later }: Met<'_>) -> Vec<Wrong> {
        // A second run writes everything again, and only the lasting effect of a late or undone write counts.
        let next = later.iter().find(|one| one.client == call.client && one.is_write);
        let is_undone = !call.is_removal()
            && next.is_some_and(|next| next.is_removal() && overlap(&next.ranges, &call.ranges));
        if [Fault::Restart, Fault::Late].contains(&fault) || is_undone && fault != Fault::Fail {
            return Vec::new();
        }
        // A program may skip states that it has not seen, and take more than one lease.
        let is_ignored = fault == Fault::Fail
            && call.value.is_some()
            && (run.code == Some(0) || self.has_gone_on(call, later));
        let leased = self.differences(run, |run| Some(&run.leased)).into_iter();
        let leased = leased.filter(|one| one.change != Change::Renamed);
        let mut all = self.differences(run, |run| Some(&run.written));
        all.extend(leased.map(|difference| Difference { extra: String::new(), ..difference }));
        // A program that fails may record that. So its data must be doubled, or it must have looked at the data.
        let is_read = |one: &Difference| {
            let calls = later.iter().rev().filter(|it| it.has_key(&one.key));
            calls.take_while(|it| it.value.is_none()).any(|it| !it.is_write)
        };
        all.retain(|one| {
            run.code == Some(0)
                || one.change == Change::More
                || is_read(one)
                || is_ignored
                    && one.extra.is_empty()
                    && self.mask.family(&one.key) == self.mask.family(&call.key)
        });
        let mut all = told(all, |Difference { name, is_of_keys, missing, extra, .. }| {
            match (is_of_keys, extra.is_empty(), is_ignored && !missing.is_empty()) {
                (true, false, _) => Some(format!("Unlike the clean runs, it wrote {extra}.")),
                (false, false, _) => {
                    Some(format!("Unlike the clean runs, it set {name} to {extra}."))
                }
                (true, _, true) => Some(format!("It never wrote {missing}.")),
                (false, _, true) => Some(format!("It never set {name} to {missing}.")),
                _ => None,
            }
        });
        all.extend(told(
            self.differences(run, |run| Some(&run.deleted)),
            |Difference { extra, .. }| {
                let counts = !extra.is_empty() && call.is_removal() && run.code == Some(0);
                counts.then(|| format!("Unlike the clean runs, it deleted {extra}."))
            },
        ));
        all
    }
}

fn told(all: Vec<Difference>, text: impl Fn(&Difference) -> Option<String>) -> Vec<Wrong> {
    all.into_iter().filter_map(|one| text(&one).map(|text| (one, text))).collect()
}
