//! The start and the exit of the program under test.
//!
//! If it is an operator of Kubernetes, the client of the store is the API server, which its author cannot change. Only
//! the writes of Lease objects are then the program's: they show that it is still the leader.
//!
//! | Role | Event | Next role |
//! |---|---|---|
//! | any | a control plane starts | `WaitingOperator` |
//! | any | the control plane is ready | `Operator` |

use std::time::Duration;

use super::faults::Faults;
use super::lease_objects::is_lease_object_of_operator;
use crate::trace::download::{DOWNLOAD_WAIT_MAX, DownloadEvent};
use crate::trace::seen::Seen;
use crate::trace::{Event, InstanceExit, UNNAMED};

#[derive(Debug, Clone, Default)]
pub(crate) struct Process {
    first_launch: Option<Duration>,
    pub(crate) downloads: Downloads,
    pub(crate) ready: Option<Duration>,
    pub(crate) last_exit: Option<ProcessExit>,
    /// When a member that is not lost first answered it after its last start.
    pub(crate) first_answer: Option<Duration>,
    /// The first user whose connection was refused. A container often has a user of its own.
    pub(crate) refused_user: Option<u32>,
    /// The numbers of its control planes that have begun to start, and that have become ready.
    pub(crate) planes_started: usize,
    pub(crate) planes_ready: usize,
    role: Role,
    has_probe: bool,
}

/// The program's downloads of Kubernetes. Those of several instances can overlap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Downloads {
    running: usize,
    /// When the last one began or ended.
    last_change: Duration,
    /// For how long at least one was running, up to `last_change`.
    time: Duration,
    /// Whether the last one that has ended has failed.
    pub(crate) has_failed: bool,
}

impl Downloads {
    fn read(&mut self, now: Duration, event: DownloadEvent) {
        self.time = self.time_until(now);
        self.last_change = now;
        if event == DownloadEvent::Started {
            self.running += 1;
        } else {
            self.running = self.running.saturating_sub(1);
            self.has_failed = event == DownloadEvent::Failed;
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running > 0
    }

    fn time_until(&self, now: Duration) -> Duration {
        if self.is_running() { self.time + now.saturating_sub(self.last_change) } else { self.time }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ProcessExit {
    pub(crate) at: Duration,
    pub(crate) instance: InstanceExit,
}

/// How the program uses the store.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum Role {
    #[default]
    Client,
    /// Its control plane is starting. A Lease object is then written by `--apply`, not by the program.
    WaitingOperator,
    Operator,
}

impl Process {
    pub(super) fn read(&mut self, now: Duration, event: &Event, faults: &Faults) {
        match event {
            Event::Expected(expected) => self.has_probe = expected.has_probe,
            Event::Started => {
                self.first_launch.get_or_insert(now);
                self.first_answer = None;
            }
            // Only the start of the program gets more time for a download.
            Event::Download(event) if self.ready.is_none() => self.downloads.read(now, *event),
            Event::Ready => self.ready = Some(now),
            Event::UserRefused(uid) => _ = self.refused_user.get_or_insert(*uid),
            Event::Ended { code: Some(code), instance, .. } => {
                let instance = InstanceExit { name: instance.clone(), code: *code };
                self.last_exit = Some(ProcessExit { at: now, instance });
            }
            Event::ControlPlane { is_ready } => {
                if *is_ready {
                    self.role = Role::Operator;
                    self.planes_ready += 1;
                } else {
                    self.role = Role::WaitingOperator;
                    self.planes_started += 1;
                }
                self.first_answer = None;
            }
            _ if self.is_answered_in(event, faults) => _ = self.first_answer.get_or_insert(now),
            _ => {}
        }
    }

    /// The time from which its start is measured: its first launch, postponed by the length of its downloads.
    pub(crate) fn started(&self, now: Duration) -> Option<Duration> {
        let downloading = self.downloads.time_until(self.ready.unwrap_or(now));
        Some(self.first_launch? + downloading.min(DOWNLOAD_WAIT_MAX))
    }

    pub(crate) fn is_operator(&self) -> bool {
        self.role != Role::Client
    }

    /// Whether a Lease object can be the program's, and not one of `--apply`.
    pub(super) fn has_ready_plane(&self) -> bool {
        self.role == Role::Operator
    }

    fn is_answered_in(&self, event: &Event, faults: &Faults) -> bool {
        // An operator need not have a Lease object. Then only its probe shows that it works.
        if let Event::Probe { failure: None, .. } = event {
            return self.is_operator() && self.has_probe;
        }
        self.own_action(event)
            .is_some_and(|(member, seen)| seen.is_answer() && !faults.is_lost(member))
    }

    /// What the program itself has done in this event, and at which member.
    pub(crate) fn own_action<'a>(&self, event: &'a Event) -> Option<(usize, &'a Seen)> {
        let Event::Client { name, member, seen, .. } = event else { return None };
        if **name == *UNNAMED {
            return None;
        }
        let is_own = match (self.role, seen) {
            (Role::Client, _) => true,
            (Role::Operator, Seen::Call { request, .. }) => {
                request.put.iter().any(|put| is_lease_object_of_operator(&put.key))
            }
            (Role::Operator | Role::WaitingOperator, _) => false,
        };
        if is_own { Some((*member, seen)) } else { None }
    }
}
