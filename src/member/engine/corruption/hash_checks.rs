//! etcd's three corruption checks (server/etcdserver/corrupt.go), and a fourth one.
//!
//! | when                                      | compared data      | on a difference            |
//! |-------------------------------------------|--------------------|----------------------------|
//! | at startup (gate `InitialCorruptCheck`)   | all, same revision | refuse to start            |
//! | leader, every `--corrupt-check-time`      | all, same revision | CORRUPT alarm, by majority |
//! | leader, every `--compact-hash-check-time` | compaction hashes  | CORRUPT alarm, by majority |
//! | while CORRUPT names this member           | all, same revision | stop, by majority          |
//!
//! These checks read all data. So they also find data that changed in memory or in the checkpoint,
//! but they are expensive. [`super::divergence`] finds members that *applied* entries differently.
//! It costs almost nothing and is always on.
//!
//! In etcd, the leader assumes that its own data is right. Here a majority decides.
//! [`super::divergence`] describes what happens to a member with wrong data.
//!
//! Hashes are only comparable at the same compact revision. A member that does not answer does not
//! count as agreeing: it is skipped, and the log says so.
//!
//! As in etcd, a `HashKV` request for revision 0 hashes the current revision.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::vote::{Vote, majority, vote};
use crate::engine::Engine;
use crate::error::Error;
use crate::pb::etcdserverpb::{HashKvRequest, HashKvResponse};
use crate::peer::refusal;
use crate::snapshot::hashes::KeyValueHash;

/// Why the initial corruption check stops the start.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Inconsistent {
    /// This member's data differs from its peers' data.
    #[error(
        "{0:x} found data inconsistency with peers: find the member with wrong data (etcdctl \
         endpoint hashkv), remove that member, move its data directory aside, and add it again, which a server \
         with --join or --initial-cluster-state=auto does itself"
    )]
    Peers(u64),
    /// This member cannot compute its own hash.
    #[error("{0:x} failed to fetch hash ({1})")]
    Own(u64, Error),
}

/// A peer's response to `HashKV`, or its error; `Err(None)` if the error is unknown.
struct PeerHash {
    id: u64,
    answer: Result<HashKvResponse, Option<Error>>,
}

/// Returns the violated rule if a follower's revisions are ahead of the leader's. `after` is the leader's own hash,
/// computed after the follower responded.
fn revision_violation(after: &HashKvResponse, follower: &HashKvResponse) -> Option<&'static str> {
    let revision = |hash: &HashKvResponse| hash.header.as_ref().map_or(0, |header| header.revision);
    if revision(follower) > revision(after) {
        Some("revision from follower must be less than or equal to leader's")
    } else if follower.compact_revision > after.compact_revision {
        Some("compact revision from follower must be less than or equal to leader's")
    } else {
        None
    }
}

impl Engine {
    /// Compares this member's data with all peers that answer, before the member serves clients.
    /// Returns the number of peers that could be compared.
    ///
    /// # Errors
    /// [`Inconsistent`].
    #[doc(hidden)]
    pub async fn check_initially(&self) -> Result<usize, Inconsistent> {
        let this = self.member_id();
        let member = format!("{this:x}");
        tracing::info!(member, timeout = ?self.request_timeout(), "starting initial corruption check");
        let own = self.hash_kv(HashKvRequest { revision: 0 }).await;
        let own = own.map_err(|error| Inconsistent::Own(this, error))?;
        let answers = self.hashes_of_peers(own.hash_revision).await;
        let peers = answers.len();
        let mut compared = 0;
        let mut is_different = false;
        // Only a different hash at the same compact revision proves corruption. In the other cases of a mismatch or
        // an error, the peer cannot be compared, and is only logged.
        for PeerHash { id, answer } in answers {
            let peer = format!("{id:x}");
            match answer {
                Ok(theirs) if theirs.hash == own.hash => compared += 1,
                Ok(theirs) if theirs.compact_revision == own.compact_revision => {
                    is_different = true;
                    tracing::warn!(
                        peer,
                        revision = own.hash_revision,
                        compact_revision = own.compact_revision,
                        hash = own.hash,
                        peer_hash = theirs.hash,
                        "found different hash values from remote peer"
                    );
                }
                Ok(theirs) => tracing::warn!(
                    peer,
                    compact_revision = own.compact_revision,
                    peer_compact_revision = theirs.compact_revision,
                    "found different compact revision values from remote peer"
                ),
                Err(Some(Error::FutureRevision)) => {
                    tracing::warn!(peer, "cannot fetch hash from slow remote peer");
                }
                Err(Some(Error::Compacted)) => tracing::warn!(
                    peer,
                    "cannot fetch hash from remote peer; local member is behind"
                ),
                Err(_) => tracing::warn!(peer, "cannot fetch hash from remote peer"),
            }
        }
        if is_different {
            return Err(Inconsistent::Peers(this));
        }
        if compared == 0 && peers > 0 {
            tracing::warn!(
                member,
                peers,
                "initial corruption check could not compare data with any peer; check that the \
                 peers are running"
            );
        } else {
            tracing::info!(
                member,
                compared,
                peers,
                "initial corruption checking passed; no corruption"
            );
        }
        Ok(compared)
    }

