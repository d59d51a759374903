//! The decisions of a node without data.
//!
//! A member that has run before is never created again, because it has lost its votes and the entries that it
//! acknowledged.
//!
//! `founder` has the IDs and the first applied index that the flags would give this node in a new cluster. It is `None`
//! if `--initial-cluster` lacks this node. An answer is *empty* if its sender has no data. A member is *used* if it has
//! published its client URLs, or if the ID of its data directory is known. A cluster is *established* if its unused
//! voters are not a quorum. An *objection* is a reason not to create the member, such as a node that does not answer.

use std::collections::BTreeSet;

use super::answers::{Answer, Answers};
use super::inputs::{Flags, Founder, Mode, Node};
use super::outcome::{Decision, Objection, Refusal};
use crate::log::{BOOTSTRAP, Identity};
use crate::pb::kvorumpb::{MemberRecord, MembersResponse};

/// Decides whether a node without data creates a cluster, joins one, waits or refuses to start.
pub(super) fn decide(flags: &Flags, answers: &Answers) -> Decision {
    match (flags.mode, flags.founder) {
        (Mode::New | Mode::Auto, None) => Decision::Refuse(Refusal::NotListed),
        (Mode::New, Some(founder)) => create_unless_data_exists(flags, founder, answers),
        (Mode::Auto, Some(founder)) => create_or_join(flags, founder, answers),
        (Mode::Existing, _) => {
            // The member list of any running member is enough.
            let running = answers.received.iter().find(|answer| !answer.is_empty());
            match running.zip(answers.added_id) {
                Some((answer, id)) => start_as_added(&answer.cluster, id),
                None => Decision::Refuse(Refusal::NoPeerAnswered),
            }
        }
        (Mode::Join, _) => {
            let urls = flags.others.iter().flat_map(|node| node.urls.clone());
            // The cluster ID 0 accepts any cluster.
            Decision::Join { urls: urls.collect(), cluster_id: 0 }
        }
    }
}

/// Decides for `--initial-cluster-state=new`: creates the member unless it has run before, or its cluster could take the
/// place of another node's data. As in etcd, no response is needed, because the members of a new cluster start in any
/// order.
fn create_unless_data_exists(flags: &Flags, founder: Founder, answers: &Answers) -> Decision {
    let mut members = answers.received.iter().filter(|answer| !answer.is_empty());
    if let Some(refusal) =
        members.find_map(|answer| refusal_to_create(flags, founder, answers, answer))
    {
        return Decision::Refuse(refusal);
    }
    // Once enough servers are restored, this one gets the data from them. With `--initial-snapshot`, it has its own.
    let is_lone_restore =
        |node: &&Node| answers.of(node).is_ok_and(|answer| answers.is_lone_restore(answer));
    match flags.others.iter().find(is_lone_restore) {
        Some(node) if founder.first_index == BOOTSTRAP.index => {
            Decision::Wait(vec![(node.name.clone(), Objection::Restored)])
        }
        _ => Decision::Create,
    }
}

/// Why `--initial-cluster-state=new` is wrong for this node, given the answer of a member.
fn refusal_to_create(
    flags: &Flags,
    founder: Founder,
    answers: &Answers,
    answer: &Answer,
) -> Option<Refusal> {
    let Identity { cluster_id, member_id } = founder.identity;
    let is_same_cluster = answer.cluster.cluster_id == cluster_id;
    // After a restore with another token, or a change of peer URLs, the member of this node has another ID.
    let is_own = |member: &&MemberRecord| {
        member.id == member_id || !is_same_cluster && flags.own.has_url_of(member)
    };
    match answer.cluster.members.iter().find(is_own) {
        // A running member publishes its client URLs.
        Some(own) if !own.client_urls.is_empty() => Some(Refusal::Emptied(own.id)),
        // The same cluster ID means the same initial members, so this one was a member and has been removed.
        None if is_same_cluster => Some(Refusal::Removed(member_id)),
        // A member that has only been created may be the one whose flags are wrong.
        _ if is_same_cluster || !answer.has_history() => None,
        Some(_) if answers.is_lone_restore(answer) => {
            Some(Refusal::NotRestored(answer.url.clone()))
        }
        Some(_) => Some(Refusal::Added(answer.url.clone())),
        None => Some(Refusal::NotAdded(answer.url.clone())),
    }
}

/// Decides for `--initial-cluster-state=existing`: creates the member `id` unless it has run before. etcd accepts such a
/// member, and its cluster can then lose entries that a quorum has acknowledged.
fn start_as_added(cluster: &MembersResponse, id: u64) -> Decision {
    // A running member publishes its client URLs.
    if cluster.members.iter().any(|member| member.id == id && !member.client_urls.is_empty()) {
        return Decision::Refuse(Refusal::Emptied(id));
    }
    Decision::StartAsAdded(id, cluster.clone())
}

