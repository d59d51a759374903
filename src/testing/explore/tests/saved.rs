//! The judge and the baseline, with the traces that `tests/explored/record.sh` has saved.

use std::cell::RefCell;
use std::fs;

use futures_util::FutureExt as _;

use super::super::clean::{CleanRuns, record};
use super::super::plan::Plan;
use super::super::trial::{Trial, TrialReader};
use crate::comparison::baseline::Baseline;
use crate::rules::explore::{Case, judge};
use crate::trace::file::replay;

const TRACES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/explored/traces");
/// The positions of the runs in a file.
const CLEAN: [usize; 2] = [0, 1];
const WITH_FAULT: usize = 2;

/// The plan, and then each trace after an empty line.
fn file(name: &str) -> String {
    fs::read_to_string(format!("{TRACES}/{name}.txt")).unwrap()
}

fn run(name: &str, position: usize) -> Trial {
    let mut reader = TrialReader::new("kvorum", true);
    replay(file(name).split("\n\n").nth(1 + position).unwrap(), &mut reader);
    reader.finish()
}

/// The titles of the symptoms. Those that are not certain end with a question mark.
fn verdict(name: &str, baseline: &Baseline) -> String {
    let (plan, run) =
        (Plan::read(file(name).lines().next().unwrap()).unwrap(), run(name, WITH_FAULT));
    let judgement = judge(Case {
        clean: baseline,
        fault: plan.fault,
        run: &run.run,
        site: run.fault_site(&plan).expect(name),
    });
    let titles =
        judgement.symptoms.iter().map(|one| one.title() + if one.is_certain { "" } else { "?" });
    Vec::from_iter(titles.chain(judgement.note.map(|_| "note".to_owned()))).join(", ")
}

#[test]
fn each_saved_run_has_its_verdict() {
    let all = [
        ("counts-twice", "other-data n"),
        ("counts-twice-and-checks", "other-data n"),
        ("subtracts-twice", "other-data n"),
        ("appends-twice", "other-data n"),
        ("orders-twice-and-cleans-up", "other-data orders/*"),
        ("repeats-a-whole-operation", "other-data n"),
        ("pops-twice", "other-data q/*"),
        ("hangs-until-its-lease-ends", "hang range n"),
        ("ignores-a-write", "other-data step/*"),
        ("ignores-a-write-and-checks", "other-data step/*"),
        ("ignores-a-read", "other-data n"),
        ("answers-wrongly", "wrong-answer put n"),
        ("fails-after-its-retry", "late-failure put n"),
        ("fails-an-assertion", "failed-assertion put n"),
        ("crashes", "crash put n"),
        ("hangs", "hang put n"),
        ("counts-its-attempts", "other-data n .attempt?"),
        ("records-a-failure", "other-data n?"),
        ("records-a-lost-response", "other-data n?"),
        ("logs-a-lost-response", "other-data log/*?"),
        ("records-a-failure-elsewhere", "other-data *?, other-data n?"),
        ("records-a-failed-read", "other-data n?"),
        ("stops-halfway-after-a-restart", "other-data second?"),
        ("writes-after-its-lock", "former-lock-holder n?"),
        ("loses-its-lease-while-it-waits", "failed-assertion range n?"),
        ("skips-an-id", "note"),
        ("is-overwritten-late", "note"),
        ("records-a-failure-and-fails", ""),
        ("logs-other-words", ""),
        ("prints-a-lower-number", ""),
        ("repeats-a-delete", ""),
        ("undoes-a-write", ""),
        ("fails-to-clean-up", ""),
        ("fails-in-an-earlier-test", ""),
        ("works-for-a-fixed-time", ""),
        ("writes-random-keys", ""),
    ];
    let wrong = Vec::from_iter(all.iter().filter_map(|(name, expected)| {
        let mut baseline = Baseline::default();
        CLEAN.iter().for_each(|position| baseline.add(run(name, *position).run));
        Some((name, verdict(name, &baseline))).filter(|(_, found)| found != expected)
    }));
    assert!(wrong.is_empty(), "{wrong:?}");
    assert_eq!(fs::read_dir(TRACES).unwrap().count(), all.len());
}

/// Records clean runs that end like those at these positions. The second, third and fourth run at the same time.
fn recorded(name: &str, positions: &[usize]) -> CleanRuns {
    let left = RefCell::new(positions.iter());
    let next = || run(name, *left.borrow_mut().next().unwrap()).run;
    let clean = record(next(), 4, async |_| Ok(next())).now_or_never().unwrap().unwrap();
    assert_eq!(left.borrow().len(), 0, "{name} {positions:?}");
    clean
}

#[test]
fn clean_runs_that_have_disturbed_each_other_hide_no_bug() {
    // The run with the fault stands for a disturbed one: it counts to 2, and passes or fails.
    for name in ["counts-twice", "counts-twice-and-checks"] {
        for positions in [&[0, WITH_FAULT, 1, 1, 0, 1][..], &[0, 1, 1, WITH_FAULT, 1]] {
            let CleanRuns { baseline, are_disturbed, .. } = recorded(name, positions);
            assert!(
                are_disturbed && verdict(name, &baseline) == "other-data n",
                "{name} {positions:?}"
            );
        }
    }
}

#[test]
fn what_varies_in_runs_that_are_alone_is_no_disturbance() {
    assert!(!recorded("counts-twice", &[0, 1, 1, 1]).are_disturbed);
    assert!(!recorded("writes-random-keys", &[0, 1, 1, 1, 1]).are_disturbed);
}
