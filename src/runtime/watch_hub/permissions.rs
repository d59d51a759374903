//! Cancels a watch when its client loses the permission to read its keys.
//!
//! When users or roles change, the apply thread sets `needs_recheck` before any later write becomes visible. While it
//! is set, no outbox has room, so watchers fall behind instead of getting events. The hub's next turn clears it, checks
//! all watches again, and lets the remaining ones continue.
//!
//! A stream ends as a whole instead if a new login may help: its user has a new password, or it has no user and
//! authentication was enabled. Clients resume the watches of a stream that has ended, with a new login. They do not
//! resume a cancelled watch.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::{Feed, Responses, WatchHub};
use crate::mvcc::watch::History;
use crate::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};

/// Decides which keys the client of a stream may watch. An error is the `cancel_reason`.
pub(crate) trait Check: Send {
    /// For a new watch.
    fn may_create(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), String>;

    /// Whether the stream needs a user and has none, or its user has got a new password since its login.
    fn needs_new_login(&self) -> bool;

    /// For an open watch, after users or roles have changed.
    fn may_continue(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), String>;
}

/// The keys of a watch. They are copies, because a request's bytes are slices of a network buffer.
struct Keys {
    key: Box<[u8]>,
    range_end: Box<[u8]>,
}

/// The open watches of a client's stream. They follow from its responses, which have the watch IDs.
pub(super) struct Permissions(Mutex<Watches>);

struct Watches {
    check: Box<dyn Check>,
    /// The watch whose `created` response is next.
    creating: Option<Keys>,
    open: BTreeMap<i64, Keys>,
    /// The reasons for the `canceled` responses that are next.
    denied: BTreeMap<i64, String>,
}

impl Permissions {
    pub(super) fn new(check: Box<dyn Check>) -> Permissions {
        let (open, denied) = (BTreeMap::new(), BTreeMap::new());
        Permissions(Mutex::new(Watches { check, creating: None, open, denied }))
    }

    /// Checks a new watch. The error is the reason for its refusal.
    pub(super) fn admit(&self, create: &WatchCreateRequest) -> Result<(), String> {
        let mut watches = self.0.lock();
        // An empty key stands for the smallest key, which is one zero byte.
        let key = if create.key.is_empty() { b"\0" } else { create.key.as_ref() };
        watches.check.may_create(key, &create.range_end)?;
        let range_end = create.range_end.as_ref().into();
        watches.creating = Some(Keys { key: key.into(), range_end });
        Ok(())
    }

    /// Notes the beginning or the end of a watch, and adds the reason if it has lost its permission.
    pub(super) fn note(&self, response: &mut WatchResponse) {
        let id = response.watch_id;
        if response.created {
            let mut watches = self.0.lock();
            if let Some(keys) = watches.creating.take()
                && !response.canceled
            {
                watches.open.insert(id, keys);
            }
        } else if response.canceled {
            let mut watches = self.0.lock();
            watches.open.remove(&id);
            if let Some(reason) = watches.denied.remove(&id) {
                response.cancel_reason = reason;
            }
        }
    }

    fn needs_new_login(&self) -> bool {
        let watches = self.0.lock();
        !watches.open.is_empty() && watches.check.needs_new_login()
    }

    /// Checks all watches again. Returns those that must be cancelled.
    fn recheck(&self) -> Vec<i64> {
        let Watches { check, open, denied, .. } = &mut *self.0.lock();
        for (id, Keys { key, range_end }) in open {
            if let Err(reason) = check.may_continue(key, range_end) {
                denied.insert(*id, reason);
            }
        }
        denied.keys().copied().collect()
    }
}

impl Feed {
    /// Publishes that users or roles have changed. The checks must already see the change, and the history must not
    /// show a later write yet.
    pub(crate) fn publish_auth_change(&self) {
        self.shared.needs_recheck.store(true, Ordering::SeqCst);
        self.shared.wake.notify_one();
    }
}

impl Responses {
    /// Whether the stream has ended because its client must log in again.
    pub(crate) fn needs_new_login(&self) -> bool {
        self.gate.needs_new_login.load(Ordering::SeqCst)
    }
}

impl<H: History + Send + 'static> WatchHub<H> {
    /// Cancels the watches that have lost their permission, if users or roles have changed.
    pub(super) fn recheck_permissions(&mut self) {
        if !self.shared.needs_recheck.swap(false, Ordering::SeqCst) {
            return;
        }
        // The same inputs must lead to the same order of responses.
        let streams = self.streams.iter().map(|(id, stream)| (*id, stream.outbox.clone()));
        for (id, outbox) in BTreeMap::from_iter(streams) {
            if let Some(permissions) = &outbox.permissions {
                if permissions.needs_new_login() {
                    outbox.gate.needs_new_login.store(true, Ordering::SeqCst);
                    self.close_stream(id);
                    continue;
                }
                for watch_id in permissions.recheck() {
                    self.watchers.cancel(id, watch_id, self.history.revision());
                }
            }
            // The outbox may have refused responses meanwhile.
            outbox.gate.notify_hub();
        }
    }
}
