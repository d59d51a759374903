//! Finds the symptoms of a run with a fault. This module has no clock.
//!
//! The rules prefer to miss a bug. A test may fail after an error, so a failure counts only if the program has
//! recovered first. After a compaction or the loss of a lease, even a correct program can fail.

use std::collections::BTreeSet;
use std::iter::zip;

use super::calls::Call;
use super::data::{Difference, Expected, Facts};
use super::mask::Mask;
use super::outcome::Symptom;
use super::plan::{Fault, Plan};
use super::trial::Trial;
use crate::error::Error;
use crate::testing::timeline::Finding;
use crate::testing::timeline::clients::Held;
use crate::testing::trace::seen::overlap;

pub(super) const OTHER_DATA: &str = "other-data";
pub(super) const HANG: &str = "hang";
pub(super) const LATE_FAILURE: &str = "late-failure";

/// The most differences of one run.
const DIFFERENCES_MAX: usize = 1000;

/// What libraries print for the errors of faults, in lower case.
const ERROR_WORDS: [&str; 13] = [
    "request timed out",
    "leader changed",
    "no leader",
    "server stopped",
    "unavailable",
    "connection ",
    "connectionerror",
    "connectionfailed",
    "to connect",
    "econn",
    "transport error",
    "socket ",
    " eof",
];
/// etcd's Go client logs this with fields in JSON for each error, also if the program handles it.
const LOGGED: &str = "retrying of unary invoker failed";

/// What the clean runs have in common.
pub(super) struct Baseline {
    pub(super) runs: Vec<Trial>,
    pub(super) mask: Mask,
    /// `None` if a run could not read its data.
    data: Option<Expected>,
    written: Expected,
    leased: Expected,
    deleted: Expected,
}

/// Where a fault has met a run.
#[derive(Clone, Copy)]
pub(super) struct Met<'a> {
    pub(super) call: &'a Call,
    /// The calls that began later, or were in progress.
    pub(super) later: &'a [Call],
}

/// `None` if the fault has met nothing.
pub(super) fn met<'a>(plan: &Plan, trial: &'a Trial) -> Option<Met<'a>> {
    let Trial { timeline, calls, .. } = trial;
    let action = timeline.actions().iter().find(|action| action.is_scheduled)?;
    let mut spans = timeline.clients().iter().flat_map(|client| &client.spans);
    let has_met = match plan.fault {
        Fault::Cancel => timeline.has_met_clients(),
        Fault::Compact => {
            calls.iter().any(|call| call.is_watch() && call.has_error(&[Error::Compacted]))
        }
        Fault::Expire => spans.any(|span| {
            span.kind == Held::Session && span.lost.is_some() && span.to > Some(action.at)
        }),
        _ => true,
    };
    let is_it = |call: &Call| {
        let has_failed =
            call.has_error(&[Error::Timeout, Error::LeaderChanged]) || call.has_given_up();
        (call.sent..=call.ended).contains(&action.at)
            && plan.point.requests.concerns(&call.client, &call.ranges)
            && (has_failed || [Fault::Cancel, Fault::Compact, Fault::Expire].contains(&plan.fault))
    };
    let (call, later) = calls.split_at(calls.iter().position(is_it)?).1.split_first()?;
    (has_met && timeline.failed_step().is_none()).then_some(Met { call, later })
}

impl Baseline {
    /// All runs have succeeded.
    pub(super) fn new(runs: Vec<Trial>) -> Baseline {
        let mask = Mask::new(runs.iter().map(|run| {
            let facts = run.data.iter().chain([&run.written, &run.leased]);
            run.calls.iter().map(|call| &call.key[..]).chain(facts.flat_map(Facts::names))
        }));
        let expected = |facts: fn(&Trial) -> &Facts| {
            Expected::new(&mask, &Vec::from_iter(runs.iter().map(facts)))
        };
        let data = runs.iter().map(|run| run.data.as_ref()).collect::<Option<Vec<_>>>();
        let data = data.map(|data| Expected::new(&mask, &data));
        let (written, leased) = (expected(|run| &run.written), expected(|run| &run.leased));
        let deleted = expected(|run| &run.deleted);
        Baseline { runs, mask, data, written, leased, deleted }
    }

