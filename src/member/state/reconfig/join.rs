//! Chooses the next membership change for a node that wants to join.
//!
//! A join is a series of membership changes, and has no state of its own. The new member publishes its name only
//! after its promotion, so a learner without a name is an unfinished join. Until the promotion the quorum is
//! unchanged, so a failed join blocks no write. `src/server/server/join/mod.rs` is the joining node's side.
//!
//! A voter that was lost before it published its name cannot be replaced by name, and needs `member remove`.

use super::quorum;
use crate::pb::kvorumpb::{JoinRequest, MemberRecord, Obstacle};

/// Number of learners allowed beyond `--max-learners` when other joins are stuck but their nodes may still run.
const EXTRA_LEARNERS_MAX: u64 = 4;

/// The result of [`next_step`].
#[derive(Debug, PartialEq)]
pub(crate) enum JoinStep {
    /// Add the node as a learner, with this limit on the number of learners.
    Add(u64),
    /// Remove this member, which blocks the join and no longer runs.
    Remove(u64),
    /// Retry later, because this member blocks the join.
    WaitFor(u64),
    /// Reject the join for this reason.
    Refuse(String),
}

/// Whether a member has begun to join, and does not vote yet.
pub fn is_joining(member: &MemberRecord) -> bool {
    member.is_learner && member.name.is_empty()
}

/// Whether a quorum of voters has probed a member, and none has found a sign that it runs. `may_run` has the result
/// of each voter that responded.
pub(crate) fn is_gone(members: &[MemberRecord], may_run: &[bool]) -> bool {
    let voters = members.iter().filter(|member| !member.is_learner).count();
    may_run.len() >= quorum(voters) && !may_run.contains(&true)
}

/// The member that blocks the join: one with the node's name or peer URL or, at the learner limit, another
/// unfinished join.
pub(crate) fn obstacle<'a>(
    members: &'a [MemberRecord],
    node: &JoinRequest,
    max_learners: u64,
) -> Option<&'a MemberRecord> {
    let is_full = learners(members) >= max_learners;
    let find =
        |predicate: &dyn Fn(&MemberRecord) -> bool| members.iter().find(|member| predicate(member));
    // A member with the node's name at another URL may still run. That must be known before anything is removed.
    find(&|member| has_name(member, node) && !has_url(member, node))
        .or_else(|| find(&|member| has_url(member, node)))
        .or_else(|| find(&|member| is_full && is_joining(member)))
}

/// Chooses the next step of a join. The [`obstacle`] is the member that blocks it, if any. `is_gone` tells whether a
/// quorum of voters has probed that member and found no sign that it runs.
pub(crate) fn next_step(
    members: &[MemberRecord],
    node: &JoinRequest,
    max_learners: u64,
    is_gone: bool,
) -> JoinStep {
    if let Some(reason) = refusal(members, node, max_learners) {
        return JoinStep::Refuse(reason);
    }
    let Some(member @ &MemberRecord { id, ref name, ref peer_urls, .. }) =
        obstacle(members, node, max_learners)
    else {
        return JoinStep::Add(max_learners);
    };
    let has_url = has_url(member, node);
    let urls = peer_urls.join(",");
    // The node sets `overdue` after it has waited long enough for the same obstacle. `is_gone` must also match, so that
    // the time in which the member ran does not count as its absence.
    let is_overdue = node.overdue == Some(Obstacle { id, is_gone });
    // A member at the node's own URL is removed at once. A member at another URL may only be restarting, so the
    // node waits first.
    if is_gone && (has_url || is_overdue) {
        JoinStep::Remove(id)
    } else if !is_overdue {
        JoinStep::WaitFor(id)
    } else if has_url || has_name(member, node) {
        JoinStep::Refuse(format!(
            "the member {name:?} at {urls} may still run; give this one another name and peer URL, or stop that member to replace it"
        ))
    } else {
        // The obstacle is another join that is stuck. It must not block this one forever.
        JoinStep::Add(max_learners.saturating_add(EXTRA_LEARNERS_MAX))
    }
}

