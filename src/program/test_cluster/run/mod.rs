//! `kvorum run -- COMMAND`: runs a program on a cluster with faults, until it fails.
//!
//! This command writes only to standard error, so standard output is the program's.
//!
//! | Module | Job |
//! |---|---|
//! | `trial` | one run on a new cluster, and its verdict |
//! | `running` | the phases of a run while its command runs |
//! | `environment` | the endpoints and variables of the command |
//! | `shrink` | finds the steps that a failure needs |
//! | `explore` | the same command with one fault in each run |
//! | `failover` | a service in each scenario of a lost member |

mod environment;
mod explore;
mod failover;
mod running;
mod shrink;
mod trial;

use std::ffi::OsString;
use std::io;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use kvorum::testing::schedule::Faults;
use kvorum::testing::{Error, Schedule, Timeline};
use kvorum_testing::RecordedStep;
use kvorum_testing::explore::known::Known;
use kvorum_testing::text::{Layout, Line, Tone};
use rustix::process::Signal;
use tokio::sync::watch;

use self::environment::Slots;
pub(crate) use self::explore::Explore;
pub(crate) use self::failover::Scenarios;
use self::trial::{Outcome, RunResult};
use super::process::Output;
use super::supervisor::{EXIT_SIGNAL, EXIT_TROUBLE, Signals};
use super::{Options, Report, show};
use crate::program::failure::Failure;
use crate::program::terminal::{command_line, progress, say, tell};

/// What to run, and how often.
pub(crate) struct Runs {
    /// The program and its arguments.
    pub(crate) command: Vec<OsString>,
    /// Whether it has the words `kvorum kubernetes`. A script that starts a control plane is known only when that starts.
    pub(crate) starts_kubernetes: bool,
    /// The command runs once for each of these names.
    pub(crate) clients: Vec<String>,
    /// The ports of the first client's endpoints.
    pub(crate) ports: Vec<u16>,
    /// The variable for the endpoints. It may be empty.
    pub(crate) variable: String,
    pub(crate) count: u64,
    pub(crate) parallel: usize,
    /// The seed of the first run.
    pub(crate) seed: u64,
    /// The mix, unless there is a schedule.
    pub(crate) faults: Faults,
    /// Whether faults begin on request, and not with the program's first request.
    pub(crate) waits_for_start: bool,
    /// Shell commands: faults begin when the first one succeeds, and the second one checks the result.
    pub(crate) ready: Option<String>,
    pub(crate) check: Option<String>,
    /// How long a service meets faults.
    pub(crate) duration: Option<Duration>,
    /// The length of the quiet end.
    pub(crate) quiet_time: Duration,
    pub(crate) timeout: Option<Duration>,
    pub(crate) shrinks: bool,
    /// The findings that do not fail a run, and the name of the file that lists them.
    pub(crate) known: Known,
    pub(crate) known_file: String,
    /// Only the command, its clients, its variable, its start and its check count then.
    pub(crate) explore: Option<Explore>,
    pub(crate) failover: Option<Scenarios>,
}

/// What all runs share.
struct Runner<'a> {
    options: &'a Options,
    runs: &'a Runs,
    /// The last signal that has arrived. No further run begins after one.
    signal: watch::Sender<Option<Signal>>,
    slots: Slots,
}

/// One run.
struct Trial<'a> {
    runner: &'a Runner<'a>,
    seed: u64,
    /// `None` for the mix.
    schedule: Option<Schedule>,
    /// Begins the lines about its progress. Without it there are none.
    title: Option<String>,
    output: Output,
}

/// Runs the program with one seed after the other. The failure has the program's exit code.
pub(super) async fn run(options: &Options, runs: &Runs) -> Result<(), Failure> {
    let mut signals =
        Signals::listen(&[]).map_err(|error| trouble(format!("cannot get signals: {error}")))?;
    if let Some(explore) = &runs.explore {
        return explore::run(options, runs, explore, signals).await;
    }
    if let Some(scenarios) = &runs.failover {
        return failover::run(options, runs, scenarios, signals).await;
    }
    let runner =
        Runner { options, runs, signal: watch::Sender::new(None), slots: Slots::default() };
    let mut all = std::pin::pin!(runner.all());
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => drop(runner.signal.send_replace(Some(signal))),
            ended = &mut all => return ended,
        }
    }
}

