//! `--shrink`: reduces the steps of a failed run to those that the failure needs.
//!
//! Most failures need one step, and it is often the last one. So single steps are tried first, and only then are parts
//! of the schedule removed. A schedule counts if the command fails twice with it, with the same exit code.

use std::cell::{Cell, RefCell};

use futures_util::{StreamExt as _, stream};
use kvorum_testing::RecordedStep;

use super::super::process::Output;
use super::trial::RunResult;
use super::{Runner, Trial, progress, say, schedule_of, tell_schedule};

/// The most runs of the search.
const RUNS_MAX: usize = 100;
/// The result runs so often, and is good if it fails so often.
const REPEATS: usize = 10;
const REPEATED_MIN: usize = 9;
/// The most single steps that run [`REPEATS`] times.
const SINGLES_MAX: usize = 3;

/// The timelines of so many schedules are kept, for the report of the result.
const FAILURES_MAX: usize = 16;

type Steps = Vec<RecordedStep>;

/// The search. `fails` runs a schedule once.
struct Search<F> {
    fails: F,
    parallel: usize,
    runs: Cell<usize>,
}

/// Prints the result.
pub(super) async fn shrink(runner: &Runner<'_>, seed: u64, code: u8, steps: Steps) {
    say(&format!("shrinking {} with --parallel {}", counted(&steps), runner.runs.parallel));
    // The last failure of each schedule, the newest first.
    let (runs, failures) = (Cell::new(0), RefCell::new(Vec::<(Steps, _)>::new()));
    let fails = async |steps: &[RecordedStep]| {
        let Some(schedule) = schedule_of(steps).filter(|_| runner.signal.borrow().is_none()) else {
            return false;
        };
        let trial = Trial {
            runner,
            seed,
            schedule: Some(schedule),
            title: None,
            output: Output::new(false, true),
        };
        let outcome =
            trial.run().await.ok().filter(|outcome| outcome.verdict == RunResult::Failed(code));
        let has_failed = outcome.is_some();
        if let Some(outcome) = outcome {
            let mut failures = failures.borrow_mut();
            failures.retain(|(other, _)| other != steps);
            failures.insert(0, (steps.to_vec(), outcome.timeline));
            failures.truncate(FAILURES_MAX);
        }
        let shown = if let [step] = steps { format!("`{}`", step.text) } else { counted(steps) };
        if runner.signal.borrow().is_some() {
            return false;
        }
        runs.set(runs.get() + 1);
        progress(&format!(
            "  run {} {} with {shown}",
            runs.get(),
            if has_failed { "fails" } else { "does not fail" }
        ));
        has_failed
    };
    let (steps, repeated) =
        Search { fails, parallel: runner.runs.parallel, runs: Cell::new(0) }.run(steps).await;
    failures
        .take()
        .iter()
        .filter(|(failed, _)| *failed == steps)
        .for_each(|(_, timeline)| runner.write_reports(timeline));
    let repeat = if actions(&steps) == 1 { "repeats" } else { "repeat" };
    if runner.signal.borrow().is_some() {
        tell_schedule("received a signal; the shortest schedule so far:", &steps);
    } else if steps.is_empty() {
        say(&format!("the command also fails without faults, in {repeated} of {REPEATS} runs"));
    } else if repeated == 0 {
        say(&format!("the failure did not repeat in {REPEATS} runs; it may depend on the timing"));
    } else {
        let count = counted(&steps);
        tell_schedule(
            &format!(
                "shrunk to {count}, which {repeat} the failure in {repeated} of {REPEATS} runs:"
            ),
            &steps,
        );
    }
}

fn actions(steps: &[RecordedStep]) -> usize {
    steps.iter().map(|step| step.actions).sum()
}

fn counted(steps: &[RecordedStep]) -> String {
    match actions(steps) {
        1 => "1 action".to_owned(),
        count => format!("{count} actions"),
    }
}

