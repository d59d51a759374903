//! What a member does with each kind of call while it drains for lack of a working leader.
//!
//! | Call | If it begins during the drain | If it has begun before |
//! |---|---|---|
//! | One that needs no leader, such as `Status` | Served | Served |
//! | A write or a linearizable read | Refused as unprocessed | The same, unless it has proposed a command |
//! | A [lasting stream](LASTING_STREAMS) | Refused as unprocessed | Ended, so that the client resumes it |
//! | A lasting stream with `hasleader` | `no leader` as in etcd, if it knows none | Ended, so that the client resumes it |
//!
//! The engine tells the first two kinds apart, because that depends on the request. It also refuses the writes of a
//! member that drains for lack of space.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_member::os::task;
use kvorum_member::pb::rpc;
use kvorum_member::runtime::drain::{Draining, RefusableCall, drained};
use tokio::sync::watch;

use super::stops::Stops;
use crate::transport::listener::Redirect;

/// The streams that stay open, and are useless without a leader.
const LASTING_STREAMS: [&str; 3] = [rpc::WATCH.path, rpc::LEASE_KEEP_ALIVE.path, rpc::OBSERVE.path];

/// The longest time for which a redirect waits for the first message of a call.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The redirect of a call that is not even passed to its service. `needs_leader` is its `hasleader`, and
/// `misses_leader` says that it has that and the member knows no leader.
pub(super) fn early_redirect(
    draining: Option<&watch::Receiver<Draining>>,
    path: &str,
    needs_leader: bool,
    misses_leader: bool,
) -> Option<Redirect> {
    let is_draining = draining.is_some_and(|draining| draining.borrow().lacks_leader);
    if !is_draining {
        return None;
    }
    let is_lasting = LASTING_STREAMS.contains(&path);
    if is_lasting && misses_leader {
        // Clients open a refused stream again for ever. One without another endpoint must learn that it is stale.
        return Some(Redirect::LaterCalls);
    }
    if is_lasting || needs_leader {
        return Some(Redirect::ThisCall);
    }
    // The engine refuses the call if it turns out to need the leader.
    None
}

/// Waits until a client has begun to send its first message. Go's gRPC sends that message again when it retries a
/// stream. If the stream has ended before, it reports EOF, and etcd's client closes the watch for good.
pub(super) async fn wait_for_first_message(body: axum::body::Body) {
    let _ = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, body.into_data_stream().next()).await;
}

/// Lets a drain end a lasting stream, or refuse another call. Returns the state of such another call.
pub(super) fn make_interruptible<B>(
    draining: Option<&watch::Receiver<Draining>>,
    request: &mut http::Request<B>,
    stops: &mut Stops,
) -> Option<Arc<RefusableCall>> {
    let draining = draining?.clone();
    if LASTING_STREAMS.contains(&request.uri().path()) {
        stops.drained = Some(FuturesUnordered::from_iter([task::boxed(drained(draining))]));
        return None;
    }
    let call = Arc::new(RefusableCall::new(draining));
    request.extensions_mut().insert(Arc::clone(&call));
    Some(call)
}