/// The reason to refuse a join at once, if there is one: a member with another name has the node's peer URL, or the
/// learner limit is reached. Learners that the join may remove do not count. Those are unfinished joins, and the
/// node's own earlier member, which has its name or peer URL.
fn refusal(members: &[MemberRecord], node: &JoinRequest, max_learners: u64) -> Option<String> {
    let mut staying_learners = 0;
    for member in members {
        let MemberRecord { name, peer_urls, is_learner, .. } = member;
        if has_url(member, node) && !name.is_empty() && *name != node.name {
            let urls = peer_urls.join(",");
            return Some(format!(
                "the member {name:?} has the peer URL {urls}; use another URL, or that name to replace it"
            ));
        }
        let may_leave = is_joining(member) || has_url(member, node) || has_name(member, node);
        if *is_learner && !may_leave {
            staying_learners += 1;
        }
    }
    if staying_learners < max_learners {
        return None;
    }
    Some(
        "the cluster has as many learners as --max-learners allows; promote or remove one"
            .to_owned(),
    )
}

fn learners(members: &[MemberRecord]) -> u64 {
    members.iter().filter(|member| member.is_learner).count() as u64
}

fn has_url(member: &MemberRecord, node: &JoinRequest) -> bool {
    member.peer_urls.iter().any(|url| node.peer_urls.contains(url))
}

/// Whether the member has the node's name. The default name never matches, because several members can have it.
fn has_name(member: &MemberRecord, node: &JoinRequest) -> bool {
    node.has_own_name && member.name == node.name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Vec<MemberRecord> {
        let member = |(id, name): (u64, &str)| MemberRecord {
            id,
            name: name.into(),
            peer_urls: vec![id.to_string()],
            is_learner: id == 4,
            ..Default::default()
        };
        (1..).zip(["a", "b", "default", ""]).map(member).collect()
    }

    #[test]
    fn only_a_member_that_is_gone_makes_room() {
        for (name, url, overdue, is_gone, expected) in [
            ("b", "2", 0, true, "Remove(2)"),
            ("b", "2", 0, false, "WaitFor(2)"),
            ("b", "2", 2, false, "may still run"),
            ("b", "9", 0, true, "WaitFor(2)"),
            ("b", "9", 2, true, "Remove(2)"),
            ("b", "9", 2, false, "may still run"),
            ("x", "2", 2, true, "has the peer URL"),
            ("default", "3", 0, true, "Remove(3)"),
            ("default", "9", 3, true, "WaitFor(4)"),
            ("x", "4", 0, true, "Remove(4)"),
            ("x", "9", 4, true, "Remove(4)"),
            ("x", "9", 4, false, "Add(5)"),
        ] {
            let node = JoinRequest {
                name: name.into(),
                has_own_name: name != "default",
                peer_urls: vec![url.into()],
                overdue: Some(Obstacle { id: overdue, is_gone }),
                ..Default::default()
            };
            let step = format!("{:?}", next_step(&members(), &node, 1, is_gone));
            assert!(step.contains(expected), "{node:?}, gone: {is_gone}: {step}");
        }
    }

    #[test]
    fn no_member_is_removed_for_a_node_that_would_then_be_refused() {
        let node = |urls: &[&str]| JoinRequest {
            name: "b".into(),
            has_own_name: true,
            peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..Default::default()
        };
        let mut with_learner = members();
        with_learner[3].name = "learner".into();
        let mut with_twin = members();
        with_twin[2].name = "b".into();
        for (members, urls, max_learners, expected) in [
            (with_learner, &["2"][..], 1, "as many learners"),
            (members(), &["2"], 0, "as many learners"),
            (members(), &["2", "3"], 1, "has the peer URL 3"),
            (with_twin, &["2"], 1, "WaitFor(3)"),
        ] {
            let step = format!("{:?}", next_step(&members, &node(urls), max_learners, true));
            assert!(step.contains(expected), "{step}");
        }
    }

    #[test]
    fn the_time_in_which_a_member_ran_does_not_count_as_its_absence() {
        let overdue = Some(Obstacle { id: 2, is_gone: false });
        let node =
            JoinRequest { name: "b".into(), has_own_name: true, overdue, ..Default::default() };
        assert_eq!(next_step(&members(), &node, 1, true), JoinStep::WaitFor(2));
    }

    #[test]
    fn a_majority_must_miss_a_member_and_nobody_may_find_it() {
        assert_eq!(
            [&[false][..], &[false, false], &[false, false, true]]
                .map(|answers| is_gone(&members(), answers)),
            [false, true, false]
        );
    }
}
