//! The spans of a sampled watch stream. As in etcd, each watch has one, from the request that creates
//! it to its end. A watch that is refused has none.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::SystemTime;

use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use kvorum_member::trace::{KeyValue, Span, Trace, text};
use parking_lot::Mutex;

/// Both directions of a stream use it.
#[derive(Clone)]
pub(super) struct Spans {
    call: Trace,
    watches: Arc<Mutex<Watches>>,
}

#[derive(Default)]
struct Watches {
    /// Requests that are not answered yet, oldest first. The stream's queue limits them.
    requested: VecDeque<(SystemTime, Vec<KeyValue>)>,
    /// By watch ID.
    open: BTreeMap<i64, Span>,
}

impl Spans {
    /// The spans of the stream that is this call.
    pub(super) fn new(call: Trace) -> Spans {
        Spans { call, watches: Arc::default() }
    }

    /// Call this before the request is sent to the engine.
    pub(super) fn requested(&self, request: &WatchRequest) {
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            let request = (SystemTime::now(), attributes(create));
            self.watches.lock().requested.push_back(request);
        }
    }

    /// The engine creates watches in the order of their requests.
    pub(super) fn answered(&self, response: &WatchResponse) {
        let mut watches = self.watches.lock();
        if response.created {
            let requested = watches.requested.pop_front();
            if let Some((began, attributes)) = requested.filter(|_| !response.canceled) {
                let span = self.call.child_since("watch", attributes, began);
                watches.open.insert(response.watch_id, span);
            }
        } else if response.canceled {
            watches.open.remove(&response.watch_id);
        }
    }
}

fn attributes(create: &WatchCreateRequest) -> Vec<KeyValue> {
    // etcd replaces an empty key with the smallest one, and the end that means "all keys from there
    // on" with an empty one.
    let key = if create.key.is_empty() { b"\0" } else { &create.key[..] };
    let range_end = if &create.range_end[..] == b"\0" { b"" } else { &create.range_end[..] };
    vec![
        text("key", key),
        text("range_end", range_end),
        KeyValue::new("start_rev", create.start_revision),
        KeyValue::new("progress_notify", create.progress_notify),
        KeyValue::new("prev_kv", create.prev_kv),
        KeyValue::new("fragment", create.fragment),
    ]
}