/// Decides for `--initial-cluster-state=auto`: creates the member if no other node objects. Otherwise joins an
/// established cluster, or waits if there is none.
fn create_or_join(flags: &Flags, founder: Founder, answers: &Answers) -> Decision {
    let mut established: Vec<&Answer> = Vec::new();
    let mut objections = Vec::new();
    for node in &flags.others {
        let answer = match answers.of(node) {
            Ok(answer) => answer,
            Err(objection) => {
                objections.push((node.name.clone(), objection));
                continue;
            }
        };
        if let Some(objection) = objection_to_creating(founder, answer) {
            objections.push((node.name.clone(), objection));
        }
        if answer.is_established() {
            // If two nodes are in different clusters, it is unknown which one to join.
            if established.iter().any(|earlier| earlier.contradicts(answer)) {
                return Decision::Wait(vec![(node.name.clone(), Objection::OtherCluster)]);
            }
            established.push(answer);
        }
    }
    // A join needs a quorum, which may depend on this voter.
    if let Some(decision) = as_added_voter(flags, answers) {
        return decision;
    }
    // This case includes an established cluster in which this node is an initial member that is still unused.
    if objections.is_empty() {
        return Decision::Create;
    }
    match established.first() {
        None => Decision::Wait(objections),
        Some(first) => Decision::Join {
            urls: established.iter().map(|answer| answer.url.clone()).collect(),
            cluster_id: first.cluster.cluster_id,
        },
    }
}

/// Starts as the voter that `member add` has created with this node's URLs, if it has never run. Any member that has run
/// may be the only one that knows otherwise, so all of them must answer.
fn as_added_voter(flags: &Flags, answers: &Answers) -> Option<Decision> {
    let with_data = Vec::from_iter(answers.received.iter().filter(|answer| !answer.is_empty()));
    let newest = with_data.iter().max_by_key(|answer| answer.cluster.applied_index)?;
    let own_urls = BTreeSet::from_iter(&flags.own.urls);
    // Unlike an initial member, an added one has no name until it has run.
    let added = newest
        .voters()
        .find(|voter| voter.name.is_empty() && BTreeSet::from_iter(&voter.peer_urls) == own_urls)?;
    for answer in &with_data {
        let last_removed = answer.cluster.responder.as_ref().map(|it| it.last_removed);
        if answer.contradicts(newest) || answer.is_used(added) || last_removed == Some(added.id) {
            return None;
        }
    }
    let mut used = newest.cluster.members.iter().filter(|member| newest.is_used(member));
    let has_answered = |id| with_data.iter().any(|answer| answer.member_id() == Some(id));
    if newest.is_established() && used.all(|member| has_answered(member.id)) {
        return Some(Decision::StartAsAdded(added.id, newest.cluster.clone()));
    }
    None
}

/// The reason, if any, why this node must not create itself as an initial member, given another node's response.
fn objection_to_creating(founder: Founder, answer: &Answer) -> Option<Objection> {
    let MembersResponse { cluster_id, members, applied_index, .. } = &answer.cluster;
    // A node without data reports the ID of the cluster that it would create, or 0 if it would create none.
    if answer.is_empty() && *cluster_id == 0 {
        return Some(Objection::OnlyJoins);
    }
    if *cluster_id != founder.identity.cluster_id {
        return Some(Objection::OtherFlags);
    }
    // Members that begin with different data have the same log, so raft would never make them equal.
    if let (Some(own), Some(theirs)) = (founder.snapshot_id, answer.snapshot_id())
        && own != theirs
    {
        return Some(Objection::OtherSnapshot);
    }
    // The first applied index is higher with `--initial-snapshot`, so empty nodes differ here if only one has that
    // flag.
    let has_same_start = *applied_index == founder.first_index;
    if answer.is_empty() {
        return if has_same_start { None } else { Some(Objection::OtherFlags) };
    }
    // From here on, the other node is a member of the cluster that this node would create. Its log may have the removal
    // of this member ID, proposed by an interrupted join of this node. A member created now could help to commit that.
    let last_removed = answer.cluster.responder.as_ref().map(|responder| responder.last_removed);
    if last_removed == Some(founder.identity.member_id) {
        // The removal is data of the other node's cluster. As after any objection, this node joins that cluster if it
        // is established, and waits otherwise.
        return Some(Objection::HasData);
    }
    // If the other node still has its first state, and no member is used, the cluster has no data to lose.
    let is_just_created = has_same_start && !members.iter().any(|member| answer.is_used(member));
    if is_just_created {
        return None;
    }
    // The others elect a leader as soon as they are a quorum, so the last node to start usually gets here.
    // That node may still create its member if the member is unused, because it then has no votes or entries to forget.
    // The cluster must also be established. Otherwise its unused voters are a quorum, and if they all created their
    // members, they could elect a leader that lacks the cluster's data.
    let own = members.iter().find(|member| member.id == founder.identity.member_id);
    let is_own_unused = own.is_some_and(|own| !answer.is_used(own));
    if is_own_unused && answer.is_established() { None } else { Some(Objection::HasData) }
}