impl Runner<'_> {
    async fn all(&self) -> Result<(), Failure> {
        let Runner { options, runs, .. } = self;
        let trials = stream::iter(1..=runs.count)
            .take_while(|_| std::future::ready(self.signal.borrow().is_none()));
        let trials = trials.map(|number| {
            let seed = runs.seed.wrapping_add(number - 1);
            let title = format!("run {number} of {}, seed {seed}", runs.count);
            say(&title);
            let output = Output::new(
                runs.parallel == 1 || runs.count == 1,
                !options.reports.is_empty() || options.saves_traces,
            );
            let trial = Trial {
                runner: self,
                seed,
                schedule: options.schedule.clone(),
                title: Some(title.clone()),
                output,
            };
            trial.run().map(move |outcome| (title, seed, outcome))
        });
        let mut trials = Box::pin(trials.buffer_unordered(runs.parallel));
        let (mut ended, mut untested, mut failed) = (0, 0, None);
        while let Some((title, seed, outcome)) = trials.next().await {
            let outcome = outcome?;
            ended += 1;
            untested += u64::from(outcome.verdict == RunResult::Untested);
            // The report of a run that has passed says more than that of one that has tested nothing.
            if outcome.verdict != RunResult::Untested || untested == ended {
                self.write_reports(&outcome.timeline);
            }
            self.tell(&title, &outcome);
            if let RunResult::Failed(code) = outcome.verdict {
                failed = Some((seed, code, outcome.timeline));
                // The other runs have got the signal too, and may need time to end.
                if self.signal.borrow().is_none() {
                    break;
                }
            }
        }
        drop(trials);
        let signal = *self.signal.borrow();
        match (failed, signal) {
            (Some((seed, code, timeline)), _) => {
                if signal.is_none() && code != EXIT_TROUBLE {
                    self.explain(seed, code, timeline.recorded_steps()).await;
                }
                Err(Failure::with_code(timeline.verdict().reason, code))
            }
            (None, Some(signal)) => Err(interrupted(signal)),
            (None, None) if untested == ended => {
                let advice = if runs.duration.is_some() || runs.ready.is_some() {
                    "test a service with `kvorum failover`"
                } else {
                    "test a short script with `kvorum explore`"
                };
                Err(trouble(format!(
                    "nothing was tested, because no fault affected the command; {advice}"
                )))
            }
            (None, _) if runs.count > 1 => {
                say(&format!(
                    "runs that passed: {}; runs that no fault affected: {untested}",
                    ended - untested
                ));
                Ok(())
            }
            (None, _) => Ok(()),
        }
    }

    fn write_reports(&self, timeline: &Timeline) {
        for report in &self.options.reports {
            // The exit code is the program's.
            report.write(timeline).unwrap_or_else(|error| say(&error));
        }
    }

    /// Prints the result of a run.
    fn tell(&self, title: &str, Outcome { timeline, verdict, hidden }: &Outcome) {
        let word = match verdict {
            _ if self.signal.borrow().is_some() => (Tone::Caution, "interrupted"),
            RunResult::Passed => (Tone::Good, "passed"),
            RunResult::Untested => (Tone::Caution, "tested nothing"),
            RunResult::Failed(_) => (Tone::Bad, "failed"),
        };
        tell(Line::verdict(format!("{title}: "), word, format!(": {}", timeline.verdict().reason)));
        if matches!(verdict, RunResult::Failed(_)) && !hidden.is_empty() {
            say("the end of its output:");
            hidden.lines().for_each(|line| say(&format!("| {line}")));
        }
        timeline.summary_lines().into_iter().for_each(tell);
        let lines = Known::lines_that_accept(timeline);
        if !lines.is_empty() {
            let file = &self.runs.known_file;
            say(&format!(
                "to accept a bug that is harmless in your program, add its line to {file}:"
            ));
            lines.into_iter().for_each(|line| tell(Line::new(Layout::Command, line)));
        }
    }

    /// Says how to repeat a failure.
    async fn explain(&self, seed: u64, code: u8, steps: Vec<RecordedStep>) {
        if steps.is_empty() {
            return;
        }
        tell_schedule(&format!("to repeat the failure, add --seed {seed}, or this flag:"), &steps);
        if self.runs.shrinks {
            shrink::shrink(self, seed, code, steps).await;
        } else if steps.len() > 1 {
            say("add --shrink to find out which of these faults cause the failure");
        }
    }
}

fn trouble(message: impl ToString) -> Failure {
    Failure::with_code(message, EXIT_TROUBLE)
}

/// An error that has prevented all runs. A wrong flag can show only when a cluster starts.
fn untested(error: Error) -> Failure {
    match error {
        Error::Invalid(_) | Error::Program { .. } => Failure::usage(error),
        _ => trouble(format!("nothing was tested: {error}")),
    }
}

fn cannot_start(error: io::Error) -> Error {
    let (what, next) = ("start a process", "check the limits on processes and open files");
    Error::Io { what, error, next }
}

/// Prints a result, and writes its reports.
fn publish<T: ToString>(result: &T, lines: &[Line], reports: &[Report<T>]) {
    show(lines);
    for report in reports {
        // The exit code is that of the test.
        report.write_text(&(report.render)(result)).unwrap_or_else(|error| say(&error));
    }
}

fn interrupted(signal: Signal) -> Failure {
    let exit_code = u8::try_from(EXIT_SIGNAL + signal.as_raw()).unwrap_or(1);
    Failure::with_code("received a signal, so the test is incomplete", exit_code)
}

/// The schedule with these steps.
fn schedule_of(steps: &[RecordedStep]) -> Option<Schedule> {
    joined(steps).parse().ok()
}

fn joined(steps: &[RecordedStep]) -> String {
    Vec::from_iter(steps.iter().map(|step| &*step.text)).join("; ")
}

/// Prints a sentence, and the flag for these steps.
fn tell_schedule(sentence: &str, steps: &[RecordedStep]) {
    say(sentence);
    tell(Line::new(Layout::Command, command_line(&["--schedule".into(), joined(steps).into()])));
}
