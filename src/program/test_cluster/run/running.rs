//! The phases of a run while its command runs.
//!
//! ```text
//! start ─ first request, `start` or --ready ─ faults ─ --duration or `quiet` ─ quiet end ─ --check ─ SIGTERM
//! ```
//!
//! A command that exits ends the run earlier.

use std::cell::RefCell;
use std::convert::Infallible;

use std::future::pending;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use kvorum::testing::{Action, Cluster, HeldRequests, Schedule, Timeline};
use rustix::process::Signal;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::super::api::Turn;
use super::super::process::{INTERVAL, Output, Process};
use super::super::supervisor;
use super::environment::Environment;
use super::{EXIT_TROUBLE, Runner, Runs, Trial, cannot_start, say, trouble};
use crate::program::failure::Failure;

/// The time between two probes, unless a limit needs more precision. The processors are the program's.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A schedule without faults.
const CALM: &str = "end at 1h";

/// Time until `--ready` must succeed, unless there is a `--timeout`, and the pause between its attempts.
const READY_MAX: Duration = Duration::from_secs(120);
const READY_INTERVAL: Duration = Duration::from_millis(200);
/// A signal that comes so long after the first one kills the command.
const SECOND_SIGNAL: Duration = Duration::from_secs(1);
/// Time for a process to end after SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(10);
/// Limits of the time between two lines about the progress. It grows with the run.
const PROGRESS_MIN: Duration = Duration::from_secs(10);
const PROGRESS_MAX: Duration = Duration::from_secs(60);

/// The exit code if the command hangs, as in timeout(1).
const EXIT_TIMEOUT: u8 = 124;

/// An exit code, and its reason.
pub(super) type End = (u8, String);

/// A trial whose processes run.
struct Running<'a> {
    trial: &'a Trial<'a>,
    cluster: &'a Cluster,
    processes: RefCell<Vec<Process>>,
    environment: &'a Environment<'a>,
    has_begun: watch::Sender<bool>,
    is_quiet: watch::Sender<bool>,
    is_over: watch::Sender<bool>,
}

/// Starts the command once for each client, and waits for the end of the run.
pub(super) async fn run(
    trial: &Trial<'_>,
    cluster: &Cluster,
    environment: &Environment<'_>,
) -> Result<(Timeline, End), Failure> {
    let runs = trial.runner.runs;
    let waits_for_request = !runs.waits_for_start && runs.ready.is_none();
    let mut held = if waits_for_request { Some(cluster.hold_requests().await) } else { None };
    let running = Running {
        trial,
        cluster,
        processes: RefCell::default(),
        environment,
        has_begun: watch::Sender::new(false),
        is_quiet: watch::Sender::new(false),
        is_over: watch::Sender::new(false),
    };

    running.start().map_err(|error| trouble(cannot_start(error)))?;
    let told = &environment.control.told;
    let faults = async {
        let mut planes = told.planes.subscribe();
        let first_request = async {
            tokio::select! {
                biased;
                _ = planes.wait_for(|planes| planes.has_begun) => held = None,
                () = cluster.first_request() => return,
            }
            environment.planes_ready().await;
        };
        tokio::select! {
            biased;
            () = set(&running.is_quiet) => return,
            () = told.start.notified() => {}
            () = first_request, if waits_for_request => {}
            () = set(&running.has_begun) => {}
            () = set(&running.is_over) => return,
        }
        running.has_begun.send_replace(true);
        tokio::select! {
            () = running.cause_faults(held) => {}
            never = running.spare_planes(), if trial.schedule.is_none() => match never {},
        }
    };
    let end = async {
        tokio::select! {
            end = running.end() => end,
            never = running.accompany() => match never {},
        }
    };
    let (end, ()) =
        tokio::join!(end.inspect(|_| running.is_over.send_modify(|is| *is = true)), faults);
    let timeline = cluster.report();
    running.stop().await;
    Ok((timeline, end))
}

