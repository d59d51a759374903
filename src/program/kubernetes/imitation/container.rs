//! The states of one container, as a kubelet reports them. This module has no clock.
//!
//! ```text
//! ContainerCreating ──▶ running ──▶ terminated ──▶ CrashLoopBackOff
//!    │       │                        ▲     ▲            │
//!    │       └────────────────────────┘     └────────────┘
//!    └──▶ ErrImagePull ◀──▶ ImagePullBackOff
//! ```
//!
//! A container that exits by itself does so at once. So it is never reported as running or ready, and a rollout to its
//! image always fails.

use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::events::{self, Event, Happening};
use super::image::{self, Image};
use super::image_rules::Behaviour;
use super::refusal::{self, Refusal};
use crate::program::json::{field, items, text};

/// The IDs of simulated containers begin with this.
const RUNTIME: &str = "kvorum://";

/// The reasons for which a container waits.
const CREATING: &str = "ContainerCreating";
const INITIALIZING: &str = "PodInitializing";
const CRASH_BACKOFF: &str = "CrashLoopBackOff";
pub(super) const PULL_FAILED: &str = "ErrImagePull";
const PULL_BACKOFF: &str = "ImagePullBackOff";
const NEVER_PULLED: &str = "ErrImageNeverPull";

const CRASH_MESSAGE: &str = "kvorum simulates this crash, because kvorum-images lists the image";
const PULL_MESSAGE: &str = "kvorum simulates a failed pull, because kvorum-images lists the image";
const NEVER_PULLED_MESSAGE: &str = "is not present with pull policy of Never";

const EXIT_CRASHED: i64 = 1;
const EXIT_KILLED: i64 = 137;
const EXIT_TERMINATED: i64 = 143;

/// The first backoff of a kubelet, which doubles up to the second duration.
const BACKOFF_MIN: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// For how long an exit and a failed pull are reported before their backoff, so that a test that polls sees them.
const EXIT_SHOWN: Duration = Duration::from_secs(1);
const FAILED_PULL_SHOWN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Role {
    Init,
    Sidecar,
    Main,
}

/// What a status does not say about a container.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Inputs {
    /// What the test says that its image does.
    pub(super) listed: Option<Behaviour>,
    pub(super) timer: Timer,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Timer {
    /// The time in its state, or since its pod was deleted. It is zero when the state is first seen.
    pub(super) elapsed: Duration,
    /// The same, at the last moment at which backoffs could end.
    pub(super) elapsed_at_tick: Duration,
    pub(super) failed_pulls: u64,
}

#[derive(Debug, PartialEq)]
enum State {
    Waiting {
        reason: String,
        message: String,
    },
    Running {
        since: String,
    },
    /// With the object `terminated`.
    Exited(Value),
}

/// What a step has done with a container.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Progress {
    Unchanged,
    /// It is unchanged, but will change after some time.
    Due,
    Changed,
}

pub(super) struct Container<'a> {
    pod: &'a Value,
    pub(super) spec: &'a Value,
    pub(super) role: Role,
    inputs: Inputs,
    now: &'a str,
    state: State,
    /// The object `terminated` of the run before this state, or null.
    last_exit: Value,
    restarts: u64,
    /// The image of its latest run.
    started_image: Option<String>,
    pub(super) progress: Progress,
    pub(super) events: Vec<Event<'a>>,
}

