//! Finds the end of a service's start, which can be long after its first request.

use std::collections::HashSet;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use crate::actions::method::Method;
use crate::model::{Change, Holding, Model};
use crate::trace::Event;
use crate::trace::seen::{CallError, Seen};

#[derive(Default)]
pub(crate) struct Start {
    /// The kinds of things that each instance has held.
    acquired: HashSet<(Arc<str>, Discriminant<Holding>)>,
    /// When an instance last took its first watch, lease or lock.
    pub(crate) last_acquisition: Duration,
    /// When a read last timed out. Without a fault, a busy machine has then kept the service from its usual work.
    pub(crate) last_timeout: Duration,
}

impl Start {
    pub(super) fn read(&mut self, now: Duration, event: &Event, model: &Model) {
        let Some((_, seen)) = model.process.own_action(event) else { return };
        if let Seen::Call { request, error: Some(CallError::GaveUp), .. } = seen
            && request.method == Method::Range
        {
            self.last_timeout = now;
        }
        for (client, change) in &model.changes {
            if let Change::Began(holding) = change
                && self.acquired.insert((Arc::clone(client), discriminant(holding)))
            {
                self.last_acquisition = now;
            }
        }
    }
}
