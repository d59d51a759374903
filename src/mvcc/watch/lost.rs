//! Ends the watches of clients that have seen revisions which a restore has discarded.

use super::{Outbox, StreamId, Watchers, admit, header};
use crate::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};

impl<O: Outbox> Watchers<O> {
    /// Responds like [`Watchers::create`], and then as if the history before `compact_revision` were compacted.
    pub(crate) fn create_compacted(
        &mut self,
        stream: StreamId,
        request: &WatchCreateRequest,
        revision: i64,
        compact_revision: i64,
    ) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let watch_id = match admit(state, request) {
            Ok((id, _)) => id,
            Err(reason) => return self.refuse(stream, reason, revision),
        };
        state.outbox.push(WatchResponse {
            header: header(revision),
            watch_id,
            created: true,
            ..WatchResponse::default()
        });
        state.end_compacted(watch_id, compact_revision);
    }
}
