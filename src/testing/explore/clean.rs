//! Makes the clean runs, and finds out whether runs can happen at the same time.
//!
//! Copies of a test that share a file or a port can disturb each other, and still pass. In the baseline, their
//! differences would be masked, and with them the bugs. So they count only if they agree with runs that were alone.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_member::os::same_user::explain_refusal;

use crate::comparison::baseline::{Baseline, Variation};
use crate::comparison::calls::{BYTES_MAX, CALLS_MAX};
use crate::comparison::test_run::TestRun;
use crate::error::{Error, advice_without_requests};

/// The least number of clean runs at the usual pace.
const CLEAN_RUNS: usize = 3;

pub(super) const FOR_SERVICES: &str =
    "A command for explore must exit; test a service with `kvorum failover`";
const SHARED: &str = "Turn off the cache of test results, in Go with -count=1, and keep files in $KVORUM_TEST_DIRECTORY";
const OWN_FILES: &str = "Let each run keep its files in a directory of its own";

/// One clean run is slow, so that what depends on the time varies.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Pace {
    Usual,
    Slow,
}

pub(super) struct CleanRuns {
    pub(super) baseline: Baseline,
    /// Whether the runs must happen one after the other.
    pub(super) are_disturbed: bool,
    pub(super) warning: Option<String>,
}

/// Makes the runs that follow the first one.
pub(super) async fn record(
    first: TestRun,
    parallel: usize,
    run: impl AsyncFn(Pace) -> Result<TestRun, Error>,
) -> Result<CleanRuns, Error> {
    let has_calls = !first.calls.is_empty();
    let mut baseline = Baseline::default();
    baseline.add(checked(first, 0)?);
    if !has_calls {
        return Ok(CleanRuns { baseline, are_disturbed: false, warning: None });
    }
    let concurrent = ConcurrentRuns::make(parallel, &run).await?;
    // More runs alone show what varies anyway.
    while baseline.runs.len() < CLEAN_RUNS && !concurrent.agree_with(&baseline) {
        baseline.add(checked(run(Pace::Usual).await?, baseline.runs.len())?);
    }
    let are_disturbed = !concurrent.agree_with(&baseline);
    if !are_disturbed {
        for run in concurrent.usual.into_iter().flatten() {
            baseline.add(run);
        }
    }
    let warning = check_variation(&baseline)?;
    let mut clean = CleanRuns { baseline, are_disturbed, warning };
    match concurrent.slow {
        Some(slow) if clean.baseline.agrees_with(&slow) => clean.add_slow(slow),
        _ => clean.repeat_slow_alone(&run).await?,
    }
    Ok(clean)
}

/// The clean runs that were made at the same time.
#[derive(Default)]
struct ConcurrentRuns {
    /// `None` unless they were made and all have passed.
    usual: Option<Vec<TestRun>>,
    slow: Option<TestRun>,
}

impl ConcurrentRuns {
    async fn make(
        parallel: usize,
        run: &impl AsyncFn(Pace) -> Result<TestRun, Error>,
    ) -> Result<ConcurrentRuns, Error> {
        if parallel <= 1 {
            return Ok(ConcurrentRuns::default());
        }
        let paces = [Pace::Usual; CLEAN_RUNS - 1].into_iter().chain([Pace::Slow]);
        let mut runs: Vec<TestRun> =
            stream::iter(paces).map(|pace| run(pace)).buffered(parallel).try_collect().await?;
        let slow = runs.pop().and_then(|run| checked(run, 0).ok());
        let usual = runs.into_iter().map(|run| checked(run, 0).ok()).collect();
        Ok(ConcurrentRuns { usual, slow })
    }

    fn agree_with(&self, baseline: &Baseline) -> bool {
        let Some(usual) = &self.usual else { return false };
        usual.iter().all(|run| baseline.agrees_with(run))
    }
}

impl CleanRuns {
    async fn repeat_slow_alone(
        &mut self,
        run: &impl AsyncFn(Pace) -> Result<TestRun, Error>,
    ) -> Result<(), Error> {
        if let Ok(slow) = checked(run(Pace::Slow).await?, 0) {
            // If it agrees only when it is alone, the other runs have disturbed it.
            self.are_disturbed |= self.baseline.agrees_with(&slow);
            self.add_slow(slow);
        }
        Ok(())
    }

    /// Adds the slow run, unless its pace has made the test give up requests.
    fn add_slow(&mut self, slow: TestRun) {
        if self.baseline.runs.iter().any(|usual| slow.given_up() <= usual.given_up()) {
            self.baseline.add(slow);
        }
    }
}

/// Fails if the clean runs differ too much. Returns a warning if they differ a little.
fn check_variation(baseline: &Baseline) -> Result<Option<String>, Error> {
    let Some(Variation { is_too_large, lacking, writes, example }) = baseline.variation() else {
        return Ok(None);
    };
    let text = format!(
        "the runs without faults differ: one lacks {lacking} of the {writes} writes of another, such as that of {example:?}"
    );
    // A framework that runs one test for kvorum has no cache of results.
    let has_framework = baseline.runs.iter().any(|run| run.has_framework);
    let advice = if has_framework { OWN_FILES } else { SHARED };
    if is_too_large {
        return Err(Error::Untested(format!("{text}. {advice}")));
    }
    Ok(Some(format!("{text}, which may get no faults. {advice}")))
}

/// Checks that a run without faults can be compared with others. This many have passed before it.
fn checked(run: TestRun, passed: usize) -> Result<TestRun, Error> {
    let mut why = match (run.code, &run.failed_check) {
        (None, _) if run.has_framework => format!(
            "the test did not finish within {:.1?} without faults; give a longer --timeout",
            run.length
        ),
        (None, _) => format!(
            "the test did not finish within {:.1?} without faults; give a longer --timeout. {FOR_SERVICES}",
            run.length
        ),
        (Some(127), _) => "the command, or one that it calls, was not found".to_owned(),
        (Some(code @ 1..), _) => {
            let often = if passed > 0 { "sometimes " } else { "" };
            format!(
                "the test {often}fails without faults, with the exit code {code}; fix that first"
            )
        }
        (_, Some(output)) => format!("--check fails without faults ({output}); fix that first"),
        _ if run.calls.is_empty() && passed > 0 && !run.has_framework => {
            format!("the test sent requests only in its first run. {SHARED}")
        }
        _ if run.is_too_long => {
            format!(
                "the test sends more than {CALLS_MAX} requests or {} MiB; explore a part of it",
                BYTES_MAX >> 20
            )
        }
        // A test of a suite may need the store only in its set-up.
        _ if run.calls.is_empty() && !run.has_framework => String::new(),
        _ => return Ok(run),
    };
    if run.calls.is_empty() && passed == 0 && run.code != Some(127) && !run.has_framework {
        let start = if why.is_empty() { "the test" } else { ". It" };
        why += &format!("{start} sent no request; {}", advice_without_requests(run.refused_user));
    } else if let Some(uid) = run.refused_user {
        why += &format!("; {}", explain_refusal(uid));
    }
    let output: String = run.output.shown().lines().map(|line| format!("\n| {line}")).collect();
    Err(Error::Untested(why + &output))
}