impl<F: AsyncFn(&[RecordedStep]) -> bool> Search<F> {
    /// Returns the steps, and in how many of [`REPEATS`] runs they fail.
    async fn run(&self, steps: Steps) -> (Steps, usize) {
        let mut singles: Vec<Steps> =
            steps.iter().rev().take(RUNS_MAX / 3).map(|step| vec![step.clone()]).collect();
        let mut best: Option<(Steps, usize)> = None;
        for _ in 0..SINGLES_MAX {
            let Some(single) = self.first_failing(&mut singles).await else { break };
            let repeated = self.repeat(&single).await;
            if repeated >= REPEATED_MIN {
                // A command that fails without faults fails with each step.
                let has_no_cause = self.first_failing(&mut vec![Steps::new()]).await.is_some();
                return if has_no_cause {
                    (Steps::new(), self.repeat(&[]).await)
                } else {
                    (single, repeated)
                };
            }
            best = best.filter(|(_, most)| *most >= repeated).or(Some((single, repeated)));
        }
        let fewest = self.remove_parts(steps).await;
        let repeated = self.repeat(&fewest).await;
        best.filter(|(_, most)| *most >= repeated).unwrap_or((fewest, repeated))
    }

    /// Removes halves, quarters and so on, as long as the rest fails.
    async fn remove_parts(&self, mut steps: Steps) -> Steps {
        let mut size = steps.len() / 2;
        // Single steps have been tried.
        while size > 0 && steps.len() > 2 {
            let without = |from| {
                steps.iter().enumerate().filter(move |(at, _)| !(from..from + size).contains(at))
            };
            let rests = (0..steps.len())
                .step_by(size)
                .map(|from| without(from).map(|(_, step)| step.clone()).collect());
            match self.first_failing(&mut rests.collect()).await {
                Some(rest) => (size, steps) = (size.min(rest.len() / 2), rest),
                None => size /= 2,
            }
        }
        steps
    }

    /// Takes candidates from the list until one fails twice.
    async fn first_failing(&self, candidates: &mut Vec<Steps>) -> Option<Steps> {
        let tried = stream::iter(candidates.clone()).map(async |steps| {
            let fails = self.fails(&steps).await && self.fails(&steps).await;
            (steps, fails)
        });
        let mut tried = std::pin::pin!(tried.buffer_unordered(self.parallel));
        while let Some((steps, fails)) = tried.next().await {
            candidates.retain(|other| *other != steps);
            if fails {
                return Some(steps);
            }
        }
        None
    }

    async fn fails(&self, steps: &[RecordedStep]) -> bool {
        self.runs.replace(self.runs.get() + 1) < RUNS_MAX && (self.fails)(steps).await
    }

    async fn repeat(&self, steps: &[RecordedStep]) -> usize {
        let runs =
            stream::iter(0..REPEATS).map(|_| (self.fails)(steps)).buffer_unordered(self.parallel);
        runs.filter(|fails| std::future::ready(*fails)).count().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(number: usize) -> RecordedStep {
        RecordedStep { text: number.to_string(), actions: 1 }
    }

    #[tokio::test]
    async fn the_search_finds_the_steps_that_a_failure_needs() {
        let steps = |numbers: &[usize]| numbers.iter().copied().map(step).collect::<Steps>();
        for needed in [&[][..], &[0], &[11], &[3, 17], &[0, 9, 10]].map(steps) {
            let fails =
                async |steps: &[RecordedStep]| needed.iter().all(|step| steps.contains(step));
            let search = Search { fails, parallel: 3, runs: Cell::new(0) };
            assert_eq!(search.run(steps(&Vec::from_iter(0..20))).await, (needed.clone(), REPEATS));
        }
    }

    #[tokio::test]
    async fn the_search_ends_if_the_failure_does_not_repeat() {
        let runs = Cell::new(0);
        let fails = async |_: &[RecordedStep]| runs.replace(runs.get() + 1) == usize::MAX;
        let steps: Steps = (0..500).map(step).collect();
        assert_eq!(
            Search { fails, parallel: 1, runs: Cell::new(0) }.run(steps.clone()).await,
            (steps, 0)
        );
        assert_eq!(runs.get(), RUNS_MAX + REPEATS);
    }
}