    /// Compares all data at the interval `every` while this member is the leader. Runs until the
    /// future is dropped.
    #[doc(hidden)]
    pub async fn check_periodically(self, every: Duration) {
        tracing::info!(interval = ?every, "enabled corruption checking");
        loop {
            sleep(every).await;
            if !self.raft_status().is_leader {
                continue;
            }
            if let Err(error) = self.check_all_data().await {
                tracing::warn!(%error, "failed to check hash KV");
            }
        }
    }

    /// Compares compaction hashes at the interval `every` while this member is the leader. Runs
    /// until the future is dropped.
    #[doc(hidden)]
    pub async fn check_compactions(self, every: Duration) {
        let mut checked = 0;
        loop {
            sleep(every).await;
            if self.raft_status().is_leader {
                self.check_newest_compaction(&mut checked).await;
            }
        }
    }

    /// Runs one periodic check on the leader, and raises the CORRUPT alarm for each member with wrong data.
    async fn check_all_data(&self) -> Result<(), Error> {
        // The leader hashes its data twice. `before` fixes the revision at which all members are compared. `after`
        // gives the revisions that no follower may exceed.
        let before = self.hash_kv(HashKvRequest { revision: 0 }).await?;
        let peers = self.hashes_of_peers(before.hash_revision).await;
        // After the barrier, the leader has applied everything that a follower had when it responded.
        self.linearizable_barrier().await?;
        let after = self.hash_kv(HashKvRequest { revision: 0 }).await?;
        let has_same_revisions = after.hash_revision == before.hash_revision
            && after.compact_revision == before.compact_revision;
        let this = self.member_id();
        let members = peers.len() + 1;
        let mut wrong = BTreeSet::new();
        // Two hashes of the same revisions differ only if the leader's own data is corrupt.
        if has_same_revisions && after.hash != before.hash {
            tracing::warn!(revision = before.hash_revision, "found hash mismatch");
            wrong.insert(this);
        }
        let mut hashes = vec![(this, before.hash)];
        let mut checked = 0;
        for PeerHash { id, answer } in peers {
            let peer = format!("{id:x}");
            let Ok(answer) = answer else {
                tracing::warn!(
                    peer,
                    "skipped peer in corruption check: no valid response. Check that it is running"
                );
                continue;
            };
            checked += 1;
            if let Some(reason) = revision_violation(&after, &answer) {
                tracing::error!(peer, "{reason}");
                wrong.insert(id);
            }
            // A hash with another compact revision covers other data, so it gets no vote.
            if answer.compact_revision == before.compact_revision {
                hashes.push((id, answer.hash));
            }
        }
        match vote(members, &hashes) {
            Vote::Equal => {}
            Vote::Outvoted(members) => wrong.extend(members),
            Vote::NoMajority => {
                // Member 0 means the whole cluster.
                wrong.insert(0);
            }
        }
        if !wrong.is_empty() {
            let (revision, compact_revision) = (before.hash_revision, before.compact_revision);
            let hashes: Vec<String> =
                hashes.iter().map(|(id, hash)| format!("{id:x}: {hash}")).collect();
            tracing::error!(
                revision,
                compact_revision,
                ?hashes,
                "same compact revision then hashes must match"
            );
        }
        for member in wrong {
            self.raise_corrupt(member).await;
        }
        tracing::info!(number_of_peers_checked = checked, "finished peer corruption check");
        Ok(())
    }

