//! The rules that tell whether a run with a fault shows a bug. This module has no clock.
//!
//! No rule reads the words of a log. A test may fail after an error, and from outside that can look like a failed
//! assertion. So a failure without other evidence is *undecided*.

use super::baseline::Baseline;
use super::crash::crashes;
use super::data::Change;
use super::mask::without_numbers;
use super::outcome::Symptom;
use super::plan::Fault;
use super::trial::{Met, Trial};
use crate::testing::timeline::Finding;
use crate::testing::trace::{Exception, Raised};

pub(super) const CRASH: &str = "crash";
pub(super) const ASSERTION: &str = "failed-assertion";
pub(super) const WRONG_ANSWER: &str = "wrong-answer";
pub(super) const HANG: &str = "hang";
pub(super) const CHECK: &str = "failed-check";
pub(super) const LATE_FAILURE: &str = "late-failure";
pub(super) const OTHER_DATA: &str = "other-data";

/// What is true of nearly every client.
const LATE_PUT: &str = "A write without a comparison can take effect after later ones, and overwrite them. That needs a cluster \
    of several members whose leader hangs or is cut off. A comparison of the key's revision prevents it.";
const SKIPPED_ID: &str = "After an error the program stores the same data under other IDs. That is harmless unless \
    the IDs must have no gaps.";

/// The kinds of symptoms, the surest first.
pub(super) fn kinds() -> Vec<&'static str> {
    [
        &[CRASH, ASSERTION, WRONG_ANSWER, HANG, CHECK][..],
        &Finding::KINDS,
        &[LATE_FAILURE, OTHER_DATA],
    ]
    .concat()
}

/// What a run shows, and the clean runs do not.
pub(super) struct Judgement {
    /// In the order of [`kinds`].
    pub(super) bugs: Vec<Symptom>,
    /// A difference that is no bug: why, and an example.
    pub(super) note: Option<(&'static str, String)>,
}

pub(super) fn judge(clean: &Baseline, fault: Fault, run: &Trial, met: Met<'_>) -> Judgement {
    let (Met { call, .. }, mut bugs) = (met, findings(clean, run));
    let subject = place(clean, fault, met);
    let symptom = |kind, text, origin| Symptom { kind, subject: subject.clone(), text, origin };
    let plain = |kind, text| symptom(kind, text, String::new());
    let (has_failed, is_repeated) = (run.code != Some(0), clean.is_repeated(fault, run, met));
    // These faults take something from a correct program too.
    let may_fail = [Fault::Compact, Fault::Expire].contains(&fault);

    // A crash, a dead thread or a hang.
    let crashes = crashes(run.code, run.output.text());
    let crash = crashes.last().filter(|_| crashes.len() > clean.crashes);
    bugs.extend(
        crash.map(|it| symptom(CRASH, format!("It crashed with {}", it.line), it.place.clone())),
    );
    let hang = format!("The test still ran after {} s.", run.length.as_secs());
    bugs.extend(run.code.is_none().then(|| plain(HANG, hang)));
    let mut wrong = Vec::new();
    match &run.exception {
        Some(Exception { raised: Raised::Crash, text }) => {
            bugs.push(symptom(CRASH, format!("It crashed at {text}"), without_numbers(text)));
        }
        Some(Exception { raised: Raised::Assertion, text }) if !may_fail => {
            wrong.push(symptom(
                ASSERTION,
                format!("An assertion failed at {text}"),
                without_numbers(text),
            ));
        }
        _ => {}
    }
    // A wrong answer. A request without an effect that was repeated changes only statistics and logs.
    let is_read = !call.is_write && !may_fail;
    if !has_failed && fault != Fault::Expire && !(is_repeated && (is_read || fault == Fault::Fail))
    {
        let answer = clean.other_answer(run, is_read || fault == Fault::Cancel);
        wrong.extend(answer.map(|text| plain(WRONG_ANSWER, text)));
    }
    // A failed `--check`. A program that has failed to remove something, and says so, has to leave it.
    let check = run.check.as_ref().filter(|_| !(has_failed && call.is_removal()));
    wrong.extend(check.map(|output| plain(CHECK, format!("The check failed: {output}"))));
    // A failure after the request was repeated with success.
    let has_recovered =
        fault == Fault::Restart || is_repeated && !may_fail && fault != Fault::Outage;
    if let Some(code @ 1..) =
        run.code.filter(|_| has_recovered && bugs.is_empty() && wrong.is_empty())
    {
        let again = if fault == Fault::Restart {
            "was started again"
        } else {
            "repeated the request with success"
        };
        wrong.push(plain(
            LATE_FAILURE,
            format!("It {again}, and failed later with the exit code {code}."),
        ));
    }
    // Wrong data, also in a run that then fails.
    let mut data = if has_failed { Vec::new() } else { clean.left(fault, run, call) };
    data.extend(clean.written(fault, run, met));
    data.retain(|_| fault != Fault::Expire);
    let renamed =
        data.extract_if(.., |(one, _)| one.change == Change::Renamed).map(|(_, text)| text);
    let mut note = Vec::from_iter(renamed).into_iter().next().map(|text| (SKIPPED_ID, text));
    wrong.retain(|one| note.is_none() || one.kind != WRONG_ANSWER);
    wrong.extend(
        data.into_iter()
            .map(|(one, text)| Symptom { subject: one.subject, ..plain(OTHER_DATA, text) }),
    );

    match fault == Fault::Late && !call.has_comparison {
        true => note = wrong.pop().map(|one| (LATE_PUT, one.text)).or(note),
        false => bugs.extend(wrong),
    }
    Judgement { bugs: ordered(bugs), note }
}

/// Keeps the first of each kind and subject.
pub(super) fn ordered(mut symptoms: Vec<Symptom>) -> Vec<Symptom> {
    let (mut seen, kinds) = (std::collections::BTreeSet::new(), kinds());
    symptoms.retain(|one| seen.insert(one.title()));
    symptoms.sort_by_key(|one| kinds.iter().position(|kind| *kind == one.kind));
    symptoms
}

/// What the fault has met, without what varies.
fn place(clean: &Baseline, fault: Fault, Met { call, .. }: Met<'_>) -> String {
    let (name, key) = match (fault, &call.watched) {
        (Fault::Cancel | Fault::Compact, Some(key)) => ("watch", &key[..]),
        (Fault::Expire, _) => ("lease", &[][..]),
        _ => (call.name(), &call.key[..]),
    };
    format!("{name} {}", clean.mask.family(key)).trim_end().to_owned()
}

/// The findings that no clean run has.
fn findings(clean: &Baseline, run: &Trial) -> Vec<Symptom> {
    let symptom = |finding: &Finding| Symptom {
        kind: finding.kind,
        subject: clean.mask.family(finding.key.trim_matches('"').as_bytes()),
        text: format!("The client {}. {}.", finding.text, finding.fix),
        origin: String::new(),
    };
    let usual =
        Vec::from_iter(clean.runs.iter().flat_map(|run| run.timeline.findings()).map(symptom));
    let found = run.timeline.findings().into_iter().map(symptom);
    found.filter(|one| !usual.iter().any(|usual| usual.is_like(one))).collect()
}
