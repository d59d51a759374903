//! Ends a watch stream before it gets an event that its client may no longer read.
//!
//! A new watch needs the permission for its whole range. That is enough until users or roles change. From then on, each
//! event of the stream is checked. So a permission that is replaced, or narrowed to the keys that change, ends nothing.
//!
//! The stream ends as a whole, because some clients notice no cancelled watch. Clients that resume their watches
//! then learn which of them are refused.

use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use prost::Message as _;

use super::state::HubState;
use super::{Feed, Responses};
use crate::error::Error;
use crate::invariant::Must as _;
use crate::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use crate::pb::mvccpb::Event;

/// Decides which keys the client of a stream may watch.
pub trait Check: Send {
    /// For a new watch. The error is the `cancel_reason`.
    fn may_create(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), String>;

    /// For an event of an open watch, after users or roles have changed.
    fn may_receive(&mut self, key: &[u8]) -> Result<(), Error>;
}

/// The permissions of a client's stream.
pub(super) struct Permissions {
    check: Mutex<Box<dyn Check>>,
    /// [`HubState::auth_changes`] when the stream was opened.
    auth_changes: u64,
}

impl Permissions {
    pub(super) fn new(check: Box<dyn Check>, hub: &HubState) -> Permissions {
        Permissions {
            check: Mutex::new(check),
            auth_changes: hub.auth_changes.load(Ordering::SeqCst),
        }
    }

    /// Checks a new watch. The error is the reason for its refusal.
    pub(super) fn admit(&self, create: &WatchCreateRequest) -> Result<(), String> {
        // An empty key stands for the smallest key, which is one zero byte.
        let key = if create.key.is_empty() { b"\0" } else { create.key.as_ref() };
        self.check.lock().may_create(key, &create.range_end)
    }

    /// Checks that the client may read the events of a response.
    pub(super) fn check_events(
        &self,
        response: &WatchResponse,
        hub: &HubState,
    ) -> Result<(), Error> {
        if hub.auth_changes.load(Ordering::SeqCst) == self.auth_changes {
            return Ok(());
        }
        let mut check = self.check.lock();
        for event in &response.events {
            // This copies neither the key nor the value.
            let event = Event::decode(event.clone()).must("the hub has encoded the event");
            check.may_receive(&event.kv.must("an event has a key").key)?;
        }
        Ok(())
    }
}

impl Feed {
    /// Publishes that users or roles have changed. The checks must already see the change, and the history must not
    /// show a later write yet.
    pub(crate) fn publish_auth_change(&self) {
        self.shared.auth_changes.fetch_add(1, Ordering::SeqCst);
    }
}

impl Responses {
    /// Why the client may not read the next event, if the stream has ended for that reason.
    #[doc(hidden)]
    pub fn denial(&self) -> Option<Error> {
        self.gate.denial.get().cloned()
    }
}