    /// Compares the hashes of the compactions after `checked`, newest first. Stops at a mismatch, which raises the
    /// CORRUPT alarm, or at a compaction on which all members agree, which becomes the new `checked`.
    async fn check_newest_compaction(&self, checked: &mut i64) {
        let unchecked = self.parts.hashes.newest_first();
        for own in unchecked.into_iter().take_while(|hash| hash.revision > *checked) {
            let KeyValueHash { hash, compact_revision, revision } = own;
            let peers = self.hashes_of_peers(revision).await;
            let members = peers.len() + 1;
            if members == 1 {
                return;
            }
            let mut hashes = vec![(self.member_id(), hash)];
            for PeerHash { id, answer } in peers {
                match answer {
                    Ok(theirs) if theirs.compact_revision == compact_revision => {
                        hashes.push((id, theirs.hash));
                    }
                    answer => {
                        let reason = match answer {
                            Ok(_) => "different compact revision",
                            Err(_) => "no response",
                        };
                        tracing::warn!(peer = format!("{id:x}"), reason, "Skipped peer's hash");
                    }
                }
            }
            match vote(members, &hashes) {
                Vote::Equal if hashes.len() == members => {
                    *checked = revision;
                    tracing::info!(revision, "successfully checked hash on whole cluster");
                    return;
                }
                // Some members could not be compared. The loop tries the next older compaction, which all may have
                // hashed.
                Vote::Equal => {}
                Vote::Outvoted(wrong) => {
                    for member in wrong {
                        let member_id = format!("{member:x}");
                        tracing::error!(member_id, revision, "Detected compaction hash mismatch");
                        self.raise_corrupt(member).await;
                    }
                    return;
                }
                Vote::NoMajority => {
                    tracing::error!(
                        revision,
                        "Detected compaction hash mismatch but cannot identify the corrupted \
                         members, so intentionally set the memberID as 0"
                    );
                    self.raise_corrupt(0).await;
                    return;
                }
            }
        }
    }

    /// Whether a majority of the voters agrees on another hash than this member's; `None` if too few members
    /// can be compared.
    pub(super) async fn is_outvoted(&self) -> Option<bool> {
        let own = self.hash_kv(HashKvRequest { revision: 0 }).await.ok()?;
        // Ask for the current revision (0), not for `own.hash_revision`. If a compaction was at that revision, peers
        // would return the hash that they stored then, and a restarted member no longer has that.
        let mut answers = self.hashes_of_peers(0).await;
        answers.push(PeerHash { id: self.member_id(), answer: Ok(own) });
        let (voters, _) = self.outline().members.voters_and_learners();
        let revisions = |hash: &HashKvResponse| (hash.hash_revision, hash.compact_revision);
        let mut hashes = Vec::new();
        for PeerHash { id, answer } in answers {
            let Ok(theirs) = answer else { continue };
            // Hashes are comparable only if they cover the same revisions.
            if revisions(&theirs) == revisions(&own) && voters.contains(&id) {
                hashes.push((id, theirs.hash));
            }
        }
        match majority(voters.len(), &hashes) {
            Some(hash) => Some(hash != own.hash),
            // No hash has a majority. If all voters were compared, none can arise, so this member is not outvoted.
            // Otherwise the missing voters could still decide.
            None => (hashes.len() == voters.len()).then_some(false),
        }
    }

    /// Asks all other members for their hash at a revision. The result has one item per peer, including those that
    /// failed. `Err(None)` means that the peer gave no usable response.
    async fn hashes_of_peers(&self, revision: i64) -> Vec<PeerHash> {
        let mut calls = JoinSet::new();
        for id in self.other_members() {
            let client = self.parts.peers.client(id);
            let request_timeout = self.request_timeout();
            calls.spawn(async move {
                let Some(mut client) = client else { return PeerHash { id, answer: Err(None) } };
                let call = client.hash_kv(HashKvRequest { revision });
                let answer = timeout(request_timeout, call).await;
                let answer = answer.map_or(Err(Some(Error::Timeout)), refusal::answered);
                PeerHash { id, answer }
            });
        }
        calls.join_all().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::ResponseHeader;

    fn hash(newest: i64, compact_revision: i64, hash: u32) -> HashKvResponse {
        let header = Some(ResponseHeader { revision: newest, ..ResponseHeader::default() });
        HashKvResponse { header, hash, compact_revision, hash_revision: 10 }
    }

    #[test]
    fn a_follower_is_wrong_that_is_ahead_of_its_leader() {
        let after = hash(12, 6, 8);
        let reason = |follower| revision_violation(&after, &follower).unwrap_or_default();
        assert_eq!(reason(hash(10, 4, 7)), "");
        assert_eq!(reason(hash(12, 6, 9)), "");
        assert!(reason(hash(13, 4, 7)).starts_with("revision from follower"));
        assert!(reason(hash(12, 7, 7)).starts_with("compact revision from follower"));
    }
}
