//! The last step of a join: the learner catches up, and becomes a voter.

use kvorum_member::engine::Engine;
use kvorum_member::pb::etcdserverpb::MemberPromoteRequest;
use kvorum_member::state::reconfig::join::is_joining;
use tokio::time::{Instant, sleep};

use super::calls::{RETRY_BACKOFF, SILENCE_MAX};

/// Waits until a joining member has caught up, and has it promoted. Returns early if it stops.
pub(in crate::server) async fn become_voter(engine: &Engine) {
    let (id, mut heard) = (engine.member_id(), Instant::now());
    let (published, fatal) = (&engine.shared().published, &engine.shared().fatal);
    while !engine.has_stopped()
        && engine.member_records().iter().any(|one| one.id == id && is_joining(one))
    {
        if engine.has_leader() || published.has_data() {
            heard = Instant::now();
        } else if heard.elapsed() >= engine.peers().timeouts().nested(SILENCE_MAX) {
            return fatal.raise("join", "no leader has reached this member; check that the other members can connect to its peer URL. To change that URL, start again with an empty directory");
        }
        // The leader promotes a learner with nine tenths of the log, and writes would then wait for the rest.
        if published.has_data() && engine.linearizable_barrier().await.is_ok() {
            match engine.member_promote(MemberPromoteRequest { id }).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "this learner is not promoted yet"),
            }
        }
        sleep(RETRY_BACKOFF).await;
    }
    if !published.has_data() && fatal.get().is_some_and(|fatal| fatal.is_removal()) {
        fatal.raise_cause("join", "this learner was removed before it got data; check that the other members can connect to its peer URL, and start it again");
    }
}
