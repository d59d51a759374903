//! Compares kvorum with etcd: both get the same requests in lockstep and must return the same
//! answers.
//!
//! A seed determines a sequence of random operations on few keys: every kind of range, put, delete
//! and nested transaction, leases, watchers, compactions, alarms and invalid requests. Both servers
//! start empty. Every answer and every error is compared field by field. At the end both servers
//! are killed, restarted and compared completely. Allowed differences are masked in
//! `common/mask.rs` and `lockstep.rs`, or listed with their reasons in `common/accepted.rs`.
//!
//! ```text
//! just test-etcd differential                                    20 seeds
//! KVORUM_SEEDS=0..200 KVORUM_DIFF_OPS=500 just test-etcd differential::random
//! KVORUM_SEEDS=0..100 just test-etcd differential::auth      with users and roles: [`auth`]
//! KVORUM_TEST_BINARY=/usr/bin/etcd just test-etcd differential   another program than kvorum
//! ```

mod accept;
mod auth;
mod gateway;
mod generate;
mod half;
mod hashes;
mod large;
mod locks;
mod lockstep;
mod nested;
mod observed;
mod refused;
mod report;
mod streams;
mod watches;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use kvorum_member::random::Rng;
use test_common::{accepted, judge};
use test_support::server;

use lockstep::Pair;
use report::Report;

/// Seeds of an ordinary run, and operations of each.
const SEEDS: Range<u64> = 0..20;
const OPS: usize = 300;
/// Mismatches shown; beyond, they are counted.
const MISMATCHES_SHOWN: usize = 10;

/// `KVORUM_SEEDS=start..end`, or `usual`.
fn seeds(usual: Range<u64>) -> Range<u64> {
    test_support::seeds::chosen().unwrap_or(usual)
}

/// `KVORUM_DIFF_OPS`.
fn ops() -> usize {
    let Ok(text) = std::env::var("KVORUM_DIFF_OPS") else { return OPS };
    text.parse().unwrap_or_else(|_| panic!("KVORUM_DIFF_OPS is {text:?}, not a number"))
}

/// Runs one seed; an error is the report of the first mismatch.
async fn run(
    seed: u64,
    ops: usize,
    left: (&Path, &[&str]),
    right: (&Path, &[&str]),
) -> Result<(), String> {
    let mut report = Report::new("random", seed, ops);
    let mut rng = Rng::new(seed);
    let pair = Pair::start(left, right).await;
    let mut pair = pair.map_err(|mismatch| report.of(mismatch))?;
    for index in 0..ops {
        let op = generate::operation(&mut rng, &mut pair.known, index);
        if let Err(mismatch) = pair.execute(&op).await {
            return Err(report.with_last_words(mismatch, &mut pair));
        }
        report.done(pair.describe(&op));
    }
    let compared = match pair.crash().await {
        Ok(()) => pair.compare_after_crash().await,
        mismatch => mismatch,
    };
    compared.map_err(|mismatch| report.of(mismatch))
}

/// Runs seeds one after the other and returns the reports of those that failed.
async fn run_all<F: Future<Output = Result<(), String>>>(
    seeds: Range<u64>,
    run: impl Fn(u64) -> F,
) -> Vec<String> {
    let mut reports = Vec::new();
    for seed in seeds {
        if let Err(report) = run(seed).await {
            if reports.len() < MISMATCHES_SHOWN {
                eprintln!("{report}\n");
            }
            reports.push(report);
        }
    }
    reports
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn random_operations_are_answered_as_etcd_answers_them() {
    let judges = judge::find();
    let kvorum = server::kvorum();
    let (seeds, ops) = (seeds(SEEDS), ops());
    let reports =
        run_all(seeds.clone(), |seed| run(seed, ops, (&judges.etcd, &[]), (&kvorum, &[]))).await;
    assert!(reports.is_empty(), "{} of the seeds {seeds:?} differ", reports.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn etcd_agrees_with_itself() {
    let judges = judge::find();
    let etcd = judges.etcd.as_path();
    let reports = run_all(1_000..1_003, |seed| run(seed, 200, (etcd, &[]), (etcd, &[]))).await;
    assert!(reports.is_empty(), "the comparison takes etcd for different from itself");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn the_comparison_sees_a_difference() {
    let judges = judge::find();
    let etcd = judges.etcd.as_path();
    // The later of a flag given twice holds.
    let smaller = format!("--max-txn-ops={}", generate::MAX_TXN_OPS - 1);
    let smaller = [smaller.as_str()];
    let reports = run_all(0..3, |seed| run(seed, 300, (etcd, &[]), (etcd, &smaller))).await;
    assert!(!reports.is_empty(), "a server with another limit is not told apart");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs other programs: just test-tools"]
async fn the_comparison_sees_that_etcd_3_4_differs() {
    let (etcd, old) = (&judge::find().etcd, judge::old_etcd());
    let reports = run_all(0..3, |seed| run(seed, 300, (etcd, &[]), (&old, &[]))).await;
    assert_eq!(reports.len(), 3, "etcd 3.4 is not told apart");
}

#[test]
fn accepted_differences_are_those_the_documentation_lists() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/compatibility.md");
    let text = std::fs::read_to_string(&path).expect("docs/compatibility.md is readable");
    // Such a list item ends with `<!-- name -->`, which readers do not see.
    let documented: BTreeMap<&str, String> = text
        .split("\n- ")
        .filter_map(|item| {
            let (reason, rest) = item.split_once(" <!-- ")?;
            let (name, _) = rest.split_once(" -->")?;
            Some((name, reason.split_whitespace().collect::<Vec<_>>().join(" ")))
        })
        .collect();
    let accepted: BTreeMap<&str, String> = accepted::ACCEPTED
        .iter()
        .map(|difference| (difference.name, difference.reason.to_owned()))
        .collect();
    assert_eq!(documented, accepted, "left: docs/compatibility.md, right: common/accepted.rs");
}