    pub(super) fn symptoms(&self, fault: Fault, trial: &Trial, met: Met<'_>) -> Vec<Symptom> {
        let mut symptoms = self.findings(trial);
        let mut add = |kind, text| {
            let place = match (fault, &met.call.watched) {
                (Fault::Cancel | Fault::Compact, Some(key)) => {
                    format!("watch {}", self.mask.family(key))
                }
                (Fault::Expire, _) => "lease".to_owned(),
                _ => format!("{} {}", met.call.name(), self.mask.family(&met.call.key)),
            };
            symptoms.push(Symptom { kind, subject: place.trim_end().to_owned(), text });
        };
        match trial.end.code {
            None => add(HANG, format!("The test still ran after {} s.", trial.length.as_secs())),
            Some(0) if fault == Fault::Expire || trial.is_too_long => {}
            Some(0) => symptoms.extend(self.differences(fault, trial, met)),
            Some(code) if fault == Fault::Restart => {
                add(LATE_FAILURE, format!("The second run failed with the exit code {code}."));
            }
            Some(code) if self.has_recovered(fault, trial, met) => {
                add(
                    LATE_FAILURE,
                    format!(
                        "The test went on after the error, and failed later with the exit code {code}."
                    ),
                );
            }
            Some(_) => {}
        }
        symptoms
    }

    /// The findings that no clean run has.
    fn findings(&self, trial: &Trial) -> Vec<Symptom> {
        let symptom = |finding: &Finding| Symptom {
            kind: finding.kind,
            subject: self.mask.family(finding.key.trim_matches('"').as_bytes()),
            text: format!("The client {}. {}.", finding.text, finding.fix),
        };
        let usual: Vec<_> =
            self.runs.iter().flat_map(|run| run.timeline.findings()).map(symptom).collect();
        let found = trial.timeline.findings().into_iter().map(symptom);
        found.filter(|one| !usual.iter().any(|usual| usual.is_like(one))).collect()
    }

    fn has_recovered(&self, fault: Fault, trial: &Trial, Met { call, later }: Met<'_>) -> bool {
        let own = || later.iter().filter(|one| one.client == call.client && one.sent >= call.ended);
        let is_same = |one: &&Call| (one.method, one.checksum) == (call.method, call.checksum);
        // Otherwise the next test of a suite may send the same write.
        let is_unique = self.runs.iter().all(|run| run.calls.iter().filter(is_same).count() <= 1);
        let is_repeated =
            call.is_write && is_unique && own().filter(is_same).any(|one| one.error.is_none());
        // An error that the program has printed is probably why it has failed.
        let errors = later.iter().filter_map(|one| {
            Some(one.error.as_ref()?.to_string().rsplit(": ").next()?.to_lowercase())
        });
        let words: BTreeSet<String> = errors.chain(ERROR_WORDS.map(str::to_owned)).collect();
        let mentions = |trial: &Trial| {
            let lines = trial
                .end
                .output
                .lines()
                .filter(|line| !(line.contains(LOGGED) && line.ends_with('}')));
            let output = lines.collect::<Vec<_>>().join("\n").to_lowercase();
            words.iter().map(|word| output.matches(word).count()).collect::<Vec<_>>()
        };
        let usual = self
            .runs
            .iter()
            .map(mentions)
            .reduce(|most, more| zip(most, more).map(|(a, b)| a.max(b)).collect());
        let is_printed =
            zip(mentions(trial), usual.unwrap_or_default()).any(|(now, usual)| now > usual);
        let ends_test = |one: &Call| one.is_removal() && overlap(&one.ranges, &call.ranges);
        // Other keys may be those of the next test, and an unusual request may only handle the error.
        let goes_on = |one: &Call| {
            let is_related = overlap(&one.ranges, &call.ranges)
                || call.ranges.is_empty() && one.method == call.method;
            let is_missing = call.is_write && [Fault::Fail, Fault::Late].contains(&fault);
            is_related
                && one.error.is_none()
                && !one.is_removal()
                && (one.is_write || !is_missing)
                && self.is_usual(one)
        };
        match fault {
            Fault::Compact | Fault::Expire => false,
            Fault::Cancel => {
                !is_printed && later.iter().any(|one| one.is_watch() && one.error.is_none())
            }
            _ if call.is_removal() => {
                !is_printed && own().next().filter(is_same).is_some_and(|one| one.error.is_none())
            }
            _ => is_repeated || !is_printed && own().take_while(|one| !ends_test(one)).any(goes_on),
        }
    }

