//! Checks what watchers of all keys receive: every event once and in order, and no progress
//! notification ahead of its events.

use prost::Message as _;

use super::super::Failure;
use super::{Judge, Seen, violation};
use crate::pb::etcdserverpb::WatchResponse;
use crate::pb::mvccpb::Event;

/// The position of a watcher.
#[derive(Debug, Default)]
pub(in crate::simulation) struct Cursor {
    /// Index into the list of all changes.
    at: Option<usize>,
    /// The revision up to which the watcher received all events.
    revision: i64,
    pub(in crate::simulation) ended: bool,
}

impl Judge {
    /// Whether a watcher has received all events.
    pub(in crate::simulation) fn is_told(&self, cursor: &Cursor) -> bool {
        cursor.ended || cursor.at.is_some_and(|at| at >= self.changes.len())
    }

    /// Checks a response to a watcher of all keys.
    pub(in crate::simulation) fn watched(
        &mut self,
        cursor: &mut Cursor,
        start: i64,
        response: &WatchResponse,
    ) -> Result<(), Failure> {
        let header = response.header.as_ref().map_or(0, |header| header.revision);
        self.note(6 ^ header.unsigned_abs() << 8 ^ (response.events.len() as u64) << 40);
        if response.canceled {
            cursor.ended = true;
            if cursor.at.is_some() && cursor.revision + 1 >= response.compact_revision {
                return violation(format!("a watch was canceled without a reason: {response:?}"));
            }
            return Ok(());
        }
        if response.created {
            let from = if start == 0 { header + 1 } else { start };
            cursor.at = Some(self.changes.partition_point(|seen| seen.revision < from));
            cursor.revision = from - 1;
            return Ok(());
        }
        let Some(at) = cursor.at.as_mut() else {
            return violation("a watch sent a response before it was created");
        };
        for event in &response.events {
            let event = Event::decode(event.clone())
                .map_err(|error| Failure::Violation(error.to_string()))?;
            let kv = event.kv.unwrap_or_default();
            let value = (event.r#type == 0).then_some(kv.value);
            let seen = Seen { revision: kv.mod_revision, key: kv.key, value };
            if self.changes.get(*at) != Some(&seen) {
                return violation(format!(
                    "a watch sent {seen:?}, expected {:?}",
                    self.changes.get(*at)
                ));
            }
            *at += 1;
            self.counts.watched += 1;
            cursor.revision = seen.revision;
        }
        let next = self.changes.get(*at).map_or(i64::MAX, |seen| seen.revision);
        if !response.events.is_empty() {
            if next == cursor.revision {
                return violation(format!("a watch split the events of revision {next}"));
            }
            return Ok(());
        }
        self.counts.progress += 1;
        if header >= next {
            return violation(format!(
                "a watch reported progress to revision {header} before sending the events of {next}"
            ));
        }
        Ok(())
    }
}