impl<'a> Container<'a> {
    /// `status` is null if it has none yet.
    pub(super) fn read(
        pod: &'a Value,
        spec: &'a Value,
        role: Role,
        status: &Value,
        inputs: Inputs,
        now: &'a str,
    ) -> Container<'a> {
        let state = state_of(status).unwrap_or_else(|| {
            let has_init = items(pod, "/spec/initContainers").next().is_some();
            waiting(if has_init { INITIALIZING } else { CREATING }, String::new())
        });
        let last_exit = field(status, "/lastState/terminated").clone();
        let has_started = !matches!(state, State::Waiting { .. }) || !last_exit.is_null();
        Container {
            pod,
            spec,
            role,
            inputs,
            now,
            state,
            last_exit,
            restarts: field(status, "/restartCount").as_u64().unwrap_or(0),
            started_image: has_started.then(|| image::full_name(text(status, "/image"))),
            progress: Progress::Unchanged,
            events: Vec::new(),
        }
    }

    pub(super) fn name(&self) -> &'a str {
        text(self.spec, "/name")
    }

    pub(super) fn has_started(&self) -> bool {
        self.started_image.is_some()
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// A kubelet calls an init container ready when it has succeeded.
    pub(super) fn is_ready(&self) -> bool {
        match self.role {
            Role::Init => self.exit_code() == Some(0),
            Role::Sidecar | Role::Main => self.is_running() && can_be_ready(self.spec),
        }
    }

    pub(super) fn exit_code(&self) -> Option<i64> {
        match &self.state {
            State::Exited(exit) => field(exit, "/exitCode").as_i64(),
            _ => None,
        }
    }

    /// Its exit code, if it has exited and is not restarted.
    pub(super) fn final_exit_code(&self) -> Option<i64> {
        self.exit_code().filter(|code| !self.restarts_after(*code))
    }

    /// Whether this step has let it succeed only because nothing says what its image does.
    pub(super) fn has_succeeded_unasked(&self) -> bool {
        self.role == Role::Main
            && self.progress == Progress::Changed
            && self.exit_code() == Some(0)
            && self.inputs.listed.is_none()
    }

    /// Takes the next step of a container whose turn has come.
    pub(super) fn advance(&mut self) {
        let Timer { elapsed, elapsed_at_tick, failed_pulls } = self.inputs.timer;
        let can_be_pulled = self.behaviour() != Behaviour::FailPull;
        match &self.state {
            State::Running { .. } => self.continue_run(),
            State::Exited(_) if self.final_exit_code().is_some() => {}
            // A kubelet's first restart has no backoff.
            State::Exited(_) if self.restarts == 0 || self.has_new_image() => self.start(),
            State::Exited(_) => self.after(elapsed >= EXIT_SHOWN, Container::back_off_restart),
            State::Waiting { reason, .. } => match reason.as_str() {
                CRASH_BACKOFF if self.would_exit_again() => {
                    self.after(elapsed_at_tick >= backoff(self.restarts), Container::start);
                }
                PULL_FAILED if !can_be_pulled => {
                    self.after(elapsed_at_tick >= FAILED_PULL_SHOWN, Container::back_off_pull);
                }
                PULL_BACKOFF if !can_be_pulled => {
                    self.after(elapsed_at_tick >= backoff(failed_pulls), Container::start);
                }
                _ => self.start(),
            },
        }
    }

    /// Sends SIGTERM to it, and SIGKILL after `grace`.
    pub(super) fn stop(&mut self, grace: Duration) {
        match &self.state {
            State::Running { .. } => {
                let elapsed = self.inputs.timer.elapsed;
                if self.behaviour() != Behaviour::IgnoreSigterm {
                    self.record(Happening::Stopping);
                    self.exit(self.exit_code_after_sigterm());
                    return;
                }
                if elapsed.is_zero() {
                    self.record(Happening::Stopping);
                }
                self.after(elapsed >= grace, |container| container.exit(EXIT_KILLED));
            }
            State::Waiting { .. } if self.has_started() => {
                let last_exit = self.last_exit.take();
                self.enter(State::Exited(last_exit));
            }
            State::Waiting { .. } | State::Exited(_) => {}
        }
    }

    /// A kubelet reports this for a container that has not started when its pod is deleted.
    pub(super) fn give_up(&mut self) {
        if !self.has_started() {
            self.enter(State::Exited(json!({
                "exitCode": EXIT_KILLED, "reason": "ContainerStatusUnknown",
                "message": "The container could not be located when the pod was terminated",
            })));
        }
    }

    pub(super) fn status(&self) -> Value {
        let state = match &self.state {
            State::Waiting { reason, message } => {
                json!({ "waiting": { "reason": reason, "message": message } })
            }
            State::Running { since } => json!({ "running": { "startedAt": since } }),
            State::Exited(exit) => json!({ "terminated": exit }),
        };
        let of_run = |value: &Value| self.has_started().then(|| value.clone());
        json!({
            "name": self.name(), "state": state, "lastState": { "terminated": self.last_exit },
            "ready": self.is_ready(), "started": self.is_running(), "restartCount": self.restarts,
            "image": self.started_image.as_deref().unwrap_or(self.image()),
            "imageID": self.started_image.as_deref().map(image_id).unwrap_or_default(),
            "containerID": self.has_started().then(|| self.id()),
            "resources": of_run(field(self.spec, "/resources")),
            "allocatedResources": of_run(field(self.spec, "/resources/requests")),
            "volumeMounts": items(self.spec, "/volumeMounts").map(mount_status).collect::<Value>(),
        })
    }

    /// An init container must end and a sidecar must not, so both follow only the rules for failures.
    fn behaviour(&self) -> Behaviour {
        match (self.role, self.inputs.listed) {
            (_, Some(failure @ (Behaviour::Crash | Behaviour::FailPull))) => failure,
            (Role::Init, _) => Behaviour::Succeed,
            (Role::Sidecar, _) => Behaviour::Run,
            (Role::Main, Some(listed)) => listed,
            (Role::Main, None) if self.is_server() => Behaviour::Run,
            (Role::Main, None) => Behaviour::Succeed,
        }
    }

    fn is_server(&self) -> bool {
        text(self.pod, "/spec/restartPolicy") == "Always" || self.restarts_after(0)
    }

    /// The code with which it exits by itself.
    fn own_exit_code(&self) -> Option<i64> {
        match self.behaviour() {
            Behaviour::Succeed => Some(0),
            Behaviour::Crash => Some(EXIT_CRASHED),
            Behaviour::Run | Behaviour::IgnoreSigterm | Behaviour::FailPull => None,
        }
    }

    /// A server shuts down cleanly. A job has not done its work.
    fn exit_code_after_sigterm(&self) -> i64 {
        if self.is_server() { 0 } else { EXIT_TERMINATED }
    }

    fn restarts_after(&self, code: i64) -> bool {
        if self.role == Role::Init && code == 0 {
            return false;
        }
        let rule = items(self.spec, "/restartPolicyRules").find(|rule| {
            let is_listed = items(rule, "/exitCodes/values").any(|value| *value == code);
            is_listed == (text(rule, "/exitCodes/operator") == "In")
        });
        if rule.is_some_and(|rule| text(rule, "/action") == "Restart") {
            return true;
        }
        let own = field(self.spec, "/restartPolicy").as_str();
        match own.unwrap_or(text(self.pod, "/spec/restartPolicy")) {
            "Always" => true,
            "OnFailure" => code != 0,
            _ => false,
        }
    }

    fn image(&self) -> &'a str {
        text(self.spec, "/image")
    }

    fn has_new_image(&self) -> bool {
        self.started_image.as_ref().is_some_and(|old| *old != image::full_name(self.image()))
    }

    /// If not, the test has changed something, and need not wait for the end of the backoff.
    fn would_exit_again(&self) -> bool {
        !self.has_new_image()
            && self.own_exit_code().is_some_and(|code| *field(&self.last_exit, "/exitCode") == code)
    }

    fn id(&self) -> String {
        let run = format!("{}/{}/{}", text(self.pod, "/metadata/uid"), self.name(), self.restarts);
        format!("{RUNTIME}{:x}", Sha256::digest(run))
    }

    fn after(&mut self, is_time: bool, step: impl FnOnce(&mut Container<'a>)) {
        if is_time {
            step(self);
        } else {
            self.progress = Progress::Due;
        }
    }

    fn continue_run(&mut self) {
        if self.has_new_image() {
            self.record(Happening::Replacing);
            self.exit(self.exit_code_after_sigterm());
            self.start();
        } else if self.inputs.listed.is_some()
            && let Some(code) = self.own_exit_code()
        {
            self.exit(code);
        }
    }

    fn start(&mut self) {
        if let Some(refusal) = refusal::of(self.pod, self.spec) {
            return self.refuse(refusal);
        }
        if self.behaviour() == Behaviour::FailPull {
            return self.fail_pull();
        }
        let has_failed_pull = matches!(
            &self.state,
            State::Waiting { reason, .. } if [PULL_FAILED, PULL_BACKOFF].contains(&reason.as_str())
        );
        self.restarts += u64::from(self.has_started());
        self.started_image = Some(image::full_name(self.image()));
        if has_failed_pull || text(self.spec, "/imagePullPolicy") == "Always" {
            self.record(Happening::Pulling);
            self.record(Happening::Pulled);
        } else {
            self.record(Happening::AlreadyPresent);
        }
        self.record(Happening::Created);
        self.record(Happening::Started);
        self.enter(State::Running { since: self.now.to_owned() });
        if let Some(code) = self.own_exit_code() {
            self.exit(code);
        }
    }

    fn exit(&mut self, code: i64) {
        let State::Running { since } = &self.state else { return };
        let message = (code == EXIT_CRASHED).then_some(CRASH_MESSAGE);
        self.enter(State::Exited(json!({
            "exitCode": code, "reason": if code == 0 { "Completed" } else { "Error" }, "message": message,
            "startedAt": since, "finishedAt": self.now, "containerID": self.id(),
        })));
    }

    fn refuse(&mut self, refusal: Refusal) {
        let (reason, state) = (refusal.reason, waiting(refusal.reason, refusal.message.clone()));
        if self.state == state {
            return;
        }
        self.record(Happening::Refused(refusal));
        if reason == refusal::INVALID_IMAGE {
            self.record(Happening::NotStarted(reason));
        }
        self.enter(state);
    }

    fn fail_pull(&mut self) {
        if text(self.spec, "/imagePullPolicy") != "Never" {
            self.record(Happening::Pulling);
            self.record(Happening::PullFailed(self.pull_error()));
            self.record(Happening::NotStarted(PULL_FAILED));
            return self.enter(waiting(PULL_FAILED, self.pull_error()));
        }
        let message = format!("Container image {:?} {NEVER_PULLED_MESSAGE}", self.image());
        let state = waiting(NEVER_PULLED, message.clone());
        if self.state != state {
            self.record(Happening::NeverPulled(message));
            self.record(Happening::NotStarted(NEVER_PULLED));
            self.enter(state);
        }
    }

    fn pull_error(&self) -> String {
        format!("{PULL_MESSAGE}: {}: not found", image::full_name(self.image()))
    }

    fn back_off_pull(&mut self) {
        self.record(Happening::PullBackOff);
        self.record(Happening::NotStarted(PULL_BACKOFF));
        let (image, error) = (self.image(), self.pull_error());
        let message = format!("Back-off pulling image {image:?}: {PULL_FAILED}: {error}");
        self.enter(waiting(PULL_BACKOFF, message));
    }

    fn back_off_restart(&mut self) {
        self.record(Happening::CrashBackOff);
        let seconds = backoff(self.restarts).as_secs();
        let duration = match seconds / 60 {
            0 => format!("{seconds}s"),
            minutes => format!("{minutes}m{}s", seconds % 60),
        };
        let (name, pod) = (self.name(), events::title(self.pod));
        let message = format!("back-off {duration} restarting failed container={name} pod={pod}");
        self.enter(waiting(CRASH_BACKOFF, message));
    }

    fn enter(&mut self, state: State) {
        if let State::Exited(exit) = std::mem::replace(&mut self.state, state) {
            self.last_exit = exit;
        }
        self.progress = Progress::Changed;
    }

    fn record(&mut self, happening: Happening) {
        self.events.push(Event {
            container: self.spec,
            is_init: self.role != Role::Main,
            happening,
            attempt: self.restarts + self.inputs.timer.failed_pulls,
        });
    }
}

