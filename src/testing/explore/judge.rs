//! The rules that tell whether a run with a fault shows a bug. This module has no clock.
//!
//! No rule reads the words of a log. A test may fail after an error, and from outside that can look like a failed
//! assertion. So a failure without other evidence is *undecided*. So is other data without a [proof](super::proof).

use std::time::Duration;

use super::baseline::Baseline;
use super::crash::crashes;
use super::data::Change;
use super::mask::without_numbers;
use super::outcome::Symptom;
use super::plan::Fault;
use super::proof::Case;
use super::trial::{Met, Trial};
use crate::testing::rules::Kind;
use crate::testing::timeline::Finding;
use crate::testing::trace::Raised;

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

/// The trace has the expiry of a lease so much later.
const EXPIRY_SEEN_WITHIN: Duration = Duration::from_secs(1);
const LEASE_EXPIRED: &str = "A lease expired while the fault delayed the test. ";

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
    /// The certain ones first, in the order of [`kinds`].
    pub(super) symptoms: Vec<Symptom>,
    /// A difference that is no bug: why, and an example.
    pub(super) note: Option<(&'static str, String)>,
}

/// The rules, each with the sentence of its report if it applies. Those for data are in [`Baseline`].
fn rules(
    clean: &Baseline,
    fault: Fault,
    run: &Trial,
    met: Met<'_>,
    crash: Option<&str>,
) -> [(&'static str, Option<String>); 6] {
    let (has_failed, is_removal) = (run.code != Some(0), met.call.is_removal());
    let is_repeated = clean.is_repeated(fault, run, met);
    // These take something from a correct program too.
    let (is_expired, is_compacted) = (fault == Fault::Expire, fault == Fault::Compact);
    let assertion = run.raised(Raised::Assertion).filter(|_| !is_expired);
    // The repetition of a delete finds nothing, in every client.
    let has_answer = !(has_failed || is_expired || is_repeated && is_removal);
    // A program that has failed to remove something, and says so, has to leave it.
    let check = run.check.as_ref().filter(|_| !(has_failed && is_removal));
    let has_recovered = match fault {
        Fault::Restart => Some("was started again"),
        _ if is_expired || is_compacted || fault == Fault::Outage => None,
        _ => is_repeated.then_some("repeated the request without an error"),
    };
    let code = run.code.filter(|_| has_failed && crash.or(assertion).is_none());
    let end = code.map(|code| {
        run.raised(Raised::Error)
            .map_or(format!("with the exit code {code}."), |it| format!("at {it}"))
    });
    [
        (CRASH, crash.map(|text| format!("It crashed: {text}"))),
        (ASSERTION, assertion.map(|text| format!("An assertion failed at {text}"))),
        (WRONG_ANSWER, has_answer.then(|| clean.other_answer(fault, run, met)).flatten()),
        (HANG, run.code.is_none().then(|| format!("It still ran after {:.0?}.", run.length))),
        (CHECK, check.map(|output| format!("The check failed: {output}"))),
        (
            LATE_FAILURE,
            has_recovered.zip(end).map(|(how, end)| format!("It {how}, and failed later {end}")),
        ),
    ]
}

/// Applies the rules, and takes out what is true of nearly every client.
pub(super) fn judge(clean: &Baseline, fault: Fault, run: &Trial, met: Met<'_>) -> Judgement {
    let printed = crashes(run.code, run.output.text())
        .into_iter()
        .find(|it| !clean.crashes.contains(&it.place));
    // A test can crash instead of failing when it has lost events or a lease, as a correct program can.
    let printed =
        printed.filter(|it| !(it.is_in_test && [Fault::Compact, Fault::Expire].contains(&fault)));
    let crash = run.raised(Raised::Crash).or(printed.as_ref().map(|it| &*it.line));
    let origin = run.exception.as_ref().map(|it| without_numbers(&it.text));
    let origin = origin.or(printed.as_ref().map(|it| it.place.clone())).unwrap_or_default();
    let mut bugs = findings(clean, run);
    for (kind, text) in rules(clean, fault, run, met, crash) {
        let origin = if kind == CRASH { origin.clone() } else { String::new() };
        bugs.extend(text.map(|text| Symptom {
            kind,
            subject: place(clean, fault, met),
            text,
            origin,
            is_certain: true,
        }));
    }
    // A slow answer of etcd lets the lease of a correct program expire too.
    let held_until = met.delay().map(|delay| met.call.sent + delay + EXPIRY_SEEN_WITHIN);
    if fault != Fault::Expire && run.expiry.is_some() && run.expiry <= held_until {
        for one in &mut bugs {
            one.is_certain = false;
            one.text.insert_str(0, LEASE_EXPIRED);
        }
    }
    let mut note = None;
    for (difference, text) in clean.other_data(fault, run, met) {
        if difference.change == Change::Renamed {
            note = note.or(Some((SKIPPED_ID, text)));
            continue;
        }
        let is_certain = Case { clean, run, met, difference: &difference }.is_proven(fault);
        bugs.push(Symptom {
            kind: OTHER_DATA,
            subject: difference.subject,
            text,
            origin: String::new(),
            is_certain,
        });
    }
    // The answer probably has that ID too.
    bugs.retain(|one| note.is_none() || one.kind != WRONG_ANSWER);
    if fault == Fault::Late && !met.call.has_comparison {
        let results = [ASSERTION, WRONG_ANSWER, CHECK, LATE_FAILURE, OTHER_DATA];
        let last = bugs.extract_if(.., |one| results.contains(&one.kind)).last();
        note = last.map(|one| (LATE_PUT, one.text)).or(note);
    }
    Judgement { symptoms: ordered(bugs), note }
}

/// Keeps the first of each kind and subject.
pub(super) fn ordered(mut symptoms: Vec<Symptom>) -> Vec<Symptom> {
    let (mut seen, kinds) = (std::collections::BTreeSet::new(), kinds());
    symptoms.sort_by_key(|one| (!one.is_certain, kinds.iter().position(|kind| *kind == one.kind)));
    symptoms.retain(|one| seen.insert(one.title()));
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
        // A test often has several roles in one client, and writes keys that the lock does not protect.
        is_certain: finding.kind != Kind::FormerHolder.name(),
    };
    let usual =
        Vec::from_iter(clean.runs.iter().flat_map(|run| run.timeline.findings()).map(symptom));
    let found = run.timeline.findings().into_iter().map(symptom);
    found.filter(|one| !usual.iter().any(|usual| usual.is_like(one))).collect()
}
