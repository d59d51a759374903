//! Checks whether a membership change is safe now. These are etcd's checks before it proposes a
//! change.
//!
//! If a committed change costs the cluster its quorum, the cluster cannot undo it. So with
//! `--strict-reconfig-check`, the member that gets the request first checks which voters are
//! *started* (have published their name) and which are *connected* for long enough. Both reflect
//! only what this member sees now. So these checks decide only whether a change is proposed.
//! Whether it is applied depends only on [`Members::check`].
//!
//! | change         | refused if                                                            |
//! |----------------|-----------------------------------------------------------------------|
//! | add a voter    | the started voters are fewer than the quorum with one more voter      |
//! | add any member | the connected voters are fewer than the quorum with one more voter    |
//! | remove         | the started voters that remain are fewer than the new quorum          |
//! |                | … or the member is connected, and too few connected voters remain     |
//! | promote        | the started voters, with the learner, are fewer than the new quorum   |
//!
//! These are etcd's rules with their exceptions: a single member may always add another one, and a
//! learner may always be removed.

pub mod join;

use std::time::Duration;

use super::members::Members;
use crate::error::Error;
use crate::pb::kvorumpb::MemberRecord;

/// Limits of the peer URLs of a member. Each member stores them, logs them, and connects to them.
const PEER_URLS_MAX: usize = 64;
const PEER_URL_BYTES_MAX: usize = 4096;

/// A peer counts as connected if the connection has lasted longer than this; etcd's value.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// A learner can be promoted if it has at least this percentage of the leader's log; etcd's value.
const IN_SYNC_PERCENT: u128 = 90;

/// The cluster as one member sees it.
pub(crate) struct View<'a> {
    /// The members of the cluster.
    pub members: &'a Members,
    /// The id of the member that runs the checks.
    pub this: u64,
    /// How long this member has been connected to another; `None` if it is not connected.
    pub connected: &'a dyn Fn(u64) -> Option<Duration>,
}

impl View<'_> {
    /// Checks whether a member may be added.
    ///
    /// # Errors
    /// [`Error::NotEnoughStartedMembers`], [`Error::UnhealthyCluster`].
    pub(crate) fn may_add(&self, is_learner: bool) -> Result<(), Error> {
        let voters = self.members.voters().count();
        let started = self.started_voters(None);
        // A single-member cluster may add a voter that is not started: the new member can start
        // only after it was added.
        let grows_from_one = voters == 1 && started == 1;
        if !is_learner && !grows_from_one && started < quorum(voters + 1) {
            return Err(Error::NotEnoughStartedMembers);
        }
        // The connected voters must be a quorum even with one more voter. As in etcd, this also holds for adding a
        // learner. A single voter is exempt, because it could never grow otherwise.
        if voters != 1 && self.connected_voters() < quorum(voters + 1) {
            return Err(Error::UnhealthyCluster);
        }
        Ok(())
    }

    /// Checks whether a member may be removed. For an unknown id it returns `Ok`; applying the
    /// change then fails.
    ///
    /// # Errors
    /// [`Error::NotEnoughStartedMembers`], [`Error::UnhealthyCluster`].
    pub(crate) fn may_remove(&self, id: u64) -> Result<(), Error> {
        if self.members.get(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        let left = self.members.voters().filter(|member| member.id != id).count();
        if self.started_voters(Some(id)) < quorum(left) {
            return Err(Error::NotEnoughStartedMembers);
        }
        // Removing a member that is not connected does not reduce the number of connected voters.
        if id != self.this && (self.connected)(id).is_none() {
            return Ok(());
        }
        let others = self.members.voters().count().saturating_sub(1);
        // The member that leaves is assumed to be one of the connected voters, and the rest must be a quorum of
        // `others`.
        if self.connected_voters() < 1 + quorum(others) {
            return Err(Error::UnhealthyCluster);
        }
        Ok(())
    }

    /// Checks whether there are enough started voters to promote a learner.
    ///
    /// # Errors
    /// [`Error::NotEnoughStartedMembers`].
    pub(crate) fn may_promote(&self) -> Result<(), Error> {
        // The learner counts as started.
        let voters = self.members.voters().count() + 1;
        let started = self.started_voters(None) + 1;
        if started < quorum(voters) { Err(Error::NotEnoughStartedMembers) } else { Ok(()) }
    }

    /// The number of voters, other than `without`, that have published their name.
    fn started_voters(&self, without: Option<u64>) -> usize {
        let counts = |member: &&MemberRecord| !member.name.is_empty() && Some(member.id) != without;
        self.members.voters().filter(counts).count()
    }

    /// The number of voters that have been connected for longer than [`HEALTHY_AFTER`]. This member counts as
    /// connected.
    fn connected_voters(&self) -> usize {
        let is_connected = |id| (self.connected)(id).is_some_and(|since| since > HEALTHY_AFTER);
        let counts = |member: &&MemberRecord| member.id == self.this || is_connected(member.id);
        self.members.voters().filter(counts).count()
    }
}

/// The quorum for this number of voters.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Checks the limit on learners. The limit is a flag of the member that got the request, and is
/// part of the proposed change. It is checked when the change is applied, so two concurrent
/// requests cannot exceed it.
///
/// # Errors
/// [`Error::TooManyLearners`].
pub(crate) fn check_learner_limit(members: &Members, max_learners: u64) -> Result<(), Error> {
    let learners = members.learners().count() as u64;
    if learners >= max_learners { Err(Error::TooManyLearners) } else { Ok(()) }
}

/// Whether a learner may be promoted that has the log up to the index `matched`, while the leader
/// has it up to `leader_matched`.
pub(crate) fn is_in_sync(matched: u64, leader_matched: u64) -> bool {
    u128::from(matched) * 100 >= u128::from(leader_matched) * IN_SYNC_PERCENT
}

/// Validates peer URLs and removes surrounding spaces. There must be at least one URL, each
/// `http(s)://host:port` without a path, or `unix(s)://…`.
///
/// # Errors
/// [`Error::MemberBadUrls`]; [`Error::RequestTooLarge`] if there are too many, or one is too long.
pub(crate) fn peer_urls(given: &[String]) -> Result<Vec<String>, Error> {
    if given.len() > PEER_URLS_MAX || given.iter().any(|url| url.len() > PEER_URL_BYTES_MAX) {
        return Err(Error::RequestTooLarge);
    }
    let urls: Vec<String> = given.iter().map(|url| url.trim().to_owned()).collect();
    let are_good = !urls.is_empty() && urls.iter().all(|url| is_peer_url(url));
    if are_good { Ok(urls) } else { Err(Error::MemberBadUrls) }
}

/// Whether `url` is `http(s)://host:port` without a path, or has the scheme `unix` or `unixs`.
fn is_peer_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.split_once("://") else { return false };
    match scheme {
        "unix" | "unixs" => true,
        "http" | "https" => {
            // The port must be explicit. The url crate cannot check this, because it drops the
            // scheme's default port and adds the path "/".
            let authority = rest.split(['?', '#']).next().unwrap_or_default();
            let host_port = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
            let port = host_port.rsplit_once(':').map(|(_, port)| port);
            !authority.contains('/')
                && port.is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()))
                && url::Url::parse(url).is_ok()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
