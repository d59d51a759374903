//! Builds a timeline from the events of a trace.

use std::time::Duration;

use super::{CheckRun, MAX_ENTRIES, MemberState, Timeline};
use crate::trace::journal::Recording;
use crate::trace::{CheckResult, Event, Member, Reader};

impl Reader for Timeline {
    fn read(&mut self, now: Duration, event: &Event) {
        self.advance(now);
        self.clients.read(now, event);
        match event {
            Event::Client { name, seen, .. } => self.record_seen(name, now, seen),
            Event::Ready => self.probes = Some(Vec::new()),
            Event::Probe { took, failure } => {
                let probe =
                    CheckRun { from: now.saturating_sub(*took), to: now, failure: failure.clone() };
                if let Some(probes) =
                    self.probes.as_mut().filter(|probes| probes.len() < MAX_ENTRIES)
                {
                    probes.push(probe);
                }
            }
            Event::Invariant { took, result } if self.invariant_checks.len() < MAX_ENTRIES => {
                let failure = match result {
                    CheckResult::Succeeded => None,
                    CheckResult::Failed(output) => Some(output.clone()),
                    CheckResult::TimedOut => return,
                };
                self.invariant_checks.push(CheckRun {
                    from: now.saturating_sub(*took),
                    to: now,
                    failure,
                });
            }
            Event::Situation(situation) => {
                for &Member { ref name, state, is_leader, term, .. } in &situation.members {
                    self.record_member(name, MemberState { at: now, state, is_leader, term });
                }
                self.record_faults(now, &situation.faults);
                self.situation = situation.clone();
            }
            Event::Action { number, action, member, is_scheduled } => {
                let member = member.and_then(|index| self.situation.members.get(index));
                let index = self.record_action(now, action, member.map(|one| one.name.clone()));
                self.record_kind(index, *is_scheduled);
                self.acting.extend(self.actions.get(index).map(|_| (*number, index)));
            }
            Event::Effect { number, error } => {
                if let Some(index) = self.acting.remove(number) {
                    self.record_effect(index, now, error.clone().map_or(Ok(()), Err));
                }
            }
            Event::Met { action, what, point } => self.record_met(action, what, point.as_ref()),
            Event::Schedule { awaiting } => {
                self.origin.get_or_insert(now);
                self.unreached.extend_from_slice(awaiting);
            }
            Event::Reached { step, repeat } => {
                drop(self.unreached.extract_if(.., |text| text == step).next());
                self.reached.extend(repeat.clone().map(|(text, actions)| (now, text, actions)));
            }
            Event::Measured { kind, member, took, error } => {
                let (sent, result) = (now.saturating_sub(*took), error.clone().map_or(Ok(()), Err));
                self.record_request(kind, member.as_deref(), sent, now, result);
            }
            _ => {}
        }
    }
}

impl Timeline {
    /// Lets the last situation last until now.
    pub(super) fn advance(&mut self, now: Duration) {
        for index in &self.open_faults {
            self.faults.get_mut(*index).into_iter().for_each(|fault| fault.to = now);
        }
        let model = &mut self.clients.findings.model;
        model.advance(now);
        if !model.faults.is_disturbed(now) {
            self.meeting.clear();
        }
    }
}

impl Recording<Timeline> {
    /// What has happened until now.
    pub(crate) fn timeline(&self) -> Timeline {
        let mut timeline = self.reader().clone();
        timeline.finish(self.elapsed());
        timeline
    }
}