impl Running<'_> {
    /// Starts the processes of the command, instead of those that run.
    fn start(&self) -> std::io::Result<()> {
        let (Trial { runner, output, .. }, clients) = (self.trial, &self.environment.clients);
        self.processes.take();
        let has_input = clients.len() == 1 && output.is_shown;
        let output = output.traced(self.cluster);
        self.cluster.journal().started();
        let start = |variables| Process::start(&runner.runs.command, variables, &output, has_input);
        self.processes.replace(clients.iter().map(start).collect::<Result<_, _>>()?);
        Ok(())
    }

    /// Carries out `restart-command`, until that fails.
    async fn restart(&self) -> End {
        loop {
            let _request = self.cluster.restart_request().await;
            if let Err(error) = self.start() {
                return (EXIT_TROUBLE, cannot_start(error).to_string());
            }
        }
    }

    /// Runs the schedule or the mix, and then only the probes, until the trial is over.
    async fn cause_faults(&self, mut held: Option<HeldRequests>) {
        let Trial { runner: Runner { options, runs, .. }, schedule, seed, .. } = self.trial;
        let Ok(calm) = CALM.parse::<Schedule>() else { return };
        let mut mix = schedule.is_none().then(|| runs.faults.clone());
        let mut schedule = schedule.clone();
        while !*self.is_over.borrow() {
            let schedule = schedule.take().unwrap_or_else(|| calm.clone()).with_seed(*seed);
            let mut run = self.cluster.run(&schedule).without_keys().until(set(&self.is_over));
            if options.max_unavailable.is_none() {
                run = run.every(PROBE_INTERVAL);
            }
            if let Some(mix) = mix.take() {
                run = run.mix(mix);
            }
            if let Some(held) = held.take() {
                run = run.releasing(held);
            }
            // The cluster's own timeline has the result.
            let _ = run.await;
        }
    }

    /// Suspends the mix while a further control plane starts.
    async fn spare_planes(&self) -> Infallible {
        let told = &self.environment.control.told;
        let started = async || {
            told.held.send_replace(None);
            self.environment.none_starts().await;
        };
        let spare = async {
            loop {
                told.held.send_replace(Some(Turn::Starting));
                let _ =
                    told.planes.subscribe().wait_for(|planes| !planes.starting.is_empty()).await;
                // The verdict names the trouble of a cluster.
                if self.cluster.without_faults(started()).await.is_err() {
                    started().await;
                }
            }
        };
        tokio::select! {
            () = spare => {}
            () = set(&self.is_quiet) => {}
            () = set(&self.is_over) => {}
        }
        told.held.send_replace(None);
        pending().await
    }

    /// Waits for the end of the command, or of its time, and checks the result.
    async fn end(&self) -> End {
        let runs = self.trial.runner.runs;
        let (end, has_exited) = tokio::select! {
            end = self.exited() => (end, true),
            end = self.served() => (end, false),
            end = self.hung() => return end,
            end = self.restart() => return end,
        };
        let Some(check) = runs.check.as_ref().filter(|_| end.0 == 0 && !self.is_interrupted())
        else {
            return end;
        };
        let checked = async {
            if has_exited {
                self.quiet().await?;
            }
            if runs.starts_kubernetes && !self.environment.control.told.planes.borrow().is_ready {
                return Err((
                    EXIT_TROUBLE,
                    "the command exited before Kubernetes was ready, so --check did not run"
                        .to_owned(),
                ));
            }
            let mut check = self.shell(check, &self.trial.output).await?;
            let mut signals = self.trial.runner.signal.subscribe();
            tokio::select! {
                code = check.ended() => Ok((code, format!("the check exited with {code}"))),
                _ = signals.wait_for(Option::is_some) => Err((EXIT_TROUBLE, "a signal killed the check".to_owned())),
                () = after(runs.timeout) => Err((EXIT_TIMEOUT, "the check did not exit within --timeout".to_owned())),
            }
        };
        checked.await.unwrap_or_else(|end| end)
    }

    fn is_interrupted(&self) -> bool {
        self.trial.runner.signal.borrow().is_some()
    }

    /// Waits until all processes have succeeded, or one has failed.
    async fn exited(&self) -> End {
        let Runs { clients: names, duration, .. } = self.trial.runner.runs;
        loop {
            let codes: Vec<_> = self.processes.borrow_mut().iter_mut().map(Process::code).collect();
            let must_run = duration.is_some() && !*self.is_quiet.borrow() && !self.is_interrupted();
            match names
                .iter()
                .zip(&codes)
                .find_map(|(name, code)| Some((name, code.filter(|code| *code != 0 || must_run)?)))
            {
                Some((name, 0)) => {
                    return (
                        1,
                        format!("the service {name:?} exited with 0 before the end of --duration,"),
                    );
                }
                Some((name, code)) if names.len() > 1 => {
                    return (code, format!("the command of {name} exited with {code}"));
                }
                Some((_, code)) => return (code, format!("the command exited with {code}")),
                None if codes.iter().all(Option::is_some) => {
                    return (0, "the command exited with 0".to_owned());
                }
                None => sleep(INTERVAL).await,
            }
        }
    }

    /// Waits until a service is ready, and has met its faults and the quiet end.
    async fn served(&self) -> End {
        let runs = self.trial.runner.runs;
        let served = async {
            if let Some(ready) = &runs.ready {
                self.ready(ready).await?;
                self.has_begun.send_replace(true);
            }
            let limit = runs.timeout.unwrap_or(READY_MAX);
            if runs.duration.is_some()
                && self.environment.within(limit, set(&self.has_begun)).await.is_none()
            {
                return Err((EXIT_TROUBLE, format!("the command ran for {limit:?}")));
            }
            set(&self.has_begun).await;
            after(runs.duration).await;
            self.quiet().await?;
            sleep(runs.quiet_time).await;
            Ok((0, "the command still ran".to_owned()))
        };
        served.await.unwrap_or_else(|end| end)
    }

    async fn ready(&self, ready: &str) -> Result<(), End> {
        let (limit, mut last) =
            (self.trial.runner.runs.timeout.unwrap_or(READY_MAX), String::new());
        let attempts = async {
            loop {
                let output = Output::new(false, true);
                if self.shell(ready, &output).await?.ended().await == 0 {
                    self.environment.none_starts().await;
                    return Ok(());
                }
                last = output.end().await;
                sleep(READY_INTERVAL).await;
            }
        };
        let ended = self.environment.within(limit, attempts).await;
        let last = last.lines().last().unwrap_or("no output");
        ended.unwrap_or_else(|| {
            Err((EXIT_TROUBLE, format!("--ready did not succeed within {limit:?} ({last:?})")))
        })
    }

    /// Waits until the command hangs. A fault may be what it waits for, so it gets the quiet end first.
    async fn hung(&self) -> End {
        let runs = self.trial.runner.runs;
        if runs.ready.is_some() {
            set(&self.has_begun).await;
        }
        // A service does not end. Its timeout is for `--ready` and `--check`.
        match runs.timeout {
            Some(limit) if runs.duration.is_none() => {
                self.environment.sleep_plus_downloads(limit).await
            }
            _ => pending().await,
        }
        if *self.has_begun.borrow() && self.trial.schedule.as_ref().is_none_or(Schedule::has_faults)
        {
            self.trial
                .title
                .iter()
                .for_each(|title| say(&format!("{title}: --timeout is over, so the faults stop")));
            if let Err(end) = self.quiet().await {
                return end;
            }
            sleep(runs.quiet_time).await;
        }
        (EXIT_TIMEOUT, "the command did not exit within --timeout,".to_owned())
    }

    async fn quiet(&self) -> Result<(), End> {
        self.is_quiet.send_replace(true);
        let ended = self.cluster.apply(&Action::Quiet).await;
        ended.map_err(|error| (EXIT_TROUBLE, format!("the cluster did not recover ({error})")))
    }

    async fn shell(&self, script: &str, output: &Output) -> Result<Process, End> {
        let script = self.environment.script(script).await;
        let started = Process::shell(&script, &self.environment.scripts, output);
        started.map_err(|error| (EXIT_TROUBLE, cannot_start(error).to_string()))
    }

    /// Passes signals on, limits the history, and tells the progress.
    async fn accompany(&self) -> Infallible {
        let Trial { runner, title, schedule, .. } = self.trial;
        let signals = async {
            let (mut signals, mut first) = (runner.signal.subscribe(), None::<Instant>);
            loop {
                let signal = *signals.borrow_and_update();
                if let Some(signal) = signal {
                    // The command may ignore it.
                    let is_second =
                        first.get_or_insert_with(Instant::now).elapsed() > SECOND_SIGNAL;
                    self.signal(if is_second { supervisor::KILL } else { signal });
                }
                let _ = signals.changed().await;
            }
        };
        let progress = async {
            let began = Instant::now();
            loop {
                sleep((began.elapsed() / 2).clamp(PROGRESS_MIN, PROGRESS_MAX)).await;
                let (requests, faults) = self.cluster.progress();
                let seconds = began.elapsed().as_secs();
                title.iter().for_each(|title| {
                    // The output of the command would continue a line that stays open.
                    let tell = if self.trial.output.is_shown { say } else { super::progress };
                    tell(&format!("{title}: {seconds} s, requests: {requests}, faults: {faults}"));
                });
            }
        };
        tokio::select! {
            never = signals => never,
            never = progress => never,
            never = self.cluster.limit_history(), if schedule.is_none() && runner.runs.faults.contains("compact") => never,
        }
    }

    fn signal(&self, signal: Signal) {
        self.processes.borrow_mut().iter_mut().for_each(|process| process.signal(signal));
    }

    /// Ends the processes that still run.
    async fn stop(self) {
        self.signal(Signal::TERM);
        let mut processes = self.processes.into_inner();
        let _ = timeout(
            STOP_MAX,
            futures_util::future::join_all(processes.iter_mut().map(Process::ended)),
        )
        .await;
    }
}

/// Waits until a flag is set.
async fn set(flag: &watch::Sender<bool>) {
    // The sender exists, so this does not fail.
    let _ = flag.subscribe().wait_for(|is_set| *is_set).await;
}

/// Waits for this time, or for ever.
async fn after(time: Option<Duration>) {
    match time {
        Some(time) => sleep(time).await,
        None => pending().await,
    }
}
