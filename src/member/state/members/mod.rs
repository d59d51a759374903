//! The members of the cluster, and how member ids and the cluster id are computed.
//!
//! The ids are the same as in etcd. A member id is derived from the member's peer URLs and the
//! cluster token, and the cluster id from the ids of the first members. So every member computes
//! the same ids from the same flags (etcd server/etcdserver/api/membership). For a member that is
//! added later, the current time replaces the token.
//!
//! Only committed entries change the membership, one change at a time. If a change is invalid, all
//! members refuse it here in the same way ([`Members::check`]). `super::reconfig` has further
//! checks before a change is proposed. Their result depends on the member that runs them.
//!
//! Invariants: each id and each peer URL belongs to only one member; a removed id is never used
//! again; there is always a voter.

// These etcd issues cannot occur, because there is no second store of members to disagree with:
// raft's configuration is built from this file.
// - etcd #20793: a snapshot brings the disagreement to other members.
// - etcd #13348: removed members come back after an upgrade.
// - etcd #20340: a start panics because the stores of members disagree.

use std::collections::{BTreeMap, BTreeSet};

use sha1::{Digest as _, Sha1};

use crate::error::Error;
use crate::invariant::Must as _;
use crate::pb::etcdserverpb::Member;
use crate::pb::kvorumpb::{MemberRecord, member_change::Change};

/// Raft's id for "no member".
const NOBODY: u64 = 0;

/// The members of one cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Members {
    cluster_id: u64,
    members: BTreeMap<u64, MemberRecord>,
    /// Ids of removed members.
    removed: BTreeSet<u64>,
}

/// Computes the id of a member of a new cluster. For a member that is added later, as in etcd, the
/// token is the current Unix time in seconds.
pub fn member_id(peer_urls: &[String], cluster_token: &str) -> u64 {
    let mut sorted: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    sorted.push(cluster_token);
    hash(sorted)
}

/// Computes the id of a cluster with these first members.
pub(crate) fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut sorted = member_ids.to_vec();
    sorted.sort_unstable();
    hash(sorted.into_iter().map(u64::to_be_bytes))
}

/// The first eight bytes of the SHA-1 hash of these parts.
fn hash(parts: impl IntoIterator<Item: AsRef<[u8]>>) -> u64 {
    let hash = parts.into_iter().fold(Sha1::new(), |hash, part| hash.chain_update(part));
    hash.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte))
}

/// The id of the member that a change affects.
pub(crate) fn changed(change: &Change) -> u64 {
    match change {
        Change::Add(member) | Change::Update(member) => member.id,
        Change::Remove(id) | Change::Promote(id) => *id,
    }
}

impl Members {
    /// Creates the members of a new cluster from the name and peer URLs of each.
    pub fn bootstrap(initial: &[(String, Vec<String>)], cluster_token: &str) -> Members {
        let records = initial.iter().map(|(name, peer_urls)| {
            // Sort the URLs: each member computes this from its own flags, and all must get the
            // same result.
            let mut peer_urls = peer_urls.clone();
            peer_urls.sort_unstable();
            MemberRecord {
                id: member_id(&peer_urls, cluster_token),
                name: name.clone(),
                peer_urls,
                client_urls: Vec::new(),
                is_learner: false,
            }
        });
        let members: BTreeMap<u64, MemberRecord> =
            records.map(|record| (record.id, record)).collect();
        let ids: Vec<u64> = members.keys().copied().collect();
        Members { cluster_id: cluster_id(&ids), members, removed: BTreeSet::new() }
    }