    /// Whether a clean run has this request, apart from what varies.
    fn is_usual(&self, call: &Call) -> bool {
        let pattern = self.mask.pattern(&call.key);
        let is_like = |one: &Call| {
            let is_same = one.key == call.key && one.value == call.value;
            one.method == call.method
                && (is_same || pattern.contains('*') && self.mask.pattern(&one.key) == pattern)
        };
        self.runs.iter().take(1).flat_map(|run| &run.calls).any(is_like)
    }

    fn differences(
        &self,
        fault: Fault,
        trial: &Trial,
        Met { call, later }: Met<'_>,
    ) -> Vec<Symptom> {
        let mut symptoms: Vec<Symptom> = Vec::new();
        let mut add = |subject: String, text| {
            if symptoms.len() < DIFFERENCES_MAX && symptoms.iter().all(|one| one.subject != subject)
            {
                symptoms.push(Symptom { kind: OTHER_DATA, subject, text });
            }
        };
        // A test that cleans up rarely checks that.
        let cleans_up = fault != Fault::Restart
            && self.runs.iter().all(|run| run.data.as_ref().is_none_or(Facts::is_empty));
        if let Some((expected, data)) =
            self.data.as_ref().zip(trial.data.as_ref()).filter(|_| !cleans_up)
        {
            let is_left_over = |one: &Difference| {
                one.is_of_keys && one.is_new && call.is_removal() && fault != Fault::Restart
            };
            let differences =
                expected.differences(&self.mask, data).into_iter().filter(|one| !is_left_over(one));
            for Difference { subject, name, is_of_keys, missing, extra, .. } in differences {
                add(
                    subject,
                    match (is_of_keys, &*missing, &*extra) {
                        (true, _, "") => format!("Missing at the end: {missing}."),
                        (true, ..) => format!("Unlike the clean runs, it leaves {extra}."),
                        (_, "", _) => {
                            format!("At the end, {name} has {extra}. No clean run has that.")
                        }
                        (.., "") => format!("At the end, {name} lacks {missing}."),
                        _ => format!(
                            "At the end, {name} is {extra}. In the clean runs it is {missing}."
                        ),
                    },
                );
            }
        }
        // A second run writes everything again, and only the lasting effect of a late or undone write counts.
        let next = later.iter().find(|one| one.client == call.client && one.is_write);
        let is_undone = !call.is_removal()
            && next.is_some_and(|next| next.is_removal() && overlap(&next.ranges, &call.ranges));
        if [Fault::Restart, Fault::Late].contains(&fault) || is_undone && fault != Fault::Fail {
            return symptoms;
        }
        // A program may skip states that it has not seen, and take more than one lease.
        let must_repeat = fault == Fault::Fail && call.value.is_some();
        let leased = self.leased.differences(&self.mask, &trial.leased).into_iter();
        let leased = leased.map(|difference| Difference { extra: String::new(), ..difference });
        for Difference { subject, name, is_of_keys, missing, extra, .. } in
            self.written.differences(&self.mask, &trial.written).into_iter().chain(leased)
        {
            match (is_of_keys, extra.is_empty(), must_repeat && !missing.is_empty()) {
                (true, false, _) => {
                    add(subject, format!("Unlike the clean runs, it wrote {extra}."))
                }
                (false, false, _) => {
                    add(subject, format!("Unlike the clean runs, it set {name} to {extra}."))
                }
                (true, _, true) => add(subject, format!("It never wrote {missing}.")),
                (false, _, true) => add(subject, format!("It never set {name} to {missing}.")),
                _ => {}
            }
        }
        for Difference { subject, extra, .. } in
            self.deleted.differences(&self.mask, &trial.deleted)
        {
            if !extra.is_empty() && call.is_removal() {
                add(subject, format!("Unlike the clean runs, it deleted {extra}."));
            }
        }
        symptoms
    }
}