/// Whether the state and the readiness of a container are as this module writes them.
pub(super) fn has_own_state(pod: &Value, spec: &Value, status: &Value) -> bool {
    match state_of(status) {
        Some(State::Running { .. }) => {
            text(status, "/containerID").starts_with(RUNTIME)
                && field(status, "/ready") == can_be_ready(spec)
        }
        Some(State::Exited(exit)) => is_own_exit(&exit),
        Some(State::Waiting { reason, message }) => match reason.as_str() {
            CREATING if message.is_empty() => text(pod, "/status/podIP").is_empty(),
            INITIALIZING => message.is_empty(),
            CRASH_BACKOFF => message.ends_with(&events::title(pod)),
            PULL_FAILED | PULL_BACKOFF => message.contains(PULL_MESSAGE),
            NEVER_PULLED => message.ends_with(NEVER_PULLED_MESSAGE),
            _ => refusal::of(pod, spec).is_some_and(|refusal| refusal.message == message),
        },
        None => false,
    }
}

/// The other exit codes are those of a pod that has ended.
fn is_own_exit(exit: &Value) -> bool {
    let has_own_code = field(exit, "/exitCode") == 0 || text(exit, "/message") == CRASH_MESSAGE;
    has_own_code && text(exit, "/containerID").starts_with(RUNTIME)
}