    /// Restores the members from a checkpoint, or from the member list that the cluster sent to a
    /// joining member. `removed` contains the ids of removed members.
    pub(crate) fn restore(
        cluster_id: u64,
        records: Vec<MemberRecord>,
        removed: Vec<u64>,
    ) -> Members {
        let members = records.into_iter().map(|record| (record.id, record)).collect();
        Members { cluster_id, members, removed: removed.into_iter().collect() }
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Returns a member by id.
    pub fn get(&self, id: u64) -> Option<&MemberRecord> {
        self.members.get(&id)
    }

    /// Whether a member with this id was removed. The id is never used again.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// The ids of all removed members.
    pub fn removed(&self) -> Vec<u64> {
        self.removed.iter().copied().collect()
    }

    /// Checks whether a change is valid.
    ///
    /// # Errors
    /// Adding: [`Error::MemberExists`] if the id is in use, [`Error::MemberNotFound`] if it was
    /// removed, [`Error::PeerUrlExists`]. Removing: [`Error::MemberNotFound`],
    /// [`Error::NotEnoughStartedMembers`] for the last voter, because raft needs one. Promoting:
    /// [`Error::MemberNotFound`], [`Error::MemberNotLearner`]. Updating: [`Error::MemberNotFound`],
    /// [`Error::PeerUrlExists`].
    pub(crate) fn check(&self, change: &Change) -> Result<(), Error> {
        let known = |id| self.get(id).ok_or(Error::MemberNotFound);
        match change {
            Change::Add(member) => {
                let id = member.id;
                if self.is_removed(id) {
                    return Err(Error::MemberNotFound);
                }
                if id == NOBODY || self.members.contains_key(&id) {
                    return Err(Error::MemberExists);
                }
                self.check_unused(&member.peer_urls, id)
            }
            Change::Remove(id) => {
                let is_voter = !known(*id)?.is_learner;
                if is_voter && self.voters().count() == 1 {
                    return Err(Error::NotEnoughStartedMembers);
                }
                Ok(())
            }
            Change::Promote(id) if known(*id)?.is_learner => Ok(()),
            Change::Promote(_) => Err(Error::MemberNotLearner),
            Change::Update(member) => {
                known(member.id)?;
                self.check_unused(&member.peer_urls, member.id)
            }
        }
    }

    /// Returns an error if a member other than `except` has one of the URLs.
    fn check_unused(&self, urls: &[String], except: u64) -> Result<(), Error> {
        let mut others = self.members.values().filter(|member| member.id != except);
        let is_used = others.any(|member| member.peer_urls.iter().any(|used| urls.contains(used)));
        if is_used { Err(Error::PeerUrlExists) } else { Ok(()) }
    }

    /// Applies a change.
    ///
    /// # Errors
    /// See [`Members::check`]. Nothing was changed then.
    pub(crate) fn change(&mut self, change: Change) -> Result<(), Error> {
        self.check(&change)?;
        match change {
            Change::Add(member) => {
                self.members.insert(member.id, member);
            }
            Change::Remove(id) => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
            Change::Promote(id) => {
                self.members.get_mut(&id).must("a promoted member exists").is_learner = false;
            }
            // An update changes only the peer URLs. (In etcd #21694 it also promoted the member.)
            Change::Update(MemberRecord { id, peer_urls, .. }) => {
                self.members.get_mut(&id).must("an updated member exists").peer_urls = peer_urls;
            }
        }
        Ok(())
    }

    /// Sets the name and client URLs that a started member publishes. Ignores an unknown member: it
    /// was removed in the meantime.
    pub(crate) fn publish(&mut self, id: u64, name: String, client_urls: Vec<String>) {
        if let Some(member) = self.members.get_mut(&id) {
            member.name = name;
            member.client_urls = client_urls;
        }
    }

    /// The voters, by id.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// The learners, by id.
    pub(crate) fn learners(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values().filter(|member| member.is_learner)
    }

    /// The ids of the voters and of the learners.
    pub(crate) fn voters_and_learners(&self) -> (Vec<u64>, Vec<u64>) {
        let voters = self.voters().map(|member| member.id).collect();
        (voters, self.learners().map(|member| member.id).collect())
    }

    /// All members by id, in their stored form.
    pub fn records(&self) -> Vec<MemberRecord> {
        self.members.values().cloned().collect()
    }

    /// All members by id, in the form that clients see.
    pub fn list(&self) -> Vec<Member> {
        self.members.values().map(Member::from).collect()
    }
}

impl From<&MemberRecord> for Member {
    /// Converts a stored member to the form that clients see. A member without client URLs publishes one empty URL as a
    /// marker, which is dropped here.
    fn from(member: &MemberRecord) -> Member {
        Member {
            id: member.id,
            name: member.name.clone(),
            peer_ur_ls: member.peer_urls.clone(),
            client_ur_ls: member
                .client_urls
                .iter()
                .filter(|url| !url.is_empty())
                .cloned()
                .collect(),
            is_learner: member.is_learner,
        }
    }
}

#[cfg(test)]
mod tests;