fn can_be_ready(spec: &Value) -> bool {
    refusal::unknown_probe_port(spec).is_none()
}

fn state_of(status: &Value) -> Option<State> {
    let state = field(status, "/state");
    if let Some(exit) = state.get("terminated").filter(|exit| !exit.is_null()) {
        return Some(State::Exited(exit.clone()));
    }
    if let Some(running) = state.get("running") {
        return Some(State::Running { since: text(running, "/startedAt").to_owned() });
    }
    let wait = state.get("waiting")?;
    Some(waiting(text(wait, "/reason"), text(wait, "/message").to_owned()))
}

fn waiting(reason: &str, message: String) -> State {
    State::Waiting { reason: reason.to_owned(), message }
}

/// The backoff after this many failures, of which there is at least one.
fn backoff(failures: u64) -> Duration {
    let doublings = u32::try_from(failures.saturating_sub(1)).unwrap_or(u32::MAX);
    BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(doublings)).min(BACKOFF_MAX)
}

/// An image without a digest gets one that depends on its name.
fn image_id(full_name: &str) -> String {
    let image = Image::split(full_name);
    let of_name = format!("sha256:{:x}", Sha256::digest(full_name));
    format!("{}@{}", image.full_repository(), image.digest.unwrap_or(&of_name))
}

fn mount_status(mount: &Value) -> Value {
    let is_read_only = field(mount, "/readOnly") == true;
    let recursive = match text(mount, "/recursiveReadOnly") {
        "Enabled" | "IfPossible" => "Enabled",
        _ => "Disabled",
    };
    json!({
        "name": field(mount, "/name"), "mountPath": field(mount, "/mountPath"),
        "readOnly": is_read_only, "recursiveReadOnly": is_read_only.then_some(recursive),
    })
}
